//! The state that all of a node's threads share about its cluster.

use super::cluster_time::ClusterTime;
use super::conditions::NodeHealthTable;
use super::image::ImageChannel;
use super::leadership::{KnownLeader, Leadership};
use super::pacing::CopyPacer;
use super::presence::Connections;
use super::target_confirmations::TargetConfirmations;
use duramen_metadata::cluster::NodeState;
use duramen_model::{Clock, GroupId, NodeId, ReplicaId, SystemClock, Term};
use std::sync::Arc;

/// The image, and beside it what changes too often to be part of the image.
#[derive(Debug)]
pub struct LiveCluster {
    pub image: ImageChannel,
    pub leaders: Leadership,
    /// The health that each node has reported, which determines the nodes that should lead.
    pub conditions: NodeHealthTable,
    /// The time of day on which the cluster agrees.
    pub time: Arc<ClusterTime>,
    /// The pacer for the copies that bring replicas up to date.
    pub copies: CopyPacer,
    /// The requests of this node's leaders to confirm their target replicas.
    pub target_confirmations: TargetConfirmations,
}

impl LiveCluster {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            image: ImageChannel::default(),
            time: Arc::new(ClusterTime::new(Arc::clone(&clock))),
            leaders: Leadership::new(clock),
            conditions: NodeHealthTable::default(),
            copies: CopyPacer::default(),
            target_confirmations: TargetConfirmations::default(),
        }
    }

    /// Returns who leads a Raft group. The last known leader does not count once this node has lost it, nor does this
    /// node once it has lost its majority. Another leader notices the loss of its majority by itself, and withdraws.
    pub fn leader(&self, group: GroupId, connections: &dyn Connections) -> Leader {
        let Some(KnownLeader { term, leader, led_here }) = self.leaders.of(group) else {
            return Leader::default();
        };
        let is_lost = |replica: ReplicaId| {
            let node = replica.node();
            // No connection to a removed node is expected, so none is missed.
            let is_removed = || {
                self.image.now().nodes.get(&node).is_some_and(|it| it.state == NodeState::Removed)
            };
            !connections.reaches(node) && (connections.has_lost(node) || is_removed())
        };
        let leader = leader.filter(|leader| match &led_here {
            Some(members) => members.has_majority(|voter| voter == *leader || !is_lost(voter)),
            None => !is_lost(*leader),
        });
        Leader { node: leader.map(ReplicaId::node), term }
    }
}

/// The answer of [`LiveCluster::leader`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leader {
    /// The node that leads, or `None` if this node knows of none that could serve a request.
    pub node: Option<NodeId>,
    /// The highest known term.
    pub term: Term,
}

impl Default for LiveCluster {
    fn default() -> Self {
        Self::new(Arc::new(SystemClock::new()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::Membership;

    /// The connections of node 1, which misses the listed nodes.
    #[derive(Debug)]
    struct Missing(&'static [u32]);

    impl Connections for Missing {
        fn reaches(&self, node: NodeId) -> bool {
            node != NodeId(1) && !self.misses(node)
        }

        fn misses(&self, node: NodeId) -> bool {
            self.0.contains(&node.0)
        }
    }

    #[test]
    fn a_leader_counts_only_while_it_can_serve() {
        let live = LiveCluster::default();
        let replica = |node| ReplicaId::new(NodeId(node), 1);
        let leader = |missing| {
            let Leader { node, term } = live.leader(GroupId::LOG, &Missing(missing));
            (node.map(|node| node.0), term.0)
        };
        assert_eq!(leader(&[]), (None, 0));
        live.leaders.learn(GroupId::LOG, Term(1), Some(replica(2)));
        assert_eq!([leader(&[3]), leader(&[2])], [(Some(2), 1), (None, 1)]);
        let members = Arc::new(Membership::of([1, 2, 3].map(replica)));
        live.leaders.leads_here(GroupId::LOG, Term(2), replica(1), members);
        assert_eq!([leader(&[3]), leader(&[2, 3])], [(Some(1), 2), (None, 2)]);
    }
}
