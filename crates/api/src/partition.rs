//! The interface between front ends and a partition: what a protocol may ask, and the answers.
//!
//! Front ends call [`PartitionApi`] on a [`Partition`], and know neither actors, mailboxes nor files.

use super::append::{AppendError, AppendRequest};
use super::current_topic::{CurrentTopic, TopicToRead};
use super::keys::{KeyError, KeyWrite, Written};
pub use super::partition_errors::{ProduceError, ReadError, SequenceFault};
pub use super::partition_object::Partition;
use super::producers::{Marker, OpenTransaction, ProducerState, unsupported};
use super::readers::Reader;
pub use super::reads::{Isolation, Page, until_stable};
pub use super::record_faults::{FaultKind, RECORD_FAULTS_MAX, RecordFault};
use super::tiering::TieringStatus;
use bytes::Bytes;
use duramen_model::{Durability, NodeId, Offset, RaftIndex, Record, ReplicaId, Term, Timestamp};
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::{oneshot, watch};

/// Everything a front end may do with a partition. Cheap to clone, callable from any thread.
///
/// The default methods suit only a test double without transactions, replicas or tiering. They exist because the trait
/// is released with them. A real implementation denies `clippy::missing_trait_methods`, so that it cannot inherit one.
pub trait PartitionApi: Clone + Send + Sync + Unpin + 'static {
    /// Checks, admits and queues records; never waits. The answer comes through [`PendingAck`].
    ///
    /// # Errors
    /// When the request is invalid, or the partition accepts none now. Nothing is stored then.
    fn propose_records(&self, records: Vec<Record>) -> Result<PendingAck, ProduceError>;

    /// As [`PartitionApi::propose_records`], for whole record batches in Kafka's layout (magic 2),
    /// one after another. CRC, counts and limits are checked before anything is queued.
    ///
    /// # Errors
    /// As above.
    fn propose_batches(&self, raw: Bytes) -> Result<PendingAck, ProduceError>;

    /// As [`PartitionApi::propose_batches`], but an idempotent producer that the partition does not know goes on at
    /// the sequence of this batch. The caller makes sure that no earlier batch of it is missing. If the producer was
    /// forgotten, a batch that is sent again is stored twice.
    ///
    /// # Errors
    /// As above.
    fn propose_resumed(&self, raw: Bytes) -> Result<PendingAck, ProduceError> {
        self.propose_batches(raw)
    }

    /// As [`PartitionApi::propose_batches`], for one batch with the transactional bit. `number` is that of the
    /// transaction in which the coordinator has enlisted this partition; without it, the batch joins the open one.
    /// `may_resume` is as for [`PartitionApi::propose_resumed`].
    ///
    /// # Errors
    /// As above. The answer may have a [`ProduceError::transaction_fault`].
    fn propose_transactional(
        &self,
        _raw: Bytes,
        _number: Option<u32>,
        _may_resume: bool,
    ) -> Result<PendingAck, ProduceError> {
        Err(unsupported())
    }

    /// Appends as the four methods above do, with an error that tells more cases apart. Front ends use this one.
    ///
    /// # Errors
    /// As above.
    #[doc(hidden)]
    fn propose_append(&self, request: AppendRequest) -> Result<PendingAck, AppendError> {
        let proposed = match request {
            AppendRequest::Records(records) => self.propose_records(records),
            AppendRequest::Batches(raw) => self.propose_batches(raw),
            AppendRequest::Resumed(raw) => self.propose_resumed(raw),
            AppendRequest::Transactional { raw, number, may_resume } => {
                self.propose_transactional(raw, number, may_resume)
            }
        };
        proposed.map_err(AppendError::from)
    }

    /// Ends a transaction. The answer comes once the marker is committed and synced. A marker whose number is not
    /// above that of the producer's last one is acknowledged with no records, and not stored.
    ///
    /// # Errors
    /// As above. A marker may be proposed again after any error.
    fn propose_marker(&self, _marker: Marker) -> Result<PendingAck, ProduceError> {
        Err(unsupported())
    }

    /// Whether the producer has an open transaction here in this epoch. Cheap; knows only what is committed.
    fn has_open_transaction(&self, _producer_id: i64, _epoch: i16) -> bool {
        false
    }

    /// The open transactions, oldest first. The first one holds readers back.
    fn open_transactions(&self) -> Vec<OpenTransaction> {
        Vec::new()
    }

    /// The producers that the partition remembers, by ascending id.
    fn producers(&self) -> impl Future<Output = Result<Vec<ProducerState>, ReadError>> + Send {
        std::future::ready(Ok(Vec::new()))
    }

    /// Whether the log can be read yet. Until then its bounds are
    /// unknown, and the methods below return those of an empty log.
    ///
    /// # Errors
    /// [`ReadError::Unavailable`], with the reason and when to retry.
    fn readable(&self) -> Result<(), ReadError>;

    /// The oldest offset that can be read; a lower one while [`PartitionApi::known_start`] fails.
    fn start_offset(&self) -> Offset;

    /// The oldest offset that can be read, for a reader that wants to begin there.
    ///
    /// # Errors
    /// [`ReadError::Unavailable`] while a tiered partition does not know what its object store has.
    fn known_start(&self) -> Result<Offset, ReadError> {
        Ok(self.start_offset())
    }

    /// The state of the replica's tiering; `None` if its topic is not tiered.
    fn tiering(&self) -> Option<TieringStatus> {
        None
    }

    /// The first offset on this replica's disk, if its topic is tiered. Earlier records are only in the object store.
    fn disk_start(&self) -> Option<Offset> {
        None
    }

    /// One past the newest committed record.
    fn high_watermark(&self) -> Offset;

    /// Where the oldest open transaction begins; the high watermark if there is none. Readers of committed records
    /// end here. It is published before the high watermark, so [`PartitionApi::watch`] also wakes for it.
    fn stable_offset(&self) -> Offset {
        self.high_watermark()
    }

    /// One past the newest record that is written here. What lies between the high watermark and this may yet be
    /// committed: a new leader does not know at once what an earlier one had acknowledged.
    fn written_end(&self) -> Offset {
        self.high_watermark()
    }

    /// Follows the high watermark. The channel survives restarts of the
    /// partition's actors, and closes only when the partition is removed.
    fn watch(&self) -> watch::Receiver<Offset>;

    /// Reads whole stored batches from the one that holds `from`: at most `max_bytes`, but at least one
    /// batch, as [`Isolation::Committed`] sees them. Empty from the stable offset to the high watermark, and possibly
    /// at a hole; see [`Chunk`]. Waits for the disk if the data is not in the page cache.
    fn read_batches(
        &self,
        from: Offset,
        max_bytes: usize,
    ) -> impl Future<Output = Result<Chunk, ReadError>> + Send;

    /// As [`PartitionApi::read_batches`], with a choice of what is seen of transactions.
    fn read_isolated(
        &self,
        from: Offset,
        max_bytes: usize,
        _isolation: Isolation,
    ) -> impl Future<Output = Result<Chunk, ReadError>> + Send {
        self.read_batches(from, max_bytes)
    }

    /// As [`PartitionApi::read_isolated`], but `None` while the records are loaded from an object store. The end of
    /// the load is a change for [`Reader::mark_at_change`].
    fn read_or_load(
        &self,
        from: Offset,
        max_bytes: usize,
        isolation: Isolation,
    ) -> impl Future<Output = Result<Option<Chunk>, ReadError>> + Send {
        async move { self.read_isolated(from, max_bytes, isolation).await.map(Some) }
    }

    /// Reads decoded, committed records at or after `from`: at most `max_records` and about `max_bytes`,
    /// but at least one record. Empty only if none lies before the stable offset.
    fn read_records(
        &self,
        from: Offset,
        max_records: usize,
        max_bytes: usize,
    ) -> impl Future<Output = Result<Vec<(Offset, Record)>, ReadError>> + Send;

    /// As [`PartitionApi::read_records`], and says where to continue. May be empty at a hole, with records after it.
    fn read_page(
        &self,
        from: Offset,
        max_records: usize,
        max_bytes: usize,
    ) -> impl Future<Output = Result<Page, ReadError>> + Send {
        async move {
            // Taken first: a record that is committed during the read must not be skipped.
            let end = self.stable_offset();
            let records = self.read_records(from, max_records, max_bytes).await?;
            let next = records.last().map_or(end.max(from), |(offset, _)| offset.plus(1));
            Ok(Page { records, next })
        }
    }

    /// The newest committed record of each key; it may be a tombstone. It sees all that was acknowledged before this
    /// call, unless the topic is [`TopicToRead::Stale`].
    #[doc(hidden)]
    fn read_keys(
        &self,
        _keys: &[Bytes],
        _topic: TopicToRead,
    ) -> impl Future<Output = Result<Vec<Option<(Offset, Record)>>, KeyError>> + Send {
        std::future::ready(Err(KeyError::unsupported()))
    }

    /// Appends one record, if its condition holds.
    #[doc(hidden)]
    fn write_key(
        &self,
        _write: KeyWrite,
        _topic: CurrentTopic,
    ) -> impl Future<Output = Result<Written, KeyError>> + Send {
        std::future::ready(Err(KeyError::unsupported()))
    }

    /// The first offset whose record is at or after `at`; the high watermark if there is none.
    fn find_time(&self, at: Timestamp) -> impl Future<Output = Result<Offset, ReadError>> + Send;

    /// For linearizable reads: the offset up to which a reader sees all that
    /// was acknowledged before this call. A follower asks its leader.
    fn read_index(&self) -> impl Future<Output = Result<Offset, ReadError>> + Send;

    /// The partition's state, for people and probes.
    fn describe(&self) -> PartitionStatus;

    /// Whether appends must go to another replica. Called before each request, so it must be cheap.
    fn is_follower(&self) -> bool {
        false
    }

    /// Whether records get the time of their append, in place of their producer's.
    fn sets_timestamps(&self) -> bool {
        false
    }

    /// The records at fault in batches that were rejected when they were proposed. It reads them once more.
    fn faults_in(&self, _raw: &Bytes) -> Vec<RecordFault> {
        Vec::new()
    }

    /// The term in which this replica leads; `None` while it does not. Cheap.
    fn leads(&self) -> Option<Term>;

    /// Allows the log to be shortened up to this committed offset, because nothing before it
    /// is read any more. Only for a log without retention of its own.
    fn release_before(&self, _offset: Offset) {}

    /// Reports why the service on this partition could not read or store its state; `None`: it can again.
    fn service_failed(&self, _reason: Option<&str>) {}

    /// Lists a reader of the partition for as long as the returned value lives. `None` if readers are not listed:
    /// no change then wakes a waiting fetch of Kafka's protocol.
    fn reader(&self, _peer: Option<SocketAddr>, _next: Offset) -> Option<Reader> {
        None
    }
}

/// The answer to a producer, sent once its records are as safe as `durability` says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ack {
    /// The offset of the request's first record; the others follow it without a gap.
    pub base_offset: Offset,
    /// How many records the request held.
    pub records: u32,
    /// The largest timestamp among them, as stored.
    pub timestamp: Timestamp,
    /// How safe the records are now.
    pub durability: Durability,
}

/// An acknowledgement, or an error with the records that are at fault.
pub type AckOrFaults = Result<Ack, (ProduceError, Vec<RecordFault>)>;

/// As [`AckOrFaults`], with the error that a node uses internally.
#[doc(hidden)]
pub type AppendOutcome = Result<Ack, (AppendError, Vec<RecordFault>)>;

/// The sending half of a [`PendingAck`]. If it is dropped unused, the caller gets "outcome unknown".
#[derive(Debug)]
pub struct AckSender(oneshot::Sender<AppendOutcome>);

impl AckSender {
    /// Answers the producer. A producer that has gone is no error.
    pub fn send(self, outcome: Result<Ack, ProduceError>) {
        let _ = self.0.send(outcome.map_err(|error| (error.into(), Vec::new())));
    }

    /// Answers that the request is rejected for these records.
    pub fn reject(self, error: ProduceError, faults: Vec<RecordFault>) {
        self.fail(error.into(), faults);
    }

    /// As [`AckSender::reject`], with the error that a node uses internally.
    #[doc(hidden)]
    pub fn fail(self, error: AppendError, faults: Vec<RecordFault>) {
        let _ = self.0.send(Err((error, faults)));
    }
}

/// A pending acknowledgement: a future without a task, a timer or a lock of its own.
#[derive(Debug)]
pub struct PendingAck(oneshot::Receiver<AppendOutcome>);

impl PendingAck {
    /// A pending acknowledgement and the half that answers it.
    #[must_use]
    pub fn channel() -> (AckSender, Self) {
        let (sender, receiver) = oneshot::channel();
        (AckSender(sender), Self(receiver))
    }

    /// Polls as the future does, and keeps the records that are at fault.
    pub fn poll_with_faults(&mut self, cx: &mut Context<'_>) -> Poll<AckOrFaults> {
        self.poll_outcome(cx).map_err(|(error, faults)| (error.into(), faults))
    }

    /// Waits as the future does, but returns the error that a node uses internally.
    #[doc(hidden)]
    pub async fn outcome(mut self) -> Result<Ack, AppendError> {
        std::future::poll_fn(|cx| self.poll_outcome(cx)).await.map_err(|(error, _)| error)
    }

    /// As [`PendingAck::poll_with_faults`], with the error that a node uses internally.
    #[doc(hidden)]
    pub fn poll_outcome(&mut self, cx: &mut Context<'_>) -> Poll<AppendOutcome> {
        Pin::new(&mut self.0).poll(cx).map(|received| {
            received.unwrap_or_else(|_| {
                let message = "the partition went down before it answered; the records may or may \
                               not be stored: read the log's end before sending them again";
                Err((ProduceError::Unknown { message: message.into() }.into(), Vec::new()))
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

/// Stored batches, as they are on disk.
///
/// Compaction and transactions leave holes: offsets without a record, before, between, inside and after the batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// Whole record batches in Kafka's layout, one after another. May be empty at a hole.
    pub batches: Bytes,
    /// The offset of the first record in `batches`; may be lower or higher than the requested one.
    pub base: Offset,
    /// Where the next read continues: above the requested offset, unless that is at the end of what the read sees.
    pub next: Offset,
    /// How many records `batches` holds.
    pub records: u64,
}

/// The states of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartitionState {
    /// Takes writes and reads.
    Serving,
    /// Reads its files after a start.
    Recovering,
    /// Its actors are being replaced after a failure.
    Restarting,
    /// Accepts no writes until an operator releases it; committed data can be read.
    Quarantined,
    /// Stopped normally.
    Stopped,
}

impl PartitionState {
    /// The name used in answers.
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

/// A partition's state, for people and probes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionStatus {
    pub state: PartitionState,
    /// Why it does not serve, or not fully (for example a full disk); else empty.
    pub reason: String,
    /// The oldest offset that can be read.
    pub start: Offset,
    /// One past the newest committed record.
    pub high_watermark: Offset,
    /// Bytes of frames in all segments.
    pub size_bytes: u64,
    /// Number of segments.
    pub segments: u32,
    /// The current Raft term.
    pub term: Term,
    /// How safe a record is when it is acknowledged.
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
    /// The progress of each replica; empty unless this one leads.
    pub replicas: Vec<ReplicaProgress>,
    /// For a mirrored partition: one past the newest record of its source, as last reported.
    pub source_end: Option<Offset>,
}

impl PartitionStatus {
    /// How many records a mirrored partition is behind its source.
    pub fn lag(&self) -> Option<u64> {
        self.source_end.map(|end| end.0.saturating_sub(self.high_watermark.0))
    }
}

/// The role of a replica in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReplicaRole {
    /// None yet: it is being recovered.
    #[default]
    Starting,
    /// Accepts appends.
    Leader,
    /// Follows a leader.
    Follower,
    /// Asks for votes.
    Candidate,
    /// Follows a leader and does not vote.
    Learner,
}

impl ReplicaRole {
    /// The name used in answers.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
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
    /// Whether it does not vote.
    pub is_learner: bool,
    /// The last entry that it is known to have.
    pub matched: RaftIndex,
    /// How many entries it lacks.
    pub lag: u64,
    /// Whether it answers.
    pub is_active: bool,
}

/// The leader, to which appends must go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderHint {
    /// The leader's node.
    pub node: NodeId,
    /// The address of that node for clients; empty if it is not known.
    pub rpc_addr: String,
    /// The term in which it leads.
    pub term: Term,
}
