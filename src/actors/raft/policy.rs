//! Gives the [`GroupPolicy`] its inputs, and carries out its effects.

use super::turns::TransferTurn;
use super::{RaftActor, RaftPlan};
use duramen_api::cluster_observer::ClusterObserver;
use duramen_hooks::coverage_point;
use duramen_metadata::cluster::NodeState;
use duramen_metadata::cluster::view::{ClusterSnapshot, NodeSelfReportedHealth};
use duramen_metadata::cluster::zone_tolerance::VoterChange;
use duramen_model::NodeId;
use duramen_raft::MemberStep::{self, AddLearner, AddVoter, Remove};
use duramen_raft::{
    GroupEnvironment, GroupPolicy, GroupView, PolicyEffect, ResignReason, Role, TargetMembers,
    TransferReason,
};
use slog::{debug, info, warn};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl RaftActor {
    /// Returns the policy with its input, or `None` until the log is recovered or the state machine is rebuilt.
    pub(super) fn policy_with_view(&mut self) -> Option<(&mut GroupPolicy, GroupView<'_>)> {
        let view = GroupView {
            raft: self.raft.as_ref().filter(|_| !self.needs_rebuild)?,
            env: &*self.plan,
            tick: self.ticks,
            leads: self.published_role.role == Some(Role::Leader),
            is_disk_full: self.disk_full_reason.is_some(),
            turn: self.turn.state(),
        };
        Some((&mut self.policy, view))
    }

    /// Passes an event to the policy, and carries out the effects.
    pub(super) fn run_policy<Effects: IntoIterator<Item = PolicyEffect>>(
        &mut self,
        event: impl FnOnce(&mut GroupPolicy, &GroupView<'_>) -> Effects,
    ) {
        let Some((policy, view)) = self.policy_with_view() else { return };
        let effects = event(policy, &view);
        for effect in effects {
            self.carry_out(effect);
        }
    }

    pub(super) fn reconcile(&mut self) {
        let confirmations = &self.plan.live.target_confirmations;
        let is_confirmed =
            self.target_confirmation.is_some_and(|it| confirmations.is_confirmed(it));
        let confirmed_targets = is_confirmed.then(|| self.plan.targets());
        let is_in_use = self.is_in_use();
        self.run_policy(|policy, view| policy.reconcile(view, confirmed_targets, is_in_use));
    }

    pub(super) fn carry_out(&mut self, effect: PolicyEffect) {
        let Some(raft) = &mut self.raft else { return };
        match effect {
            PolicyEffect::Ping => raft.ping(),
            PolicyEffect::ConfirmTargets => {
                self.target_confirmation = Some(self.plan.live.target_confirmations.request());
            }
            PolicyEffect::Change(change) => match raft.change(&change) {
                Ok(()) => {
                    let name = |step: &MemberStep| {
                        let (AddVoter(replica) | AddLearner(replica) | Remove(replica)) = step;
                        self.plan.name_of(replica.node())
                    };
                    let nodes: Vec<_> = change.steps.iter().map(name).collect();
                    info!(self.env.logger(), "membership change"; "change" => ?change,
                        "nodes" => nodes.join(", "));
                }
                // Raft allows only one membership change at a time. A later tick retries this one.
                Err(error) => debug!(self.env.logger(), "change deferred"; "reason" => %error),
            },
            PolicyEffect::Transfer(to, reason) => {
                info!(self.env.logger(), "transferring leadership"; "to" => %to,
                    "to_node" => self.plan.name_of(to.node()), "last" => raft.last().0,
                    "reason" => reason.as_str());
                coverage_point!("sick.leader-hands-over", reason == TransferReason::UnhealthyNode);
                raft.transfer(to);
                self.take_free_turn();
            }
            PolicyEffect::QueueTransfer { after_ticks } => {
                self.turn = TransferTurn::Wanted { after_ticks }
            }
            PolicyEffect::Resign(reason) => {
                warn!(self.env.logger(), "resigning as leader"; "reason" => reason.as_str());
                raft.resign();
                if reason == ResignReason::BrokenLinks {
                    self.plan.live.leaders.note_undelivered_entries();
                }
            }
            PolicyEffect::Quiesce(notices) => {
                self.send(notices);
                self.publish_progress();
            }
        }
    }
}

impl GroupEnvironment for RaftPlan {
    fn reaches(&self, node: NodeId) -> bool {
        self.peers.reaches(node)
    }

    fn misses(&self, node: NodeId) -> bool {
        self.peers.misses(node)
    }

    fn is_removed(&self, node: NodeId) -> bool {
        let catalogue = self.live.image.now();
        catalogue.nodes.get(&node).is_some_and(|entry| entry.state == NodeState::Removed)
    }

    fn condition(&self, node: NodeId) -> Arc<NodeSelfReportedHealth> {
        self.live.conditions.of(node)
    }

    fn own_condition(&self) -> Arc<NodeSelfReportedHealth> {
        self.live.conditions.own()
    }

    fn snapshot(&self) -> ClusterSnapshot {
        let catalogue = self.live.image.now();
        // A leader hears from its members itself, so it needs no hint from gossip.
        let observer = ClusterObserver {
            catalogue: &catalogue,
            me: Some(self.me.node()),
            gossip: Arc::default(),
            connections: Some(&*self.peers),
            reports: &self.live.conditions,
        };
        observer.snapshot()
    }

    fn targets(&self) -> Arc<TargetMembers> {
        self.wanted.load_full()
    }

    fn must_wait(&self, change: &VoterChange<'_>) -> bool {
        let catalogue = self.live.image.now();
        change.must_wait(&catalogue, &catalogue.overrides)
    }

    fn has_free_turn(&self) -> bool {
        self.live.leaders.transfer_turns().available_permits() > 0
    }

    fn planned_incarnation(&self) -> u32 {
        self.planned_incarnation.load(Ordering::Acquire)
    }
}
