//! Decides whether a node has the memory for more replicas. Every replica has a fixed cost, and one of an internal
//! partition also loads its service's whole state. A node that is too small would be killed at every start.

use super::ClusterSnapshot;
use crate::cluster::catalogue::{Catalogue, Placement, Topic};
use crate::cluster::{
    Command, PARTITIONS_MAX, QUEUE_SERVICE, Rejection, RejectionKind, RestoreStep,
};
use duramen_model::{AUDIT_TOPIC, GroupId, NodeId, TopicName};

/// The share of a node's memory budget that the pool `services` gets. No setting or cap changes it, so other nodes
/// derive the budget from that pool's reported size.
pub const SERVICES_POOL_PERCENT: usize = 8;
/// A node may have one replica for each this many bytes of its budget. A replica takes about 30 KiB outside the budget,
/// so replicas can fill three quarters of the memory that a default budget leaves.
const BUDGET_BYTES_PER_REPLICA: u64 = 60 << 10;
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

    /// Checks that no node gets more replicas from `command` than its memory can hold. `catalogue` must include the
    /// hidden topics, and `absent` returns the nodes that new partitions avoid.
    ///
    /// # Errors
    /// Fails if a node would exceed its limit, unless the topic is internal.
    pub fn check_replica_memory(
        &self,
        catalogue: &Catalogue,
        command: &Command,
        absent: impl FnOnce() -> Vec<NodeId>,
    ) -> Result<(), Rejection> {
        let (Command::CreateTopic { name, .. }
        | Command::CreateTopicOn { name, .. }
        | Command::AlterTopic { name, .. }
        | Command::AddPartitionsOn { name, .. }
        | Command::Restore(RestoreStep::Begin { name, .. })) = command
        else {
            return Ok(());
        };
        let small_nodes: Vec<(NodeId, usize)> = catalogue
            .active_nodes()
            .filter_map(|(node, _)| Some((node, self.replicas_max(node)?)))
            .filter(|(_, replicas_max)| *replicas_max < PARTITIONS_MAX as usize)
            .collect();
        if small_nodes.is_empty() {
            return Ok(());
        }
        let is_exempt = |topic: &Topic| {
            topic.internal().is_some()
                || name.as_str() == AUDIT_TOPIC && topic.partitions.len() == 1
        };
        // If the command fails for another reason, its caller learns that when it is applied.
        let mut changed = catalogue.clone();
        if changed.apply_avoiding(command, &absent()).is_err()
            || changed.topics.get(name).is_none_or(is_exempt)
        {
            return Ok(());
        }
        for (node, replicas_max) in small_nodes {
            let replicas = expected_replicas(&changed, name, node);
            if replicas > replicas_max.max(expected_replicas(catalogue, name, node)) {
                let message = format!(
                    "the topic {name} does not fit: {} would have {replicas} replicas, and has \
                     memory for {replicas_max}; nothing was changed: use fewer partitions, raise \
                     node.memory_bytes, or make room with `duramen topic delete NAME --purge`, \
                     which erases that topic's records",
                    catalogue.node_name(node)
                );
                return Err(Rejection::new(RejectionKind::NotNow, message));
            }
        }
        Ok(())
    }

    /// Returns how many replicas a node can hold, or `None` if it has not reported its memory.
    fn replicas_max(&self, node: NodeId) -> Option<usize> {
        let pool = self.node(node).status.as_ref()?.services_memory?;
        let pool_bytes = pool.bytes_max.max(UNREPORTED_POOL_BYTES);
        let budget_bytes = pool_bytes.saturating_mul(100) / SERVICES_POOL_PERCENT as u64;
        usize::try_from(budget_bytes / BUDGET_BYTES_PER_REPLICA).ok()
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

/// Returns how many replicas the active `node` will have once the topic `name` has all of its own. Some are placed only
/// later, as in a restore or for a higher replication factor. In that case, the node is assumed to get an even share.
fn expected_replicas(catalogue: &Catalogue, name: &TopicName, node: NodeId) -> usize {
    let loads = catalogue.topics.loads();
    let nodes = catalogue.active_nodes().count();
    let missing: usize = catalogue.topics.get(name).map_or(0, |topic| {
        let wanted = nodes.min(topic.replication_factor as usize);
        topic.partitions.iter().map(|it| wanted.saturating_sub(it.staying().count())).sum()
    });
    if missing == 0 {
        return loads.replicas(node);
    }
    let placed: usize = catalogue.members().map(|(member, _)| loads.replicas(member)).sum();
    loads.replicas(node).max((placed + missing).div_ceil(nodes))
}
