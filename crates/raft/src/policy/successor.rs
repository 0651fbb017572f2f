//! Chooses the replica that should lead next.

use super::GroupView;
use crate::{Membership, ReplicaProgress};
use duramen_metadata::cluster::view::{NodeImpairment, NodeSelfReportedHealth};
use duramen_model::{GroupId, NodeId, RaftIndex, ReplicaId};
use std::cmp::Reverse;
use std::sync::Arc;

/// The maximum number of entries by which a successor may lag, because writes pause until it has caught up. The limit
/// does not apply if the leader's disk has stalled.
const SUCCESSOR_LAG_MAX: u64 = 64;

impl GroupView<'_> {
    /// Returns the voters that should stand for election, in order, when the leader on node `lost` is gone. Preferred
    /// voters come first, and those that are loading last. Voters on unhealthy nodes are excluded, and so is this
    /// replica while its disk is full.
    pub fn candidates(&self, lost: NodeId) -> Vec<ReplicaId> {
        let members = self.raft.membership();
        let targets = self.env.targets();
        let rest = members.voters.iter().filter(|voter| !targets.voters.contains(voter));
        let may_stand = |replica: &ReplicaId| {
            let is_full = *replica == self.me() && self.is_disk_full;
            let is_sick = self.env.condition(replica.node()).must_hand_over();
            replica.node() != lost && members.is_voter(*replica) && !is_full && !is_sick
        };
        let mut candidates: Vec<_> =
            targets.voters.iter().chain(rest).copied().filter(may_stand).collect();
        candidates.sort_by_key(|it| {
            self.env.condition(it.node()).loading_replicas.contains(&self.group())
        });
        candidates
    }

    /// Returns the healthiest active voter, and among equals the one with the most entries.
    pub fn best_successor(&self) -> Option<ReplicaId> {
        let voters = self.followers().filter(|peer| peer.is_active && !peer.is_learner);
        let best =
            voters.max_by_key(|peer| (Reverse(self.leader_rank(peer.replica)), peer.matched));
        best.map(|peer| peer.replica)
    }

    /// Returns a voter that has all entries and free disk space.
    pub(super) fn successor_with_space(&self) -> Option<ReplicaId> {
        let successor = self.followers().find(|peer| {
            !peer.is_learner
                && peer.matched == self.raft.last()
                && self.is_reachable(peer.replica)
                && self.leader_rank(peer.replica) < NodeImpairment::FullDisk
                // Until a write fails here, an unhealthy node would serve clients no better.
                && (self.is_disk_full || !self.env.condition(peer.replica.node()).must_hand_over())
        });
        successor.map(|peer| peer.replica)
    }

    pub(super) fn successor_of_sick_leader(&self) -> Option<ReplicaId> {
        let condition = self.env.own_condition();
        let members = self.raft.membership();
        let has_responded = |voter: ReplicaId| {
            voter == self.me() || self.followers().any(|it| it.replica == voter && it.is_active)
        };
        // The followers' responses may be stuck on a hung thread of this node.
        let misses_responses = condition.is_not_serving && !members.has_majority(has_responded);
        let peers = self
            .followers()
            .filter(|peer| (peer.is_active || misses_responses) && self.is_reachable(peer.replica));
        let peers = peers.map(|progress| ResponsivePeer {
            progress,
            condition: self.env.condition(progress.replica.node()),
        });
        let targets = self.env.targets();
        let group = GroupWithUnhealthyLeader {
            group: self.group(),
            leader: self.me(),
            condition: &condition,
            members: &members,
            last_index: self.raft.last(),
            preferred_replicas: &targets.voters,
            peers: peers.collect(),
        };
        group.successor()
    }

    fn leader_rank(&self, replica: ReplicaId) -> NodeImpairment {
        self.env.condition(replica.node()).leader_rank(self.group())
    }
}

/// A follower's replication progress and the health of its node, as known to the leader.
#[derive(Debug)]
struct ResponsivePeer {
    progress: ReplicaProgress,
    condition: Arc<NodeSelfReportedHealth>,
}

/// The state of a Raft group whose leader is on an unhealthy node, from which a successor is chosen.
#[derive(Debug)]
struct GroupWithUnhealthyLeader<'a> {
    group: GroupId,
    leader: ReplicaId,
    condition: &'a NodeSelfReportedHealth,
    members: &'a Membership,
    last_index: RaftIndex,
    /// The group's replicas, in order of leader preference.
    preferred_replicas: &'a [ReplicaId],
    peers: Vec<ResponsivePeer>,
}

impl GroupWithUnhealthyLeader<'_> {
    /// Returns the voter that should lead instead; `None` if the group would work no better with another leader.
    fn successor(&self) -> Option<ReplicaId> {
        // Exclude peers whose disks are merely delayed, to avoid a useless transfer when all disks stall together. The
        // nodes detect such a stall at slightly different times, but by then all of them report a delay.
        let working = || {
            self.peers.iter().filter(|peer| {
                peer.condition.can_store(self.group) && !peer.condition.is_disk_delayed
            })
        };
        let can_vote = |voter: ReplicaId| {
            voter == self.leader && !self.condition.is_disk_stalled
                || working().any(|peer| peer.progress.replica == voter)
        };
        if !self.members.has_majority(can_vote) {
            return None;
        }
        let is_near = |peer: &ResponsivePeer| {
            peer.progress.matched.0 + SUCCESSOR_LAG_MAX >= self.last_index.0
        };
        let candidates = working().filter(|peer| {
            self.members.voters.contains(&peer.progress.replica)
                && peer.condition.leader_rank(self.group) < self.condition.leader_rank(self.group)
                && (is_near(peer) || self.condition.is_disk_stalled)
        });
        let best = candidates.max_by_key(|peer| {
            let ReplicaProgress { replica, matched, .. } = peer.progress;
            let preference = self.preferred_replicas.iter().position(|wanted| *wanted == replica);
            let preference = Reverse(preference.unwrap_or(usize::MAX));
            (is_near(peer), Reverse(peer.condition.leader_rank(self.group)), matched, preference)
        });
        best.map(|peer| peer.progress.replica)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAST: u64 = 1_000;

    fn replica(node: u32) -> ReplicaId {
        ReplicaId::new(NodeId(node), node)
    }

    fn healthy() -> NodeSelfReportedHealth {
        NodeSelfReportedHealth::default()
    }

    fn stalled() -> NodeSelfReportedHealth {
        NodeSelfReportedHealth { is_disk_stalled: true, is_disk_delayed: true, ..healthy() }
    }

    fn without_kafka() -> NodeSelfReportedHealth {
        NodeSelfReportedHealth { ports_out_of_service: ["kafka".to_owned()].into(), ..healthy() }
    }

    fn peer(node: u32, condition: NodeSelfReportedHealth, matched: u64) -> ResponsivePeer {
        let progress = ReplicaProgress {
            replica: replica(node),
            is_learner: false,
            matched: RaftIndex(matched),
            is_active: true,
            needs_snapshot: false,
        };
        ResponsivePeer { progress, condition: Arc::new(condition) }
    }

    /// Returns the successor that the leader, node 1, chooses in a group whose voters are on nodes 1 to `voters`.
    fn successor(
        voters: u32,
        condition: &NodeSelfReportedHealth,
        peers: Vec<ResponsivePeer>,
    ) -> Option<u32> {
        successor_in(GroupId::LOG, voters, condition, peers)
    }

    fn successor_in(
        group: GroupId,
        voters: u32,
        condition: &NodeSelfReportedHealth,
        peers: Vec<ResponsivePeer>,
    ) -> Option<u32> {
        let wanted: Vec<_> = (1..=voters).map(replica).collect();
        let members =
            Membership { voters: wanted.iter().copied().collect(), ..Membership::default() };
        let group = GroupWithUnhealthyLeader {
            group,
            leader: replica(1),
            condition,
            members: &members,
            last_index: RaftIndex(LAST),
            preferred_replicas: &wanted,
            peers,
        };
        group.successor().map(|successor| successor.node().0)
    }

    #[test]
    fn a_stalled_leader_hands_over_only_if_a_majority_works_without_it() {
        let with_third =
            |third| successor(3, &stalled(), vec![peer(2, healthy(), LAST), peer(3, third, LAST)]);
        assert_eq!(with_third(healthy()), Some(2));
        assert_eq!(with_third(without_kafka()), Some(2), "that node still votes");
        assert_eq!(with_third(stalled()), None);
        assert_eq!(with_third(NodeSelfReportedHealth { is_disk_delayed: true, ..healthy() }), None);
        assert_eq!(with_third(NodeSelfReportedHealth { is_disk_full: true, ..healthy() }), None);
        assert_eq!(successor(3, &stalled(), vec![peer(2, healthy(), LAST)]), None, "one is down");
        assert_eq!(successor(2, &stalled(), vec![peer(2, healthy(), LAST)]), None);
    }

    #[test]
    fn a_full_disk_counts_for_the_controllers_majority() {
        let full = NodeSelfReportedHealth { is_disk_full: true, ..healthy() };
        let peers = vec![peer(2, full, LAST), peer(3, healthy(), LAST)];
        assert_eq!(successor_in(GroupId::CONTROLLER, 3, &stalled(), peers), Some(3));
    }

    #[test]
    fn a_leader_without_its_kafka_port_votes_for_a_successor_that_has_one() {
        let sick = without_kafka();
        assert_eq!(successor(2, &sick, vec![peer(2, healthy(), LAST)]), Some(2));
        assert_eq!(successor(2, &sick, vec![peer(2, without_kafka(), LAST)]), None);
        assert_eq!(successor(2, &sick, vec![peer(2, healthy(), 1)]), None, "writes would pause");
    }

    #[test]
    fn a_node_in_maintenance_leads_while_the_link_between_the_others_is_broken() {
        let cut_off = || NodeSelfReportedHealth { has_broken_link: true, ..healthy() };
        let in_maintenance = || NodeSelfReportedHealth { is_in_maintenance: true, ..healthy() };
        assert_eq!(successor(3, &cut_off(), vec![peer(2, in_maintenance(), LAST)]), Some(2));
        let beside = |third| successor(3, &in_maintenance(), vec![peer(2, cut_off(), LAST), third]);
        assert_eq!(beside(peer(3, cut_off(), LAST)), None);
        assert_eq!(beside(peer(3, healthy(), LAST)), Some(3));
    }

    #[test]
    fn a_node_on_probation_is_the_last_choice_among_those_that_have_caught_up() {
        let on_probation =
            || peer(2, NodeSelfReportedHealth { is_on_probation: true, ..healthy() }, LAST);
        let beside = |third| successor(3, &stalled(), vec![on_probation(), third]);
        assert_eq!(beside(peer(3, healthy(), LAST - 1)), Some(3));
        assert_eq!(beside(peer(3, healthy(), 1)), Some(2));
    }
}
