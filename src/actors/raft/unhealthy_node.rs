//! The behaviour of a replica on a *sick* node, which is running but unfit to lead, for example because its disk has
//! stalled. A leader transfers leadership, and a follower stops its readers from waiting for records it cannot store.
//!
//! Neither action needs a disk write on the sick node, or changes a rule of Raft. The other voters elect the successor,
//! and the old leader still sends a vote or an acknowledgement only after persisting it.

use super::{ConditionsChanged, RaftActor};
use crate::raft::{Membership, ReplicaProgress, Role};
use duramen_api::conditions::NodeSelfReportedHealth;
use duramen_metadata::coverage_point;
use duramen_model::{GroupId, RaftIndex, ReplicaId};
use duramen_supervision::receives;
use slog::info;
use std::cmp::Reverse;
use std::sync::Arc;

/// The interval between attempts to transfer leadership, in election timeouts. A failed attempt pauses writes for one
/// election timeout.
const ATTEMPT_ELECTIONS: u64 = 2;
/// The number of transfer attempts after which a leader with a stalled disk resigns. A transfer may never succeed,
/// because the successor may lack entries that the leader cannot read.
const ATTEMPTS_MAX: u32 = 3;
/// The maximum number of entries by which a successor may lag, because writes pause until it has caught up. The limit
/// does not apply if the leader's disk has stalled.
const SUCCESSOR_LAG_MAX: u64 = 64;

/// The attempts of a leader on an unhealthy node to transfer leadership.
#[derive(Debug, Default)]
pub(super) struct LeadershipTransferAttempts {
    count: u32,
    next_tick: u64,
}

/// A follower's replication progress and the health of its node, as known to the leader.
#[derive(Debug)]
struct FollowerProgressAndHealth {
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
    /// The members that respond.
    peers: Vec<FollowerProgressAndHealth>,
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
        let is_near = |peer: &FollowerProgressAndHealth| {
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

impl RaftActor {
    /// Returns the self-reported health of the node that hosts `replica`.
    pub(super) fn condition_of(&self, replica: ReplicaId) -> Arc<NodeSelfReportedHealth> {
        self.plan.leadership.conditions().of(replica.node())
    }

    pub(super) fn is_disk_stalled(&self) -> bool {
        self.plan.leadership.conditions().is_own_disk_stalled()
    }

    /// Returns whether this replica leads other replicas although its node is unfit to lead. Such a leader must keep
    /// ticking, because ticks drive the leadership transfer.
    pub(super) fn is_sick_leader(&self) -> bool {
        self.published_role.role == Some(Role::Leader)
            && self.plan.leadership.conditions().own().must_hand_over()
            && !self.is_alone()
    }

    /// Returns whether a node reports that its voter of this group has failed. The group may then have lost its leader
    /// or its majority, although no connection has broken.
    fn has_failed_voter(&self) -> bool {
        self.published_role.members.voters.iter().any(|voter| self.has_failed(*voter))
    }

    /// Returns whether the node that hosts `replica` reports it as failed.
    pub(super) fn has_failed(&self, replica: ReplicaId) -> bool {
        self.condition_of(replica).failed_replicas.contains(&self.plan.group)
    }

    /// Transfers leadership if this node is unhealthy and another replica would be a better leader. Called at each
    /// tick.
    pub(super) fn hand_over_if_sick(&mut self) {
        if !self.is_sick_leader() {
            self.hand_over_attempts = LeadershipTransferAttempts::default();
            return;
        }
        if self.ticks < self.hand_over_attempts.next_tick {
            return;
        }
        let Some(successor) = self.successor_of_sick_leader() else { return };
        let must_resign = self.hand_over_attempts.count >= ATTEMPTS_MAX && self.is_disk_stalled();
        let pause_ticks = ATTEMPT_ELECTIONS * self.plan.options.election_ticks as u64;
        self.hand_over_attempts = LeadershipTransferAttempts {
            count: self.hand_over_attempts.count.saturating_add(1),
            next_tick: self.ticks + pause_ticks,
        };
        let Some(raft) = &mut self.raft else { return };
        if must_resign {
            info!(
                self.env.logger(),
                "resigning, because the disk has stalled and leadership transfers have failed"
            );
            raft.resign();
        } else {
            info!(self.env.logger(), "transferring leadership"; "to" => %successor,
                "to_node" => self.plan.name_of(successor.node()), "reason" => "node is unhealthy");
            coverage_point!("sick.leader-hands-over");
            raft.transfer(successor);
        }
    }

    fn successor_of_sick_leader(&self) -> Option<ReplicaId> {
        let raft = self.raft.as_ref()?;
        let responds = |progress: &ReplicaProgress| {
            progress.replica != self.plan.me
                && progress.is_active
                && self.plan.post.reaches(progress.replica.node())
        };
        let peers = raft.progress().into_iter().filter(responds);
        let peers = peers.map(|progress| FollowerProgressAndHealth {
            progress,
            condition: self.condition_of(progress.replica),
        });
        let condition = self.plan.leadership.conditions().own();
        let members = raft.membership();
        let wanted = self.plan.wanted.load();
        let group = GroupWithUnhealthyLeader {
            group: self.plan.group,
            leader: self.plan.me,
            condition: &condition,
            members: &members,
            last_index: raft.last(),
            preferred_replicas: &wanted.voters,
            peers: peers.collect(),
        };
        group.successor()
    }

    /// Publishes whether this replica is a follower with a stalled disk, so that readers stop waiting for records here.
    pub(super) fn publish_left_behind(&self) {
        let leader = self.raft.as_ref().and_then(|raft| raft.leader());
        let follows = leader.is_some_and(|leader| leader != self.plan.me);
        self.plan.published.set_left_behind(follows && self.is_disk_stalled());
    }
}

receives!(RaftActor: ConditionsChanged);

impl actix::Handler<ConditionsChanged> for RaftActor {
    type Result = ();

    fn handle(&mut self, _: ConditionsChanged, context: &mut Self::Context) {
        self.publish_left_behind();
        self.successor = self.successor.filter(|(successor, _)| !self.is_worse_leader(*successor));
        if self.has_unreached_targets() || self.is_sick_leader() || self.has_failed_voter() {
            self.wake();
            self.drive();
            self.update_ticking(context);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::NodeId;

    const LAST: u64 = 1_000;

    fn replica(node: u32) -> ReplicaId {
        ReplicaId::new(NodeId(node), node)
    }

    fn well() -> NodeSelfReportedHealth {
        NodeSelfReportedHealth::default()
    }

    fn stalled() -> NodeSelfReportedHealth {
        NodeSelfReportedHealth { is_disk_stalled: true, is_disk_delayed: true, ..well() }
    }

    fn without_kafka() -> NodeSelfReportedHealth {
        NodeSelfReportedHealth { ports_out_of_service: ["kafka".to_owned()].into(), ..well() }
    }

    fn peer(
        node: u32,
        condition: NodeSelfReportedHealth,
        matched: u64,
    ) -> FollowerProgressAndHealth {
        let progress = ReplicaProgress {
            replica: replica(node),
            is_learner: false,
            matched: RaftIndex(matched),
            is_active: true,
            needs_snapshot: false,
        };
        FollowerProgressAndHealth { progress, condition: Arc::new(condition) }
    }

    /// Returns the successor that the leader, node 1, chooses in a group whose voters are on nodes 1 to `voters`.
    fn successor(
        voters: u32,
        condition: &NodeSelfReportedHealth,
        peers: Vec<FollowerProgressAndHealth>,
    ) -> Option<u32> {
        successor_in(GroupId::LOG, voters, condition, peers)
    }

    fn successor_in(
        group: GroupId,
        voters: u32,
        condition: &NodeSelfReportedHealth,
        peers: Vec<FollowerProgressAndHealth>,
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
            |third| successor(3, &stalled(), vec![peer(2, well(), LAST), peer(3, third, LAST)]);
        assert_eq!(with_third(well()), Some(2));
        assert_eq!(with_third(without_kafka()), Some(2), "that node still votes");
        assert_eq!(with_third(stalled()), None);
        assert_eq!(with_third(NodeSelfReportedHealth { is_disk_delayed: true, ..well() }), None);
        assert_eq!(with_third(NodeSelfReportedHealth { is_disk_full: true, ..well() }), None);
        assert_eq!(successor(3, &stalled(), vec![peer(2, well(), LAST)]), None, "one is down");
        assert_eq!(successor(2, &stalled(), vec![peer(2, well(), LAST)]), None);
    }

    #[test]
    fn a_full_disk_counts_for_the_controllers_majority() {
        let full = NodeSelfReportedHealth { is_disk_full: true, ..well() };
        let peers = vec![peer(2, full, LAST), peer(3, well(), LAST)];
        assert_eq!(successor_in(GroupId::CONTROLLER, 3, &stalled(), peers), Some(3));
    }

    #[test]
    fn a_leader_without_its_kafka_port_votes_for_a_successor_that_has_one() {
        let sick = without_kafka();
        assert_eq!(successor(2, &sick, vec![peer(2, well(), LAST)]), Some(2));
        assert_eq!(successor(2, &sick, vec![peer(2, without_kafka(), LAST)]), None);
        assert_eq!(successor(2, &sick, vec![peer(2, well(), 1)]), None, "writes would pause");
    }

    #[test]
    fn a_node_on_probation_is_the_last_choice_among_those_that_have_caught_up() {
        let on_probation =
            || peer(2, NodeSelfReportedHealth { is_on_probation: true, ..well() }, LAST);
        let beside = |third| successor(3, &stalled(), vec![on_probation(), third]);
        assert_eq!(beside(peer(3, well(), LAST - 1)), Some(3));
        assert_eq!(beside(peer(3, well(), 1)), Some(2));
    }
}
