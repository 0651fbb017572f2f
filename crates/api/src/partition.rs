//! The interface between front ends and a partition: the requests that a protocol can make, and their responses.
//!
//! Front ends call [`PartitionApi`] on a [`Partition`], which hides the partition's actors, mailboxes and files from
//! them.

use super::append::AppendRequest;
use super::current_topic::{FreshOrStaleTopicMetadata, FreshlyResolvedTopic};
use super::keys::{KeyValueRequestError, KeyWriteOutcome, KeyWriteRequest};
pub use super::partition_errors::{ProduceError, ReadError, SequenceFault};
pub use super::partition_object::Partition;
use super::producers::{Marker, OpenTransaction, ProducerState, unsupported};
use super::readers::Reader;
pub use super::reads::{Isolation, Page, ReadableEnds, until_stable};
pub use super::reads::{WIDE_GAP_OFFSETS, gap_start};
pub use super::record_faults::{FaultKind, RECORD_FAULTS_MAX, RecordFault};
use super::tiering::TieringStatus;
use bytes::Bytes;
use duramen_model::{Durability, NodeId, Offset, RaftIndex, Record, ReplicaId, Term, Timestamp};
use duramen_observe::hang::HangWatch;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::{oneshot, watch};

/// The interface through which front ends use a partition. Cheap to clone, and callable from any thread.
///
/// The default method bodies are only suitable for a test double without transactions, replicas or tiering. They remain
/// because removing them would break the public API. A real implementation should turn on the lint
/// `clippy::missing_trait_methods` as an error, so that it cannot inherit a default by accident.
pub trait PartitionApi: Clone + Send + Sync + Unpin + 'static {
    /// Validates records and queues them for appending, without waiting. The returned [`PendingAck`] resolves to the
    /// result of the append.
    ///
    /// # Errors
    /// Fails if the request is invalid or the partition currently accepts no writes. Nothing is stored in that case.
    fn propose_records(&self, records: Vec<Record>) -> Result<PendingAck, ProduceError>;

    /// Like [`PartitionApi::propose_records`], but appends the records only at `base_offset` and while this replica
    /// leads in `term`, and bypasses plugins. Use it for records that were derived from all earlier records, which may
    /// include uncommitted proposals.
    ///
    /// # Errors
    /// Returns the same errors as `propose_records`. In any other term, or if the log ends at another offset, the
    /// result is [`ProduceError::NotLeader`].
    fn propose_in_term(
        &self,
        records: Vec<Record>,
        term: Term,
        base_offset: Offset,
    ) -> Result<PendingAck, ProduceError> {
        if self.leads() != Some(term) || self.written_end() != base_offset {
            let message = format!(
                "this replica does not lead in term {} at offset {}",
                term.0, base_offset.0
            );
            return Err(ProduceError::NotLeader { message, leader: None });
        }
        self.propose_records(records)
    }

    /// Like [`PartitionApi::propose_records`], but takes concatenated record batches in Kafka's format (magic 2). The
    /// CRC, counts and limits are checked before anything is queued.
    ///
    /// # Errors
    /// Returns the same errors as `propose_records`.
    fn propose_batches(&self, raw: Bytes) -> Result<PendingAck, ProduceError>;

    /// Like [`PartitionApi::propose_batches`], but lets an idempotent producer continue at this batch's sequence number
    /// even if the partition has no state for that producer. The caller must ensure that all the producer's earlier
    /// batches were stored. Without producer state the partition cannot detect a retry, and stores the batch twice.
    ///
    /// # Errors
    /// Returns the same errors as `propose_records`.
    fn propose_resumed(&self, raw: Bytes) -> Result<PendingAck, ProduceError> {
        self.propose_batches(raw)
    }

    /// Like [`PartitionApi::propose_batches`], but takes one batch with the transactional bit set. `number` identifies
    /// the transaction in which the coordinator has enlisted this partition. If it is `None`, the batch joins the open
    /// transaction. `may_resume` enables the behaviour of [`PartitionApi::propose_resumed`].
    ///
    /// # Errors
    /// Returns the same errors as `propose_records`. The result may also be a [`ProduceError::Transaction`].
    fn propose_transactional(
        &self,
        _raw: Bytes,
        _number: Option<u32>,
        _may_resume: bool,
    ) -> Result<PendingAck, ProduceError> {
        Err(unsupported())
    }

    /// Proposes any kind of append. It behaves like the `propose_` method that corresponds to `request`. Front ends use
    /// this method.
    ///
    /// # Errors
    /// Fails in the same cases as `propose_records`.
    fn propose_append(&self, request: AppendRequest) -> Result<PendingAck, ProduceError> {
        match request {
            AppendRequest::Records(records) => self.propose_records(records),
            AppendRequest::Batches(raw) => self.propose_batches(raw),
            AppendRequest::Resumed(raw) => self.propose_resumed(raw),
            AppendRequest::Transactional { raw, transaction_number: number, may_resume } => {
                self.propose_transactional(raw, number, may_resume)
            }
        }
    }

    /// Proposes the marker that commits or aborts a transaction. The acknowledgement arrives once the marker is
    /// committed and synced to disk. A marker is stored only if its transaction number is greater than that of the
    /// producer's last marker. Otherwise it is a duplicate or outdated, and is acknowledged with zero records.
    ///
    /// # Errors
    /// Returns the same errors as `propose_records`. It is safe to propose a marker again after any error.
    fn propose_marker(&self, _marker: Marker) -> Result<PendingAck, ProduceError> {
        Err(unsupported())
    }

    /// Returns whether the producer has an open transaction in this partition and epoch. The check is cheap, and
    /// considers only committed data.
    fn has_open_transaction(&self, _producer_id: i64, _epoch: i16) -> bool {
        false
    }

    /// Returns the open transactions, oldest first. The oldest transaction determines the last stable offset.
    fn open_transactions(&self) -> Vec<OpenTransaction> {
        Vec::new()
    }

    /// Returns whether the replica runs and knows a leader. Otherwise its offsets and transactions are those of some
    /// earlier time, and must not be reported as the partition's.
    fn follows_log(&self) -> bool {
        self.describe().leader.is_some()
    }

    /// Returns the open transactions to report as holding readers back. A replica that does not follow the log reports
    /// none, because it would not learn that they have ended.
    fn transactions_to_report(&self) -> Vec<OpenTransaction> {
        if self.follows_log() { self.open_transactions() } else { Vec::new() }
    }

    /// Returns the state of the idempotent producers that the partition tracks, sorted by producer id.
    fn producers(&self) -> impl Future<Output = Result<Vec<ProducerState>, ReadError>> + Send {
        std::future::ready(Ok(Vec::new()))
    }

    /// Checks that the log can be read. While the log is unreadable, its start and end offsets are unknown, so the
    /// methods that return offsets report an empty log.
    ///
    /// # Errors
    /// [`ReadError::Unavailable`], with the reason and when to retry.
    fn readable(&self) -> Result<(), ReadError>;

    /// Returns the oldest readable offset. While [`PartitionApi::known_start`] fails, the result is only a lower bound.
    fn start_offset(&self) -> Offset;

    /// Returns the exact oldest readable offset, for a reader that wants to start at the beginning of the partition.
    ///
    /// # Errors
    /// Returns [`ReadError::Unavailable`] until a tiered partition knows which records are in the object store.
    fn known_start(&self) -> Result<Offset, ReadError> {
        Ok(self.start_offset())
    }

    /// The state of the replica's tiering; `None` if its topic is not tiered.
    fn tiering(&self) -> Option<TieringStatus> {
        None
    }

    /// Returns whether compaction or transactions may have left offsets without a visible record.
    fn may_have_holes(&self) -> bool {
        false
    }

    /// The first offset on this replica's disk, if its topic is tiered. Earlier records are only in the object store.
    fn disk_start(&self) -> Option<Offset> {
        None
    }

    /// Returns the high watermark, which is the offset after the newest committed record.
    fn high_watermark(&self) -> Offset;

    /// Returns the first offset of the oldest open transaction, or the high watermark if there is none.
    /// `read_committed` readers stop here. The stable offset is published before the high watermark, so
    /// [`PartitionApi::watch`] also signals its changes.
    fn stable_offset(&self) -> Offset {
        self.ends().stable
    }

    /// Returns the high watermark together with the stable offset that belongs to it.
    fn ends(&self) -> ReadableEnds {
        let high_watermark = self.high_watermark();
        ReadableEnds { high_watermark, stable: high_watermark }
    }

    /// Returns the offset after the newest record written on this replica. Records between the high watermark and this
    /// offset may turn out to be committed, because a new leader does not know immediately what its predecessor
    /// acknowledged.
    fn written_end(&self) -> Offset {
        self.high_watermark()
    }

    /// Subscribes to the high watermark. The channel survives restarts of the partition's actors, and closes only when
    /// the partition is removed.
    fn watch(&self) -> watch::Receiver<Offset>;

    /// Reads whole stored batches with [`Isolation::Committed`], starting with the batch that contains `from`. Returns
    /// at most `max_bytes`, unless the first batch alone is larger. The result is empty if `from` lies between the
    /// stable offset and the high watermark, and may be empty if `from` lies in an offset gap (see [`Chunk`]). The call
    /// waits for the disk if the data is not in the page cache.
    fn read_batches(
        &self,
        from: Offset,
        max_bytes: usize,
    ) -> impl Future<Output = Result<Chunk, ReadError>> + Send;

    /// Like [`PartitionApi::read_batches`], but with the given isolation level.
    fn read_isolated(
        &self,
        from: Offset,
        max_bytes: usize,
        _isolation: Isolation,
    ) -> impl Future<Output = Result<Chunk, ReadError>> + Send {
        self.read_batches(from, max_bytes)
    }

    /// Like [`PartitionApi::read_isolated`], but returns `None` while the records are being loaded from an object
    /// store. When the load completes, readers that registered with [`Reader::mark_at_change`] are woken.
    fn read_or_load(
        &self,
        from: Offset,
        max_bytes: usize,
        isolation: Isolation,
    ) -> impl Future<Output = Result<Option<Chunk>, ReadError>> + Send {
        async move { self.read_isolated(from, max_bytes, isolation).await.map(Some) }
    }

    /// Reads and decodes committed records, starting at `from`. Returns at most `max_records` records and roughly
    /// `max_bytes` bytes. The result has at least one record, unless there is none between `from` and the last stable
    /// offset.
    fn read_records(
        &self,
        from: Offset,
        max_records: usize,
        max_bytes: usize,
    ) -> impl Future<Output = Result<Vec<(Offset, Record)>, ReadError>> + Send;

    /// Like [`PartitionApi::read_records`], but also returns the offset at which to continue. At an offset gap, the
    /// page may be empty even though records follow.
    fn read_page(
        &self,
        from: Offset,
        max_records: usize,
        max_bytes: usize,
    ) -> impl Future<Output = Result<Page, ReadError>> + Send {
        async move {
            // Read the stable offset first, so that a record committed during the read is not skipped.
            let end = self.stable_offset();
            let records = self.read_records(from, max_records, max_bytes).await?;
            let next = records.last().map_or(end.max(from), |(offset, _)| offset.plus(1));
            Ok(Page { records, next })
        }
    }

    /// Returns the newest committed record of each key, which may be a tombstone. The read sees every write
    /// acknowledged before this call, unless the topic is [`FreshOrStaleTopicMetadata::Stale`]. Records are read only
    /// with a permit of `turns`, which bounds the batches that a request for many partitions holds in memory.
    fn read_keys(
        &self,
        _keys: &[Bytes],
        _topic: FreshOrStaleTopicMetadata,
        _turns: &tokio::sync::Semaphore,
    ) -> impl Future<Output = Result<Vec<Option<(Offset, Record)>>, KeyValueRequestError>> + Send
    {
        std::future::ready(Err(KeyValueRequestError::unsupported()))
    }

    /// Appends one keyed record, provided that the write's precondition holds.
    fn write_key(
        &self,
        _write: KeyWriteRequest,
        _topic: FreshlyResolvedTopic,
    ) -> impl Future<Output = Result<KeyWriteOutcome, KeyValueRequestError>> + Send {
        std::future::ready(Err(KeyValueRequestError::unsupported()))
    }

    /// Returns the offset of the first record whose timestamp is at or after `at`, or the high watermark if there is no
    /// such record.
    fn find_time(&self, at: Timestamp) -> impl Future<Output = Result<Offset, ReadError>> + Send;

    /// Waits briefly if this is a follower that nobody has read lately, and that has therefore learned of commits late.
    /// Call this before a read takes the end of the log into account.
    fn until_deferred_commits_arrive(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Returns the offset for a linearizable read: a reader that reads up to it sees everything acknowledged before
    /// this call. A follower requests the offset from its leader.
    fn read_index(&self) -> impl Future<Output = Result<Offset, ReadError>> + Send;

    /// Returns the partition's status, for operators and health probes.
    fn describe(&self) -> PartitionStatus;

    /// Whether appends must go to another replica. Called before each request, so it must be cheap.
    fn is_follower(&self) -> bool {
        false
    }

    /// Returns whether the partition replaces the producers' timestamps with the time of the append (`LogAppendTime`).
    fn sets_timestamps(&self) -> bool {
        false
    }

    /// Finds the invalid records that caused these batches to be rejected. To do so, it parses the batches again.
    fn faults_in(&self, _raw: &Bytes) -> Vec<RecordFault> {
        Vec::new()
    }

    /// Returns the term in which this replica is the leader, or `None` if it is not the leader. The call is cheap.
    fn leads(&self) -> Option<Term>;

    /// Allows the log to delete the records before this committed offset, because the caller no longer reads them. Use
    /// it only for a log without retention limits.
    fn release_before(&self, _offset: Offset) {}

    /// Reports why the replicated service that keeps its state in this partition, such as a group coordinator, could
    /// not read or store that state. `None` reports that the service has recovered.
    fn service_failed(&self, _reason: Option<&str>) {}

    /// Registers a reader of the partition. The registration lasts until the returned value is dropped. Returns `None`
    /// if the implementation does not track readers. A waiting Kafka fetch is then not woken when the partition
    /// changes.
    fn reader(&self, _peer: Option<SocketAddr>, _next: Offset) -> Option<Reader> {
        None
    }
}

/// The acknowledgement for a producer, sent once its records have reached the level given by `durability`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ack {
    /// The offset of the request's first record; the others follow it without a gap.
    pub base_offset: Offset,
    /// The number of records in the request.
    pub records: u32,
    /// The largest timestamp among the records, as stored.
    pub timestamp: Timestamp,
    /// The durability that the records have reached.
    pub durability: Durability,
}

/// The result of a produce request: an acknowledgement, or an error together with the records that caused the error.
pub type AckOrFaults = Result<Ack, (ProduceError, Vec<RecordFault>)>;

/// The sending half of a [`PendingAck`]. If it is dropped unused, the caller gets "outcome unknown".
#[derive(Debug)]
pub struct AckSender(oneshot::Sender<AckOrFaults>);

impl AckSender {
    /// Sends the result to the producer. Does nothing if the producer is no longer waiting.
    pub fn send(self, outcome: Result<Ack, ProduceError>) {
        let _ = self.0.send(outcome.map_err(|error| (error, Vec::new())));
    }

    /// Rejects the request because of the given records.
    pub fn reject(self, error: ProduceError, faults: Vec<RecordFault>) {
        let _ = self.0.send(Err((error, faults)));
    }
}

/// A future for the acknowledgement of an append. It is cheap, because it needs no task or timer of its own.
#[derive(Debug)]
pub struct PendingAck(oneshot::Receiver<AckOrFaults>, HangWatch);

impl PendingAck {
    /// Creates a pending acknowledgement and the sender that completes it.
    #[must_use]
    pub fn channel() -> (AckSender, Self) {
        let (sender, receiver) = oneshot::channel();
        (AckSender(sender), Self(receiver, HangWatch::default()))
    }

    /// Makes the outcome unknown as soon as the thread that owes it hangs.
    #[must_use]
    pub fn watching(self, thread: HangWatch) -> Self {
        Self(self.0, thread)
    }

    /// Polls like the `Future` implementation, but also returns the records that caused an error.
    pub fn poll_with_faults(&mut self, cx: &mut Context<'_>) -> Poll<AckOrFaults> {
        self.1.poll_receive(&mut self.0, cx).map(|received| {
            received.unwrap_or_else(|| {
                let message = "the partition went down before it responded; the records may or \
                               may not be stored: read the log's end before sending them again";
                Err((ProduceError::Unknown { message: message.into() }, Vec::new()))
            })
        })
    }
}

impl Future for PendingAck {
    type Output = Result<Ack, ProduceError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_with_faults(cx).map_err(|(error, _)| error)
    }
}

/// The result of a read: record batches in the form in which they are stored on disk.
///
/// Compaction and transactions leave gaps, which are offsets without a record. Gaps can occur before, between, inside
/// and after the batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// Concatenated record batches in Kafka's format. May be empty at an offset gap.
    pub batches: Bytes,
    /// The offset of the first record in `batches`; may be lower or higher than the requested one.
    pub base: Offset,
    /// The offset at which the next read continues. It is greater than the requested offset, unless the read has
    /// reached the end of the visible records.
    pub next: Offset,
    /// The number of records in `batches`.
    pub records: u64,
}

/// The states of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartitionState {
    /// The partition accepts writes and reads.
    Serving,
    /// The partition has just started, and is recovering its state from its files.
    Recovering,
    /// The partition's actors are restarting after a failure.
    Restarting,
    /// The partition accepts no writes until an operator releases it from quarantine. Committed data can still be read.
    Quarantined,
    /// The partition has stopped normally.
    Stopped,
}

impl PartitionState {
    /// Returns the name used in API responses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Recovering => "recovering",
            Self::Restarting => "restarting",
            Self::Quarantined => "quarantined",
            Self::Stopped => "stopped",
        }
    }
}

/// A partition's status, for operators and health probes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionStatus {
    pub state: PartitionState,
    /// The reason why the partition is not fully serving, for example a full disk. Empty otherwise.
    pub reason: String,
    /// The oldest offset that can be read.
    pub start: Offset,
    /// The offset after the newest committed record.
    pub high_watermark: Offset,
    /// The total size of the entries in all log segments, including their framing.
    pub size_bytes: u64,
    /// Number of segments.
    pub segments: u32,
    /// The current Raft term.
    pub term: Term,
    /// The durability that a record has when it is acknowledged.
    pub durability: Durability,
    /// Flushes to disk since the node started.
    pub flushes: u64,
    /// Requests refused since the node started.
    pub refused: u64,
    /// Restarts of the partition since the node started.
    pub restarts: u32,
    /// The role of this replica.
    pub role: ReplicaRole,
    /// The leader, as far as this replica knows.
    pub leader: Option<ReplicaId>,
    /// The replication progress of each replica. Empty unless this replica is the leader.
    pub replicas: Vec<ReplicaProgress>,
    /// The last reported end offset of the source partition, if this partition is a mirror.
    pub source_end: Option<Offset>,
}

impl PartitionStatus {
    /// Returns the number of records by which a mirrored partition lags behind its source.
    pub fn lag(&self) -> Option<u64> {
        self.source_end.map(|end| end.0.saturating_sub(self.high_watermark.0))
    }
}

/// The role of a replica in its Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReplicaRole {
    /// The replica has no role, because it is recovering or out of service.
    #[default]
    Inactive,
    /// The replica leads its group and accepts appends.
    Leader,
    /// The replica follows a leader and votes in elections.
    Follower,
    /// The replica is requesting votes in an election.
    Candidate,
    /// The replica follows a leader, but does not vote.
    Learner,
}

impl ReplicaRole {
    /// Returns the name used in API responses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Inactive => "inactive",
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
        }
    }
}

/// The progress of a replica, as its leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaProgress {
    pub replica: ReplicaId,
    /// Whether the replica is a non-voting learner.
    pub is_learner: bool,
    /// The last entry that the replica is known to have.
    pub matched: RaftIndex,
    /// The number of Raft entries by which the replica is behind the leader.
    pub lag: u64,
    /// Whether the replica responds to the leader.
    pub is_active: bool,
}

/// The location of a partition's leader, to which a client must send its appends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderHint {
    /// The leader's node.
    pub node: NodeId,
    /// The address at which clients reach the leader's node, or an empty string if it is not known.
    pub rpc_addr: String,
    /// The leader's term.
    pub term: Term,
}
