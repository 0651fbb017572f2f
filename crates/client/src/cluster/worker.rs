//! A worker of the work queue: leases messages, hands them to a handler, and settles them by its result.

use super::groups::NodeFinder;
use super::{Client, ClientError, ClusterClient};
use crate::wire::pb::duramen::v1 as pb;
use bytes::Bytes;
use duramen_model::Timestamp;
use pb::settled_message::Verdict;
use std::pin::Pin;
use std::time::Duration;
use tokio::task::JoinSet;

/// How long a node waits for a message before it answers that there is none.
const WAIT: Duration = Duration::from_secs(10);
/// How long to look for a node that answers.
const PATIENCE: Duration = Duration::from_secs(60);
/// A message that failed waits a second at first, then twice as long each time, up to this.
const DELAY_MAX: Duration = Duration::from_secs(5 * 60);

/// A message to work on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    /// The message's id.
    pub id: String,
    /// How often it has been delivered, this time included.
    pub attempt: u32,
    /// When it was enqueued.
    pub enqueued: Timestamp,
    /// What its producer sent.
    pub payload: Bytes,
    /// What its producer sent beside the payload.
    pub metadata: Bytes,
    /// The W3C trace context of its producer; may be empty.
    pub traceparent: String,
}

/// What a handler makes of a message: a record that is appended to a topic, once and only if the message is done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobResult {
    /// The topic.
    pub topic: String,
    /// The record's key, which chooses the partition.
    pub key: Option<Bytes>,
    /// The record's value.
    pub value: Bytes,
}

/// Works on the messages of one queue; see [`ClusterClient::worker`].
pub struct Worker {
    source: Source,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
}

/// Where a worker gets its messages.
struct Source {
    cluster: ClusterClient,
    namespace: String,
    queue: String,
    concurrency: u32,
    lease: Duration,
}

impl ClusterClient {
    /// A worker for the messages of a queue. It works on one message at a time, until it is dropped.
    pub fn worker(&self, namespace: impl Into<String>, queue: impl Into<String>) -> Worker {
        let (cluster, namespace, queue) = (self.clone(), namespace.into(), queue.into());
        let (concurrency, lease) = (1, Duration::from_secs(30));
        let source = Source { cluster, namespace, queue, concurrency, lease };
        Worker { source, stop: Box::pin(std::future::pending()) }
    }
}

impl Worker {
    /// How many messages it works on at the same time.
    #[must_use]
    pub fn concurrency(mut self, concurrency: u32) -> Self {
        self.source.concurrency = concurrency.max(1);
        self
    }

    /// After how long another worker gets a message if this one disappears. While a handler runs, its lease is extended.
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Self {
        self.source.lease = lease.max(Duration::from_secs(1));
        self
    }

    /// When this resolves, the worker takes no more messages, finishes those that it has, and ends.
    #[must_use]
    pub fn until(self, stop: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { stop: Box::pin(stop), ..self }
    }

    /// Calls `handler` for each message. If it succeeds, the message is done, and its [`JobResult`] appended if there is
    /// one. If it fails or panics, the message comes
    /// again after a while; after too many attempts it goes to the dead-letter queue.
    ///
    /// # Errors
    /// The queue cannot be used, or no node answered for a minute.
    pub async fn run<F, W, E>(self, handler: F) -> Result<(), ClientError>
    where
        F: Fn(Job) -> W,
        W: Future<Output = Result<Option<JobResult>, E>> + Send + 'static,
        E: Send + 'static,
    {
        let Self { source, mut stop } = self;
        let mut working = JoinSet::new();
        let mut finder = NodeFinder::new(source.cluster.clone(), PATIENCE);
        loop {
            let (busy, concurrency) = (working.len(), source.concurrency as usize);
            let messages = tokio::select! {
                biased;
                () = &mut stop => break,
                // A panic of a handler was caught where it was called.
                _ = working.join_next(), if busy >= concurrency => continue,
                answer = source.lease_next(&mut finder, busy), if busy < concurrency => answer?,
            };
            for delivered in messages {
                let message = delivered.message.unwrap_or_default();
                let job = Job {
                    id: delivered.id.clone(),
                    attempt: delivered.attempt,
                    enqueued: Timestamp(delivered.enqueued_ms),
                    payload: message.payload,
                    metadata: message.metadata,
                    traceparent: message.traceparent,
                };
                let held = LeasedMessage {
                    cluster: source.cluster.clone(),
                    id: delivered.id,
                    attempt: delivered.attempt,
                    trace: job.traceparent.clone(),
                    lease: source.lease,
                };
                working.spawn(held.work(handler(job)));
            }
        }
        while working.join_next().await.is_some() {}
        Ok(())
    }
}

impl Source {
    /// Leases as many messages as there is room for beside those that it works on.
    async fn lease_next(
        &self,
        finder: &mut NodeFinder,
        working: usize,
    ) -> Result<Vec<pb::DeliveredMessage>, ClientError> {
        let request = pb::DequeueRequest {
            namespace: self.namespace.clone(),
            queue: self.queue.clone(),
            limit: self.concurrency - working as u32,
            wait_ms: WAIT.as_millis() as u64,
            lease_ms: self.lease.as_millis() as u64,
        };
        let dequeue = |client: Client| {
            let request = request.clone();
            async move { client.queue().dequeue(request).await }
        };
        Ok(finder.ask(dequeue).await?.messages)
    }
}

/// A leased message.
struct LeasedMessage {
    cluster: ClusterClient,
    id: String,
    attempt: u32,
    trace: String,
    lease: Duration,
}

impl LeasedMessage {
    /// Works on the message, keeps its lease meanwhile, and settles it.
    async fn work<E: Send + 'static>(
        self,
        work: impl Future<Output = Result<Option<JobResult>, E>> + Send + 'static,
    ) {
        // A task of its own, so that a panic ends nothing else.
        let mut work = tokio::spawn(work);
        let worked = loop {
            tokio::select! {
                worked = &mut work => break worked,
                () = tokio::time::sleep(self.lease / 3) => {
                    let lease = Verdict::ExtendMs(self.lease.as_millis() as u64);
                    // If it fails, the next attempt may succeed while the lease lasts.
                    let _ = self.settle(lease, None).await;
                }
            }
        };
        let (verdict, result) = match worked {
            Ok(Ok(result)) => (Verdict::Done(true), result),
            Ok(Err(_)) | Err(_) => {
                let delay = Duration::from_secs(1) * 2u32.pow(self.attempt.clamp(1, 10) - 1);
                (Verdict::ReturnAfterMs(delay.min(DELAY_MAX).as_millis() as u64), None)
            }
        };
        // If no node answers, the lease ends by itself, and the message is delivered again.
        let _ = self.settle(verdict, result).await;
    }

    async fn settle(&self, verdict: Verdict, result: Option<JobResult>) -> Result<(), ClientError> {
        let produce = result.map(|JobResult { topic, key, value }| pb::ProducedResult {
            topic,
            partition: None,
            key,
            value: Some(value),
        });
        let (id, attempt, verdict) = (self.id.clone(), self.attempt, Some(verdict));
        let request = pb::SettleRequest {
            messages: vec![pb::SettledMessage { id, attempt, verdict, produce }],
        };
        let settle = |client: Client| {
            let request = request.clone();
            async move { client.traced(&self.trace).queue().settle(request).await }
        };
        NodeFinder::new(self.cluster.clone(), self.lease).ask(settle).await.map(drop)
    }
}
