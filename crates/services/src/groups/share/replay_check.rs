//! The state of share groups that must survive a failover. See [`crate::replay_check`].

use super::deliveries::PartitionDeliveryState;
use super::{ShareGroupState, ShareGroupTable};
use crate::replay_check::{assert_restored, assert_same_items};
use duramen_api::groups::share::ShareFetchId;

impl ShareGroupTable {
    pub fn assert_restored_by(&self, successor: &Self) {
        for id in successor.groups.keys() {
            assert!(self.groups.contains_key(id), "a failover would bring back {id}");
        }
        let absent = ShareGroupState::default();
        for (id, group) in &self.groups {
            compare(group, successor.groups.get(id).unwrap_or(&absent));
        }
    }
}

fn compare(leader: &ShareGroupState, successor: &ShareGroupState) {
    assert_restored!(leader, successor, [epoch, settings, config]);
    assert_same_items("members", leader.members.keys(), successor.members.keys());
    for (member, restored) in leader.members.values().zip(successor.members.values()) {
        assert_restored!(member, restored, [epoch, rack, client, host, names, assigned]);
    }
    assert_same_items("partitions", leader.partitions.keys(), successor.partitions.keys());
    for (partition, restored) in leader.partitions.values().zip(successor.partitions.values()) {
        assert_restored!(partition, restored, [topic, next, term]);
        assert_restored!(partition, restored, [redelivered, dropped, last_dropped]);
        assert_same_items("unsettled records", unsettled(partition), unsettled(restored));
    }
}

/// Lists each record's offset, delivery count and holder. Ranges cannot be compared, because they are split and merged
/// without being stored.
fn unsettled(
    partition: &PartitionDeliveryState,
) -> impl Iterator<Item = (u64, u16, Option<&ShareFetchId>)> {
    partition.in_flight.iter().flat_map(|range| {
        let holder = range.lock.as_ref().map(|lock| &*lock.by);
        range.offsets.clone().map(move |offset| (offset, range.delivery_count, holder))
    })
}
