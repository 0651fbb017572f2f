//! The interface to the work queue. Producers enqueue messages, and workers lease them: a leased message is hidden
//! from other workers until it is acknowledged or returned, or its lease ends.
//!
//! A *namespace* is an internal topic of the log, whose partitions are the namespace's *shards*. Within a namespace, each
//! message belongs to a queue. Queues are only names, and cost nothing while they are empty.

mod id;

pub use id::{InvalidId, MessageId, SHARDS_MAX, Xid};

use super::partition::LeaderHint;
use duramen_metadata::cluster::{OnBehalf, Shards};
use duramen_model::released_texts::{MESSAGE, NAME_TAKEN, NO_MESSAGE, NO_NAMESPACE};
use duramen_model::{Payload, Timestamp, TopicName};
use std::fmt;
use std::pin::Pin;
use std::time::Duration;

// The name in earlier releases.
#[doc(hidden)]
pub use OfferRequest as Look;

/// Marks the internal topics of namespaces.
pub const SERVICE: &str = duramen_metadata::cluster::QUEUE_SERVICE;
/// Longest name of a queue, longest unique key and fairness key (unit: bytes).
pub const NAME_BYTES_MAX: usize = 255;
/// Messages in one request.
pub const MESSAGES_MAX: usize = 10_000;
/// Payload and metadata in one request (unit: bytes).
pub const REQUEST_BYTES_MAX: usize = 4 << 20;
/// The size of an answer with several messages: what gRPC clients accept by default (unit: bytes).
pub const ANSWER_BYTES_MAX: usize = 4 << 20;
/// Results that may wait in a shard to be appended to their topics (unit: bytes of memory).
pub const RESULT_BYTES_MAX: usize = 256 << 20;
/// Messages that a namespace's shard may hold.
pub const HELD_MAX: usize = 50_000_000;
/// Longest lease, delay and time to live.
pub const TIME_MAX: Duration = Duration::from_secs(366 * 24 * 3600);
/// How long a lease lasts if the worker does not say.
pub const LEASE_DEFAULT: Duration = Duration::from_secs(30);
/// How often a message is delivered at most, if its producer does not say.
pub const ATTEMPTS_DEFAULT: u16 = 25;
/// What the name of a queue ends with that holds the messages which were delivered too often.
pub const DEAD_SUFFIX: &str = ".dead";

/// Longest error that is stored with a message (unit: bytes).
pub const ERROR_BYTES_MAX: usize = 1_024;
/// The error of a message whose lease has ended.
pub const LEASE_ENDED: &str =
    "the lease ended: the worker stopped, or took too long and did not extend it";

/// A pending answer.
pub type Answering<T> = Pin<Box<dyn Future<Output = Result<T, QueueError>> + Send>>;

/// Everything that a front end may do with the work queue. Callable from any thread.
pub trait QueueApi: Send + Sync + fmt::Debug {
    /// Creates a namespace on behalf of a client, or finds the one of this name. It can be used at once.
    fn create_namespace(
        &self,
        name: TopicName,
        shards: u32,
        by: Option<OnBehalf>,
    ) -> Answering<Namespace>;

    /// Adds shards to a namespace or drains its last ones, on behalf of a client.
    fn resize_namespace(
        &self,
        name: TopicName,
        shards: u32,
        by: Option<OnBehalf>,
    ) -> Answering<Namespace>;

    /// Deletes a namespace with all its messages, on behalf of a client.
    fn delete_namespace(&self, name: TopicName, by: Option<OnBehalf>) -> Answering<()>;

    /// Resolves once this node knows all namespaces, shards and topics that existed when this was called. Only then
    /// does one that it does not find not exist.
    fn catch_up(&self) -> Answering<()>;

    /// All namespaces.
    ///
    /// # Errors
    /// This node does not know all yet.
    fn namespaces(&self) -> Result<Vec<Namespace>, QueueError>;

    /// Finds a namespace by its name or its number.
    ///
    /// # Errors
    /// There is none, or this node does not know all yet.
    fn namespace(&self, asked: &str) -> Result<Namespace, QueueError>;

    /// The namespace that messages with these ids belong to, if this node knows it and the shard.
    fn namespace_of(&self, id: MessageId) -> Option<Namespace>;

    /// The number of a topic that results can be appended to, and how many partitions it has.
    fn target(&self, topic: &str) -> Option<(u32, u32)>;

    /// Records for alerts that a shard was late with its offer, or is in time again. `now` is monotonic.
    fn note_lateness(&self, namespace: &Namespace, shard: u32, is_late: bool, now: Duration);

    /// The node that leads a shard, if that is another one.
    fn leader_elsewhere(&self, namespace: &Namespace, shard: u32) -> Option<LeaderHint>;

    /// That node for people, with its address.
    #[doc(hidden)]
    fn name_of(&self, leader: &LeaderHint) -> String {
        leader.node.named_at("", &leader.rpc_addr)
    }

    /// What a shard would deliver next; waits while there is nothing.
    fn offer(&self, namespace: &Namespace, shard: u32, look: OfferRequest) -> Answering<Offer>;

    /// Stores messages. Answers with one entry for each, in order. After [`QueueError::NotNow`] and
    /// [`QueueError::Full`] nothing is stored, so another shard may be tried.
    fn enqueue(
        &self,
        namespace: &Namespace,
        shard: u32,
        messages: Vec<NewMessage>,
    ) -> Answering<Vec<Enqueued>>;

    /// Leases messages; waits while there is none, or until the namespace is resized.
    fn dequeue(
        &self,
        namespace: &Namespace,
        shard: u32,
        dequeue: Dequeue,
    ) -> Answering<Vec<Delivery>>;

    /// Finishes, returns or keeps leased messages. Answers for each whether it had any effect.
    fn settle(
        &self,
        namespace: &Namespace,
        shard: u32,
        messages: Vec<Settle>,
    ) -> Answering<Vec<bool>>;

    /// The queues of a shard that are not empty.
    fn queues(&self, namespace: &Namespace, shard: u32) -> Answering<Vec<QueueStatus>>;

    /// The next messages of a queue, without a lease.
    fn peek(
        &self,
        namespace: &Namespace,
        shard: u32,
        queue: String,
        limit: usize,
    ) -> Answering<Vec<Delivery>>;

    /// Removes waiting messages of a queue, or sends those of a dead-letter queue back to where they came from.
    /// Answers with how many there were.
    fn sweep(
        &self,
        namespace: &Namespace,
        shard: u32,
        queue: String,
        sweep: Sweep,
    ) -> Answering<usize>;

    /// One message without a lease, and the queue that it is in now.
    fn message(&self, message: MessageRef) -> Answering<(Delivery, String)>;

    /// Removes one message, or sends one dead letter back.
    fn sweep_message(&self, message: MessageRef, sweep: Sweep) -> Answering<()>;

    /// Delayed or leased messages, and where to continue if there may be more.
    fn list(
        &self,
        namespace: &Namespace,
        shard: u32,
        list: ListRequest,
    ) -> Answering<(Vec<Delivery>, Option<ListCursor>)>;
}

/// A namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Namespace {
    /// Its number.
    pub id: u32,
    /// Its name.
    pub name: TopicName,
    pub shards: Shards,
}

/// A message to store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NewMessage {
    pub queue: String,
    /// Lower numbers are delivered first.
    pub priority: i32,
    /// For the worker.
    pub payload: Payload,
    /// For the worker, too.
    pub metadata: Payload,
    /// It is not delivered before this time has passed.
    pub delay: Duration,
    /// It is not delivered after this time; `None`: it never expires.
    pub lifetime: Option<Duration>,
    /// How often it may be delivered before it goes to the dead-letter queue; 0: [`ATTEMPTS_DEFAULT`].
    pub attempts_max: u16,
    /// While a message with this key is in the queue, another one is not added. Empty: no such key.
    pub unique_key: String,
    /// Messages of different keys take turns, however many there are of each.
    pub fairness_key: String,
    /// The W3C `traceparent` of the producer, or empty.
    pub trace: String,
}

/// What became of a [`NewMessage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Enqueued {
    /// Its id, or that of the message that already has its unique key.
    pub id: MessageId,
    /// Whether it was added.
    pub is_new: bool,
}

/// A request for messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dequeue {
    /// From this queue.
    pub queue: String,
    /// At most so many.
    pub limit: usize,
    /// How long to wait while there is none.
    pub wait: Duration,
    /// How long they are hidden from other workers.
    pub lease: Duration,
}

/// A request for an [`Offer`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OfferRequest {
    /// At this queue.
    pub queue: String,
    /// At most at so many messages.
    pub limit: usize,
    /// How long to wait while there is none.
    pub wait: Duration,
    /// How many workers wait behind this request.
    pub workers: usize,
}

/// The messages that a shard would deliver next from a queue. They are not leased.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Offer {
    /// One for each message; lower numbers are delivered first.
    pub ranks: Vec<i64>,
    /// The key of all ready messages. `None`: several keys take turns, and the ranks mean nothing.
    pub fairness_key: Option<String>,
}

/// A leased message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    pub id: MessageId,
    /// How often it has been delivered, this time included.
    pub attempt: u16,
    /// When it was enqueued.
    pub enqueued: Timestamp,
    /// The message; its delay, lifetime and limit of attempts are not filled in.
    pub message: NewMessage,
    pub status: MessageStatus,
}

/// What has happened to a message since it was enqueued.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MessageStatus {
    pub lease_ends: Option<Timestamp>,
    pub delay_ends: Option<Timestamp>,
    /// Boxed, as most messages have none.
    pub failure: Option<Box<Failure>>,
}

/// The last delivery of a message that failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// How often the message had been delivered by then.
    pub attempts: u32,
    /// What the worker said, or [`LEASE_ENDED`]. May be empty for a dead letter.
    pub error: String,
    pub time: Timestamp,
    /// The message is in a dead-letter queue.
    pub is_dead: bool,
}

/// Names one message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageRef {
    pub id: MessageId,
    /// The queue that it must be in. Empty: any.
    pub queue: String,
}

/// A request for the delayed or the leased messages of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListRequest {
    pub queue: String,
    /// The leased ones rather than the delayed ones.
    pub leased: bool,
    pub limit: usize,
    pub from: ListCursor,
}

/// Where a list continues within a shard. The default is the beginning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ListCursor {
    /// Each leader has the messages in other places.
    pub leader: u64,
    pub due: i64,
    pub place: u32,
}

/// What a worker does with a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settle {
    /// The message.
    pub id: MessageId,
    /// The attempt that the worker was given. If the message was delivered again since, only
    /// [`Verdict::Done`] counts. `None`: whatever the attempt is.
    pub attempt: Option<u16>,
    /// What to do.
    pub verdict: Verdict,
    /// With [`Verdict::Done`]: a record that is appended to a topic, once and only if this finishes the message.
    pub produce: Option<ToProduce>,
    /// With [`Verdict::Return`]: why the work failed. May be empty.
    pub error: String,
}

/// The result of a message, for a topic of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ToProduce {
    /// The topic's number.
    pub topic: u32,
    /// The partition.
    pub partition: u32,
    /// The record's key.
    pub key: Option<Payload>,
    /// The record's value.
    pub value: Option<Payload>,
    /// The client that has finished the message; empty if it did not authenticate.
    pub on_behalf_of: String,
}

/// See [`Settle`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// It is done: the message is removed.
    Done,
    /// It failed: the message may be delivered again after this time.
    Return(Duration),
    /// The worker needs more time, from now on.
    Extend(Duration),
    /// Work on it has not begun: it is ready again, and this delivery does not count.
    Release,
}

/// See [`QueueApi::sweep`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sweep {
    /// Remove them.
    Purge,
    /// Send them back from the dead-letter queue.
    Redrive,
}

/// A queue that is not empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueStatus {
    /// Its name.
    pub queue: String,
    /// Messages that can be delivered now.
    pub ready: usize,
    /// Messages that wait for their time.
    pub delayed: usize,
    /// Messages that workers have leased.
    pub leased: usize,
    /// Requests that wait for a message.
    pub waiting_workers: usize,
    /// How long the next message to be delivered has been ready.
    pub ready_for: Option<Duration>,
    /// When the next message becomes ready by itself: its delay or its lease ends.
    pub next_in: Option<Duration>,
}

/// Why the queue did not do what it was asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueueError {
    /// There is no such namespace.
    #[error("{NO_NAMESPACE}: `duramen queue namespace create NAME` makes one")]
    UnknownNamespace,
    /// There is no such message.
    #[error("{NO_MESSAGE}{0}: it is done, has expired or was deleted")]
    UnknownMessage(MessageId),
    /// The message is not in the queue that the request names.
    #[error("{MESSAGE}{id} is in the queue {queue:?}, not in the one that was named")]
    InOtherQueue { id: MessageId, queue: String },
    /// A topic has the name.
    #[error("{NAME_TAKEN}, and a namespace needs one of its own")]
    NameTaken,
    /// The shard holds as many messages as it may.
    #[error(
        "the namespace's shard holds {HELD_MAX} messages, which is the most: let workers catch up"
    )]
    Full,
    /// As many results as the shard may hold wait for their topics.
    #[error(
        "{} MiB of results wait to be appended to their topics, which is the most: nothing was settled in this shard. \
         Ask again in a moment; if it lasts, `duramen explain node` on the shard's leader shows why",
        RESULT_BYTES_MAX >> 20
    )]
    ResultsFull,
    /// This node cannot tell whether a namespace or topic exists.
    #[error(
        "this node has not caught up with its cluster, and may not know every namespace and topic: ask again in a \
         moment, or ask another node"
    )]
    NotKnownYet,
    /// The leader's disk has room only for acknowledgements.
    #[error(
        "the disk has less than twice log.reserve_free_bytes free, which is kept for acknowledgements: let workers \
         catch up, or free disk space"
    )]
    DiskFull,
    /// The shard's leader is starting, has changed, or has too much to do.
    #[error("the shard's leader is busy, or another node is about to lead: ask again in a moment")]
    Busy,
    /// The shard's leader stepped down while it had an enqueue.
    #[error("the shard's leader has changed, and the messages may have been stored all the same")]
    Interrupted,
    /// The cluster does not allow it now.
    #[error("{0}")]
    NotNow(String),
}
