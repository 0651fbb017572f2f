//! A work queue worker, which leases messages and passes them to a handler. It then settles each message: it
//! acknowledges the message if the handler succeeded, and otherwise returns it to the queue.

use super::groups::CoordinatorLocator;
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

/// How long a dequeue request waits at the node for a message to become available.
const LONG_POLL_TIME: Duration = Duration::from_secs(10);
/// The maximum time to search for a reachable node.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a stopping worker waits for the response to its last dequeue request. The worker needs that response to
/// release any messages that the request has leased.
const FINAL_DEQUEUE_TIMEOUT: Duration = Duration::from_millis(500);
/// The lower bound on the timeout of a request that settles a message or extends its lease. The timeout is normally a
/// quarter of the lease duration, which leaves time to try another node before the lease expires.
const SETTLE_WAIT_MIN: Duration = Duration::from_secs(2);
/// The maximum redelivery delay of a failed message. The delay starts at one second and doubles with each attempt.
const DELAY_MAX: Duration = Duration::from_secs(5 * 60);
/// The maximum number of characters of a handler's error that are sent to the node. The limit keeps a long error from
/// making the request too large. It loses nothing, because the node truncates the error even further.
const ERROR_CHARS_MAX: usize = 16 << 10;

/// A message that a worker has leased from a queue, as it is passed to the worker's handler.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    /// The message's id.
    pub id: String,
    /// The number of times that this message has been delivered, including this delivery.
    pub attempt: u32,
    /// The time at which the message was enqueued.
    pub enqueued: Timestamp,
    /// The payload that the producer sent.
    pub payload: Bytes,
    /// The metadata that the producer sent with the payload.
    pub metadata: Bytes,
    /// The W3C trace context of the message's producer. It may be empty.
    pub traceparent: String,
}

/// A handler's output: a record that is appended to a topic exactly once, and only if the message is acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobResult {
    /// The topic.
    pub topic: String,
    /// The record's key, which chooses the partition.
    pub key: Option<Bytes>,
    /// The record's value.
    pub value: Bytes,
}

/// The error that a handler returns if it could not start working on a message. The message becomes ready again
/// immediately, and the delivery does not count as an attempt. The application should also stop the worker, which would
/// otherwise receive the same message again. This error is recognised even inside a `Box<dyn Error + Send + Sync>`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the work has not begun")]
pub struct NotBegun;

/// Works on the messages of one queue; see [`ClusterClient::worker`].
pub struct Worker {
    source: QueueLeaseClient,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
}

/// The queue that a worker leases messages from, with its lease settings.
struct QueueLeaseClient {
    cluster: ClusterClient,
    namespace: String,
    queue: String,
    concurrency: u32,
    lease: Duration,
}

impl ClusterClient {
    /// Creates a worker for a queue. By default it processes one message at a time, until it is dropped.
    pub fn worker(&self, namespace: impl Into<String>, queue: impl Into<String>) -> Worker {
        let cluster = self.clone();
        let namespace = namespace.into();
        let queue = queue.into();
        let concurrency = 1;
        let lease = Duration::from_secs(30);
        let source = QueueLeaseClient { cluster, namespace, queue, concurrency, lease };
        Worker { source, stop: Box::pin(std::future::pending()) }
    }
}

impl Worker {
    /// Sets the number of messages that are processed concurrently.
    #[must_use]
    pub fn concurrency(mut self, concurrency: u32) -> Self {
        self.source.concurrency = concurrency.max(1);
        self
    }

    /// Sets the lease duration. If this worker disappears, another worker gets its message once the lease expires. The
    /// lease is extended while the handler runs.
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Self {
        self.source.lease = lease.max(Duration::from_secs(1));
        self
    }

    /// Sets a shutdown signal. When `stop` resolves, the worker takes no more messages, finishes those that it has, and
    /// returns.
    #[must_use]
    pub fn until(self, stop: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { stop: Box::pin(stop), ..self }
    }

    /// Calls `handler` for each message. If the handler succeeds, the message is done, and its [`JobResult`] is
    /// appended if there is one. If the handler fails or panics, the message is redelivered after a delay. After too
    /// many attempts it goes to the dead-letter queue.
    ///
    /// When the handler fails or panics, a description is stored as the message's last error. The description is the
    /// full text for a panic, a string, an [`std::io::Error`], a [`ClientError`] or a `Box<dyn Error + Send + Sync>`.
    /// For any other error it is only the type's name. Use [`Worker::run_reporting`] to store the text of such errors.
    ///
    /// # Errors
    /// Fails if the queue cannot be used, or no node responded for a minute.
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

    /// Like [`Worker::run`], but stores the text of the handler's error with the message, whatever the error's type.
    ///
    /// # Errors
    /// Fails if the queue cannot be used, or no node responded for a minute.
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
        let mut finder = CoordinatorLocator::new(source.cluster.clone(), RETRY_TIMEOUT);
        // Check the shutdown signal first, so that no dequeue request is sent after it has fired.
        while poll_fn(|context| Poll::Ready(stop.as_mut().poll(context).is_pending())).await {
            let busy = working.len();
            let concurrency = source.concurrency as usize;
            let mut dequeue = pin!(source.lease_next(&mut finder, busy));
            let messages = tokio::select! {
                biased;
                () = &mut stop => {
                    if busy < concurrency
                        && let Ok(Ok(late)) = tokio::time::timeout(FINAL_DEQUEUE_TIMEOUT, dequeue).await
                    {
                        for delivered in &late {
                            working.spawn(source.to_leased_message(delivered).release());
                        }
                    }
                    break;
                }
                // The result can be ignored, because `work` has already caught any panic of the handler.
                _ = working.join_next(), if busy >= concurrency => continue,
                response = &mut dequeue, if busy < concurrency => response?,
            };
            for delivered in messages {
                let leased = source.to_leased_message(&delivered);
                let message = delivered.message.unwrap_or_default();
                let job = Job {
                    id: delivered.id,
                    attempt: delivered.attempt,
                    enqueued: Timestamp(delivered.enqueued_ms),
                    payload: message.payload,
                    metadata: message.metadata,
                    traceparent: message.traceparent,
                };
                working.spawn(leased.work(handler(job), describe));
            }
        }
        while working.join_next().await.is_some() {}
        Ok(())
    }
}

impl QueueLeaseClient {
    fn to_leased_message(&self, delivered: &pb::DeliveredMessage) -> LeasedMessage {
        let trace = delivered.message.as_ref().map(|message| message.traceparent.clone());
        LeasedMessage {
            cluster: self.cluster.clone(),
            id: delivered.id.clone(),
            attempt: delivered.attempt,
            trace: trace.unwrap_or_default(),
            lease: self.lease,
        }
    }

    /// Leases as many messages as the concurrency limit allows, given that `working` messages are in progress.
    async fn lease_next(
        &self,
        finder: &mut CoordinatorLocator,
        working: usize,
    ) -> Result<Vec<pb::DeliveredMessage>, ClientError> {
        let request = pb::DequeueRequest {
            namespace: self.namespace.clone(),
            queue: self.queue.clone(),
            limit: self.concurrency - working as u32,
            wait_ms: LONG_POLL_TIME.as_millis() as u64,
            lease_ms: self.lease.as_millis() as u64,
            ..Default::default()
        };
        let dequeue = |client: Client| {
            let request = request.clone();
            async move {
                let token = client.renewed_token();
                let mut result = client.queue().dequeue(request).await;
                // The token may have expired, and been renewed, while the request waited for a message.
                if let Err(ClientError::Refused(refusal)) = &mut result
                    && client.renewed_token() != token
                {
                    refusal.allow_retry_with_new_token();
                }
                result
            }
        };
        Ok(finder.request_with_retries(dequeue).await?.messages)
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
    /// Runs the handler's future for this message, extends the lease meanwhile, and reports the outcome to the queue.
    #[allow(clippy::disallowed_methods, reason = "one job, whose panic is reported")]
    async fn work<E: Send + 'static>(
        self,
        work: impl Future<Output = Result<Option<JobResult>, E>> + Send + 'static,
        describe: fn(&E) -> String,
    ) {
        // The handler runs in its own task, so that a panic affects nothing else.
        let mut work = tokio::spawn(work);
        let worked = loop {
            tokio::select! {
                worked = &mut work => break worked,
                () = tokio::time::sleep(self.lease / 3) => {
                    let lease = Verdict::ExtendMs(self.lease.as_millis() as u64);
                    // Ignore a failure to extend the lease, because the next attempt may still succeed before it
                    // expires.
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
        // A failure to settle can be ignored, because the lease then expires and the message is redelivered.
        let _ = self.settle(verdict, result, error).await;
    }

    /// Puts the message back into its queue, without counting this delivery as an attempt. If no node responds, the
    /// message stays leased until its lease expires.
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
        let id = self.id.clone();
        let attempt = self.attempt;
        let verdict = Some(verdict);
        let request = pb::SettleRequest {
            messages: vec![pb::SettledMessage {
                id,
                attempt,
                verdict,
                produce,
                error,
                force: false,
            }],
        };
        let wait = (self.lease / 4).max(SETTLE_WAIT_MIN);
        let settle = |client: Client| {
            let request = request.clone();
            let address = client.address().to_owned();
            let response = async move { client.traced(&self.trace).queue().settle(request).await };
            async move {
                let late = |_| Err(ClientError::Lost { address, source: "no answer".into() });
                tokio::time::timeout(wait, response).await.unwrap_or_else(late)
            }
        };
        CoordinatorLocator::new(self.cluster.clone(), self.lease)
            .request_with_retries(settle)
            .await
            .map(drop)
    }
}

/// Returns the text of a handler's error or panic payload, if its type is one of a few common ones. The value has to be
/// downcast, because [`Worker::run`] does not require errors to implement `Display`.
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
