//! The state that a replica must never lose: its term, its vote and the members of its Raft group. This module only
//! encodes the state. The caller adds the magic bytes, version and checksum, and replaces the file atomically.

use super::membership::{Membership, MembershipChange, RaftMembership, get_count, put_count};
use super::term_runs::RunLengthEncodedRaftTerms;
use bytes::{Buf, BufMut, Bytes};
use duramen_model::{Disposition, RaftIndex, ReplicaId, Term};

/// The name of the hard state file in the partition's directory.
pub const HARD_STATE_FILE: &str = "vote";
/// The magic bytes at the start of the hard state file.
pub const HARD_STATE_MAGIC: [u8; 4] = *b"DVOT";
/// The version of the layout that [`HardState::encode`] writes.
pub const HARD_STATE_VERSION: u32 = 2;
/// The reason why a replica whose hard state file is gone counts as damaged.
pub const HARD_STATE_LOST: &str = "it is missing, and a replica without its vote must not vote";

/// The maximum number of membership changes that are in the log but not applied yet. All but the last such change are
/// known to be committed.
const PENDING_MAX: usize = 1024;
const CHANGE_BYTES_MAX: usize = 1024;

/// The durable state of a replica besides its log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HardState {
    /// The newest term seen.
    pub term: Term,
    /// The replica that got this replica's vote in the current term.
    pub vote: Option<ReplicaId>,
    /// A lower bound of the commit index. It is saved only when another field changes, and with checkpoints.
    pub commit: RaftIndex,
    /// The members of the Raft group. Empty while a new replica waits to hear from its first leader.
    pub membership: Membership,
    /// The log index of the last membership change that `membership` includes.
    pub membership_index: RaftIndex,
    /// The membership changes in the log after `membership_index`, in order. All but the last are known to be
    /// committed, because a leader proposes a change only after it has applied the previous one.
    pub pending: Vec<PendingChange>,
}

/// A Raft membership change that is in the log but has not been applied yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingChange {
    pub index: RaftIndex,
    /// The entry's term. If the log has another term at `index`, the entry there is not this change.
    pub term: Term,
    /// The entry's bytes.
    pub change: Bytes,
}

/// An error in decoding a hard state.
#[derive(Debug, Clone, Copy, thiserror::Error, PartialEq, Eq)]
pub enum HardStateError {
    /// The bytes are too short, too long or invalid.
    #[error("a vote file of {len_bytes} bytes is truncated or invalid")]
    Torn { len_bytes: usize },
    /// The file was written by a newer version of duramen.
    #[error(
        "the vote file has version {version}; this binary reads 1 to {HARD_STATE_VERSION}: use the \
         newer binary that wrote it"
    )]
    Version {
        /// The layout version that was found.
        version: u32,
    },
}

impl HardStateError {
    /// Returns how the supervisor treats the error. The replica is quarantined, because it must not vote if it cannot
    /// read its earlier vote.
    pub fn disposition(&self) -> Disposition {
        Disposition::Quarantine
    }
}

impl HardState {
    /// Creates the state of a new replica, which has the given members but no term, vote or committed entry.
    pub fn bootstrap(membership: Membership) -> Self {
        Self {
            term: Term(0),
            vote: None,
            commit: RaftIndex(0),
            membership,
            membership_index: RaftIndex(0),
            pending: Vec::new(),
        }
    }

    /// Brings the pending membership changes in line with the recovered log. Drops the changes that the log has lost,
    /// and applies those that precede its first entry. Returns whether `pending` has changed, in which case the vote
    /// file is out of date.
    pub(super) fn settle_pending(&mut self, log: &RunLengthEncodedRaftTerms) -> bool {
        let before = log.first().0 - 1;
        let count_before = self.pending.len();
        self.pending.retain(|pending| {
            let is_in_log = log.term(pending.index) == Some(pending.term);
            pending.index > self.membership_index && (pending.index.0 < before || is_in_log)
        });
        // A change that precedes the log's first entry must have been applied, because only applied entries are
        // removed from the start of the log.
        while self.pending.first().is_some_and(|pending| pending.index.0 <= before) {
            let pending = self.pending.remove(0);
            let change = MembershipChange::decode(&pending.change).unwrap_or_default();
            if let Ok(after) = self.membership.with_change(&change) {
                self.membership = after;
            }
            self.membership_index = pending.index;
        }
        self.pending.len() < count_before
    }

    /// Raises the stored commit index and term if the recovered log shows that they must be higher.
    pub(super) fn raise_to(&mut self, log: &RunLengthEncodedRaftTerms, me: ReplicaId) {
        let last = log.last();
        // The second-to-last pending change is committed, because a leader proposes a change only after it has applied
        // the previous one.
        let settled = self.pending.iter().rev().nth(1).map_or(0, |pending| pending.index.0);
        let mut commit = self.commit.0.max(settled).clamp(log.first().0 - 1, last.0);
        if self.membership.is_only_voter(me) {
            // The only voter is a majority by itself, so its entries are committed up to the first pending membership
            // change. Later entries may need the acknowledgement of new voters.
            commit = self.pending.first().map_or(last.0, |pending| commit.max(pending.index.0));
        }
        self.commit = RaftIndex(commit);
        let last_term = log.term(last).unwrap_or_default();
        if self.term < last_term {
            // The vote file is written before the first entry of a term, so this happens only if that write was lost.
            // The replica's term is at least that of its last entry.
            self.term = last_term;
            self.vote = None;
        }
    }

    /// Encodes the term, the vote (0 for none), the commit index, the membership's index, the membership and the
    /// pending changes.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(128);
        let vote = self.vote.map_or(0, ReplicaId::raw);
        for value in [self.term.0, vote, self.commit.0, self.membership_index.0] {
            bytes.put_u64(value);
        }
        self.membership.encode(&mut bytes);
        put_count(&mut bytes, self.pending.len());
        for pending in &self.pending {
            bytes.put_u64(pending.index.0);
            bytes.put_u64(pending.term.0);
            put_count(&mut bytes, pending.change.len());
            bytes.extend_from_slice(&pending.change);
        }
        bytes
    }

    /// Decodes the output of [`HardState::encode`]. Also decodes version 1, which supported only a single voter, as a
    /// Raft group whose only member is `me`.
    ///
    /// # Errors
    /// [`HardStateError`] if the bytes are invalid or the version is unknown.
    pub fn decode(version: u32, me: ReplicaId, bytes: &[u8]) -> Result<Self, HardStateError> {
        let mut reader = bytes;
        let read = match version {
            1 => Self::read_first_layout(&mut reader, me),
            HARD_STATE_VERSION => Self::read(&mut reader),
            _ => return Err(HardStateError::Version { version }),
        };
        let torn = HardStateError::Torn { len_bytes: bytes.len() };
        if reader.is_empty() { read.ok_or(torn) } else { Err(torn) }
    }

    fn read_first_layout(reader: &mut &[u8], me: ReplicaId) -> Option<Self> {
        let term = Term(reader.try_get_u64().ok()?);
        let vote = reader.try_get_u64().ok()?;
        let commit = RaftIndex(reader.try_get_u64().ok()?);
        let voters = get_count(reader, 1)?;
        if voters != 1 || reader.try_get_u64().ok()? != 1 || vote > 1 {
            return None;
        }
        let vote = (vote == 1).then_some(me);
        Some(Self { term, vote, commit, ..Self::bootstrap(Membership::lone(me)) })
    }

    fn read(reader: &mut &[u8]) -> Option<Self> {
        let term = Term(reader.try_get_u64().ok()?);
        let vote = match reader.try_get_u64().ok()? {
            0 => None,
            raw => Some(ReplicaId::from_raw(raw)?),
        };
        let commit = RaftIndex(reader.try_get_u64().ok()?);
        let membership_index = RaftIndex(reader.try_get_u64().ok()?);
        let membership = Membership::decode(reader)?;
        let mut pending: Vec<PendingChange> = Vec::new();
        for _ in 0..get_count(reader, PENDING_MAX)? {
            let index = RaftIndex(reader.try_get_u64().ok()?);
            let term = Term(reader.try_get_u64().ok()?);
            let len = get_count(reader, CHANGE_BYTES_MAX)?;
            let change = Bytes::copy_from_slice(reader.split_off(..len)?);
            let before = pending.last().map_or(membership_index, |last| last.index);
            if index <= before || MembershipChange::decode(&change).is_none() {
                return None;
            }
            pending.push(PendingChange { index, term, change });
        }
        Some(Self { term, vote, commit, membership, membership_index, pending })
    }
}

#[cfg(test)]
mod tests {
    use super::super::membership::MemberStep;
    use super::*;
    use duramen_model::NodeId;
    use proptest::prelude::*;

    fn replica(node: u32) -> ReplicaId {
        ReplicaId::new(NodeId(node), node + 10)
    }

    fn state() -> HardState {
        let change = MembershipChange::one(MemberStep::AddLearner(replica(4)));
        let pending = |index| PendingChange {
            index: RaftIndex(index),
            term: Term(5),
            change: change.encode(),
        };
        HardState {
            term: Term(6),
            vote: Some(replica(2)),
            commit: RaftIndex(9),
            membership: Membership {
                voters: (1..4).map(replica).collect(),
                ..Membership::default()
            },
            membership_index: RaftIndex(7),
            pending: vec![pending(8), pending(12)],
        }
    }

    proptest! {
        #[test]
        fn what_is_written_is_read(term: u64, node in 0..5u32, commit: u64, index in 0..8u64) {
            let vote = (node > 0).then(|| replica(node));
            let term = Term(term);
            let commit = RaftIndex(commit);
            let state = HardState { term, vote, commit, membership_index: RaftIndex(index), ..state() };
            let read = HardState::decode(HARD_STATE_VERSION, replica(1), &state.encode());
            prop_assert_eq!(read, Ok(state));
        }

        #[test]
        fn no_bytes_make_it_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..160), small: bool) {
            if small {
                bytes.iter_mut().for_each(|byte| *byte &= 3);
            }
            if let Ok(state) = HardState::decode(HARD_STATE_VERSION, replica(1), &bytes) {
                prop_assert_eq!(state.encode(), bytes.clone());
            }
            let _ = HardState::decode(1, replica(1), &bytes);
        }
    }

    #[test]
    fn every_cut_and_every_byte_more_is_an_error() {
        let mut bytes = state().encode();
        for cut in 0..bytes.len() {
            let read = HardState::decode(HARD_STATE_VERSION, replica(1), &bytes[..cut]);
            assert_eq!(read, Err(HardStateError::Torn { len_bytes: cut }), "cut at {cut}");
        }
        bytes.push(0);
        assert!(HardState::decode(HARD_STATE_VERSION, replica(1), &bytes).is_err());
    }

    #[test]
    fn the_file_of_a_lone_voter_of_the_first_layout_is_of_a_group_of_one() {
        let mut bytes = Vec::new();
        for value in [4u64, 1, 77] {
            bytes.put_u64(value);
        }
        put_count(&mut bytes, 1);
        bytes.put_u64(1);
        let me = replica(3);
        let read = HardState::decode(1, me, &bytes).expect("a file of layout 1");
        let lone = HardState::bootstrap(Membership::lone(me));
        let term = Term(4);
        let vote = Some(me);
        let commit = RaftIndex(77);
        assert_eq!(read, HardState { term, vote, commit, ..lone });
        assert!(HardState::decode(1, me, &bytes[1..]).is_err());
        let later = HardState::decode(3, me, &bytes);
        assert_eq!(later, Err(HardStateError::Version { version: 3 }));
    }
}
