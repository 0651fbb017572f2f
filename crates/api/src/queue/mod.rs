//! The interface to the work queue. Producers enqueue messages, and workers lease them. A leased message is hidden from
//! other workers until it is acknowledged or returned, or its lease expires. Start reading at `QueueApi`.
//!
//! A *namespace* is a set of queues that is stored in one internal topic. The topic's partitions are the namespace's
//! *shards*. Each message belongs to one queue. A queue is only a name, and costs nothing while it is empty.

mod id;

pub use id::{MessageId, ParseMessageIdError, SHARDS_MAX, TimeOrderedUniqueId};

use super::partition::LeaderHint;
use duramen_metadata::cluster::{OnBehalf, Shards};
use duramen_model::released_texts::status::NAME_TAKEN;
use duramen_model::{Payload, Timestamp, TopicName};
use std::fmt;
use std::pin::Pin;
use std::time::Duration;

/// The service name with which the catalogue marks an internal topic as a namespace of the work queue.
pub const SERVICE: &str = duramen_metadata::cluster::QUEUE_SERVICE;
/// The maximum length of a queue name, a unique key or a fairness key, in bytes.
pub const NAME_BYTES_MAX: usize = 255;
/// The maximum number of messages in one request.
pub const MESSAGES_MAX: usize = 10_000;
/// The maximum total size of the payloads and metadata in one request, in bytes.
pub const REQUEST_BYTES_MAX: usize = 4 << 20;
/// The maximum size of a response with several messages, in bytes. It matches the default limit of gRPC clients.
pub const ANSWER_BYTES_MAX: usize = 4 << 20;
/// The maximum memory, in bytes, that a queue shard uses for job results that have yet to be appended to their topics.
pub const RESULT_BYTES_MAX: usize = 256 << 20;
/// The maximum number of messages in one shard of a namespace.
pub const HELD_MAX: usize = 50_000_000;
/// The maximum lease duration, delay and time to live.
pub const TIME_MAX: Duration = Duration::from_secs(366 * 24 * 3600);
/// The default lease duration.
pub const LEASE_DEFAULT: Duration = Duration::from_secs(30);
/// The default maximum number of deliveries of a message.
pub const ATTEMPTS_DEFAULT: u16 = 25;
/// The name suffix of a dead-letter queue, which holds the messages that exceeded their delivery limit.
pub const DEAD_SUFFIX: &str = ".dead";

/// The maximum length of the error text stored with a message, in bytes.
pub const ERROR_BYTES_MAX: usize = 1_024;
/// The error text of a message whose lease has expired.
pub const LEASE_ENDED: &str =
    "the lease ended: the worker stopped, or took too long and did not extend it";

/// A pending response from the work queue.
pub type QueueFuture<T> = Pin<Box<dyn Future<Output = Result<T, QueueError>> + Send>>;

/// The interface through which front ends use the work queue. Callable from any thread.
pub trait QueueApi: Send + Sync + fmt::Debug {
    /// Creates a namespace on behalf of a client, or returns the existing namespace of this name. The namespace is
    /// usable immediately. [`QueueError::NotKnownYet`] means that it was created, but this node does not show it yet.
    fn create_namespace(
        &self,
        name: TopicName,
        shards: u32,
        by: Option<OnBehalf>,
    ) -> QueueFuture<Namespace>;

    /// Changes a namespace's number of shards on behalf of a client. To shrink the namespace, the shards with the
    /// highest indexes are drained. [`QueueError::NotKnownYet`] means that the change was committed, but this node does
    /// not show it yet.
    fn resize_namespace(
        &self,
        name: TopicName,
        shards: u32,
        by: Option<OnBehalf>,
    ) -> QueueFuture<Namespace>;

    /// Deletes a namespace with all its messages, on behalf of a client.
    fn delete_namespace(&self, name: TopicName, by: Option<OnBehalf>) -> QueueFuture<()>;

    /// Resolves once this node knows all namespaces, shards and topics that existed before the call. Only then does a
    /// failed lookup prove that something does not exist.
    fn catch_up(&self) -> QueueFuture<()>;

    /// All namespaces.
    ///
    /// # Errors
    /// Fails if this node does not know all namespaces yet.
    fn namespaces(&self) -> Result<Vec<Namespace>, QueueError>;

    /// Finds a namespace by its name or its id.
    ///
    /// # Errors
    /// Fails if the namespace does not exist, or if this node does not know all namespaces yet.
    fn namespace(&self, name_or_id: &str) -> Result<Namespace, QueueError>;

    /// Returns the namespace of the message with this id, if this node knows the namespace and the shard.
    fn namespace_of(&self, id: MessageId) -> Option<Namespace>;

    /// Looks up a topic to which workers may append job results, and returns its id and partition count.
    fn result_topic(&self, topic: &str) -> Option<(u32, u32)>;

    /// Records whether a queue shard responded late to a request for its delivery preview. Alerts are based on these
    /// reports. `now` is the current monotonic time.
    fn record_preview_delay(&self, namespace: &Namespace, shard: u32, is_late: bool, now: Duration);

    /// Returns the leader of a queue shard, if that leader is on another node.
    fn remote_leader(&self, namespace: &Namespace, shard: u32) -> Option<LeaderHint>;

    /// Returns the leader's human-readable name, including its address.
    fn name_of(&self, leader: &LeaderHint) -> String {
        leader.node.named_at("", &leader.rpc_addr)
    }

    /// Returns a preview of the messages that a queue shard would deliver next. Waits if no message is ready.
    fn preview_deliveries(
        &self,
        namespace: &Namespace,
        shard: u32,
        request: PeekReadyMessagesRequest,
    ) -> QueueFuture<PeekReadyMessagesResponse>;

    /// Stores messages, and returns one entry per message in the same order. After [`QueueError::NotNow`] or
    /// [`QueueError::Full`], nothing was stored, so the caller may try another shard.
    fn enqueue(
        &self,
        namespace: &Namespace,
        shard: u32,
        messages: Vec<NewMessage>,
    ) -> QueueFuture<Vec<EnqueueOutcome>>;

    /// Leases messages to a worker. If no message is ready, waits until one is, until the request's wait time has
    /// passed, or until the namespace is resized.
    fn dequeue(
        &self,
        namespace: &Namespace,
        shard: u32,
        dequeue: LeaseMessagesRequest,
    ) -> QueueFuture<Vec<LeasedQueueMessage>>;

    /// Settles leased messages by acknowledging them, putting them back into their queue, or extending their leases.
    /// Returns, for each message, whether the action took effect.
    fn settle(
        &self,
        namespace: &Namespace,
        shard: u32,
        messages: Vec<SettleMessageRequest>,
    ) -> QueueFuture<Vec<bool>>;

    /// Returns the status of each queue that has messages in the given shard.
    fn queues(&self, namespace: &Namespace, shard: u32) -> QueueFuture<Vec<QueueStatus>>;

    /// Returns the next messages of a queue without leasing them.
    fn peek(
        &self,
        namespace: &Namespace,
        shard: u32,
        queue: String,
        limit: usize,
    ) -> QueueFuture<Vec<LeasedQueueMessage>>;

    /// Removes the waiting messages of a queue, or moves the messages of a dead-letter queue back to their original
    /// queue. Returns the number of affected messages.
    fn sweep(
        &self,
        namespace: &Namespace,
        shard: u32,
        queue: String,
        sweep: BulkQueueAction,
    ) -> QueueFuture<usize>;

    /// Returns one message and its current queue, without leasing the message.
    fn message(&self, message: QueueMessageRef) -> QueueFuture<(LeasedQueueMessage, String)>;

    /// Removes one message, or moves one dead letter back to its original queue.
    fn sweep_message(&self, message: QueueMessageRef, sweep: BulkQueueAction) -> QueueFuture<()>;

    /// Lists delayed or leased messages. Also returns a cursor if there may be more.
    fn list(
        &self,
        namespace: &Namespace,
        shard: u32,
        list: ListDelayedOrLeasedRequest,
    ) -> QueueFuture<(Vec<LeasedQueueMessage>, Option<MessageListingCursor>)>;
}

/// A set of queues that share one internal topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Namespace {
    /// The namespace's id.
    pub id: u32,
    /// The namespace's name.
    pub name: TopicName,
    pub shards: Shards,
}

/// A message to store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NewMessage {
    pub queue: String,
    /// The message's priority. Lower numbers are delivered first.
    pub priority: i32,
    /// The payload for the worker.
    pub payload: Payload,
    /// Additional data for the worker.
    pub metadata: Payload,
    /// The delay before the message can be delivered.
    pub delay: Duration,
    /// The time after which the message is no longer delivered, or `None` if it never expires.
    pub lifetime: Option<Duration>,
    /// The maximum number of deliveries before the message moves to the dead-letter queue. Zero means
    /// [`ATTEMPTS_DEFAULT`].
    pub attempts_max: u16,
    /// A deduplication key, or an empty string for none. While a message with this key is in the queue, no other
    /// message with the same key is added.
    pub unique_key: String,
    /// The key for fair scheduling. The queue delivers from its fairness keys in round-robin order, so that a key with
    /// many messages cannot starve the others.
    pub fairness_key: String,
    /// The W3C `traceparent` of the producer, or empty.
    pub trace: String,
}

/// The outcome of enqueueing a [`NewMessage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EnqueueOutcome {
    /// The message's id, or the id of the existing message with the same unique key.
    pub id: MessageId,
    /// Whether the message was added to the queue. False if it was a duplicate of an existing message.
    pub is_new: bool,
}

/// A request to lease messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseMessagesRequest {
    /// The queue to lease from.
    pub queue: String,
    /// The maximum number of messages to lease.
    pub limit: usize,
    /// The maximum time to wait while no message is ready.
    pub wait: Duration,
    /// The time for which the messages are hidden from other workers.
    pub lease: Duration,
    /// The lane from which to take each message. Without one, or if it is empty, the lane whose turn it is delivers.
    pub lanes: Vec<u32>,
}

/// A request for a [`PeekReadyMessagesResponse`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeekReadyMessagesRequest {
    /// The queue to inspect.
    pub queue: String,
    /// The maximum number of messages in the preview.
    pub limit: usize,
    /// The maximum time to wait while no message is ready.
    pub wait: Duration,
    /// The number of waiting workers on whose behalf this request is made.
    pub workers: usize,
}

/// The messages that a shard would deliver next from a queue. They are not leased.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PeekReadyMessagesResponse {
    /// The rank of each message. Lower ranks are delivered first.
    pub ranks: Vec<i64>,
    /// The fairness key of the ready messages, if they all have the same one.
    pub fairness_key: Option<String>,
    /// If they have several keys, the lane and the key's hash for each rank. If the keys are too many to list, this is
    /// empty too, and `ranks` does not predict the delivery order.
    pub lanes: Vec<(u32, u32)>,
}

/// A leased message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeasedQueueMessage {
    pub id: MessageId,
    /// The number of times that the message has been delivered, including this delivery.
    pub attempt: u16,
    /// The time at which the message was enqueued.
    pub enqueued: Timestamp,
    /// The message as it was enqueued, except that `delay`, `lifetime` and `attempts_max` are not filled in.
    pub message: NewMessage,
    pub status: MessageStatus,
}

/// The delivery state of a message.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MessageStatus {
    pub lease_ends: Option<Timestamp>,
    pub delay_ends: Option<Timestamp>,
    /// The message's last failed delivery, if any. It is boxed because most messages have none.
    pub failure: Option<Box<DeliveryFailure>>,
}

/// The last failed delivery of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeliveryFailure {
    /// The number of times that the message had been delivered when this failure occurred.
    pub attempts: u32,
    /// The error that the worker reported, or [`LEASE_ENDED`]. May be empty for a dead letter.
    pub error: String,
    pub time: Timestamp,
    /// Whether the message is in a dead-letter queue.
    pub is_dead: bool,
}

/// A reference to one message, optionally restricted to a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueMessageRef {
    pub id: MessageId,
    /// The queue that the message must be in, or an empty string for any queue.
    pub queue: String,
}

/// A request for the delayed or the leased messages of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListDelayedOrLeasedRequest {
    pub queue: String,
    /// Whether to list leased messages instead of delayed messages.
    pub leased: bool,
    pub limit: usize,
    pub from: MessageListingCursor,
}

/// The position at which a listing continues within a shard. The default is the beginning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MessageListingCursor {
    /// Identifies the shard leader that issued the cursor. The position is meaningful only to that leader, because
    /// another leader keeps the messages at different positions.
    pub leader: u64,
    pub due: i64,
    pub place: u32,
}

/// A worker's request to finish, return or release a leased message, or to extend its lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettleMessageRequest {
    /// The id of the leased message.
    pub id: MessageId,
    /// The number of the delivery attempt that is being settled, or `None` to match any attempt. If the message has
    /// been redelivered since that attempt, every action except [`LeasedMessageAction::Done`] is ignored.
    pub attempt: Option<u16>,
    /// The action to apply to the message.
    pub action: LeasedMessageAction,
    /// The job's result, for use with [`LeasedMessageAction::Done`]. The record is appended to its topic exactly once, and
    /// only if this request is the one that completes the message.
    pub produce: Option<JobResultRecord>,
    /// The reason why the work failed, for use with [`LeasedMessageAction::Return`]. May be empty.
    pub error: String,
}

/// A record that holds the result of processing a queue message, and is to be appended to a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobResultRecord {
    /// The topic's id.
    pub topic: u32,
    /// The index of the partition to append to.
    pub partition: u32,
    /// The record's key.
    pub key: Option<Payload>,
    /// The record's value.
    pub value: Option<Payload>,
    /// The client that completed the message, or an empty string if it did not authenticate.
    pub on_behalf_of: String,
}

/// The action that a worker applies to a leased message, in a [`SettleMessageRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeasedMessageAction {
    /// The work is done, and the message is removed.
    Done,
    /// The work failed. The message may be redelivered after this delay.
    Return(Duration),
    /// The worker needs more time. The lease is renewed for this duration, counted from now.
    Extend(Duration),
    /// The worker has not started the work. The message becomes ready again, and this delivery does not count towards
    /// its delivery limit.
    Release,
}

/// The action that [`QueueApi::sweep`] applies to the messages of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BulkQueueAction {
    /// Removes the messages.
    Purge,
    /// Moves the messages from the dead-letter queue back to their original queue.
    Redrive,
}

/// The message counts and waiting times of a queue that is not empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueStatus {
    /// The queue's name.
    pub queue: String,
    /// The number of messages that can be delivered now.
    pub ready: usize,
    /// The number of messages whose delay has not expired yet.
    pub delayed: usize,
    /// The number of messages that workers have leased.
    pub leased: usize,
    /// The number of worker requests that are waiting for a message.
    pub waiting_workers: usize,
    /// How long the message at the head of the queue has been ready for delivery.
    pub ready_for: Option<Duration>,
    /// The time until the next message becomes ready because its delay or lease expires.
    pub next_in: Option<Duration>,
}

/// The reason why a request to the work queue failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueueError {
    /// There is no such namespace.
    #[error("there is no such namespace: `duramen queue namespace create NAME` makes one")]
    UnknownNamespace,
    /// There is no such message.
    #[error("there is no message {0}: it is done, has expired or was deleted")]
    UnknownMessage(MessageId),
    /// The message is not in the queue that the request names.
    #[error("message {id} is in the queue {queue:?}, not in the one that was named")]
    InOtherQueue { id: MessageId, queue: String },
    /// The message cannot be redriven, because it is not in a dead-letter queue.
    #[error("message {id} is not a dead letter: it is in the queue {queue:?}")]
    NotDeadLetter { id: MessageId, queue: String },
    /// The message cannot be redriven, because a worker holds it.
    #[error(
        "a worker of {queue:?} has leased message {id}: wait until the lease expires, or end it \
         with `duramen queue nack {id}`"
    )]
    Leased { id: MessageId, queue: String },
    /// The namespace cannot be created, because a topic already has its name.
    #[error("{NAME_TAKEN}, and a namespace needs one of its own")]
    NameTaken,
    /// The shard has reached its message limit, or one of its replicas has no memory for more.
    #[error(
        "the namespace's shard is full: a replica has no memory for more messages, or it holds \
         the maximum of {HELD_MAX}. Let workers catch up, or give the nodes more memory \
         (node.memory_bytes); `duramen explain node` on each replica's node shows what holds it"
    )]
    Full,
    /// The shard has reached its limit for results that are waiting to be appended to their topics.
    #[error(
        "too many results wait to be appended to their topics ({} MiB, or less if memory is \
         short): nothing was settled in this shard. Try again in a moment; if this persists, \
         `duramen explain node` on the shard's leader shows why",
        RESULT_BYTES_MAX >> 20
    )]
    ResultsFull,
    /// This node cannot tell whether a namespace or topic exists.
    #[error(
        "this node has not caught up with its cluster, and may not know every namespace and topic: \
         try again in a moment, or use another node"
    )]
    NotKnownYet,
    /// The leader's disk is nearly full, and the remaining space is reserved for acknowledging messages.
    #[error(
        "the disk has less than twice log.reserve_free_bytes free, which is kept for acknowledgements: let workers \
         catch up, or free disk space"
    )]
    DiskFull,
    /// The queue shard's leader is starting, has just changed, or is overloaded.
    #[error(
        "the shard has no leader now, or its leader is busy: try again, and if this persists, run \
         `duramen cluster health`"
    )]
    Busy,
    /// An enqueue, purge or redrive was interrupted, and may have taken effect.
    #[error(
        "the shard's leader has changed or cannot serve, and the messages may have been stored \
         anyway; if this lasts, `duramen cluster health` names the cause"
    )]
    Interrupted,
    /// The cluster does not allow the request at the moment.
    #[error("{0}")]
    NotNow(String),
}
