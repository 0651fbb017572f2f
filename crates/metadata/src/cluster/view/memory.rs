//! Decides whether a node has the memory for another replica of an internal partition. Each replica loads its service's
//! whole state, so a node that is too small would be killed at every start.

use super::ClusterSnapshot;
use crate::cluster::QUEUE_SERVICE;
use crate::cluster::catalogue::{Catalogue, Placement, Topic};
use duramen_model::{GroupId, NodeId};

/// How far a missing replica may overfill a pool. Without this margin, a full queue could not be repaired among equal
/// nodes. The excess comes from the memory beyond the budget, and the state does not grow meanwhile.
const OVERFILL_MAX: f64 = 1.5;
/// The size that is assumed for a pool until its node has reported it. Every node has at least this much.
const UNREPORTED_POOL_BYTES: u64 = 1 << 20;

/// How well another replica fits on a node, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Room {
    Ample,
    /// The node should get the replica only if the partition would otherwise lack one.
    Tight,
    /// The replica does not fit, or the node has yet to report whether it does.
    Lacking,
}

impl ClusterSnapshot {
    /// Returns how well a new replica of `group`, which is a partition of `topic`, fits into the memory of `node`.
    pub fn memory_room(
        &self,
        catalogue: &Catalogue,
        topic: &Topic,
        group: GroupId,
        node: NodeId,
    ) -> Room {
        let Some(service) = topic.internal() else {
            return Room::Ample;
        };
        let placement =
            group.partition().and_then(|(_, number)| topic.partitions.get(number as usize));
        let Some(placement) = placement else { return Room::Ample };
        let pool_bytes =
            |node: NodeId| Some(self.node(node).status.as_ref()?.memory_for(service)?.bytes_max);
        let voters = || placement.voters().map(|voter| voter.node());
        let needed_bytes = match self.state_bytes(group, placement) {
            Some(0) => return Room::Ample,
            Some(bytes) => bytes as f64 + self.hosted_state_bytes(catalogue, service, node),
            // The voters are still loading the state. It can be as large as the smallest of their pools.
            None => match voters().filter_map(pool_bytes).min() {
                Some(bytes) => bytes as f64,
                None => return Room::Lacking,
            },
        };
        let fill = needed_bytes / pool_bytes(node).unwrap_or(UNREPORTED_POOL_BYTES) as f64;
        if fill <= 1.0 {
            Room::Ample
        } else if fill <= OVERFILL_MAX {
            Room::Tight
        } else {
            Room::Lacking
        }
    }

    fn state_bytes(&self, group: GroupId, placement: &Placement) -> Option<u64> {
        self.statuses(group, placement).filter_map(|status| status.state_bytes).max()
    }

    /// Returns the size of all state in the pool of `service` on `node`, once the copies under way have ended.
    fn hosted_state_bytes(&self, catalogue: &Catalogue, service: &str, node: NodeId) -> f64 {
        let shares_pool = |other: &str| (other == QUEUE_SERVICE) == (service == QUEUE_SERVICE);
        let mut bytes = 0.0;
        for topic in catalogue.topics.values().filter(|it| it.internal().is_some_and(shares_pool)) {
            for (number, placement) in (0u32..).zip(&topic.partitions) {
                if placement.on(node).is_some() {
                    let group = GroupId::partition_of(topic.id, number);
                    bytes += self.state_bytes(group, placement).unwrap_or(0) as f64;
                }
            }
        }
        bytes
    }
}
