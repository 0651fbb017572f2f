//! Runs the policy of node 1 on a real Raft state machine. Its followers respond to heartbeats, but never stand for
//! election, so every transfer fails. An election timeout has ten ticks.

mod broken_links;
mod idling;
mod node_heartbeats;
mod promotions;
mod transfers;

use super::*;
use duramen_metadata::cluster::view::{
    ClusterSnapshot, NodeSelfReportedHealth, NodeView, Reachability,
};
use duramen_metadata::cluster::zone_tolerance::VoterChange;
use std::collections::BTreeMap;
use std::sync::Arc;

struct FakeEnvironment {
    connected: Vec<u32>,
    conditions: BTreeMap<u32, NodeSelfReportedHealth>,
    targets: Vec<u32>,
    avoids_four_voters: bool,
    has_free_turn: bool,
    planned_incarnation: u32,
}

impl GroupEnvironment for FakeEnvironment {
    fn reaches(&self, node: NodeId) -> bool {
        self.connected.contains(&node.0)
    }

    fn misses(&self, node: NodeId) -> bool {
        !self.reaches(node)
    }

    fn is_removed(&self, _: NodeId) -> bool {
        false
    }

    fn condition(&self, node: NodeId) -> Arc<NodeSelfReportedHealth> {
        Arc::new(self.conditions.get(&node.0).cloned().unwrap_or_default())
    }

    fn own_condition(&self) -> Arc<NodeSelfReportedHealth> {
        self.condition(NodeId(1))
    }

    fn snapshot(&self) -> ClusterSnapshot {
        let view = |node: NodeId| NodeView {
            reachability: Reachability::Reachable,
            condition: self.condition(node),
            status: Some(Arc::default()),
            ..NodeView::default()
        };
        let nodes = self.connected.iter().copied().chain([1]).map(NodeId);
        nodes.map(|node| (node, view(node))).collect()
    }

    fn targets(&self) -> Arc<TargetMembers> {
        let voters = self.targets.iter().copied().map(replica).collect();
        Arc::new(TargetMembers { voters, learners: Vec::new() })
    }

    fn must_wait(&self, change: &VoterChange<'_>) -> bool {
        self.avoids_four_voters && change.after.len() == 4
    }

    fn has_free_turn(&self) -> bool {
        self.has_free_turn
    }

    fn planned_incarnation(&self) -> u32 {
        self.planned_incarnation
    }
}

struct Fixture {
    raft: PartitionRaft,
    policy: GroupPolicy,
    env: FakeEnvironment,
    tick: u64,
    /// The nodes whose replicas respond to heartbeats.
    responding: Vec<u32>,
    is_disk_full: bool,
    is_confirmed: bool,
    has_work: bool,
    is_in_use: bool,
    turn: Turn,
}

impl Fixture {
    /// Creates the leader of nodes 1 to 3, with these target voters.
    fn leader(targets: &[u32]) -> Self {
        Self {
            raft: leader_of_three(),
            policy: GroupPolicy::default(),
            env: FakeEnvironment {
                connected: vec![2, 3, 4],
                conditions: BTreeMap::new(),
                targets: targets.to_vec(),
                avoids_four_voters: false,
                has_free_turn: true,
                planned_incarnation: u32::MAX,
            },
            tick: 0,
            responding: vec![2, 3],
            is_disk_full: false,
            is_confirmed: false,
            has_work: false,
            is_in_use: true,
            turn: Turn::None,
        }
    }

    fn policy_with_view(&mut self) -> (&mut GroupPolicy, GroupView<'_>) {
        let view = GroupView {
            raft: &self.raft,
            env: &self.env,
            tick: self.tick,
            leads: self.raft.role() == Role::Leader,
            is_disk_full: self.is_disk_full,
            turn: self.turn,
        };
        (&mut self.policy, view)
    }

    /// Ticks until `last_tick`, or until the leader quiesces. Returns each effect with its tick.
    fn run_until(&mut self, last_tick: u64) -> Vec<(u64, PolicyEffect)> {
        let mut history = Vec::new();
        while self.tick < last_tick && !self.policy.idling.is_quiesced() {
            self.tick += 1;
            self.exchange_heartbeats();
            for effect in self.decide() {
                match &effect {
                    PolicyEffect::Change(change) => self.raft.change(change).unwrap(),
                    PolicyEffect::Transfer(to, _) => self.raft.transfer(*to),
                    PolicyEffect::QueueTransfer { .. } => self.turn = Turn::Queued,
                    PolicyEffect::Resign(_) => self.raft.resign(),
                    PolicyEffect::Ping
                    | PolicyEffect::ConfirmTargets
                    | PolicyEffect::Quiesce(_) => {}
                }
                history.push((self.tick, effect));
            }
            settle(&mut self.raft);
        }
        history
    }

    fn exchange_heartbeats(&mut self) {
        self.raft.tick();
        for node in &self.responding {
            let mut response = message(PeerKind::HeartbeatAnswer, *node, 1, self.raft.term().0);
            response.commit = self.raft.commit();
            self.raft.receive(&response).unwrap();
            self.policy.promotions.on_message(&response);
        }
        settle(&mut self.raft);
    }

    fn decide(&mut self) -> Vec<PolicyEffect> {
        let Self { is_confirmed, has_work, is_in_use, .. } = *self;
        let (policy, view) = self.policy_with_view();
        let mut effects =
            policy.reconcile(&view, is_confirmed.then(|| view.env.targets()), is_in_use);
        effects.extend(policy.transfers.hand_over_if_full(&view));
        effects.extend(policy.transfers.hand_over_if_sick(&view));
        effects.extend(policy.broken_links.resign_if_stuck(&view));
        effects.extend(policy.quiesce_if_idle(&view, has_work, is_in_use));
        effects
    }
}

fn slow_disk() -> NodeSelfReportedHealth {
    NodeSelfReportedHealth { is_disk_slow: true, ..NodeSelfReportedHealth::default() }
}

fn stalled_disk() -> NodeSelfReportedHealth {
    NodeSelfReportedHealth { is_disk_stalled: true, ..NodeSelfReportedHealth::default() }
}
