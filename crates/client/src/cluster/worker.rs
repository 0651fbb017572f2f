//! A worker of the work queue: leases messages, hands them to a handler, and settles them by its result.

use super::groups::NodeFinder;
use super::{Client, ClientError, ClusterClient};
use crate::wire::pb::duramen::v1 as pb;
use bytes::Bytes;
use duramen_model::{Timestamp, with_causes};
use pb::settled_message::Verdict;
use std::any::{Any, type_name};
use std::error::Error;
use std::fmt::Display;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;
use tokio::task::{JoinError, JoinSet};

/// How long a node waits for a message before it answers that there is none.
const WAIT: Duration = Duration::from_secs(10);
/// How long to look for a node that answers.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long a worker that stops waits for an answer that may be on its way, to release the messages in it.
const LAST_ANSWER_MAX: Duration = Duration::from_millis(500);
/// A node gets a quarter of the lease to answer a verdict, so that another can be asked in time, but not less than this.
const SETTLE_WAIT_MIN: Duration = Duration::from_secs(2);
/// A message that failed waits a second at first, then twice as long each time, up to this.
const DELAY_MAX: Duration = Duration::from_secs(5 * 60);
/// Characters of an error that are sent. The node keeps fewer, and a request must not fail for its size.
const ERROR_CHARS_MAX: usize = 16 << 10;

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

/// The error of a handler that could not begin its work: the message is ready again at once, and this delivery does not
/// count. Stop the worker too, or it gets the message again. It also counts inside a `Box<dyn Error + Send + Sync>`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the work has not begun")]
pub struct NotBegun;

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
    /// The message keeps the text of a panic, or of an error that is a string, an [`std::io::Error`], a [`ClientError`]
    /// or a `Box<dyn Error + Send + Sync>`. Of other errors it keeps the name of the type: see [`Worker::run_reporting`].
    ///
    /// # Errors
    /// The queue cannot be used, or no node answered for a minute.
    pub async fn run<F, W, E>(self, handler: F) -> Result<(), ClientError>
    where
        F: Fn(Job) -> W,
        W: Future<Output = Result<Option<JobResult>, E>> + Send + 'static,
        E: Send + 'static,
    {
        self.run_with(handler, |error| {
            text_of(error)
                .unwrap_or_else(|| format!("the handler failed with a {}", type_name::<E>()))
        })
        .await
    }

    /// As [`Worker::run`], and the message keeps the text of any error.
    ///
    /// # Errors
    /// The queue cannot be used, or no node answered for a minute.
    pub async fn run_reporting<F, W, E>(self, handler: F) -> Result<(), ClientError>
    where
        F: Fn(Job) -> W,
        W: Future<Output = Result<Option<JobResult>, E>> + Send + 'static,
        E: Display + Send + 'static,
    {
        self.run_with(handler, |error| text_of(error).unwrap_or_else(|| format!("{error:#}"))).await
    }

    async fn run_with<F, W, E>(
        self,
        handler: F,
        describe: fn(&E) -> String,
    ) -> Result<(), ClientError>
    where
        F: Fn(Job) -> W,
        W: Future<Output = Result<Option<JobResult>, E>> + Send + 'static,
        E: Send + 'static,
    {
        let Self { source, mut stop } = self;
        let mut working = JoinSet::new();
        let mut finder = NodeFinder::new(source.cluster.clone(), PATIENCE);
        // No request begins after the stop.
        while poll_fn(|context| Poll::Ready(stop.as_mut().poll(context).is_pending())).await {
            let (busy, concurrency) = (working.len(), source.concurrency as usize);
            let mut asking = pin!(source.lease_next(&mut finder, busy));
            let messages = tokio::select! {
                biased;
                () = &mut stop => {
                    if busy < concurrency
                        && let Ok(Ok(late)) = tokio::time::timeout(LAST_ANSWER_MAX, asking).await
                    {
                        for delivered in &late {
                            working.spawn(source.held(delivered).release());
                        }
                    }
                    break;
                }
                // A panic of a handler was caught where it was called.
                _ = working.join_next(), if busy >= concurrency => continue,
                answer = &mut asking, if busy < concurrency => answer?,
            };
            for delivered in messages {
                let held = source.held(&delivered);
                let message = delivered.message.unwrap_or_default();
                let job = Job {
                    id: delivered.id,
                    attempt: delivered.attempt,
                    enqueued: Timestamp(delivered.enqueued_ms),
                    payload: message.payload,
                    metadata: message.metadata,
                    traceparent: message.traceparent,
                };
                working.spawn(held.work(handler(job), describe));
            }
        }
        while working.join_next().await.is_some() {}
        Ok(())
    }
}

impl Source {
    fn held(&self, delivered: &pb::DeliveredMessage) -> LeasedMessage {
        let trace = delivered.message.as_ref().map(|message| message.traceparent.clone());
        LeasedMessage {
            cluster: self.cluster.clone(),
            id: delivered.id.clone(),
            attempt: delivered.attempt,
            trace: trace.unwrap_or_default(),
            lease: self.lease,
        }
    }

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
    #[allow(clippy::disallowed_methods, reason = "one job, whose panic is reported")]
    async fn work<E: Send + 'static>(
        self,
        work: impl Future<Output = Result<Option<JobResult>, E>> + Send + 'static,
        describe: fn(&E) -> String,
    ) {
        // A task of its own, so that a panic ends nothing else.
        let mut work = tokio::spawn(work);
        let worked = loop {
            tokio::select! {
                worked = &mut work => break worked,
                () = tokio::time::sleep(self.lease / 3) => {
                    let lease = Verdict::ExtendMs(self.lease.as_millis() as u64);
                    // If it fails, the next attempt may succeed while the lease lasts.
                    let _ = self.settle(lease, None, String::new()).await;
                }
            }
        };
        if matches!(&worked, Ok(Err(error)) if is_not_begun(error)) {
            return self.release().await;
        }
        let worked =
            worked.map_err(panic_text).and_then(|done| done.map_err(|error| describe(&error)));
        let (verdict, result, error) = match worked {
            Ok(result) => (Verdict::Done(true), result, String::new()),
            Err(error) => {
                let error = error.chars().take(ERROR_CHARS_MAX).collect();
                let delay = Duration::from_secs(1) * 2u32.pow(self.attempt.clamp(1, 10) - 1);
                (Verdict::ReturnAfterMs(delay.min(DELAY_MAX).as_millis() as u64), None, error)
            }
        };
        // If no node answers, the lease ends by itself, and the message is delivered again.
        let _ = self.settle(verdict, result, error).await;
    }

    /// Gives the message back, so that this delivery does not count. If no node answers, the lease ends by itself.
    async fn release(self) {
        let _ = self.settle(Verdict::Release(true), None, String::new()).await;
    }

    async fn settle(
        &self,
        verdict: Verdict,
        result: Option<JobResult>,
        error: String,
    ) -> Result<(), ClientError> {
        let produce = result.map(|JobResult { topic, key, value }| pb::ProducedResult {
            topic,
            partition: None,
            key,
            value: Some(value),
        });
        let (id, attempt, verdict) = (self.id.clone(), self.attempt, Some(verdict));
        let request = pb::SettleRequest {
            messages: vec![pb::SettledMessage { id, attempt, verdict, produce, error }],
        };
        let wait = (self.lease / 4).max(SETTLE_WAIT_MIN);
        let settle = |client: Client| {
            let (request, address) = (request.clone(), client.address().to_owned());
            let answer = async move { client.traced(&self.trace).queue().settle(request).await };
            async move {
                let late = |_| Err(ClientError::Lost { address, source: "no answer".into() });
                tokio::time::timeout(wait, answer).await.unwrap_or_else(late)
            }
        };
        NodeFinder::new(self.cluster.clone(), self.lease).ask(settle).await.map(drop)
    }
}

/// The text of an error or a panic, if it has one of the usual types. [`Worker::run`] does not require `Display`.
fn text_of(error: &dyn Any) -> Option<String> {
    let boxed = || error.downcast_ref::<Box<dyn Error + Send + Sync>>();
    let text = error.downcast_ref::<String>().cloned();
    text.or_else(|| error.downcast_ref::<&str>().map(|text| (*text).to_owned()))
        .or_else(|| boxed().map(|error| with_causes(&**error)))
        .or_else(|| error.downcast_ref::<std::io::Error>().map(ToString::to_string))
        .or_else(|| error.downcast_ref::<ClientError>().map(ToString::to_string))
}

fn is_not_begun(error: &dyn Any) -> bool {
    let boxed = error.downcast_ref::<Box<dyn Error + Send + Sync>>();
    error.is::<NotBegun>() || boxed.is_some_and(|error| error.is::<NotBegun>())
}

fn panic_text(error: JoinError) -> String {
    let Ok(panic) = error.try_into_panic() else { return "the handler was cancelled".into() };
    let text = text_of(&*panic).map(|text| format!(": {text}"));
    format!("the handler panicked{}", text.unwrap_or_default())
}
