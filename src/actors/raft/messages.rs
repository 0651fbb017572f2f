//! The messages of the raft actor.

use super::RaftActor;
use crate::log::{RetentionDone, RoundWriter};
use crate::partition::sequences::{BatchTransactionInfo, RecoveredProducerState};
use crate::partition::table::{KeyHash, KeyLookupResult};
use actix::Message;
use duramen_api::keys::Condition;
use duramen_api::partition::{AckSender, ReadError};
use duramen_api::producers::ProducerState;
use duramen_log::batch::{ProducerBatch, ValidBatches};
use duramen_log::{LogView, Placed};
use duramen_model::memory::MemoryCharge;
use duramen_model::{
    CommitNotice, Durability, NodeId, Offset, PeerMessage, Record, ReplicaId, Term,
};
use duramen_observe::{Mail, MailLoad};
use duramen_raft::{HardState, RunLengthEncodedRaftTerms};
use duramen_supervision::{Permit, hosted_mail, mail};
use std::fmt;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The validated content of an append request.
pub enum ProposalBody {
    /// Individual records, which may be combined into one batch with the records of other producers.
    Records(Vec<Record>),
    /// Batches that are already encoded, and are appended without being merged.
    Batches(ValidBatches),
    /// Whole batches from an idempotent producer. If the partition does not know the producer, it accepts any starting
    /// sequence number.
    Resumed(ValidBatches),
    /// Whole batches copied from another cluster, which has already checked their producer sequence numbers.
    Copied(ValidBatches),
    /// One batch of a transaction.
    Transactional(ValidBatches, BatchTransactionInfo),
    /// One transaction marker.
    Marker(ValidBatches),
}

/// A proposal's share of its partition's admission limits, and of the node's memory.
#[derive(Debug)]
pub struct ProposalPermit {
    pub(crate) _admission: Permit,
    pub(crate) memory: MemoryCharge,
}

/// A request to append records to the partition.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Propose {
    /// The records to append.
    pub body: ProposalBody,
    /// The approximate size of `body` in bytes.
    pub bytes: usize,
    /// The channel for the response.
    pub answer: AckSender,
    /// The admission permit, which is held until the response is sent.
    pub permit: ProposalPermit,
    /// If set, the proposal is rejected unless it can be appended at this position.
    pub position: Option<ProposalPosition>,
}

/// The only place in the log at which a proposal is valid, because it was derived from the records before that place.
#[derive(Debug, Clone, Copy)]
pub struct ProposalPosition {
    /// The term in which this replica must lead.
    pub term: Term,
    /// The offset that the first record must get.
    pub base_offset: Offset,
}

/// A conditional write to a key-value table. The record is appended only if its key satisfies the precondition.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct ProposeIf {
    pub propose: Propose,
    pub precondition: Box<KeyWritePrecondition>,
}

pub(crate) struct KeyWritePrecondition {
    pub key: KeyHash,
    pub condition: Condition,
    /// The channel that is notified if the condition is not met. It is dropped if the response goes through the
    /// [`Propose`] instead.
    pub unmet: oneshot::Sender<UnmetPrecondition>,
}

/// The result of a conditional write whose condition did not hold. It may be stale, because no majority has confirmed
/// yet that this replica is still the leader.
#[derive(Debug)]
pub(crate) struct UnmetPrecondition {
    /// The current state of the key, or `None` if the partition has no key index.
    pub found: Option<KeyLookupResult>,
    pub term: Term,
}

/// A notification from a table's indexing task that the key index has changed.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct IndexChanged;

/// A message from another replica of the group.
#[derive(Message)]
#[rtype(result = "()")]
pub struct FromPeer(pub PeerMessage);

/// A notification from the Raft group's leader that carries its latest commit index.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct Committed(pub CommitNotice);

/// A notification that a follower which nobody had read for a while has a reader.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct ReaderArrived;

/// A notification that another node has become unreachable, and that messages in transit to it are lost.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct PeerLost {
    pub node: NodeId,
}

/// A notification that entries did not reach another node, although smaller messages did.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct EntriesStalled {
    pub node: NodeId,
}

/// A notification that another node has become reachable, either again or for the first time.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct PeerFound {
    pub node: NodeId,
}

/// A notification that the Raft group's desired replicas have changed. The leader then changes the membership to match.
#[derive(Message)]
#[rtype(result = "()")]
pub struct TargetMembersChanged;

/// The health (`NodeSelfReportedHealth`) of this node or of another one has changed.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct ConditionsChanged;

/// Some replica of this node has found that the disk was rolled back.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct RollbackProved;

/// Requests a leadership transfer. A follower forwards the request to the leader only if `to` is set.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Transfer {
    /// The new leader. With `None`, the leader picks the active voter whose node is in the best condition, and among
    /// equals the one with the most entries.
    pub to: Option<ReplicaId>,
}

/// Requests the offset up to which a read sees everything that was acknowledged before this request.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct ReadIndex {
    /// The channel for the response.
    pub answer: oneshot::Sender<Result<Offset, ReadError>>,
}

/// Requests the producers in the committed producer table.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct ListProducers {
    /// The channel for the response. It is dropped if the log is not recovered yet.
    pub answer: oneshot::Sender<Vec<ProducerState>>,
}

/// A notification from the log actor that it has recovered the log, together with the recovered state.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct LogReady {
    /// The Raft hard state that was read from the vote file, if there is one.
    pub hard_state: Option<HardState>,
    /// Terms of the entries in the log.
    pub terms: RunLengthEncodedRaftTerms,
    /// The offset of the next record.
    pub next_offset: Offset,
    /// The state of idempotent producers.
    pub producers: RecoveredProducerState,
    /// The log as readers see it.
    pub view: Arc<LogView>,
    pub writer: RoundWriter,
}

/// A notification from the log actor that an [`super::super::log::Append`] has completed or was rejected.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Persisted(pub FlushOutcome);

/// The outcome of one [`super::super::log::Append`].
#[derive(Debug)]
pub struct FlushOutcome {
    pub number: u64,
    /// The positions of the entries, or the reason why none of them was stored.
    pub outcome: Result<AppendResult, AppendRejection>,
}

/// The reason why the log rejected an append without storing any of its entries.
#[derive(Debug)]
pub struct AppendRejection {
    /// The human-readable reason.
    pub reason: String,
    /// The disk space that the append needed, or `None` if it failed for a reason other than a full disk.
    pub needed_bytes: Option<u64>,
}

/// The result of a successful append.
#[derive(Debug)]
pub struct AppendResult {
    /// The durability that the entries have reached. Only a synced log can report [`Durability::Fsync`].
    pub durability: Durability,
    /// The position in the log at which each entry's records were stored.
    pub entries: Vec<Placed>,
}

/// From the log actor: the short wait for more proposals, requested with `WaitAwhile`, has elapsed.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct WaitOver;

/// A notification from the log actor that a full disk has free space again.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct SpaceReturned;

/// From the log actor: housekeeping is due. The reply is [`super::super::log::SaveAndRetain`].
#[derive(Message)]
#[rtype(result = "()")]
pub struct RetentionDue;

/// Sent by the actor to itself, to build an entry from the pending proposals.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(super) struct Pump;

hosted_mail!(RaftActor: pub enum RaftMail {
    Propose(Propose),
    ProposeIf(ProposeIf),
    Pump(Pump),
    Persisted(Persisted),
    FromPeer(FromPeer),
    Committed(Committed),
    ReaderArrived(ReaderArrived),
    ReadIndex(ReadIndex),
    PeerLost(PeerLost),
    PeerFound(PeerFound),
    EntriesStalled(EntriesStalled),
    ConditionsChanged(ConditionsChanged),
    TargetMembersChanged(TargetMembersChanged),
    Transfer(Transfer),
    RollbackProved(RollbackProved),
    IndexChanged(IndexChanged),
    ListProducers(ListProducers),
    LogReady(Box<LogReady>),
    WaitOver(WaitOver),
    SpaceReturned(SpaceReturned),
    RetentionDue(RetentionDue),
    RetentionDone(RetentionDone),
});

mail!(Committed, PeerLost, PeerFound, Transfer, ReadIndex, WaitOver, SpaceReturned, Pump);
mail!(ListProducers, IndexChanged, ReaderArrived);
mail!(ConditionsChanged, EntriesStalled, RollbackProved);
mail_named!("Desire", TargetMembersChanged);
mail_named!("TendDue", RetentionDue);

impl Mail for Box<LogReady> {
    const NAME: &'static str = "LogReady";
}

impl Mail for Propose {
    const NAME: &'static str = "Propose";

    fn load(&self) -> MailLoad {
        MailLoad { items: self.body.records(), bytes: self.bytes as u64 }
    }
}

impl Mail for ProposeIf {
    const NAME: &'static str = "ProposeIf";

    fn load(&self) -> MailLoad {
        self.propose.load()
    }
}

impl fmt::Debug for KeyWritePrecondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.condition.fmt(f)
    }
}

impl Mail for FromPeer {
    const NAME: &'static str = "Carried";

    fn load(&self) -> MailLoad {
        MailLoad { items: self.0.entries.len() as u32, bytes: self.0.len_bytes() }
    }
}

impl fmt::Debug for FromPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Mail for Persisted {
    const NAME: &'static str = "Persisted";

    fn load(&self) -> MailLoad {
        let entries = self.0.outcome.as_ref().map_or(0, |kept| kept.entries.len());
        MailLoad { items: entries as u32, bytes: 0 }
    }
}

impl ProposalBody {
    /// Returns the producer information if this is an idempotent batch or a transaction marker. Such a proposal always
    /// consists of a single batch.
    pub(super) fn producer_batch(&self) -> Option<ProducerBatch> {
        match self {
            Self::Records(_) | Self::Copied(_) => None,
            Self::Batches(whole)
            | Self::Resumed(whole)
            | Self::Transactional(whole, _)
            | Self::Marker(whole) => whole.producer_batches().next(),
        }
    }

    fn records(&self) -> u32 {
        match self {
            Self::Records(records) => records.len() as u32,
            Self::Batches(whole)
            | Self::Resumed(whole)
            | Self::Copied(whole)
            | Self::Transactional(whole, _)
            | Self::Marker(whole) => whole.record_count(),
        }
    }
}

/// Shows payloads by count, length and checksum. User bytes are never printed.
impl fmt::Debug for ProposalBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = 0;
        let mut crc = 0;
        let mut take = |part: &[u8]| {
            bytes += part.len();
            crc = crc32c::crc32c_append(crc, part);
        };
        let kind = match self {
            Self::Records(records) => {
                for payload in records.iter().flat_map(|r| [&r.key, &r.value]).flatten() {
                    take(payload);
                }
                "records"
            }
            Self::Batches(whole)
            | Self::Resumed(whole)
            | Self::Copied(whole)
            | Self::Transactional(whole, _)
            | Self::Marker(whole) => {
                take(whole.bytes());
                "batched records"
            }
        };
        write!(f, "{} {kind}, {bytes}B, crc32c {crc:08x}", self.records())
    }
}

impl fmt::Debug for Propose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Propose({:?})", self.body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::Timestamp;

    #[test]
    fn a_payload_is_shown_by_count_length_and_checksum_only() {
        let record = Record::of_value(b"a secret".to_vec(), Timestamp(1));
        let shown = format!("{:?}", ProposalBody::Records(vec![record.clone(), record]));
        assert_eq!(shown, "2 records, 16B, crc32c d7d767e6");
    }
}
