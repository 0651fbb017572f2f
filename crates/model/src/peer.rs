//! Messages between the replicas of a Raft group, as plain data. The `raft` module creates and handles them, and the
//! connections between nodes carry them.

use super::{GroupId, RaftIndex, ReplicaId, Term};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The type of a message between replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PeerKind {
    /// Raft's `AppendEntries` request, with zero or more entries. It succeeds only if the receiver has the entry that
    /// precedes them.
    Append,
    /// The response to [`PeerKind::Append`] and [`PeerKind::Snapshot`].
    AppendAnswer,
    /// Shows that the leader is alive. The response shows that the follower is alive too.
    Heartbeat,
    /// The response to a heartbeat.
    HeartbeatAnswer,
    /// A pre-vote request, which checks whether the receiver would vote for the sender.
    PreVote,
    /// The response to a pre-vote request.
    PreVoteAnswer,
    /// A vote request.
    Vote,
    /// The response to a vote request.
    VoteAnswer,
    /// Tells a follower where the leader's log now begins. It is sent when the follower needs entries that the leader
    /// has already removed.
    Snapshot,
    /// Tells the receiver to start an election immediately, because the leader is handing over to it.
    TimeoutNow,
    /// Requests a leadership transfer. A follower forwards this request to its leader.
    TransferLeader,
    /// Requests the index that the sender must have applied before it serves a linearizable read.
    ReadIndex,
    /// The response to a read index request.
    ReadIndexAnswer,
    /// Tells a fully caught-up follower that the group is idle, and that heartbeats stop until there is new activity.
    /// This message is duramen's own extension, and is not part of the Raft library.
    Quiesce,
}

/// A Raft message from one replica of a group to another.
#[derive(Clone, PartialEq, Eq)]
pub struct PeerMessage {
    /// The Raft group to which the sender and the receiver belong.
    pub group: GroupId,
    /// The message type.
    pub kind: PeerKind,
    /// The sender.
    pub from: ReplicaId,
    /// The receiver.
    pub to: ReplicaId,
    /// The sender's term, or 0 for read index and leadership transfer requests, which need no term.
    pub term: Term,
    /// The term of the entry at `index`.
    pub log_term: Term,
    /// A log index whose meaning depends on `kind`. For example, it is the index before `entries` in an append, the
    /// candidate's last index in a vote request, and the last matching index in a successful append response.
    pub index: RaftIndex,
    /// The last entry that the sender knows to be committed.
    pub commit: RaftIndex,
    /// The term of the entry at `commit`, or 0 if the sender does not provide it.
    pub commit_term: Term,
    /// In a response, whether the request was rejected.
    pub reject: bool,
    /// In a response to an append, whether nobody reads the sender, so that its commit notices may wait.
    pub is_unread: bool,
    /// After a rejection, the index at which the leader should retry.
    pub reject_hint: RaftIndex,
    /// The index at which the sender requests a snapshot, or 0 if it requests none.
    pub request_snapshot: RaftIndex,
    /// The sender's priority in an election.
    pub priority: i64,
    /// An opaque value that identifies a leadership transfer or a read index request. A read's response echoes the
    /// value.
    pub context: Bytes,
    /// Contiguous entries after `index`.
    pub entries: Vec<PeerEntry>,
    /// The new start of the log, in a [`PeerKind::Snapshot`] message.
    pub snapshot: Option<PeerSnapshot>,
}

/// A message in which a leader sends its commit index to a follower. It needs no response, and does not count as a
/// heartbeat.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct CommitNotice {
    /// The Raft group to which the leader and the follower belong.
    pub group: GroupId,
    /// The leader.
    pub from: ReplicaId,
    /// The follower.
    pub to: ReplicaId,
    /// The leader's term.
    pub term: Term,
    /// The commit index, capped at the last index that the follower has acknowledged in this term. Any later entries on
    /// the follower may come from an earlier leader, and must not be treated as committed.
    pub commit: RaftIndex,
}

impl CommitNotice {
    /// Converts the commit notice into the Raft heartbeat that has the same effect.
    pub fn to_heartbeat(self) -> PeerMessage {
        let Self { group, from, to, term, commit } = self;
        PeerMessage { commit, ..PeerMessage::new(group, PeerKind::Heartbeat, from, to, term) }
    }
}

impl fmt::Debug for CommitNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, from, to, term, commit } = self;
        write!(f, "Commit({group} {from}->{to} term {term}, commit {commit})")
    }
}

/// Shows that a node's leaders are running, except those that it lists. It has no term and no index, so it can neither
/// confirm a read nor advance a commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeHeartbeat {
    /// The heartbeat applies only to followers whose leader has sent them a message within this time.
    pub coverage: Duration,
    /// The leaders that have recently crashed, hung or stepped down, and how long ago.
    pub silent_leaders: BTreeMap<GroupId, Duration>,
}

impl NodeHeartbeat {
    /// The maximum length of the list. A node with more silent leaders sends no heartbeat.
    pub const SILENT_LEADERS_MAX: usize = 1024;
}

/// One entry that is sent to a follower.
#[derive(Clone, PartialEq, Eq)]
pub struct PeerEntry {
    /// The entry's term.
    pub term: Term,
    /// The entry's index in the Raft log.
    pub index: RaftIndex,
    /// The entry's content.
    pub payload: PeerPayload,
}

/// The content of an entry.
#[derive(Clone, PartialEq, Eq)]
pub enum PeerPayload {
    /// Record batches in Kafka's format. Each element holds one or more consecutive batches.
    Data(Vec<Bytes>),
    /// Data that only the `raft` module interprets. It is empty for the no-op entry that a new leader appends.
    Internal(Bytes),
    /// A placeholder for content that has not been loaded from the sender's log yet. It is never sent to another node.
    Stored,
}

/// The start of the leader's log, sent to a follower that needs older entries. A snapshot holds no records. The entries
/// after it are replicated as usual.
#[derive(Clone, PartialEq, Eq)]
pub struct PeerSnapshot {
    /// The index of the last entry that the leader's log no longer has.
    pub index: RaftIndex,
    /// The term of the entry at `index`.
    pub term: Term,
    /// The group's members as of the entry at `index`, in the encoding of the `raft` module.
    pub membership: Bytes,
    /// The log's start offset and producer state, in the log's own encoding. The field is empty when the message is
    /// created, and the sender's log fills it in before the message is sent.
    pub state: Bytes,
}

impl PeerPayload {
    /// Returns the size of the content in bytes, or 0 if it has not been loaded.
    pub fn len_bytes(&self) -> u64 {
        match self {
            Self::Data(groups) => groups.iter().map(|group| group.len() as u64).sum(),
            Self::Internal(bytes) => bytes.len() as u64,
            Self::Stored => 0,
        }
    }
}

impl PeerMessage {
    /// Creates a message without entries, in which all other fields are zero or empty.
    pub fn new(group: GroupId, kind: PeerKind, from: ReplicaId, to: ReplicaId, term: Term) -> Self {
        Self {
            group,
            kind,
            from,
            to,
            term,
            log_term: Term(0),
            index: RaftIndex(0),
            commit: RaftIndex(0),
            commit_term: Term(0),
            reject: false,
            is_unread: false,
            reject_hint: RaftIndex(0),
            request_snapshot: RaftIndex(0),
            priority: 0,
            context: Bytes::new(),
            entries: Vec::new(),
            snapshot: None,
        }
    }

    /// Returns the total size of the message's entries.
    pub fn len_bytes(&self) -> u64 {
        self.entries.iter().map(|entry| entry.payload.len_bytes()).sum()
    }
}

/// Shows the fields that help to follow an election, and only the lengths of payloads.
impl fmt::Debug for PeerMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, kind, from, to, term, log_term, index, commit, .. } = self;
        write!(f, "{kind:?}({group} {from}->{to} term {term}")?;
        match kind {
            PeerKind::Append => {
                write!(f, ", after {index}/{log_term}, {} entries", self.entries.len())?;
                write!(f, " {}B, commit {commit}", self.len_bytes())?;
            }
            PeerKind::Vote | PeerKind::PreVote => write!(f, ", last {index}/{log_term}")?,
            PeerKind::AppendAnswer if self.reject => {
                write!(f, ", no at {index}, try {}", self.reject_hint)?;
            }
            PeerKind::AppendAnswer => write!(f, ", has {index}")?,
            PeerKind::VoteAnswer | PeerKind::PreVoteAnswer => {
                f.write_str(if self.reject { ", no" } else { ", yes" })?;
            }
            PeerKind::Heartbeat => write!(f, ", commit {commit}")?,
            PeerKind::Snapshot => {
                if let Some(snapshot) = &self.snapshot {
                    write!(f, ", up to {}/{}", snapshot.index, snapshot.term)?;
                }
            }
            PeerKind::ReadIndexAnswer => write!(f, ", read at {index}")?,
            PeerKind::Quiesce => write!(f, ", at {index}")?,
            PeerKind::HeartbeatAnswer
            | PeerKind::TimeoutNow
            | PeerKind::TransferLeader
            | PeerKind::ReadIndex => {}
        }
        f.write_str(")")
    }
}

impl fmt::Debug for PeerEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{} {:?}", self.index, self.term, self.payload)
    }
}

/// Shows only lengths, so that user data never reaches a message or a crash report.
impl fmt::Debug for PeerPayload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Data(groups) => write!(f, "Data({} groups, {}B)", groups.len(), self.len_bytes()),
            Self::Internal(bytes) => write!(f, "Internal({}B)", bytes.len()),
            Self::Stored => f.write_str("Stored"),
        }
    }
}

impl fmt::Debug for PeerSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { index, term, membership, state } = self;
        write!(f, "up to {index}/{term}, {}B + {}B", membership.len(), state.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    #[test]
    fn a_message_is_shown_by_what_matters_and_never_by_its_payload() {
        let from = ReplicaId::new(NodeId(1), 1);
        let to = ReplicaId::new(NodeId(2), 4);
        let mut message = PeerMessage::new(GroupId::LOG, PeerKind::Append, from, to, Term(5));
        message.entries = vec![PeerEntry {
            term: Term(5),
            index: RaftIndex(8),
            payload: PeerPayload::Data(vec![Bytes::from_static(b"a secret")]),
        }];
        message.index = RaftIndex(7);
        message.log_term = Term(4);
        message.commit = RaftIndex(6);
        let shown = "Append(1/0 n1#1->n2#4 term 5, after 7/4, 1 entries 8B, commit 6)";
        assert_eq!(format!("{message:?}"), shown);
        let vote = PeerMessage::new(GroupId::CONTROLLER, PeerKind::VoteAnswer, to, from, Term(6));
        assert_eq!(format!("{vote:?}"), "VoteAnswer(controller n2#4->n1#1 term 6, yes)");
    }
}
