//! Inputs and outputs of a replica's state machine, as plain values.

use super::hard_state::HardState;
use super::membership::{ChangeError, Membership};
use super::messages::InvalidPeerMessage;
use super::term_runs::RunLengthEncodedRaftTerms;
use bytes::Bytes;
use duramen_model::{Disposition, GroupId, PeerMessage, RaftIndex, ReplicaId, Term};

/// Identity and limits of a replica.
#[derive(Debug, Clone, Copy)]
pub struct RaftConfig {
    pub group: GroupId,
    pub me: ReplicaId,
    /// The minimum number of ticks without a message from a leader before the replica starts an election. The actual
    /// timeout is random, between this value and twice this value. Must exceed `heartbeat_ticks`.
    pub election_ticks: usize,
    /// Ticks between heartbeats of a leader, at least 1.
    pub heartbeat_ticks: usize,
    /// The maximum size of the entries in one message. A larger entry is sent alone.
    pub message_bytes_max: u64,
    /// The limit on unacknowledged entries per follower, in messages of `message_bytes_max`. Must be at least 1.
    pub inflight_max: usize,
    /// The seed for election timeouts and read request ids. Each start of the replica uses a different seed.
    pub seed: u64,
}

/// Looks up the sizes of entries, so that messages keep to a byte limit. The Raft library cannot do that itself,
/// because its entries hold placeholders instead of payloads.
pub trait RaftEntrySizeLookup {
    /// Returns how many of the first entries in `low..high` fit into `bytes_max`, but at least one. The range may
    /// include proposed entries that are not written yet.
    fn count_fitting(&self, low: RaftIndex, high: RaftIndex, bytes_max: u64) -> u64;
}

/// The state that a replica finds on disk when it starts.
#[derive(Debug, Clone)]
pub struct RecoveredRaftState {
    /// The contents of the vote file, or `None` if the replica is new.
    pub hard_state: Option<HardState>,
    /// The terms of the entries in the log.
    pub terms: RunLengthEncodedRaftTerms,
}

/// Stands in for an entry's payload inside the Raft library, which never holds the records themselves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryPayloadPlaceholder {
    /// The number of records in the entry. It is 0 for an entry that came from a peer and was not parsed.
    pub records: u64,
    /// Bytes of the entry's payload.
    pub bytes: u64,
}

impl EntryPayloadPlaceholder {
    pub(super) fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(16);
        bytes.extend_from_slice(&self.records.to_be_bytes());
        bytes.extend_from_slice(&self.bytes.to_be_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let word = |at: usize| Some(u64::from_be_bytes(bytes.get(at..at + 8)?.try_into().ok()?));
        Some(Self { records: word(0)?, bytes: word(8)? })
    }
}

/// The content of an entry to be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RaftEntryContent {
    /// A placeholder for records whose bytes the caller holds. On a leader, the caller matches placeholders to payloads
    /// in the order of its proposals. On a follower, it matches them by index and term.
    Data(EntryPayloadPlaceholder),
    /// Bytes that the raft module encoded itself, which are empty for the no-op of an election. They are written and
    /// replicated unchanged.
    Internal(Bytes),
}

/// An entry that the log must write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftEntryToAppend {
    pub term: Term,
    /// The entry's index in the Raft log. If the log already has that index, it is truncated there first.
    pub index: RaftIndex,
    /// The entry's content.
    pub content: RaftEntryContent,
}

/// The position at which the log restarts when a snapshot is installed. All existing entries are dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogStartAfterSnapshot {
    /// The index just before the first new entry.
    pub index: RaftIndex,
    pub term: Term,
    /// The Raft group's members as the leader knew them.
    pub membership: Membership,
    /// The commit log's state at `index`, as encoded by the sender of the snapshot. It is opaque to Raft.
    pub state: Bytes,
}

/// The result of a Raft ReadIndex request. The read may be served once the entry at `index` is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadIndexResult {
    /// The id that was passed to `read_index`.
    pub read: u64,
    /// The commit index when the read was requested.
    pub index: RaftIndex,
}

/// The actions that the caller must carry out after one step of the state machine, in the order of the fields.
///
/// The caller may send the messages at once. A message that depends on a write appears only in a later step, after
/// the caller has reported that write with [`super::PartitionRaft::persisted`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RaftStepEffects {
    /// The step's number. Pass it to [`super::PartitionRaft::persisted`] once `hard_state`, `install` and `entries` are
    /// durable. The call is not needed if all three are empty.
    pub number: u64,
    /// The hard state, which must be made durable before `install` and `entries`.
    pub hard_state: Option<HardState>,
    /// A snapshot to install. The caller must empty the log and restart it at this position.
    pub install: Option<LogStartAfterSnapshot>,
    /// The entries to make durable, in this order.
    pub entries: Vec<RaftEntryToAppend>,
    /// All entries up to this index are committed and durable on this replica, so their proposals may be acknowledged.
    /// After a restart, entries may be reported again.
    pub committed: Option<RaftIndex>,
    /// The messages to send. Their entries have no payload yet ([`duramen_model::PeerPayload::Stored`]), so the
    /// sender must load each payload first.
    pub messages: Vec<PeerMessage>,
    /// The results of completed ReadIndex requests.
    pub reads: Vec<ReadIndexResult>,
    /// Whether the members of the group changed.
    pub membership_changed: bool,
}

/// A leader's view of one replica's progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// The replica, which may be the leader itself.
    pub replica: ReplicaId,
    /// Whether the replica is a learner, which does not vote.
    pub is_learner: bool,
    /// The last entry that the replica is known to hold.
    pub matched: RaftIndex,
    /// Whether the leader has heard from the replica since the last election timeout.
    pub is_active: bool,
    /// Whether the replica needs entries that the log no longer has, and is being sent a snapshot.
    pub needs_snapshot: bool,
}

/// The role of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Accepts proposals.
    Leader,
    /// Follows a leader.
    Follower,
    /// Requests votes.
    Candidate,
    /// Follows a leader but does not vote. A replica that is not a member of the Raft group also has this role.
    Learner,
}

/// The reason why the Raft state machine rejected a request. A rejected request leaves the state unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RaftError {
    /// Only the leader accepts proposals.
    #[error("this replica is not the leader of its partition")]
    NotLeader,
    /// The leader accepts no proposals during a leadership transfer.
    #[error("leadership of the partition is being transferred; retry on the next leader")]
    HandingOver,
    /// A membership change is not valid for the current members.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// A message from another replica is invalid.
    #[error("a message from {from} was rejected: {fault}")]
    Peer {
        /// The replica that the message names as its sender.
        from: ReplicaId,
        /// The reason why the message is invalid.
        fault: InvalidPeerMessage,
    },
    /// The Raft library rejected the request.
    #[error("raft engine: {0}")]
    Engine(#[from] raft::Error),
}

impl RaftError {
    /// Returns who must act on the error.
    pub fn disposition(&self) -> Disposition {
        match self {
            Self::NotLeader | Self::HandingOver | Self::Change(_) | Self::Peer { .. } => {
                Disposition::TellCaller
            }
            Self::Engine(_) => Disposition::RebuildActor,
        }
    }
}
