//! The state of a KIP-848 group that must survive a failover. See [`crate::replay_check`].

use super::ConsumerGroupState;
use crate::replay_check::{assert_restored, assert_same_items};

impl ConsumerGroupState {
    pub fn assert_restored_by(&self, successor: &Self) {
        assert_restored!(self, successor, [generation, retired_epoch, owned_partitions]);
        assert_same_items("members", self.members.keys(), successor.members.keys());
        for (member, restored) in self.members.values().zip(successor.members.values()) {
            assert_restored!(member, restored, [instance, client, host, rebalance_timeout]);
            assert_restored!(member, restored, [epoch, previous_epoch, commits_from, is_paused]);
            assert_restored!(
                member,
                restored,
                [classic, assignor, subscription, assigned, revoking]
            );
            for (partition, epoch) in &restored.assigned_in {
                assert!(
                    member.assigned_in.get(partition) == Some(epoch),
                    "a failover would change the epoch of {partition:?} to {epoch} in {member:?}"
                );
            }
        }
    }
}
