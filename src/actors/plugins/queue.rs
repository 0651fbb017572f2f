//! The requests of a partition that wait for its plugins. They reach the raft actor in the order of their arrival.

use super::chain::{Chain, PAUSE};
use crate::actors::handle::PartitionHandle;
use crate::actors::raft::Body;
use crate::api::partition::{AckSender, PendingAck, ProduceError};
use crate::supervision::Admission;
use arc_swap::ArcSwapOption;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;

#[derive(Debug)]
pub struct PluginQueue {
    pub chain: Chain,
    limits: Admission,
    free_bytes: Arc<Semaphore>,
    /// Leads to the latest life of the actor.
    requests: ArcSwapOption<mpsc::Sender<Request>>,
}

struct Request {
    body: Body,
    arrived: Instant,
    answer: AckSender,
    _bytes: OwnedSemaphorePermit,
}

impl PluginQueue {
    /// A queue that accepts requests while [`PluginQueue::serve`] runs.
    pub fn new(chain: Chain, limits: Admission) -> Self {
        let free_bytes = Arc::new(Semaphore::new(limits.bytes_max));
        Self { chain, limits, free_bytes, requests: ArcSwapOption::empty() }
    }

    /// Queues a request; `None` while the actor does not run.
    pub(in crate::actors) fn push(
        &self,
        body: Body,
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
                retry_after: PAUSE,
            }));
        };
        let (answer, pending) = PendingAck::channel();
        slot.send(Request { body, arrived: Instant::now(), answer, _bytes });
        Some(Ok(pending))
    }

    /// The work of the actor. The plugins get the next request while the one before it is being flushed.
    pub async fn serve(self: Arc<Self>, partition: PartitionHandle) {
        let (sender, mut requests) = mpsc::channel(self.limits.messages_max);
        self.requests.store(Some(Arc::new(sender)));
        let mut refused: Option<(Instant, ProduceError)> = None;
        while let Some(Request { body, arrived, answer, _bytes }) = requests.recv().await {
            // These must not overtake a request that the partition could not take, and that is sent again.
            if let Some((_, error)) = refused.as_ref().filter(|(until, _)| arrived < *until) {
                answer.send(Err(error.clone()));
                continue;
            }
            match self.chain.apply(body, arrived).await {
                Ok(body) => {
                    if let Err(error) = partition.propose_transformed(body, answer) {
                        refused = error.retry_after().map(|after| (Instant::now() + after, error));
                    }
                }
                Err(error) => answer.send(Err(error)),
            }
        }
    }
}
