//! The interface to the transaction coordinators. One node coordinates each transactional id. It assigns a producer to
//! the id, tracks the participants of the id's transaction, and decides the outcome. Markers carry the outcome to the
//! participants.

use super::groups::{CommitGroupOffsetsRequest, GROUP_ID_BYTES_MAX, GroupError, TopicPartition};
use duramen_model::batch::Marker;
use duramen_model::{NodeId, Timestamp, TopicId};
use std::fmt;
use std::pin::Pin;
use std::time::Duration;

/// The maximum length of a transactional id, in bytes.
pub const ID_BYTES_MAX: usize = 1024;
/// The number of coordinators, each of which has one partition of the internal topic.
pub const COORDINATORS: u32 = 8;
/// The maximum number of transactional ids in one partition of the internal topic.
pub const IDS_MAX: usize = 200_000;
/// The maximum number of transactional ids in one gRPC response. A longer list from another node may be truncated.
pub const LISTED_MAX: usize = 10_000;
/// The maximum number of partitions in one transaction.
pub const PARTITIONS_MAX: usize = 10_000;
/// The maximum number of consumer groups for which one transaction may commit offsets.
pub const GROUPS_MAX: usize = 100;
/// The maximum transaction timeout. For comparison, Flink's default is one hour.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// How long the coordinator keeps an idle transactional id before the id expires.
pub const IDLE_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// A pending response from a coordinator.
pub type TransactionFuture<T> = Pin<Box<dyn Future<Output = Result<T, TransactionError>> + Send>>;

/// A future for the result of writing markers. For each participant it yields `None` on success, or the reason for the
/// failure.
pub type WriteMarkersFuture = Pin<Box<dyn Future<Output = Vec<Option<String>>> + Send>>;

/// The interface through which front ends use transactions. Callable from any thread.
pub trait TransactionsApi: Send + Sync + fmt::Debug {
    /// Returns the node that coordinates a transactional id. The id does not have to exist yet.
    fn coordinator(&self, id: &str) -> TransactionFuture<NodeId>;

    /// Sends a request to the coordinator of a transactional id, which must be on this node. If the request ends a
    /// transaction, the response arrives once all the transaction's markers are committed.
    fn send_request(
        &self,
        id: &str,
        request: TransactionRequest,
        by: TransactionClientIdentity,
    ) -> TransactionFuture<TxnCoordinatorResponse>;

    /// Adds partitions or consumer groups to a transaction, whichever node coordinates it. Returns the transaction's
    /// number.
    fn enlist(
        &self,
        id: &str,
        enlist: AddTxnParticipantsRequest,
        by: TransactionClientIdentity,
    ) -> TransactionFuture<u32>;

    /// Writes a transaction marker to the participants that this node leads.
    fn write_markers_locally(
        &self,
        marker: Marker,
        participants: Vec<TransactionParticipant>,
    ) -> WriteMarkersFuture;

    /// Lists the transactional ids that match `filter`, in order.
    fn list(
        &self,
        filter: TransactionFilter,
        scope: CoordinatorQueryScope,
    ) -> TransactionFuture<Vec<TransactionDescription>>;

    /// Aborts the open transaction of a transactional id on behalf of an operator. If `number` is given, the
    /// transaction is aborted only if it has that number.
    fn abort(
        &self,
        id: &str,
        number: Option<u32>,
        scope: CoordinatorQueryScope,
    ) -> TransactionFuture<()>;
}

/// The set of coordinators that a request goes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CoordinatorQueryScope {
    /// The coordinators on this node.
    Here,
    /// The coordinators on all nodes.
    Cluster,
}

/// A producer's id and epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerIdAndEpoch {
    pub id: i64,
    pub epoch: i16,
}

/// A participant of a transaction, which receives the transaction's marker.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum TransactionParticipant {
    /// A partition, given as a topic id and a partition index.
    Partition(TopicId, u32),
    /// A consumer group for which the transaction commits offsets.
    Group(String),
}

/// The identity of the client that sends a request to a transaction coordinator.
#[derive(Debug, Clone, Default)]
pub struct TransactionClientIdentity {
    /// The client's authenticated name. Empty while access control is off.
    pub subject: String,
    /// Whether an ACL grants the transactional id to the client. If so, the client may use the id even if another
    /// client owns it.
    pub is_granted: bool,
    /// The client id. The coordinator stores this field and `host` only for [`TransactionRequest::Init`].
    pub client: String,
    pub host: String,
}

/// A request to the coordinator of a transactional id.
#[derive(Debug, Clone)]
pub enum TransactionRequest {
    /// Assigns the transactional id to a new producer. Aborts the open transaction, and fences earlier producers.
    Init {
        /// The time after which the coordinator aborts a transaction that the producer has left open.
        timeout: Duration,
        /// The client's current producer id and epoch. It is set if the client only wants to bump its epoch.
        current: Option<ProducerIdAndEpoch>,
    },
    Enlist(AddTxnParticipantsRequest),
    End(EndTransactionRequest),
    /// Aborts the open transaction as if it had timed out. If a number is given, the transaction is aborted only if it
    /// has that number.
    Abort(Option<u32>),
}

/// A request to add participants to a producer's transaction, or to verify that they were added.
#[derive(Debug, Clone)]
pub struct AddTxnParticipantsRequest {
    pub producer: ProducerIdAndEpoch,
    pub participants: Vec<TransactionParticipant>,
    /// If `true`, the participants are added, and a transaction is opened if necessary. If `false`, the request only
    /// verifies that they have already been added.
    pub adds: bool,
}

/// A request to end a transaction.
#[derive(Debug, Clone, Copy)]
pub struct EndTransactionRequest {
    pub producer: ProducerIdAndEpoch,
    pub is_commit: bool,
    pub guard: EndTxnFencingMode,
}

/// The mechanism that prevents a delayed request from ending a later transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndTxnFencingMode {
    /// The producer gets a new epoch each time a transaction ends.
    NewEpoch,
    /// The request may end only the transaction with this number. That is the latest transaction for which the client
    /// has used the request's connection.
    Number(u32),
    /// Like [`EndTxnFencingMode::Number`], but the request may also end a transaction that was already open at the
    /// given monotonic time. The client was still using the connection at that time, so the request cannot be a
    /// leftover from a connection that the client abandoned before the transaction began.
    NumberOrTime(u32, Duration),
    /// Delayed requests are not fenced. The request ends whichever transaction is open.
    Off,
}

/// The response to a [`TransactionRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TxnCoordinatorResponse {
    /// The producer that owns the transactional id from now on.
    pub producer: ProducerIdAndEpoch,
    /// The sequence number of the producer's open transaction, or of its last transaction if none is open.
    pub transaction_number: u32,
}

/// The state of a transactional id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionPhase {
    /// The id's producer has not begun a transaction yet.
    Empty,
    Open,
    /// The commit is decided, and its markers are being written.
    Committing,
    Aborting,
    Committed,
    Aborted,
}

impl TransactionPhase {
    /// All phases, ordered by the numeric code under which each is stored.
    pub const ALL: [Self; 6] =
        [Self::Empty, Self::Open, Self::Committing, Self::Aborting, Self::Committed, Self::Aborted];
    /// The phases in which a transaction can block `read_committed` readers.
    pub const UNFINISHED: [Self; 3] = [Self::Open, Self::Committing, Self::Aborting];

    /// Returns the name used in duramen's own API responses.
    pub const fn name(self) -> &'static str {
        ["empty", "open", "committing", "aborting", "committed", "aborted"][self as usize]
    }

    /// Returns the name of this phase in Kafka's protocol and tools.
    pub const fn kafka_name(self) -> &'static str {
        ["Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort"]
            [self as usize]
    }

    /// Returns whether the transaction's markers are being written.
    pub const fn is_ending(self) -> bool {
        matches!(self, Self::Committing | Self::Aborting)
    }
}

/// A filter for listing transactional ids. A field that is empty or `None` does not restrict the result.
#[derive(Debug, Clone, Default)]
pub struct TransactionFilter {
    pub id: Option<String>,
    pub phases: Vec<TransactionPhase>,
    /// Producer ids to match against the current producer, or against the producer of the last transaction.
    pub producers: Vec<i64>,
    /// Selects only the ids that sort after this one. A coordinator on a node of version 0.5 ignores this field.
    pub after: Option<String>,
    /// The maximum number of transactional ids to list, or `None` for no limit.
    pub limit: Option<usize>,
    /// Selects only the ids that this partition of the internal topic coordinates.
    pub coordinator: Option<u32>,
}

/// A transactional id, and its open or last transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionDescription {
    pub id: String,
    pub phase: TransactionPhase,
    pub producer: ProducerIdAndEpoch,
    /// The number of transactions that the producer id has begun, which is 0 before the first.
    pub transaction_number: u32,
    pub timeout: Duration,
    /// The transaction's start time and age. It is set only while the transaction is open, committing or aborting.
    pub began: Option<(Timestamp, Duration)>,
    /// The participants of an unfinished transaction.
    pub participants: Vec<TransactionParticipant>,
    /// The authenticated name of the client that owns the transactional id, or an empty string if there is none.
    pub owner: String,
    /// The client id of the producer.
    pub client: String,
    pub host: String,
}

/// A transaction that has pending offsets in a consumer group.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PendingOffsetsOwner {
    pub group: String,
    pub producer_id: i64,
    pub transaction_number: u32,
}

/// A request to a consumer group's coordinator about offsets that are committed within a transaction.
#[derive(Debug, Clone)]
pub enum TxnOffsetsRequest {
    /// Stores offsets that take effect when the transaction commits.
    Commit {
        producer_id: i64,
        /// The number of the transaction to which the consumer group has been added.
        transaction_number: u32,
        commit: CommitGroupOffsetsRequest,
    },
    /// Delivers a transaction's commit or abort marker, which applies or discards the transaction's pending offsets.
    Mark(Marker),
    /// Lists the partitions that have a pending offset from an unfinished transaction.
    Pending,
}

impl TxnOffsetsRequest {
    /// Returns the response to this request from a `GroupsApi` implementation that does not support transactions.
    pub(super) fn without_transactions(&self) -> Result<Vec<TopicPartition>, GroupError> {
        let reason = "these groups do not support transactions";
        matches!(self, Self::Pending).then(Vec::new).ok_or(GroupError::NoGroups { reason })
    }
}

/// The reason why a request to a transaction coordinator failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TransactionError {
    #[error("a transactional id must have 1 to {ID_BYTES_MAX} bytes")]
    InvalidId,
    #[error("a group's name must have 1 to {GROUP_ID_BYTES_MAX} bytes")]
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
    #[error("the markers of the id's last transaction are not all stored yet: try again")]
    Ending,
    /// The request was rejected because it might be a delayed request that was meant for an earlier transaction. The
    /// value is the number of the transaction that is open now.
    #[error("this connection was not used in the open transaction: try again")]
    Unconfirmed(u32),
    #[error("a transaction has at most {PARTITIONS_MAX} partitions and {GROUPS_MAX} groups")]
    TooLarge,
    #[error(
        "this coordinator has no memory for more transactional ids, or the maximum of {IDS_MAX}: \
         reuse ids, wait until idle ones expire, or give the nodes more memory (node.memory_bytes)"
    )]
    TooManyIds,
    #[error("the transactional id belongs to another subject: use another id")]
    NotOwner,
    #[error("this node does not coordinate the transactional id: try again")]
    NotCoordinator,
    #[error(
        "a transaction coordinator is starting, busy or unreachable: try again, and if this persists, \
         run `duramen cluster health`"
    )]
    Loading,
    #[error(
        "the node that coordinates a transaction denies access to this node, and its `duramen \
         audit tail` says why: upgrade all nodes, and give each a node's certificate or the same \
         gossip.key"
    )]
    NodeDenied,
    #[error("a mirror has no transactions: use its source")]
    Mirror,
    #[error("a newer version of duramen has stored this transactional id: upgrade this node")]
    Newer,
}
