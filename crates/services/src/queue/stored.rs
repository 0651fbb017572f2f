//! The records of a shard; `docs/formats/queue.md` describes them. A message is a record of its own, with its id as the
//! key. What happens to messages later is in notes, which have no key: they add to the messages before them.

use bytes::Bytes;
use duramen_api::queue::Xid;
use prost::Message;

/// A message.
#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredMessage {
    #[prost(message, optional, tag = "1")]
    pub head: Option<Head>,
    #[prost(bytes = "bytes", tag = "2")]
    pub payload: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub metadata: Bytes,
    #[prost(string, tag = "4")]
    pub trace: String,
    /// The message is finished, and this is yet to be appended to a topic. Nothing else is set then.
    #[prost(message, optional, tag = "5")]
    pub result: Option<StoredResult>,
}

/// A message without what only workers need.
#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredHead {
    #[prost(message, optional, tag = "1")]
    pub head: Option<Head>,
    #[prost(message, optional, tag = "5")]
    pub result: Option<StoredResult>,
}

/// The result of a message, and the partition that it goes to.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct StoredResult {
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

/// How the results for a partition are numbered.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct StoredNumbers {
    #[prost(uint32, tag = "1")]
    pub epoch: u32,
    #[prost(uint64, tag = "2")]
    pub next: u64,
    /// The number of the result that has sequence 0 in this epoch. Always 0 before cluster protocol 7.
    #[prost(uint64, tag = "3")]
    pub first: u64,
}

/// What decides when a message is delivered. Times are in microseconds since 1970.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Head {
    #[prost(string, tag = "1")]
    pub queue: String,
    #[prost(sint32, tag = "2")]
    pub priority: i32,
    #[prost(int64, tag = "3")]
    pub enqueued: i64,
    /// When it was or becomes ready, or when its lease ends.
    #[prost(int64, tag = "4")]
    pub at: i64,
    #[prost(enumeration = "StoredState", tag = "5")]
    pub state: i32,
    /// 0: never.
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
    pub failure: Option<StoredFailure>,
}

/// The last delivery of a message that failed.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct StoredFailure {
    #[prost(uint32, tag = "1")]
    pub attempts: u32,
    #[prost(int64, tag = "2")]
    pub at: i64,
    /// What the worker said.
    #[prost(string, tag = "3")]
    pub error: String,
    #[prost(bool, tag = "4")]
    pub lease_ended: bool,
}

/// What a message waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
pub(super) enum StoredState {
    /// For a worker.
    Ready = 0,
    /// For its time.
    Delayed = 1,
    /// For the worker that has leased it.
    Leased = 2,
}

/// What happened to some messages at once.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Note {
    #[prost(enumeration = "Event", tag = "1")]
    pub event: i32,
    /// The new time of the first message (see [`Head::at`]); that of each further one is a microsecond later.
    #[prost(int64, tag = "2")]
    pub at: i64,
    /// Their ids, one after another.
    #[prost(bytes = "bytes", tag = "3")]
    pub ids: Bytes,
    /// The queue that they go to, if it is another one.
    #[prost(string, tag = "4")]
    pub queue: String,
    /// Returned messages are ready at once. Their time only orders them, and may be ahead of the clock.
    #[prost(bool, tag = "5")]
    pub is_ready: bool,
    /// When the messages were returned. 0: an earlier release wrote the note.
    #[prost(int64, tag = "6")]
    pub returned: i64,
    /// Why they were returned: one text for each message, or none at all.
    #[prost(string, repeated, tag = "7")]
    pub errors: Vec<String>,
}

/// The event of a [`Note`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
pub(super) enum Event {
    /// Written by a newer program.
    Unknown = 0,
    /// Delivered until the lease ends.
    Leased = 1,
    /// The lease is longer.
    Extended = 2,
    /// Returned by a worker.
    Returned = 3,
    /// Not delivered after all: the attempt does not count.
    Undelivered = 4,
    /// Sent back from a dead-letter queue.
    Redriven = 5,
}

impl Note {
    /// The messages, each with its new time.
    pub fn messages(&self) -> impl Iterator<Item = (Xid, i64)> {
        self.ids.chunks_exact(size_of::<Xid>()).map(Xid::from).zip(self.at..)
    }
}
