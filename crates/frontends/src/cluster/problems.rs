//! The cluster's problems, as seen by one node. `cluster health` lists them, and alerts are raised from them.

use crate::cluster::{ClusterView, gossip_state_name};
use duramen_api::presence::Seen;
use duramen_client::wire::notes::{merge_partitions, partition_problem};
use duramen_metadata::cluster::view::ClusterSnapshot;
use duramen_metadata::cluster::{Catalogue, Node, NodeState, Placement, Replica, ReplicaState};
use duramen_model::released_texts::status::{NOT_THERE, THIS_NODE};
use duramen_model::{GroupId, ReplicaId};
use duramen_observe::alerts::kinds::{
    Kind, NO_LEADER, NO_MAJORITY, NODE_LOST, NOT_READY, TOO_FEW_REPLICAS,
};
use duramen_observe::alerts::{Part, Symptom};

/// Builds the symptom for a node that is not ready. `problem` is the text that follows "this node" in the message.
fn not_ready(problem: &str) -> Symptom {
    let part = Part::Other("node".into());
    let advice = "duramen explain node".into();
    Symptom { kind: &NOT_READY, part, sentence: format!("{THIS_NODE}{problem}"), advice }
}

fn partition_symptom(kind: &'static Kind, name: String, sentence: String) -> Symptom {
    let mut advice = format!("duramen cluster status; duramen explain partition {name}");
    if kind.name == NO_MAJORITY.name && name != "controller" {
        advice.push_str("; if disks are gone for good: duramen cluster recover --lost NODES");
    }
    Symptom { kind, part: Part::Partition(name), sentence, advice }
}

/// A problem of one partition.
struct PartitionProblem {
    kind: &'static Kind,
    name: String,
    /// The text that follows "has" in the message.
    what: String,
}

impl ClusterView {
    /// Returns the cluster's problems.
    pub fn troubles(&self, catalogue: &Catalogue) -> Vec<Symptom> {
        let mut of_partitions = Vec::new();
        let mut symptoms = self.find_problems(catalogue, &mut of_partitions);
        symptoms.extend(of_partitions.into_iter().map(|PartitionProblem { kind, name, what }| {
            let sentence = partition_problem(&name, &what);
            partition_symptom(kind, name, sentence)
        }));
        symptoms
    }

    /// Describes the cluster's problems. Partitions with the same problem share a sentence.
    pub(super) fn describe_problems(&self, catalogue: &Catalogue) -> Vec<String> {
        let mut of_partitions = Vec::new();
        let symptoms = self.find_problems(catalogue, &mut of_partitions);
        let merged = merge_partitions(of_partitions.into_iter().map(|it| (it.name, it.what)));
        symptoms.into_iter().map(|symptom| symptom.sentence).chain(merged).collect()
    }

    /// Returns the problems of the nodes and the controller, and adds those of the partitions to `of_partitions`.
    fn find_problems(
        &self,
        catalogue: &Catalogue,
        of_partitions: &mut Vec<PartitionProblem>,
    ) -> Vec<Symptom> {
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
        if !self.control.image().has_loaded() {
            problems.push(not_ready(
                "has not read all of its cluster's catalogue since it started: its view may be \
                 stale",
            ));
        }
        if let Some(old) = catalogue.migration_waits_for() {
            let old: Vec<_> = old.into_iter().map(|node| catalogue.node_name(node)).collect();
            let old = if old.is_empty() { "its members".into() } else { old.join(", ") };
            problems.push(not_ready(&format!(
                "has data of a release before 0.5.0, and serves it once the new binary runs on \
                 {old}; `duramen node remove` gives up a lost node"
            )));
        }
        if let Some(reason) = self.gate.waits_for() {
            let problem = format!("does not know the access policy yet: {reason}");
            problems.push(not_ready(&problem));
        }
        let snapshot = self.snapshot(catalogue);
        self.add_node_problems(catalogue, &snapshot, &mut problems);
        self.add_group_problems(catalogue, &snapshot, &mut problems, of_partitions);
        problems
    }

    /// Adds a problem for each unreachable member.
    fn add_node_problems(
        &self,
        catalogue: &Catalogue,
        snapshot: &ClusterSnapshot,
        problems: &mut Vec<Symptom>,
    ) {
        let observer = self.observer(catalogue);
        let members = catalogue.nodes.iter().filter(|(_, node)| node.state != NodeState::Removed);
        for (id, Node { name, rpc_addr, .. }) in members {
            let node = snapshot.node(*id);
            let sign = match observer.gossip_state(*id) {
                _ if node.is_reachable() && node.has_reported() => continue,
                _ if node.is_reachable() => "it has not connected to this node yet".into(),
                None if observer.has_gossip_peers() => "gossip sees it as unknown".into(),
                None | Some(Seen::Alive) => "there is no connection to it".into(),
                Some(seen) => format!("gossip sees it as {}", gossip_state_name(seen)),
            };
            problems.push(Symptom {
                kind: &NODE_LOST,
                part: Part::Node(*id),
                sentence: format!("{}{NOT_THERE}{sign}", id.named_at(name, rpc_addr)),
                advice: format!(
                    "start it again; if its disk is lost and a majority is running, run `duramen \
                     node remove {}`, and start it with an empty data directory; if it is running, \
                     check that it is reachable and has the same gossip.key",
                    catalogue.node_argument(*id)
                ),
            });
        }
    }

    /// Adds a problem for each Raft group that cannot accept writes, and for each under-replicated partition.
    fn add_group_problems(
        &self,
        catalogue: &Catalogue,
        snapshot: &ClusterSnapshot,
        problems: &mut Vec<Symptom>,
        of_partitions: &mut Vec<PartitionProblem>,
    ) {
        let voters = &catalogue.controller.voters;
        // A mirror has no controller.
        if !voters.is_empty()
            && let Some((kind, reason)) =
                self.unwritable_reason(snapshot, GroupId::CONTROLLER, voters)
        {
            let sentence =
                format!("the controller has {reason}: topics, nodes and access cannot be changed");
            problems.push(partition_symptom(kind, "controller".into(), sentence));
        }
        let goals = catalogue.replica_goals();
        for (group, topic_name, topic, placement) in catalogue.partitions() {
            let mut add = |kind, what: String| {
                let number = group.partition().map_or(0, |(_, number)| number);
                let name = format!("{topic_name}/{number}");
                of_partitions.push(PartitionProblem { kind, name, what });
            };
            if catalogue.recoveries.is_frozen(group) {
                add(
                    &NO_MAJORITY,
                    "no leader until `duramen cluster recover` has rebuilt it".into(),
                );
                continue;
            }
            let voters: Vec<_> = placement.voters().collect();
            if let Some((kind, reason)) = self.unwritable_reason(snapshot, group, &voters) {
                add(kind, reason);
            }
            let goal = goals.of_partition(group, topic, snapshot.overrides());
            let has = count_active_replicas(catalogue, placement);
            if has < goal
                && has + snapshot.count_awaiting_replacement(catalogue, group, placement) < goal
            {
                add(&TOO_FEW_REPLICAS, format!("{has} of {goal} replicas"));
            }
        }
    }

    /// Returns the reason why a Raft group cannot accept writes, or `None` if it can. The voters are checked even if
    /// there is a leader, because an idle leader may not notice that it has lost its majority.
    fn unwritable_reason(
        &self,
        snapshot: &ClusterSnapshot,
        group: GroupId,
        voters: &[ReplicaId],
    ) -> Option<(&'static Kind, String)> {
        if let Some(there) = snapshot.reachable_minority(voters.iter().copied()) {
            let all = voters.len();
            let reason =
                format!("no leader that can commit: {there} of its {all} replicas are reachable");
            return Some((&NO_MAJORITY, reason));
        }
        self.leader(group).0.is_none().then(|| (&NO_LEADER, "no leader that is known here".into()))
    }

    /// Returns advice if a recovery in place is possible, or has left files behind.
    pub(super) fn recovery_note(
        &self,
        catalogue: &Catalogue,
        snapshot: &ClusterSnapshot,
    ) -> Option<&'static str> {
        let has_controller =
            snapshot.reachable_minority(catalogue.controller.voters.iter().copied()).is_none();
        let mut placements = catalogue.partitions().map(|(.., placement)| placement);
        let maintenance = snapshot.overrides().maintenance();
        let has_missing_node =
            snapshot.members().any(|(id, node)| node.is_down() && !maintenance.contains_key(&id));
        if has_controller
            && has_missing_node
            && placements.any(|it| snapshot.reachable_minority(it.voters()).is_some())
        {
            return Some(
                "if the missing nodes' disks are gone for good, `duramen cluster recover --lost \
                 NODES` brings their partitions back",
            );
        }
        let recoveries = &catalogue.recoveries;
        (!recoveries.is_running() && !recoveries.retained.is_empty()).then_some(
            "old replicas from a recovery use disk space: `duramen cluster recover --release` \
             deletes them",
        )
    }

    /// Returns whether too few of a partition's voters are reachable from this node to form a majority.
    pub fn lacks_majority(&self, catalogue: &Catalogue, placement: &Placement) -> bool {
        self.snapshot(catalogue).reachable_minority(placement.voters()).is_some()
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
