//! Membership changes of a Raft group, which Raft calls configuration changes. This module computes the result of a
//! change in the same way as the Raft library, so that an invalid change is rejected before it enters the log.

pub use duramen_model::Membership;

use bytes::{Buf, BufMut, Bytes};
use duramen_model::{RaftIndex, ReplicaId};
use raft::prelude::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState};
use std::collections::BTreeSet;

/// The maximum number of members in a Raft group, and of steps in a membership change.
pub(super) const MEMBERS_MAX: usize = 64;
const _: () = assert!(duramen_metadata::cluster::CLUSTER_NODES_MAX <= MEMBERS_MAX);
/// The first byte of an encoded membership change, both in the log and in messages between nodes.
const CHANGE_TAG: u8 = 1;

/// One step of a membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberStep {
    /// Adds a voter, or promotes a learner.
    AddVoter(ReplicaId),
    /// Adds a learner, or demotes a voter.
    AddLearner(ReplicaId),
    Remove(ReplicaId),
}

/// A change of a Raft group's members. A change with several steps uses joint consensus. The leader then leaves the
/// joint configuration automatically, by proposing a change with no steps.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MembershipChange {
    /// The additions and removals of members that make up the change. There are at most 64.
    pub steps: Vec<MemberStep>,
}

/// The reason why a membership change cannot be applied to a Raft group's current members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The group is in a joint configuration, because another membership change is in progress.
    #[error("the group is in the middle of a change; try again when that one is done")]
    Joint,
    /// The leader must first write the Raft group's initial voter to the log. Retry once that entry is committed.
    #[error("the group's first member is being written to its log; try again when that is done")]
    Founding,
    /// The change has no steps, and there is no joint configuration to leave.
    #[error("the change has no step")]
    Empty,
    /// The group would have no voter.
    #[error("the change would leave the group without a voter; add one first")]
    NoVoters,
    /// The change has too many steps, or would give the group too many members.
    #[error(
        "a change has at most {MEMBERS_MAX} steps, a group at most {MEMBERS_MAX} members of a kind"
    )]
    TooLarge,
}

/// The Raft operations on a [`Membership`]. They are a trait because the crate `duramen-model` defines the type.
pub(super) trait RaftMembership: Sized {
    /// Returns the membership that results from applying `change`.
    ///
    /// # Errors
    /// [`ChangeError`] if the change is not valid. Every replica then ignores it.
    fn with_change(&self, change: &MembershipChange) -> Result<Self, ChangeError>;

    /// Whether the Raft library accepts these members.
    fn is_valid(&self) -> bool;

    /// Appends the big-endian encoding of the membership to `bytes`. The flags come first, then the four sets of
    /// members, each sorted and preceded by its length.
    fn encode(&self, bytes: &mut Vec<u8>);

    /// Decodes a membership that [`Self::encode`] wrote. Returns `None` if the bytes are invalid.
    fn decode(reader: &mut &[u8]) -> Option<Self>;

    fn to_engine(&self) -> ConfState;

    fn from_engine(state: &ConfState) -> Self;
}

impl RaftMembership for Membership {
    fn with_change(&self, change: &MembershipChange) -> Result<Self, ChangeError> {
        if change.steps.is_empty() {
            return if self.is_joint() { Ok(after_joint(self)) } else { Err(ChangeError::Empty) };
        }
        if self.is_joint() {
            return Err(ChangeError::Joint);
        }
        let mut after = self.clone();
        if change.steps.len() > 1 {
            after.outgoing.clone_from(&self.voters);
            after.auto_leave = true;
        }
        for step in &change.steps {
            match *step {
                MemberStep::AddVoter(replica) => {
                    after.learners.remove(&replica);
                    after.learners_next.remove(&replica);
                    after.voters.insert(replica);
                }
                MemberStep::AddLearner(replica) => {
                    after.voters.remove(&replica);
                    if after.outgoing.contains(&replica) {
                        after.learners_next.insert(replica);
                    } else {
                        after.learners.insert(replica);
                    }
                }
                MemberStep::Remove(replica) => {
                    after.voters.remove(&replica);
                    after.learners.remove(&replica);
                    after.learners_next.remove(&replica);
                }
            }
        }
        if after.voters.is_empty() {
            return Err(ChangeError::NoVoters);
        }
        let fits = change.steps.len() <= MEMBERS_MAX && after.members().len() <= MEMBERS_MAX;
        if fits { Ok(after) } else { Err(ChangeError::TooLarge) }
    }

    fn is_valid(&self) -> bool {
        let votes = |replica: &ReplicaId| self.is_voter(*replica);
        let shape = if self.is_joint() {
            self.learners_next.is_subset(&self.outgoing)
                && self.learners_next.is_disjoint(&self.voters)
        } else {
            self.learners_next.is_empty() && !self.auto_leave
        };
        shape && !self.voters.is_empty() && !self.learners.iter().any(votes)
    }

    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.push(u8::from(self.auto_leave));
        for set in [&self.voters, &self.outgoing, &self.learners, &self.learners_next] {
            put_count(bytes, set.len());
            for replica in set {
                bytes.put_u64(replica.raw());
            }
        }
    }

    fn decode(reader: &mut &[u8]) -> Option<Self> {
        let auto_leave = match reader.try_get_u8().ok()? {
            0 => false,
            1 => true,
            _ => return None,
        };
        let mut sets = [const { BTreeSet::new() }; 4];
        for set in &mut sets {
            for _ in 0..get_count(reader, MEMBERS_MAX)? {
                let replica = ReplicaId::from_raw(reader.try_get_u64().ok()?)?;
                if set.last().is_some_and(|last| *last >= replica) {
                    return None;
                }
                set.insert(replica);
            }
        }
        let [voters, outgoing, learners, learners_next] = sets;
        let read = Self { voters, outgoing, learners, learners_next, auto_leave };
        (read.is_valid() || read == Self::default()).then_some(read)
    }

    fn to_engine(&self) -> ConfState {
        let raw = |set: &BTreeSet<ReplicaId>| set.iter().map(|r| r.raw()).collect::<Vec<u64>>();
        let mut state = ConfState::from((raw(&self.voters), raw(&self.learners)));
        state.set_voters_outgoing(raw(&self.outgoing));
        state.set_learners_next(raw(&self.learners_next));
        state.set_auto_leave(self.auto_leave);
        state
    }

    fn from_engine(state: &ConfState) -> Self {
        let ids = |raw: &[u64]| raw.iter().filter_map(|id| ReplicaId::from_raw(*id)).collect();
        Self {
            voters: ids(state.get_voters()),
            outgoing: ids(state.get_voters_outgoing()),
            learners: ids(state.get_learners()),
            learners_next: ids(state.get_learners_next()),
            auto_leave: state.get_auto_leave(),
        }
    }
}

fn after_joint(joint: &Membership) -> Membership {
    let mut after = joint.clone();
    after.learners.append(&mut after.learners_next);
    after.outgoing.clear();
    after.auto_leave = false;
    after
}

impl MembershipChange {
    pub fn one(step: MemberStep) -> Self {
        Self { steps: vec![step] }
    }

    /// Encodes the membership change as a tag byte, the number of steps, and then the kind and replica id of each step.
    /// Integers are big-endian.
    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = vec![CHANGE_TAG];
        put_count(&mut bytes, self.steps.len());
        for step in &self.steps {
            let (kind, replica) = match step {
                MemberStep::AddVoter(replica) => (1, replica),
                MemberStep::AddLearner(replica) => (2, replica),
                MemberStep::Remove(replica) => (3, replica),
            };
            bytes.push(kind);
            bytes.put_u64(replica.raw());
        }
        bytes.into()
    }

    /// Decodes a change that [`MembershipChange::encode`] wrote. Returns `None` if the bytes are invalid.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = bytes;
        if reader.try_get_u8().ok()? != CHANGE_TAG {
            return None;
        }
        let mut steps = Vec::new();
        for _ in 0..get_count(&mut reader, MEMBERS_MAX)? {
            let kind = reader.try_get_u8().ok()?;
            let replica = ReplicaId::from_raw(reader.try_get_u64().ok()?)?;
            steps.push(match kind {
                1 => MemberStep::AddVoter(replica),
                2 => MemberStep::AddLearner(replica),
                3 => MemberStep::Remove(replica),
                _ => return None,
            });
        }
        reader.is_empty().then_some(Self { steps })
    }

    pub(super) fn to_engine(&self) -> ConfChangeV2 {
        let single = |step: &MemberStep| {
            let (kind, replica) = match step {
                MemberStep::AddVoter(replica) => (ConfChangeType::AddNode, replica),
                MemberStep::AddLearner(replica) => (ConfChangeType::AddLearnerNode, replica),
                MemberStep::Remove(replica) => (ConfChangeType::RemoveNode, replica),
            };
            let mut single = ConfChangeSingle::default();
            single.set_change_type(kind);
            single.node_id = replica.raw();
            single
        };
        let mut change = ConfChangeV2::default();
        change.set_changes(self.steps.iter().map(single).collect::<Vec<_>>().into());
        change
    }

    /// Converts a change from the Raft library's type.
    pub(super) fn of_engine(change: &ConfChangeV2) -> Self {
        let step = |single: &ConfChangeSingle| {
            let replica = ReplicaId::from_raw(single.node_id)?;
            Some(match single.get_change_type() {
                ConfChangeType::AddNode => MemberStep::AddVoter(replica),
                ConfChangeType::AddLearnerNode => MemberStep::AddLearner(replica),
                ConfChangeType::RemoveNode => MemberStep::Remove(replica),
            })
        };
        Self { steps: change.get_changes().iter().filter_map(step).collect() }
    }
}

/// Encodes a membership for a snapshot, together with the log index of the change that produced the membership.
pub(super) fn encode_with_index(membership: &Membership, index: RaftIndex) -> Bytes {
    let mut bytes = Vec::new();
    bytes.put_u64(index.0);
    membership.encode(&mut bytes);
    bytes.into()
}

/// Reads what [`encode_with_index`] wrote.
pub(super) fn decode_with_index(bytes: &[u8]) -> Option<(Membership, RaftIndex)> {
    let mut reader = bytes;
    let index = RaftIndex(reader.try_get_u64().ok()?);
    let membership = Membership::decode(&mut reader)?;
    (reader.is_empty() && membership.is_valid()).then_some((membership, index))
}

/// Writes a count as four big-endian bytes.
pub(super) fn put_count(bytes: &mut Vec<u8>, count: usize) {
    bytes.put_u32(u32::try_from(count).expect("counts are limited to far below u32::MAX"));
}

/// Reads a count that [`put_count`] wrote. Returns `None` if the input is truncated or the count exceeds `max`.
pub(super) fn get_count(reader: &mut &[u8], max: usize) -> Option<usize> {
    usize::try_from(reader.try_get_u32().ok()?).ok().filter(|count| *count <= max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::NodeId;
    use proptest::prelude::*;

    fn steps() -> impl Strategy<Value = MembershipChange> {
        let step = (1..6u32, 0..3u8).prop_map(|(node, kind)| {
            let replica = ReplicaId::new(NodeId(node), node);
            match kind {
                0 => MemberStep::AddVoter(replica),
                1 => MemberStep::AddLearner(replica),
                _ => MemberStep::Remove(replica),
            }
        });
        proptest::collection::vec(step, 0..4).prop_map(|steps| MembershipChange { steps })
    }

    proptest! {
        /// The Raft library and this module compute the same members for each change, and reject the same changes.
        #[test]
        fn changes_lead_where_the_engine_says(changes in proptest::collection::vec(steps(), 1..12)) {
            let me = ReplicaId::new(NodeId(1), 1);
            let store = raft::storage::MemStorage::new_with_conf_state((vec![me.raw()], vec![]));
            let config = raft::Config { id: me.raw(), ..raft::Config::default() };
            let logger = slog::Logger::root(slog::Discard, slog::o!());
            let mut engine = raft::RawNode::new(&config, store, &logger).expect("starts");
            let mut ours = Membership::lone(me);
            for change in changes {
                let theirs = engine.apply_conf_change(&change.to_engine());
                match ours.with_change(&change) {
                    Ok(after) => {
                        prop_assert!(after.is_valid());
                        let theirs = Membership::from_engine(&theirs.expect("the engine accepts it"));
                        prop_assert_eq!(&theirs, &after);
                        let mut bytes = Vec::new();
                        after.encode(&mut bytes);
                        prop_assert_eq!(Membership::decode(&mut &bytes[..]), Some(after.clone()));
                        ours = after;
                    }
                    Err(error) => prop_assert!(theirs.is_err(), "{:?} {:?}", error, change),
                }
                prop_assert_eq!(MembershipChange::decode(&change.encode()), Some(change.clone()));
                prop_assert_eq!(MembershipChange::of_engine(&change.to_engine()), change);
            }
        }

        #[test]
        fn no_bytes_make_it_panic(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            if let Some(change) = MembershipChange::decode(&bytes) {
                prop_assert_eq!(change.encode(), bytes.clone());
            }
            if let Some((membership, index)) = decode_with_index(&bytes) {
                prop_assert_eq!(encode_with_index(&membership, index), bytes);
            }
        }
    }
}
