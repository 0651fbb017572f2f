//! The stored records of a queue shard, which `docs/dev/formats/queue.md` specifies. Each message is one record, with
//! its id as the key. Later events, such as leases, are stored as event records ("notes"). An event record has no key,
//! and updates the state of the messages that it lists.

use bytes::Bytes;
use duramen_api::queue::TimeOrderedUniqueId;
use prost::Message;

/// The stored record of a queue message. Once a worker finishes the message with a result, it holds only that result.
#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredMessage {
    #[prost(message, optional, tag = "1")]
    pub head: Option<MessageSchedulingFields>,
    #[prost(bytes = "bytes", tag = "2")]
    pub payload: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub metadata: Bytes,
    #[prost(string, tag = "4")]
    pub trace: String,
    /// The result of a finished message, which waits to be appended to its topic. If it is set, no other field is.
    #[prost(message, optional, tag = "5")]
    pub result: Option<StoredJobResult>,
}

/// A partial view of a `StoredMessage`, which skips the payload and the other fields that only workers need.
#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredMessageSummary {
    #[prost(message, optional, tag = "1")]
    pub head: Option<MessageSchedulingFields>,
    #[prost(message, optional, tag = "5")]
    pub result: Option<StoredJobResult>,
}

/// The record that a worker produced when it finished a message, and the partition to append that record to.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct StoredJobResult {
    #[prost(uint32, tag = "1")]
    pub topic: u32,
    #[prost(uint32, tag = "2")]
    pub partition: u32,
    #[prost(uint32, tag = "3")]
    pub epoch: u32,
    #[prost(uint64, tag = "4")]
    pub number: u64,
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub key: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "6")]
    pub value: Option<Bytes>,
    #[prost(int64, tag = "7")]
    pub at: i64,
    #[prost(string, tag = "8")]
    pub on_behalf_of: String,
}

/// The producer epoch and sequence numbers with which a queue shard appends job results to one partition.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct JobResultProducerState {
    #[prost(uint32, tag = "1")]
    pub epoch: u32,
    #[prost(uint64, tag = "2")]
    pub next: u64,
    /// The number of the job result that has producer sequence 0 in this epoch. Always 0 before cluster protocol 7.
    #[prost(uint64, tag = "3")]
    pub first: u64,
}

/// The fields that determine when a message is delivered. Times are in microseconds since 1970.
#[derive(Clone, PartialEq, Message)]
pub(super) struct MessageSchedulingFields {
    #[prost(string, tag = "1")]
    pub queue: String,
    #[prost(sint32, tag = "2")]
    pub priority: i32,
    #[prost(int64, tag = "3")]
    pub enqueued: i64,
    /// The time at which the message became or becomes ready, or at which its lease expires.
    #[prost(int64, tag = "4")]
    pub at: i64,
    #[prost(enumeration = "StoredDeliveryState", tag = "5")]
    pub state: i32,
    /// The time at which the message expires, or 0 if it never expires.
    #[prost(int64, tag = "6")]
    pub expires: i64,
    #[prost(uint32, tag = "7")]
    pub attempts: u32,
    #[prost(uint32, tag = "8")]
    pub attempts_max: u32,
    #[prost(string, tag = "9")]
    pub unique_key: String,
    #[prost(string, tag = "10")]
    pub fairness_key: String,
    #[prost(message, optional, tag = "11")]
    pub failure: Option<StoredDeliveryFailure>,
}

/// A message's last failed delivery.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct StoredDeliveryFailure {
    #[prost(uint32, tag = "1")]
    pub attempts: u32,
    #[prost(int64, tag = "2")]
    pub at: i64,
    /// The error that the worker reported.
    #[prost(string, tag = "3")]
    pub error: String,
    #[prost(bool, tag = "4")]
    pub lease_ended: bool,
}

/// The delivery state of a queue message, as it is persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
pub(super) enum StoredDeliveryState {
    /// The message is waiting for a worker.
    Ready = 0,
    /// The message is waiting for its delay to elapse.
    Delayed = 1,
    /// A worker has leased the message.
    Leased = 2,
}

/// A log record for an event, such as a lease, that applies to several queue messages at once.
#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredDeliveryEvent {
    #[prost(enumeration = "MessageEventKind", tag = "1")]
    pub event: i32,
    /// The new value of [`MessageSchedulingFields::at`] for the first message in `ids`. The value increases by a microsecond for
    /// each further message, which keeps the messages in order.
    #[prost(int64, tag = "2")]
    pub at: i64,
    /// The concatenated ids of the messages.
    #[prost(bytes = "bytes", tag = "3")]
    pub ids: Bytes,
    /// The queue that the messages move to, if they change queues.
    #[prost(string, tag = "4")]
    pub queue: String,
    /// Whether the returned messages are ready immediately. If so, `at` only determines their delivery order, and does
    /// not delay them even if it is in the future.
    #[prost(bool, tag = "5")]
    pub is_ready: bool,
    /// The time at which a worker returned the messages to the queue, or 0 if an earlier release wrote the record.
    #[prost(int64, tag = "6")]
    pub returned: i64,
    /// The errors with which the messages were returned: either one for each message, or none at all.
    #[prost(string, repeated, tag = "7")]
    pub errors: Vec<String>,
}

/// The kind of event that a [`StoredDeliveryEvent`] describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
pub(super) enum MessageEventKind {
    /// An event that only a newer release knows.
    Unknown = 0,
    /// The messages were leased to a worker.
    Leased = 1,
    /// The lease was extended.
    Extended = 2,
    /// A worker returned the messages to the queue without finishing them.
    Returned = 3,
    /// The messages were leased but not delivered, so the attempt does not count.
    Undelivered = 4,
    /// The messages were moved back from a dead-letter queue.
    Redriven = 5,
}

impl StoredDeliveryEvent {
    /// Returns the id of each affected message, with its new ready time or lease expiry.
    pub fn messages(&self) -> impl Iterator<Item = (TimeOrderedUniqueId, i64)> {
        self.ids
            .chunks_exact(size_of::<TimeOrderedUniqueId>())
            .map(TimeOrderedUniqueId::from)
            .zip(self.at..)
    }
}
