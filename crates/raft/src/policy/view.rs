//! The input of a replica's decisions: its Raft state, and what its node knows about the cluster.

use crate::{PartitionRaft, ReplicaProgress};
use duramen_metadata::cluster::view::{ClusterSnapshot, NodeImpairment, NodeSelfReportedHealth};
use duramen_metadata::cluster::zone_tolerance::VoterChange;
use duramen_model::{GroupId, NodeId, ReplicaId};
use std::sync::Arc;

/// The members that a Raft group should have.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TargetMembers {
    /// The voters, in order of leader preference.
    pub voters: Vec<ReplicaId>,
    /// The replicas that stay learners. Only the controller has any.
    pub learners: Vec<ReplicaId>,
}

/// What a replica's node knows. This is a trait, and not a snapshot, because most ticks need little of it.
pub trait GroupEnvironment {
    fn reaches(&self, node: NodeId) -> bool;
    /// Returns whether an expected connection was lost, or cannot be established.
    fn misses(&self, node: NodeId) -> bool;
    fn is_removed(&self, node: NodeId) -> bool;
    fn condition(&self, node: NodeId) -> Arc<NodeSelfReportedHealth>;
    fn own_condition(&self) -> Arc<NodeSelfReportedHealth>;
    fn snapshot(&self) -> ClusterSnapshot;
    fn targets(&self) -> Arc<TargetMembers>;
    /// Returns [`VoterChange::must_wait`] for the node's catalogue.
    fn must_wait(&self, change: &VoterChange<'_>) -> bool;
    /// Returns whether the node has so few leadership transfers in progress that another may begin.
    fn has_free_turn(&self) -> bool;
    /// Returns the highest replica incarnation in the catalogue from which the targets come.
    fn planned_incarnation(&self) -> u32;
}

/// A Raft group as one replica sees it at one moment.
pub struct GroupView<'a> {
    pub raft: &'a PartitionRaft,
    pub env: &'a dyn GroupEnvironment,
    pub tick: u64,
    /// Whether the replica has published that it leads. Until then, its targets may date from an earlier term.
    pub leads: bool,
    /// Whether the replica's log rejects writes for lack of space.
    pub is_disk_full: bool,
    pub turn: Turn,
}

/// A leader's place among the planned leadership transfers of its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    None,
    /// The replica will be woken when its turn comes.
    Queued,
    Held,
}

impl GroupView<'_> {
    pub(super) fn me(&self) -> ReplicaId {
        self.raft.config.me
    }

    pub(super) fn group(&self) -> GroupId {
        self.raft.config.group
    }

    pub(super) fn election_ticks(&self) -> u64 {
        self.raft.config.election_ticks as u64
    }

    /// Returns the progress of the other members, or nothing if this replica is not the leader.
    pub(super) fn followers(&self) -> impl Iterator<Item = ReplicaProgress> {
        let me = self.me();
        self.raft.progress().into_iter().filter(move |member| member.replica != me)
    }

    pub(super) fn is_reachable(&self, replica: ReplicaId) -> bool {
        replica == self.me() || self.env.reaches(replica.node())
    }

    pub fn reaches_majority(&self) -> bool {
        self.raft.membership().has_majority(|replica| self.is_reachable(replica))
    }

    /// Returns whether the node that hosts `replica` reports it as failed.
    pub(super) fn has_failed(&self, replica: ReplicaId) -> bool {
        self.env.condition(replica.node()).failed_replicas.contains(&self.group())
    }

    /// Returns whether the node of `other` is in a worse condition to lead than this one.
    pub(super) fn is_worse_leader(&self, other: ReplicaId) -> bool {
        let own = self.env.condition(self.me().node());
        self.env.condition(other.node()).why_not_successor_of(&own, self.group()).is_some()
    }

    /// Returns whether this replica leads other replicas although its node is unfit to lead.
    pub(super) fn is_sick_leader(&self) -> bool {
        self.leads
            && self.env.own_condition().must_hand_over()
            && !self.raft.membership().is_alone(self.me())
    }

    /// Returns whether maintenance is all that makes this node unfit to lead. It still serves, so its leaders take turns.
    pub(super) fn is_only_in_maintenance(&self) -> bool {
        self.env.own_condition().impairment() == NodeImpairment::Maintenance
    }

    /// Returns whether a planned transfer may begin now.
    pub(super) fn has_turn(&self) -> bool {
        self.turn == Turn::Held || self.turn == Turn::None && self.env.has_free_turn()
    }

    /// Returns whether this replica leads although its disk is full. The node's condition counts too, because an idle
    /// replica has no write that could fail. The controller may use the reserve, so only a failed write counts for it.
    pub(super) fn is_full_leader(&self) -> bool {
        let is_node_full =
            || self.group() != GroupId::CONTROLLER && self.env.own_condition().is_disk_full;
        self.leads && (self.is_disk_full || is_node_full())
    }

    /// Returns whether a member shows that this node's catalogue is stale, as it can be after a restart.
    pub(super) fn has_member_newer_than_catalogue(&self) -> bool {
        let planned = self.env.planned_incarnation();
        let members = self.raft.membership();
        self.group() != GroupId::CONTROLLER
            && members.voters.iter().chain(&members.learners).any(|it| it.incarnation() > planned)
    }

    /// Returns whether this replica is a leader whose members or leadership differ from the targets, even if no step is
    /// possible now.
    pub(super) fn has_unreached_targets(&self) -> bool {
        let targets = self.env.targets();
        let Some(preferred) = targets.voters.first() else { return false };
        let members = self.raft.membership();
        self.leads
            && (*preferred != self.me()
                || members.voters != targets.voters.iter().copied().collect()
                || members.learners != targets.learners.iter().copied().collect())
    }
}
