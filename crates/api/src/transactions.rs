//! The interface to the coordinators of transactions. One node coordinates each transactional id: it gives the id a
//! producer, lists the participants of its transaction, and decides the outcome. Markers carry that to the participants.

use super::groups::{CommitPositions, GROUP_ID_BYTES_MAX, GroupError, TopicPartition};
use duramen_model::batch::Marker;
use duramen_model::{NodeId, Timestamp, TopicId};
use std::fmt;
use std::pin::Pin;
use std::time::Duration;

/// Longest transactional id (unit: bytes).
pub const ID_BYTES_MAX: usize = 1024;
/// Transactional ids that one partition of the internal topic holds.
pub const IDS_MAX: usize = 200_000;
/// Partitions of one transaction.
pub const PARTITIONS_MAX: usize = 10_000;
/// Groups of one transaction.
pub const GROUPS_MAX: usize = 100;
/// Longest timeout of a transaction. Flink's default is an hour.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// How long an id without a transaction is kept.
pub const IDLE_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// A pending answer.
pub type Answering<T> = Pin<Box<dyn Future<Output = Result<T, TransactionError>> + Send>>;

/// For each participant, why it does not have its marker; `None` if it has.
pub type Marking = Pin<Box<dyn Future<Output = Vec<Option<String>>> + Send>>;

/// Everything that a front end may do with transactions. Callable from any thread.
pub trait TransactionsApi: Send + Sync + fmt::Debug {
    /// The node that coordinates an id, whether the id exists or not.
    fn coordinator(&self, id: &str) -> Answering<NodeId>;

    /// Asks the coordinator of an id, if that is this node. If the request ends a transaction, the answer comes when
    /// all its markers are committed.
    fn ask(&self, id: &str, request: TransactionRequest, by: Requester) -> Answering<Granted>;

    /// Has the coordinator enlist participants, on whichever node it is. Returns the transaction's number.
    fn enlist(&self, id: &str, enlist: Enlist, by: Requester) -> Answering<u32>;

    /// Stores a marker in participants that this node leads.
    fn mark_here(&self, marker: Marker, participants: Vec<Participant>) -> Marking;

    /// The ids that match, in order.
    fn list(&self, filter: Filter, scope: Scope) -> Answering<Vec<Described>>;

    /// Aborts the open transaction of an id for an operator; with `number`, only that transaction.
    fn abort(&self, id: &str, number: Option<u32>, scope: Scope) -> Answering<()>;
}

/// Which coordinators a request goes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Those on this node.
    Here,
    /// Those on any node.
    Cluster,
}

/// A producer's id and epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Producer {
    pub id: i64,
    pub epoch: i16,
}

/// What takes part in a transaction, and gets its marker.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Participant {
    /// A partition, by the number of its topic.
    Partition(TopicId, u32),
    /// A consumer group, whose positions the transaction sets.
    Group(String),
}

/// The client that makes a request.
#[derive(Debug, Clone, Default)]
pub struct Requester {
    /// The name that it has proved; empty while access control is off.
    pub subject: String,
    /// A rule gives it the id, so the id may have had another owner.
    pub is_granted: bool,
    /// How it calls itself, and its address. Only [`TransactionRequest::Init`] stores them.
    pub client: String,
    pub host: String,
}

/// What the coordinator of an id may be asked.
#[derive(Debug, Clone)]
pub enum TransactionRequest {
    /// Gives the id to a new producer. Aborts the open transaction, and fences earlier producers.
    Init {
        /// After this time a transaction is aborted.
        timeout: Duration,
        /// The producer that the client is, if it only wants a new epoch.
        current: Option<Producer>,
    },
    Enlist(Enlist),
    End(End),
    /// Aborts the open transaction, as its timeout would; with a number, only that one.
    Abort(Option<u32>),
}

/// Participants of a producer's transaction.
#[derive(Debug, Clone)]
pub struct Enlist {
    pub producer: Producer,
    pub participants: Vec<Participant>,
    /// Whether to add them, and open a transaction if none is open. Otherwise they must have been added.
    pub adds: bool,
}

/// A request to end a transaction.
#[derive(Debug, Clone, Copy)]
pub struct End {
    pub producer: Producer,
    pub is_commit: bool,
    pub guard: EndGuard,
}

/// How a late request is kept from ending a later transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndGuard {
    /// The producer gets a new epoch with each end.
    NewEpoch,
    /// The request ends only the transaction with this number: the last one that its connection was used in.
    Number(u32),
    /// As [`EndGuard::Number`], and also a transaction that was open at this time, when the connection's client showed
    /// that it was there (the node's monotonic clock).
    NumberOrTime(u32, Duration),
    /// It is not: the request ends whichever transaction is open.
    Off,
}

/// The answer to a [`TransactionRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Granted {
    /// The id's producer from now on.
    pub producer: Producer,
    /// The number of the open transaction, or of the last one.
    pub number: u32,
}

/// What a transactional id is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Its producer has had no transaction yet.
    Empty,
    Open,
    /// The commit is decided, and markers are on their way.
    Committing,
    Aborting,
    Committed,
    Aborted,
}

impl Phase {
    /// All of them, in the order of their stored numbers.
    pub const ALL: [Self; 6] =
        [Self::Empty, Self::Open, Self::Committing, Self::Aborting, Self::Committed, Self::Aborted];
    /// Those in which a transaction can hold readers back.
    pub const UNFINISHED: [Self; 3] = [Self::Open, Self::Committing, Self::Aborting];

    /// The name in duramen's own answers.
    pub const fn name(self) -> &'static str {
        ["empty", "open", "committing", "aborting", "committed", "aborted"][self as usize]
    }

    /// The name that Kafka's tools show.
    pub const fn kafka_name(self) -> &'static str {
        ["Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort"]
            [self as usize]
    }

    /// Whether markers are on their way.
    pub const fn is_ending(self) -> bool {
        matches!(self, Self::Committing | Self::Aborting)
    }
}

/// Selects transactional ids. An empty field selects all.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    pub id: Option<String>,
    pub phases: Vec<Phase>,
    /// Producer ids: the current one, or that of the last transaction.
    pub producers: Vec<i64>,
    /// At most so many are listed.
    pub limit: Option<usize>,
    /// Only the ids on this partition of the internal topic.
    pub coordinator: Option<u32>,
}

/// A transactional id, and its open or last transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Described {
    pub id: String,
    pub phase: Phase,
    pub producer: Producer,
    /// Counts the transactions of the producer id; 0 before the first.
    pub number: u32,
    pub timeout: Duration,
    /// When the transaction began, and how long ago; `None` unless it is unfinished.
    pub began: Option<(Timestamp, Duration)>,
    /// Those of an unfinished transaction.
    pub participants: Vec<Participant>,
    /// The subject that the id belongs to; empty if none.
    pub owner: String,
    /// How its producer calls itself, and its address.
    pub client: String,
    pub host: String,
}

/// What a transaction asks of a consumer group.
#[derive(Debug, Clone)]
pub enum PositionsRequest {
    /// Stores positions that count when the transaction commits.
    Commit {
        producer_id: i64,
        /// The transaction that the group is enlisted in.
        number: u32,
        commit: CommitPositions,
    },
    /// Ends a transaction.
    Mark(Marker),
    /// Asks for the partitions in which an unfinished transaction sets a position.
    Pending,
}

impl PositionsRequest {
    /// The answer of groups that take part in no transactions.
    pub(super) fn without_transactions(&self) -> Result<Vec<TopicPartition>, GroupError> {
        let why = "these groups take part in no transactions";
        matches!(self, Self::Pending).then(Vec::new).ok_or(GroupError::NoGroups { why })
    }
}

/// Why a coordinator did not do what it was asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TransactionError {
    #[error("a transactional id has 1 to {ID_BYTES_MAX} bytes")]
    InvalidId,
    #[error("a group's name has 1 to {GROUP_ID_BYTES_MAX} bytes")]
    InvalidGroup,
    #[error("the timeout must be from 1 ms to 24 hours: set transaction.timeout.ms accordingly")]
    InvalidTimeout,
    #[error("there is no such transactional id; `duramen transaction list --all` shows all")]
    UnknownId,
    #[error("the transactional id has expired, or has another producer id: start a new producer")]
    UnknownProducer,
    #[error(
        "the producer is fenced: a newer one has its transactional id, or its transaction was \
         aborted by its timeout or by an operator"
    )]
    Fenced,
    #[error("the id has no open transaction that this request belongs to")]
    NotOpen,
    #[error("the markers of the id's last transaction are not all stored yet: ask again")]
    Ending,
    /// The request may be a late one for an earlier transaction. The open one has this number.
    #[error("this connection was not used in the open transaction: ask again")]
    Unconfirmed(u32),
    #[error("a transaction has at most {PARTITIONS_MAX} partitions and {GROUPS_MAX} groups")]
    TooLarge,
    #[error(
        "this coordinator has {IDS_MAX} transactional ids, which is the most: use ids again, or \
         wait until idle ones expire"
    )]
    TooManyIds,
    #[error("the transactional id belongs to another subject: use another id")]
    NotOwner,
    #[error("this node does not coordinate the transactional id: ask again")]
    NotCoordinator,
    #[error(
        "a coordinator of transactions is starting, busy or not reached: ask again in a moment"
    )]
    Loading,
    #[error(
        "the node that coordinates a transaction denies this one, and its `duramen audit tail` says \
         why: upgrade all nodes, and give each a node's certificate or the same gossip.key"
    )]
    NodeDenied,
    #[error(
        "transactions cannot be used yet: upgrade all nodes, then type `duramen cluster finish-upgrade`"
    )]
    TooEarly,
    #[error("a mirror has no transactions: use its source")]
    Mirror,
    #[error("a newer version of duramen has stored this transactional id: upgrade this node")]
    Newer,
}
