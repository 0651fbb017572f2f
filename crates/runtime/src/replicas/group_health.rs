//! The health of the Raft groups that have a replica on this node: which nodes vote, which of them are reachable, and
//! how long there has been no leader. Sends no message to any actor.

use super::startup_sync::StartupSync;
use crate::replicas::LocalReplica;
use duramen_actors::handle::PartitionHandle;
use duramen_actors::partition::facts::GroupFacts;
use duramen_actors::partition::group_problem::group_problem;
use duramen_api::observe::Explanation;
use duramen_cluster::view::ClusterView;
use duramen_metadata::cluster::{Catalogue, Placement, ReplicaState, controller_group};
use duramen_model::{Clock, GroupId, NodeId, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

/// Reports the health of this node's Raft groups. Cheap to clone.
#[derive(Debug, Clone)]
pub struct RaftGroupHealth {
    pub view: ClusterView,
    pub clock: Arc<dyn Clock>,
    /// Whether, at startup, the node was not a member of a cluster and was not configured to join one. Such a node has
    /// no existing catalogue to catch up with.
    pub is_new: bool,
    pub startup_sync: Arc<StartupSync>,
    /// This node's replica of the controller's Raft group, set once it has started.
    pub controller: Arc<OnceLock<PartitionHandle>>,
}

impl RaftGroupHealth {
    /// Returns the state of a Raft group that has a replica on this node.
    pub fn facts(&self, group: GroupId, replica: &PartitionHandle) -> GroupFacts {
        let known = replica.published().replica();
        let members = &known.members;
        let me = self.view.control.node();
        let reached = |voters: &BTreeSet<ReplicaId>| -> BTreeMap<NodeId, bool> {
            let nodes = voters.iter().map(|voter| voter.node());
            nodes.map(|node| (node, Some(node) == me || self.view.peers.reaches(node))).collect()
        };
        let catalogue_voters = match me {
            Some(me) if known.leader.is_none() && !members.voters.is_empty() => {
                let catalogue = self.view.control.catalogue();
                catalogue.placement(group).and_then(|placement| voters_if_joining(placement, me))
            }
            _ => None,
        };
        let has_all_voters = || {
            controller_group(&self.view.control.catalogue())
                .iter()
                .all(|voter| members.is_voter(*voter))
        };
        let mut growing_backlogs = replica.published().growing_backlogs();
        growing_backlogs.retain(|backlog| self.view.peers.reaches(backlog.node));
        let copy_rate = self.view.live.copies.limiter().rate();
        GroupFacts {
            growing_backlogs,
            copy_bytes_per_second: copy_rate.filter(|_| group != GroupId::CONTROLLER),
            are_learners_permanent: group == GroupId::CONTROLLER
                && self.view.control.image().has_loaded()
                && has_all_voters(),
            voters: reached(catalogue_voters.as_ref().unwrap_or(&members.voters)),
            outgoing: reached(&members.outgoing),
            leaderless: self.view.live.leaders.leaderless_since(group),
        }
    }

    /// Returns the reason why a local replica's Raft group cannot store records now, or `None` if it can.
    pub fn problem(&self, group: GroupId, replica: &PartitionHandle) -> Option<Explanation> {
        let known = replica.published().replica();
        // A group with one voter does not depend on other nodes.
        if known.members.voters.len() + known.members.outgoing.len() < 2 {
            return None;
        }
        let leader = known.leader.map(ReplicaId::node);
        let name_of = |node| name_of(&self.view.control.catalogue(), node);
        let facts = self.facts(group, replica);
        group_problem(
            &group.to_string(),
            known.role,
            leader,
            &facts,
            &name_of,
            self.clock.monotonic(),
        )
    }

    /// Like `problem`, but for the Raft group of a replica in the registry.
    pub fn problem_of(&self, local: &LocalReplica) -> Option<Explanation> {
        self.problem(local.plan.group, &local.started()?.handle)
    }
}

/// Returns the catalogue's voters if the replica on `node` is still joining. Until a leader sends it the log, such a
/// replica knows only the group's initial voters, which may have been replaced long ago.
fn voters_if_joining(placement: &Placement, node: NodeId) -> Option<BTreeSet<ReplicaId>> {
    (placement.on(node)?.state == ReplicaState::Joining).then(|| placement.voters().collect())
}

/// Returns a node's name, id and address in human-readable form.
pub fn name_of(catalogue: &Catalogue, node: NodeId) -> String {
    let known = catalogue.nodes.get(&node);
    known.map_or_else(|| node.named(""), |known| node.named_at(&known.name, &known.rpc_addr))
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_metadata::cluster::Replica;

    #[test]
    fn only_a_joining_replica_takes_its_voters_from_the_catalogue() {
        let id = |node| ReplicaId::new(NodeId(node), 1);
        let placement = Placement {
            replicas: vec![
                Replica { id: id(4), state: ReplicaState::Member },
                Replica { id: id(5), state: ReplicaState::Leaving },
                Replica { id: id(6), state: ReplicaState::Joining },
            ],
            founders: vec![id(1), id(2), id(3)],
            ..Placement::default()
        };
        assert_eq!(voters_if_joining(&placement, NodeId(6)), Some(BTreeSet::from([id(4), id(5)])));
        assert_eq!(voters_if_joining(&placement, NodeId(4)), None);
    }
}
