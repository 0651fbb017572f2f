//! Applies the commands that add and drop replicas, and those in which leaders report the members of their Raft groups.

use super::{ApplyResult, exists, ids_exhausted, not_found, not_now};
use crate::cluster::catalogue::{
    Catalogue, GroupMembers, NodeState, Placement, Replica, ReplicaState,
};
use crate::cluster::check::REPLICAS_MAX;
use crate::cluster::command::{GroupReport, Outcome, Rejection};
use crate::cluster::topic_table::{PlacementMut, TopicTable};
use duramen_model::{Feature, GroupId, NodeId, ReplicaId, Term};

/// The maximum number of Raft groups whose membership one command may report.
const REPORTS_MAX: usize = 1024;

/// Returns the placement of the partition whose [`GroupId::raw`] a command names.
pub(in crate::cluster) fn placement_mut(
    topics: &mut TopicTable,
    raw: u64,
) -> Result<(GroupId, PlacementMut<'_>), Rejection> {
    let found =
        GroupId::from_raw(raw).and_then(|group| Some((group, topics.placement_mut(group)?)));
    found.ok_or_else(|| not_found(format!("there is no partition with the group id {raw}")))
}

impl Catalogue {
    pub(super) fn add_replica(&mut self, group: u64, node: NodeId) -> ApplyResult {
        self.expect_node(node)?;
        let name = self.node_name(node);
        if self.nodes.get(&node).is_none_or(|known| known.state != NodeState::Active) {
            return Err(not_now(format!("{name} is leaving and accepts no replicas")));
        }
        let incarnation = self.last_incarnation.checked_add(1).ok_or_else(ids_exhausted)?;
        let can_revoke_drop = self.supports(Feature::RevocableDrops);
        let (group, mut placement) = placement_mut(&mut self.topics, group)?;
        let is_leaving = |it: &Replica| it.id.node() == node && it.state == ReplicaState::Leaving;
        if can_revoke_drop && let Some(position) = placement.replicas.iter().position(is_leaving) {
            // The replica keeps its id, because its files and votes are not deleted while the catalogue lists it. It
            // may already have left the Raft group, so it is a member again only when the leader reports that.
            let id = placement.replicas.remove(position).id;
            placement.replicas.push(Replica { id, state: ReplicaState::Joining });
            return Ok(Outcome::Replica(id));
        }
        if placement.on(node).is_some() {
            return Err(exists(format!("{name} has a replica of partition {group} already")));
        }
        if placement.replicas.len() >= REPLICAS_MAX {
            return Err(not_now(format!("partition {group} has {REPLICAS_MAX} replicas already")));
        }
        let id = ReplicaId::new(node, incarnation);
        placement.replicas.push(Replica { id, state: ReplicaState::Joining });
        self.last_incarnation = incarnation;
        Ok(Outcome::Replica(id))
    }

    pub(super) fn drop_replica(&mut self, group: u64, replica: ReplicaId) -> ApplyResult {
        let node = self.node_name(replica.node());
        let (group, mut placement) = placement_mut(&mut self.topics, group)?;
        // Check whether another voting member stays, because the Raft group cannot continue without one.
        let has_other_member = placement
            .staying()
            .any(|other| other.id != replica && other.state == ReplicaState::Member);
        let found = placement.replicas.iter_mut().find(|known| known.id == replica);
        let known = found.ok_or_else(|| {
            not_found(format!("partition {group} has no replica {replica} on {node}"))
        })?;
        if known.state != ReplicaState::Leaving && !has_other_member {
            return Err(not_now(format!(
                "the replica on {node} is the last member of partition {group}: add another one first"
            )));
        }
        known.state = ReplicaState::Leaving;
        Ok(Outcome::Replica(replica))
    }

    pub(super) fn prefer_leader(&mut self, group: u64, replica: ReplicaId) -> ApplyResult {
        let node = self.node_name(replica.node());
        let (group, mut placement) = placement_mut(&mut self.topics, group)?;
        let index = placement
            .replicas
            .iter()
            .position(|known| known.id == replica && known.state == ReplicaState::Member);
        let index = index.ok_or_else(|| {
            not_found(format!("partition {group} has no member {replica} on {node}"))
        })?;
        let first = placement.replicas.remove(index);
        placement.replicas.insert(0, first);
        Ok(Outcome::Done)
    }

    pub(super) fn apply_group_report(
        &mut self,
        group: u64,
        term: Term,
        voters: &[ReplicaId],
        learners: &[ReplicaId],
    ) -> ApplyResult {
        let all = || voters.iter().chain(learners);
        let is_sound = all().count() <= 4 * REPLICAS_MAX && !voters.is_empty();
        if !is_sound || all().any(|replica| ReplicaId::from_raw(replica.raw()).is_none()) {
            return Err(Rejection::invalid("the members of the group are not valid"));
        }
        if group == GroupId::CONTROLLER.raw() {
            if term >= self.controller.term {
                let voters = voters.to_vec();
                let learners = learners.to_vec();
                self.controller = GroupMembers { term, voters, learners };
            }
            return Ok(Outcome::Done);
        }
        let (_, mut placement) = placement_mut(&mut self.topics, group)?;
        if term >= placement.term {
            *placement = placement.with_members(term, voters, learners);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn apply_group_reports(&mut self, groups: &[GroupReport]) -> ApplyResult {
        if groups.len() > REPORTS_MAX {
            let message = format!("at most {REPORTS_MAX} groups are reported at once");
            return Err(Rejection::invalid(message));
        }
        for GroupReport { group, term, voters, learners } in groups {
            // Ignore a rejected report, because its partition may have been deleted since the leader sent it.
            let _ = self.apply_group_report(*group, *term, voters, learners);
        }
        Ok(Outcome::Done)
    }
}

impl Placement {
    /// Returns a copy of this placement that reflects the membership reported by the Raft group's leader. A joining
    /// replica becomes a member once it is a voter. A leaving replica is removed once it is neither voter nor learner.
    pub fn with_members(&self, term: Term, voters: &[ReplicaId], learners: &[ReplicaId]) -> Self {
        let is_gone = |replica: &Replica| {
            replica.state == ReplicaState::Leaving
                && !voters.contains(&replica.id)
                && !learners.contains(&replica.id)
        };
        let replicas = self.replicas.iter().filter(|replica| !is_gone(replica));
        let replicas = replicas.map(|replica| match replica.state {
            ReplicaState::Joining if voters.contains(&replica.id) => {
                Replica { state: ReplicaState::Member, ..*replica }
            }
            _ => *replica,
        });
        Self {
            replicas: replicas.collect(),
            term,
            founders: self.founders.clone(),
            start: self.start,
        }
    }
}
