//! The interface to the work queue. Producers enqueue messages, and workers lease them: a leased message is hidden
//! from other workers until it is acknowledged or returned, or its lease ends.
//!
//! A *namespace* is an internal topic of the log, whose partitions are the namespace's *shards*. Within a namespace, each
//! message belongs to a queue. Queues are only names, and cost nothing while they are empty.

use super::partition::LeaderHint;
use crate::cluster::{OnBehalf, Shards};
use duramen_model::{Payload, Timestamp, TopicName};
use std::fmt;
use std::pin::Pin;
use std::str::FromStr;
use std::time::Duration;

// The name in earlier releases.
#[doc(hidden)]
pub use OfferRequest as Look;

/// Longest name of a queue, longest unique key and fairness key (unit: bytes).
pub const NAME_BYTES_MAX: usize = 255;
/// Messages in one request.
pub const MESSAGES_MAX: usize = 10_000;
/// Payload and metadata in one request (unit: bytes).
pub const REQUEST_BYTES_MAX: usize = 4 << 20;
/// The size of an answer with several messages: what gRPC clients accept by default (unit: bytes).
pub const ANSWER_BYTES_MAX: usize = 4 << 20;
/// Results that may wait in a shard to be appended to their topics (unit: bytes of memory).
pub(crate) const RESULT_BYTES_MAX: usize = 256 << 20;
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

    /// The node that leads a shard, if that is another one.
    fn leader_elsewhere(&self, namespace: &Namespace, shard: u32) -> Option<LeaderHint>;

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

/// The id of a message, unique in the cluster: its shard, the time and a number. As text: the shard's number, a hyphen,
/// and twenty letters and digits that sort by time (the form of <https://github.com/rs/xid>).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MessageId {
    /// The namespace's number and, in the lowest byte, the number of the shard.
    pub shard: u32,
    /// The rest.
    pub xid: Xid,
}

/// Shards of a namespace.
pub const SHARDS_MAX: u32 = 256;

impl MessageId {
    /// The number that stands for a shard in ids; `None` if the namespace's number is too high.
    pub fn shard(namespace: u32, partition: u32) -> Option<u32> {
        let high = namespace.checked_mul(SHARDS_MAX)?;
        (partition < SHARDS_MAX).then_some(high | partition)
    }

    /// The number of the namespace.
    pub fn namespace(self) -> u32 {
        self.shard / SHARDS_MAX
    }

    /// The number of the shard within its namespace.
    pub fn partition(self) -> u32 {
        self.shard % SHARDS_MAX
    }
}

/// Twelve bytes: seconds since 1970, five random ones, and a counter of three.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Xid(pub [u8; 12]);

/// From a record's key. Keys of another length give an id that no message has.
impl From<&[u8]> for Xid {
    fn from(key: &[u8]) -> Self {
        Self(key.try_into().unwrap_or_default())
    }
}

const DIGITS: &[u8; 32] = b"0123456789abcdefghijklmnopqrstuv";
const XID_LENGTH: usize = 20;

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = [0; 16];
        bytes[..12].copy_from_slice(&self.xid.0);
        // 96 bits are nineteen digits and one bit: the text is filled up with zeros.
        let bits = u128::from_be_bytes(bytes);
        let digits: [u8; XID_LENGTH] =
            std::array::from_fn(|place| DIGITS[(bits >> (123 - 5 * place)) as usize & 31]);
        write!(f, "{}-{}", self.shard, str::from_utf8(&digits).unwrap_or_default())
    }
}

/// The text is not the id of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not the id of a message: give it as the answer to its enqueueing has it")]
pub struct InvalidId;

impl FromStr for MessageId {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let (shard, xid) = text.split_once('-').ok_or(InvalidId)?;
        let shard = shard.parse().map_err(|_| InvalidId)?;
        if xid.len() != XID_LENGTH {
            return Err(InvalidId);
        }
        let mut bits = 0u128;
        for (place, letter) in xid.bytes().enumerate() {
            let digit = match letter {
                b'0'..=b'9' => letter - b'0',
                b'a'..=b'v' => letter - b'a' + 10,
                _ => return Err(InvalidId),
            };
            bits |= u128::from(digit) << (123 - 5 * place);
        }
        let bytes = bits.to_be_bytes();
        let (xid, rest) = bytes.split_first_chunk().ok_or(InvalidId)?;
        if rest == [0; 4] { Ok(Self { shard, xid: Xid(*xid) }) } else { Err(InvalidId) }
    }
}

/// Why the queue did not do what it was asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueueError {
    /// There is no such namespace.
    #[error("there is no such namespace: `duramen queue namespace create NAME` makes one")]
    UnknownNamespace,
    /// A topic has the name.
    #[error("there is a topic of this name, and a namespace needs one of its own")]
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
    /// The cluster does not allow it now.
    #[error("{0}")]
    NotNow(String),
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn an_id_survives_as_text_and_sorts_by_time(a: (u32, [u8; 12]), b: [u8; 12]) {
            let id = |xid| MessageId { shard: a.0, xid: Xid(xid) };
            let (first, second) = (id(a.1), id(b));
            prop_assert_eq!(first.to_string().parse(), Ok(first));
            prop_assert_eq!(first.cmp(&second), first.to_string().cmp(&second.to_string()));
        }
    }

    #[test]
    fn other_texts_are_no_ids() {
        for text in ["", "1", "1-", "-1-00000000000000000000", "1-0000000000000000000w"] {
            assert_eq!(text.parse::<MessageId>(), Err(InvalidId), "{text}");
        }
        assert!("7-0000000000000000000g".parse::<MessageId>().is_ok());
        assert!("7-00000000000000000001".parse::<MessageId>().is_err(), "bits that no id has");
    }

    #[test]
    fn an_id_names_its_namespace_and_shard() {
        let shard = MessageId::shard(70_000, 255).unwrap();
        let id = MessageId { shard, xid: Xid::default() };
        assert_eq!((id.namespace(), id.partition()), (70_000, 255));
        assert_eq!((MessageId::shard(1 << 24, 0), MessageId::shard(1, 256)), (None, None));
    }
}
