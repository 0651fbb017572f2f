//! Queues a partition's produce requests for the topic's plugins. The requests reach the raft actor in arrival order.

use super::chain::{Chain, FAILURE_BACKOFF};
use crate::handle::PartitionHandle;
use crate::raft::ProposalBody;
use arc_swap::ArcSwapOption;
use duramen_api::partition::{AckSender, PendingAck, ProduceError};
use duramen_supervision::Admission;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;

#[derive(Debug)]
pub struct PluginQueue {
    /// The plugins that the topic had when the queue was created.
    pub chain: Chain,
    /// The plugin chain to use instead of `chain`, or `None` until the topic's settings change.
    replacement: ArcSwapOption<Chain>,
    /// The receiver of requests that arrive before the actor starts. See [`PluginQueue::open_early`].
    early_requests: Mutex<Option<mpsc::Receiver<QueuedPluginRequest>>>,
    limits: Admission,
    free_bytes: Arc<Semaphore>,
    /// The channel that carries requests to the current instance of the actor that calls the plugins.
    requests: ArcSwapOption<mpsc::Sender<QueuedPluginRequest>>,
}

struct QueuedPluginRequest {
    body: ProposalBody,
    arrived_at: Instant,
    reply: AckSender,
    _bytes: OwnedSemaphorePermit,
}

impl PluginQueue {
    /// Creates a queue that accepts requests while [`PluginQueue::serve`] runs.
    pub fn new(chain: Chain, limits: Admission) -> Self {
        let free_bytes = Arc::new(Semaphore::new(limits.bytes_max));
        Self {
            chain,
            replacement: ArcSwapOption::empty(),
            early_requests: Mutex::default(),
            limits,
            free_bytes,
            requests: ArcSwapOption::empty(),
        }
    }

    /// Starts accepting requests before the queue's actor has started. Otherwise, adding plugins to a running partition
    /// would briefly reject its producers.
    pub fn open_early(&self) {
        *self.early_requests.lock() = Some(self.open());
    }

    fn open(&self) -> mpsc::Receiver<QueuedPluginRequest> {
        let (sender, requests) = mpsc::channel(self.limits.messages_max);
        self.requests.store(Some(Arc::new(sender)));
        requests
    }

    /// Replaces the chain of plugins. A request that is already being processed finishes with the old chain.
    pub fn replace_chain(&self, chain: Chain) {
        self.replacement.store(Some(Arc::new(chain)));
    }

    pub(crate) fn has_plugins(&self) -> bool {
        !self.replacement.load().as_deref().unwrap_or(&self.chain).names.is_empty()
    }

    /// Describes a recent plugin failure, if there was one. See [`Chain::trouble`].
    pub(crate) fn recent_failure(&self) -> Option<String> {
        self.replacement.load().as_deref().unwrap_or(&self.chain).trouble()
    }

    /// Queues a produce request for the topic's plugins. Returns `None` while the actor that calls them is not running.
    pub(crate) fn push(
        &self,
        body: ProposalBody,
        bytes: usize,
    ) -> Option<Result<PendingAck, ProduceError>> {
        let requests = self.requests.load_full().filter(|requests| !requests.is_closed())?;
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let room = Arc::clone(&self.free_bytes).try_acquire_many_owned(bytes);
        let (Ok(_bytes), Ok(slot)) = (room, requests.try_reserve()) else {
            let message = "too many requests wait for the plugins of this partition \
                           (admission.messages_max, admission.bytes_max); nothing was stored";
            return Some(Err(ProduceError::Overloaded {
                message: message.into(),
                retry_after: FAILURE_BACKOFF,
            }));
        };
        let (reply, pending) = PendingAck::channel();
        slot.send(QueuedPluginRequest { body, arrived_at: Instant::now(), reply, _bytes });
        Some(Ok(pending))
    }

    /// Runs the actor's loop. The plugins get the next request while the previous one is being flushed.
    pub async fn serve(self: Arc<Self>, partition: PartitionHandle) {
        let early_requests = self.early_requests.lock().take();
        let mut requests = early_requests.unwrap_or_else(|| self.open());
        let mut refused: Option<(Instant, ProduceError)> = None;
        while let Some(QueuedPluginRequest { body, arrived_at, reply, _bytes }) =
            requests.recv().await
        {
            // Requests that were already queued must not overtake a request that the partition rejected, because its
            // producer will retry it.
            if let Some((_, error)) = refused.as_ref().filter(|(until, _)| arrived_at < *until) {
                reply.send(Err(error.clone()));
                continue;
            }
            let replacement = self.replacement.load_full();
            match replacement.as_deref().unwrap_or(&self.chain).apply(body, arrived_at).await {
                Ok(body) => {
                    if let Err(error) = partition.propose_transformed(body, reply) {
                        refused = error.retry_after().map(|after| (Instant::now() + after, error));
                    }
                }
                Err(error) => reply.send(Err(error)),
            }
        }
    }
}
