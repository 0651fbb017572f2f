//! The state of a group coordinator that must survive a failover. See [`crate::replay_check`].

use super::GroupCoordinatorState;
use super::group::{ConsumerGroupWithOffsets, RebalancePhase};
use crate::replay_check::{assert_restored, assert_same_items};

pub(super) fn compare(leader: &GroupCoordinatorState, successor: &GroupCoordinatorState) {
    leader.pending.assert_restored_by(&successor.pending);
    leader.shares.assert_restored_by(&successor.shares);
    for id in successor.groups.keys() {
        assert!(leader.groups.contains_key(id), "a failover would bring back {id}");
    }
    let absent = ConsumerGroupWithOffsets::default();
    for (id, group) in &leader.groups {
        let restored = successor.groups.get(id).unwrap_or(&absent);
        assert_restored!(group, restored, [record, last_reset, parked_offsets]);
        compare_offsets(group, restored);
        match (&group.consumers, &restored.consumers) {
            (Some(consumers), Some(restored)) => consumers.assert_restored_by(restored),
            (Some(_), None) => panic!("a failover would make {id} a classic group"),
            (None, _) => compare_classic(group, restored),
        }
    }
}

fn compare_offsets(leader: &ConsumerGroupWithOffsets, successor: &ConsumerGroupWithOffsets) {
    assert_same_items("committed offsets", leader.offsets.keys(), successor.offsets.keys());
    for (offset, restored) in leader.offsets.values().zip(successor.offsets.values()) {
        assert_restored!(offset, restored, [committed, committed_at, stores_topic]);
        if offset.stores_topic {
            assert_restored!(offset, restored, [topic]);
        }
    }
}

fn compare_classic(leader: &ConsumerGroupWithOffsets, successor: &ConsumerGroupWithOffsets) {
    match leader.phase {
        // A rebalance is stored only when it is complete.
        RebalancePhase::Preparing { .. } | RebalancePhase::Completing => return,
        RebalancePhase::Empty if leader.record.is_none() => {}
        RebalancePhase::Empty => {
            assert_restored!(leader, successor, [phase, generation, stored_at]);
        }
        RebalancePhase::Stable => {
            assert_restored!(
                leader,
                successor,
                [phase, generation, protocol_type, protocol, leader]
            );
        }
    }
    assert_same_items("members", leader.members.keys(), successor.members.keys());
    for ((_, member), restored) in leader.stored_members().zip(successor.members.values()) {
        assert_restored!(member, restored, [instance, client, host, assignment]);
        assert_restored!(member, restored, [session_timeout, rebalance_timeout]);
        assert_restored!(member, restored, [protocols, subscription]);
    }
}
