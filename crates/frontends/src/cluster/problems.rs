//! The cluster's problems, as seen by one node. `cluster health` lists them, and alerts are raised from them.

use crate::cluster::{ClusterView, gossip_state_name};
use duramen_api::presence::Seen;
use duramen_metadata::cluster::{Catalogue, Node, NodeState, Placement, Replica, ReplicaState};
use duramen_model::released_texts::health::{NOT_THERE, THIS_NODE, partition_problem};
use duramen_model::{GroupId, NodeId, ReplicaId};
use duramen_observe::alerts::kinds::{
    Kind, NO_LEADER, NO_MAJORITY, NODE_LOST, NOT_READY, TOO_FEW_REPLICAS,
};
use duramen_observe::alerts::{Part, Symptom};
use std::collections::BTreeSet;

/// Builds the symptom for a node that is not ready. `problem` is the text that follows "this node" in the message.
fn not_ready(problem: &str) -> Symptom {
    let part = Part::Other("node".into());
    let advice = "duramen explain node".into();
    Symptom { kind: &NOT_READY, part, sentence: format!("{THIS_NODE}{problem}"), advice }
}

fn partition_symptom(kind: &'static Kind, name: String, sentence: String) -> Symptom {
    let advice = format!("duramen cluster status; duramen explain partition {name}");
    Symptom { kind, part: Part::Partition(name), sentence, advice }
}

impl ClusterView {
    /// Returns the cluster's problems.
    pub fn troubles(&self, catalogue: &Catalogue) -> Vec<Symptom> {
        if !catalogue.is_founded() {
            return vec![not_ready(
                "is not a member of a cluster yet: `duramen explain node` or its log \
                 shows what it waits for",
            )];
        }
        let me = self.control.node().and_then(|me| catalogue.nodes.get(&me));
        if me.is_some_and(|me| me.state == NodeState::Removed) {
            return vec![not_ready(
                "was removed from its cluster, and its view is stale: use another node; stop this \
                 one, or start it with an empty --data-dir to join as a new node",
            )];
        }
        let mut problems = Vec::new();
        if !self.control.is_current() {
            problems.push(not_ready(
                "has not read all of its cluster's catalogue since it started: its view may be \
                 stale",
            ));
        }
        if let Some(reason) = self.gate.waits_for() {
            let problem = format!("does not know the access policy yet: {reason}");
            problems.push(not_ready(&problem));
        }
        self.add_node_problems(catalogue, &mut problems);
        self.add_group_problems(catalogue, &mut problems);
        problems
    }

    /// Adds a problem for each unreachable member.
    fn add_node_problems(&self, catalogue: &Catalogue, problems: &mut Vec<Symptom>) {
        let gossips = self.has_gossip_peers();
        let members = catalogue.nodes.iter().filter(|(_, node)| node.state != NodeState::Removed);
        for (id, Node { name, rpc_addr, .. }) in members {
            let seen = match self.gossip_state(*id) {
                Some(Seen::Alive) => None,
                Some(seen) => Some(gossip_state_name(seen)),
                None => gossips.then_some("unknown"),
            };
            let sign = match seen {
                Some(seen) => format!("gossip sees it as {seen}"),
                None if self.peers.misses(*id) => "there is no connection to it".into(),
                None => continue,
            };
            problems.push(Symptom {
                kind: &NODE_LOST,
                part: Part::Node(*id),
                sentence: format!("{}{NOT_THERE}{sign}", id.named_at(name, rpc_addr)),
                advice: format!(
                    "start it again; if its disk is lost and a majority is running, run `duramen \
                     node remove {}`, and start it with an empty data directory",
                    catalogue.node_argument(*id)
                ),
            });
        }
    }

    /// Adds a problem for each Raft group that cannot accept writes, and for each under-replicated partition.
    fn add_group_problems(&self, catalogue: &Catalogue, problems: &mut Vec<Symptom>) {
        let voters = catalogue.controller.voters.iter().map(|voter| voter.node());
        if let Some((kind, reason)) =
            self.unwritable_reason(catalogue, GroupId::CONTROLLER, &voters.collect())
        {
            let sentence =
                format!("the controller has {reason}: topics, nodes and access cannot be changed");
            problems.push(partition_symptom(kind, "controller".into(), sentence));
        }
        let active = catalogue.active_nodes().count();
        for (group, topic_name, topic, placement) in catalogue.partitions() {
            let mut add = |kind, what: String| {
                let number = group.partition().map_or(0, |(_, number)| number);
                let name = format!("{topic_name}/{number}");
                let sentence = partition_problem(&name, &what);
                problems.push(partition_symptom(kind, name, sentence));
            };
            let voters: BTreeSet<_> = placement.voters().map(ReplicaId::node).collect();
            if let Some((kind, reason)) = self.unwritable_reason(catalogue, group, &voters) {
                add(kind, reason);
            }
            let goal = (topic.replication_factor as usize).min(active);
            let has = count_active_replicas(catalogue, placement);
            if has < goal {
                add(&TOO_FEW_REPLICAS, format!("{has} of {goal} replicas"));
            }
        }
    }

    /// Returns the reason why a Raft group cannot accept writes, or `None` if it can. The voters are checked even if
    /// there is a leader, because an idle leader may not notice that it has lost its majority.
    fn unwritable_reason(
        &self,
        catalogue: &Catalogue,
        group: GroupId,
        voters: &BTreeSet<NodeId>,
    ) -> Option<(&'static Kind, String)> {
        if let Some(there) = self.reachable_minority(catalogue, voters) {
            let all = voters.len();
            let reason =
                format!("no leader that can commit: {there} of its {all} replicas are reachable");
            return Some((&NO_MAJORITY, reason));
        }
        self.leader(group).0.is_none().then(|| (&NO_LEADER, "no leader that is known here".into()))
    }

    /// Returns whether too few of a partition's voters are reachable from this node to form a majority.
    pub fn lacks_majority(&self, catalogue: &Catalogue, placement: &Placement) -> bool {
        self.reachable_minority(catalogue, &placement.voters().map(ReplicaId::node).collect())
            .is_some()
    }

    /// Returns the number of reachable voters if they are too few for a majority.
    fn reachable_minority(
        &self,
        catalogue: &Catalogue,
        voters: &BTreeSet<NodeId>,
    ) -> Option<usize> {
        let is_lost = |node: NodeId| {
            // Gossip forgets a removed node, and no connection to it is expected.
            catalogue.nodes.get(&node).is_some_and(|entry| entry.state == NodeState::Removed)
                || matches!(self.gossip_state(node), Some(Seen::Dead | Seen::Left))
                || self.peers.misses(node)
        };
        let reachable = voters.iter().filter(|node| !is_lost(**node)).count();
        (!voters.is_empty() && reachable <= voters.len() / 2).then_some(reachable)
    }
}

/// Counts a partition's replicas that are full members of its Raft group and are hosted on active nodes.
fn count_active_replicas(catalogue: &Catalogue, placement: &Placement) -> usize {
    let counts = |replica: &&Replica| {
        let node = catalogue.nodes.get(&replica.id.node());
        replica.state == ReplicaState::Member
            && node.is_some_and(|node| node.state == NodeState::Active)
    };
    placement.replicas.iter().filter(counts).count()
}
