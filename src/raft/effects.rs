//! Inputs and outputs of a replica's state machine, as plain values.

use super::hard_state::HardState;
use super::membership::{ChangeError, Membership};
use super::messages::PeerFault;
use super::term_runs::TermRuns;
use bytes::Bytes;
use duramen_model::{Disposition, GroupId, PeerMessage, RaftIndex, ReplicaId, Term};

/// Identity and limits of a replica.
#[derive(Debug, Clone, Copy)]
pub struct RaftConfig {
    pub group: GroupId,
    pub me: ReplicaId,
    /// Ticks without a message from a leader before the replica starts an election: from
    /// this up to twice this, drawn again for each try. More than `heartbeat_ticks`.
    pub election_ticks: usize,
    /// Ticks between heartbeats of a leader, at least 1.
    pub heartbeat_ticks: usize,
    /// Bytes of entries in one message; a larger entry is sent alone.
    pub message_bytes_max: u64,
    /// Unanswered messages with entries to one follower, at least 1.
    pub inflight_max: usize,
    /// Seed of election timeouts and read names. Differs between starts.
    pub seed: u64,
}

/// Looks up how large entries are, so that messages keep to a byte limit: the engine sees only handles.
pub trait EntrySizes {
    /// How many entries from `low` on, below `high`, fit into `bytes_max`;
    /// at least one. The entries were proposed, but may not be written yet.
    fn fit(&self, low: RaftIndex, high: RaftIndex, bytes_max: u64) -> u64;
}

/// What a replica finds on disk when it starts.
#[derive(Debug, Clone)]
pub struct Recovered {
    /// The vote file; `None` in a new replica.
    pub hard_state: Option<HardState>,
    /// The terms of the entries in the log.
    pub terms: TermRuns,
}

/// What the engine carries in place of a payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Handle {
    /// Records in the entry; 0 if it came from a peer and was not parsed.
    pub records: u64,
    /// Bytes of the entry's payload.
    pub bytes: u64,
}

impl Handle {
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
pub enum Content {
    /// A payload that the caller keeps: a leader by order of proposal, a follower by index and term.
    Data(Handle),
    /// Bytes of this module, empty for the no-op of an election. They
    /// are written unchanged, and come back from other replicas.
    Internal(Bytes),
}

/// An entry that the log must write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewEntry {
    pub term: Term,
    /// Its index in the Raft log. If the log has an entry there, that one and all later ones are removed first.
    pub index: RaftIndex,
    /// What it holds.
    pub content: Content,
}

/// A new start of the log. All its old entries are dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogStart {
    /// The index just before the first new entry.
    pub index: RaftIndex,
    pub term: Term,
    /// The members as the leader knew them.
    pub membership: Membership,
    /// The log's own state at that index, as the sender's log encoded it.
    pub state: Bytes,
}

/// The answer to a read request: the read may be served once `index` is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadReady {
    /// The number given to `read_index`.
    pub read: u64,
    /// The commit index when the read was requested.
    pub index: RaftIndex,
}

/// What one step of the engine asks of the caller, in the order of the fields. Messages may be
/// sent at once: those that must wait are held back until [`super::PartitionRaft::persisted`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// The number to pass to [`super::PartitionRaft::persisted`] when hard state, start
    /// of the log and entries are durable. A step with none of them need not be reported.
    pub number: u64,
    /// To be made durable before `install` and `entries`.
    pub hard_state: Option<HardState>,
    /// The log must be emptied and restarted here.
    pub install: Option<LogStart>,
    /// To be made durable, in this order.
    pub entries: Vec<NewEntry>,
    /// All entries up to here are committed and durable on this replica: their
    /// proposers may be answered. After a restart, entries may be reported again.
    pub committed: Option<RaftIndex>,
    /// To be sent. All entries in them are [`duramen_model::PeerPayload::Stored`].
    pub messages: Vec<PeerMessage>,
    /// Answers to reads.
    pub reads: Vec<ReadReady>,
    /// The members of the group changed.
    pub membership_changed: bool,
}

/// What a leader knows of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// The replica, which may be the leader itself.
    pub replica: ReplicaId,
    /// It does not vote.
    pub is_learner: bool,
    /// The last entry that it is known to hold.
    pub matched: RaftIndex,
    /// It was heard from since the last election timeout.
    pub is_active: bool,
    /// It needs entries that the log no longer has, and is sent a snapshot.
    pub needs_snapshot: bool,
}

/// The role of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Takes proposals.
    Leader,
    /// Follows a leader.
    Follower,
    /// Asks for votes.
    Candidate,
    /// Follows without a vote, or is no member (yet).
    Learner,
}

/// Why a request to the state machine fails. Nothing is changed then.
#[derive(Debug, thiserror::Error)]
pub enum RaftError {
    /// Proposals are for the leader.
    #[error("this replica is not the leader of its partition")]
    NotLeader,
    /// The leader accepts no proposals during a hand-over.
    #[error("leadership of the partition is being handed over; try again at the next leader")]
    HandingOver,
    /// A change of the members does not fit.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// A message from another replica is invalid.
    #[error("a message of {from} is refused: {fault}")]
    Peer {
        /// The replica that claims to have sent it.
        from: ReplicaId,
        /// What is wrong with it.
        fault: PeerFault,
    },
    /// The engine refused; its text says why.
    #[error("raft engine: {0}")]
    Engine(#[from] raft::Error),
}

impl RaftError {
    /// Who must act.
    pub fn disposition(&self) -> Disposition {
        match self {
            Self::NotLeader | Self::HandingOver | Self::Change(_) | Self::Peer { .. } => {
                Disposition::TellCaller
            }
            Self::Engine(_) => Disposition::RebuildActor,
        }
    }
}
