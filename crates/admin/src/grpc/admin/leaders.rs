//! `TransferLeader`: moves the leadership of a partition, and responds once it has moved.

use super::AdminService;
use super::arguments::{AdminCaller, find_partition, topic_name};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_frontends::grpc::deadline;
use duramen_metadata::cluster::{Catalogue, Command, Placement, ReplicaState};
use duramen_model::{GroupId, NodeId, ReplicaId};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The maximum time to wait for the new leader to take over. It is shorter than the CLI's request timeout of 30 s.
const MOVE_WAIT_MAX: Duration = Duration::from_secs(15);
/// The maximum time to wait for the controller to undo a transfer that has timed out.
const UNDO_WAIT_MAX: Duration = Duration::from_secs(5);

impl AdminService {
    /// Transfers leadership and returns the new leader.
    pub(super) async fn move_leader(
        &self,
        caller: &AdminCaller,
        request: pb::TransferLeaderRequest,
    ) -> Result<NodeId, Refusal> {
        let call_deadline = Instant::now() + deadline::at_most(self.wait_max, &caller.metadata);
        let name = topic_name(&request.topic)?;
        let catalogue = self.view.catalogue_with(&name).await.map_err(Refusal::from)?;
        let (group, placement) = find_partition(&catalogue, &name, request.partition)?;
        let to = if request.to.is_empty() {
            self.any_successor(&catalogue, group, placement)?
        } else {
            let (node, _) = self.member(request.to, None).await?;
            Self::successor(&catalogue, group, node)?
        };
        let successor = catalogue.node_name(to.node());
        let partition = catalogue.name_of(group);
        if let Some(reason) = self.ineligibility_reason(group, to.node()) {
            return Err(Refusal::failed_precondition(format!(
                "{successor} cannot lead {partition} now, because {reason}; nothing was changed: \
                 choose another node, or run `duramen explain node` there"
            )));
        }
        self.check_pin(&catalogue, group, to.node())?;
        // Make the target the preferred leader in the catalogue, or leadership would move back to the old one.
        self.change(caller, Command::PreferLeader { group: group.raw(), replica: to }).await?;
        // This request only speeds up the transfer. If it is rejected or lost, or this node has no replica, the leader
        // hands over to the preferred replica by itself.
        let _ = self.replica_control.transfer(group, Some(to));
        let mut changes = self.view.live.leaders.changes();
        let moved = async {
            while self.view.leader(group).node != Some(to.node()) {
                // `changed` cannot fail, because `self` keeps the sender of the watch channel alive.
                let _ = changes.changed().await;
            }
        };
        // Keep a part of the call's time for the undo, because the call is cancelled at its deadline.
        let time_left = call_deadline.saturating_duration_since(Instant::now());
        let wait = MOVE_WAIT_MAX.min(time_left * 3 / 4);
        if timeout(wait, moved).await.is_ok() {
            return Ok(to.node());
        }
        let outcome = if self.undo_preference(caller, group, placement, to).await {
            "The transfer was cancelled"
        } else {
            "It may still be the preferred leader, and then takes over when it can"
        };
        Err(Refusal::effect_not_seen(format!(
            "{successor} does not lead {partition} after {wait:.0?}: it is behind, or no majority \
             can elect it. {outcome}; `duramen cluster health` names the cause"
        )))
    }

    /// Rejects a transfer that the planner would undo, because the partition is pinned with another leader.
    fn check_pin(&self, catalogue: &Catalogue, group: GroupId, to: NodeId) -> Result<(), Refusal> {
        let overrides = self.view.live.image.now().overrides.clone();
        if overrides.pin(group).is_none_or(|pin| pin.target.first() == Some(&to)) {
            return Ok(());
        }
        let partition = catalogue.name_of(group);
        Err(Refusal::failed_precondition(format!(
            "{partition} is pinned with another leader: name {} first in `duramen partition move \
             {partition} --to NODES`, or run `duramen partition release {partition}`",
            catalogue.node_argument(to)
        )))
    }

    /// Restores the preferred leader of the placement `before`, unless a later change has already replaced `target`.
    /// Returns whether `target` is known to be no longer preferred.
    async fn undo_preference(
        &self,
        caller: &AdminCaller,
        group: GroupId,
        before: &Placement,
        target: ReplicaId,
    ) -> bool {
        let current = self.view.control.catalogue().placement(group).and_then(preferred_leader);
        let previous = preferred_leader(before);
        // If this node still sees the previous preference, its catalogue may only be behind.
        if current != Some(target) && current != previous {
            return true;
        }
        let Some(replica) = previous.filter(|previous| *previous != target) else { return false };
        let undo = self.change(caller, Command::PreferLeader { group: group.raw(), replica });
        matches!(timeout(UNDO_WAIT_MAX, undo).await, Ok(Ok(_)))
    }

    /// Returns the first replica of a partition that is not the leader and is eligible to lead.
    fn any_successor(
        &self,
        catalogue: &Catalogue,
        group: GroupId,
        placement: &Placement,
    ) -> Result<ReplicaId, Refusal> {
        let leader = self.view.leader(group).node;
        let successor = placement.staying().find(|replica| {
            replica.state == ReplicaState::Member
                && Some(replica.id.node()) != leader
                && self.ineligibility_reason(group, replica.id.node()).is_none()
        });
        successor.map(|replica| replica.id).ok_or_else(|| {
            Refusal::failed_precondition(format!(
                "partition {} has no other member that is reachable and healthy; `duramen cluster \
                 health` names the cause",
                catalogue.name_of(group)
            ))
        })
    }

    fn ineligibility_reason(&self, group: GroupId, node: NodeId) -> Option<&'static str> {
        let leader = self.view.leader(group).node;
        if leader == Some(node) {
            return None;
        }
        if !self.is_alive(node) {
            return Some("it cannot be reached");
        }
        let conditions = &self.view.live.conditions;
        let of_leader = leader.map(|leader| conditions.of(leader)).unwrap_or_default();
        conditions.of(node).why_not_successor_of(&of_leader, group)
    }
}

fn preferred_leader(placement: &Placement) -> Option<ReplicaId> {
    placement.staying().next().map(|replica| replica.id)
}
