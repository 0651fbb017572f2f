//! The cluster's problems, as seen by one node. `cluster health` lists them, and alerts are raised from them.

use crate::view::{ClusterView, gossip_state_name};
use duramen_api::presence::Seen;
use duramen_client::wire::notes::{partition_problem, shared_problem};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::view::ClusterSnapshot;
use duramen_metadata::cluster::{Catalogue, Node, NodeState, Placement, Replica, ReplicaState};
use duramen_model::released_texts::status::{NOT_THERE, THIS_NODE};
use duramen_model::{GroupId, ReplicaId};
use duramen_observe::problem::{Problem, ProblemSubject, Reason};
use std::collections::BTreeMap;

/// Builds the problem of a node that is not ready. `what` is the text that follows "this node" in the message.
fn not_ready(reason: Reason, what: &str) -> Problem {
    Problem::new(reason, ProblemSubject::ThisNode, format!("{THIS_NODE}{what}"))
        .advice("duramen explain node")
}

fn of_raft_group(reason: Reason, name: String, sentence: String) -> Problem {
    let mut advice = format!("duramen cluster status; duramen explain partition {name}");
    if reason == Reason::NoMajority && name != "controller" {
        advice.push_str("; if disks are gone for good: duramen cluster recover --lost NODES");
    }
    Problem::new(reason, ProblemSubject::Partition(name), sentence).advice(advice)
}

fn trouble_code(reason: Reason, subject: &ProblemSubject) -> pb::TroubleCode {
    pb::TroubleCode {
        reason: reason.name().into(),
        node: if let ProblemSubject::Node(node) = subject { node.0 } else { 0 },
        of_responder: *subject == ProblemSubject::ThisNode,
    }
}

/// The names of the partitions that have a problem, by its reason and the text that follows "has" in the message.
type PartitionsByProblem = BTreeMap<(Reason, String), Vec<String>>;

impl ClusterView {
    /// Returns the cluster's problems.
    pub fn problems(&self, catalogue: &Catalogue) -> Vec<Problem> {
        let mut of_partitions = PartitionsByProblem::new();
        let mut problems = self.find_problems(catalogue, &mut of_partitions);
        for ((reason, what), names) in of_partitions {
            problems.extend(names.into_iter().map(|name| {
                let sentence = partition_problem(&name, &what);
                of_raft_group(reason, name, sentence)
            }));
        }
        problems
    }

    /// Returns the sentences and codes of the cluster's problems. Partitions with the same problem share a sentence.
    pub(super) fn describe_problems(
        &self,
        catalogue: &Catalogue,
    ) -> (Vec<String>, Vec<pb::TroubleCode>) {
        let mut of_partitions = PartitionsByProblem::new();
        let problems = self.find_problems(catalogue, &mut of_partitions).into_iter();
        let single = problems.map(|it| (it.sentence, trouble_code(it.reason, &it.subject)));
        let merged = of_partitions.into_iter().map(|((reason, what), names)| {
            (shared_problem(names, &what), trouble_code(reason, &ProblemSubject::Cluster))
        });
        single.chain(merged).unzip()
    }

    /// Returns the problems of the nodes and the controller, and adds those of the partitions to `of_partitions`.
    fn find_problems(
        &self,
        catalogue: &Catalogue,
        of_partitions: &mut PartitionsByProblem,
    ) -> Vec<Problem> {
        if !catalogue.is_founded() {
            return vec![not_ready(
                Reason::Joining,
                "is not a member of a cluster yet: `duramen explain node` or its log \
                 shows what it waits for",
            )];
        }
        let me = self.control.node().and_then(|me| catalogue.nodes.get(&me));
        if me.is_some_and(|me| me.state == NodeState::Removed) {
            return vec![not_ready(
                Reason::Removed,
                "was removed from its cluster, and its view is stale: use another node; stop this \
                 one, or start it with an empty --data-dir to join as a new node",
            )];
        }
        let mut problems = Vec::new();
        if !self.control.image().has_loaded() {
            problems.push(not_ready(
                Reason::CatalogueBehind,
                "has not read all of its cluster's catalogue since it started: its view may be \
                 stale",
            ));
        }
        if let Some(old) = catalogue.migration_waits_for() {
            let old: Vec<_> = old.into_iter().map(|node| catalogue.node_name(node)).collect();
            let old = if old.is_empty() { "its members".into() } else { old.join(", ") };
            problems.push(not_ready(
                Reason::Migrating,
                &format!(
                    "has data of a release before 0.5.0, and serves it once the new binary runs on \
                 {old}; `duramen node remove` gives up a lost node"
                ),
            ));
        }
        if let Some(reason) = self.gate.waits_for() {
            let problem = format!("does not know the access policy yet: {reason}");
            problems.push(not_ready(Reason::PolicyAwaited, &problem));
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
        problems: &mut Vec<Problem>,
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
            problems.push(Problem {
                reason: Reason::NodeLost,
                subject: ProblemSubject::Node(*id),
                since: None,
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
        problems: &mut Vec<Problem>,
        of_partitions: &mut PartitionsByProblem,
    ) {
        let voters = &catalogue.controller.voters;
        // A mirror has no controller.
        if !voters.is_empty()
            && let Some((reason, what)) =
                self.unwritable_reason(snapshot, GroupId::CONTROLLER, voters)
        {
            let sentence =
                format!("the controller has {what}: topics, nodes and access cannot be changed");
            problems.push(of_raft_group(reason, "controller".into(), sentence));
        }
        let goals = catalogue.replica_goals();
        for (group, topic_name, topic, placement) in catalogue.partitions() {
            let mut add = |reason, what: String| {
                let number = group.partition().map_or(0, |(_, number)| number);
                let name = format!("{topic_name}/{number}");
                of_partitions.entry((reason, what)).or_default().push(name);
            };
            if catalogue.recoveries.is_frozen(group) {
                add(
                    Reason::NoMajority,
                    "no leader until `duramen cluster recover` has rebuilt it".into(),
                );
                continue;
            }
            let voters: Vec<_> = placement.voters().collect();
            if let Some((reason, what)) = self.unwritable_reason(snapshot, group, &voters) {
                add(reason, what);
            }
            let goal = goals.of_partition(group, topic, snapshot.overrides());
            let has = count_active_replicas(catalogue, placement);
            if has < goal
                && has + snapshot.count_awaiting_replacement(catalogue, group, placement) < goal
            {
                add(Reason::ReplicaMissing, format!("{has} of {goal} replicas"));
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
    ) -> Option<(Reason, String)> {
        if let Some(there) = snapshot.reachable_minority(voters.iter().copied()) {
            let all = voters.len();
            let reason =
                format!("no leader that can commit: {there} of its {all} replicas are reachable");
            return Some((Reason::NoMajority, reason));
        }
        self.leader(group)
            .node
            .is_none()
            .then(|| (Reason::NoLeader, "no leader that is known here".into()))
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
                 NODES --dry-run` shows what a recovery would bring back, and what it would lose",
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
