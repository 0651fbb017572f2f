//! Finds nodes and replicas that are running but unhealthy, for `cluster health`. It reads only published state, so it
//! keeps working while a shard thread or a disk hangs.

mod causes;
mod shared_settings;

use duramen_client::wire::notes::CONTROLLER_REPLICA;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::view::health::HealthApi;
use duramen_log::SpaceAccount;
use duramen_metadata::cluster::Catalogue;
use duramen_metadata::cluster::view::ClusterSnapshot;
use duramen_model::{GroupId, NodeId};
use duramen_observe::problem::{Problem, ProblemSubject, Reason};
use duramen_ops::settings::Settings;
use duramen_runtime::integrity::IntegrityChecker;
use duramen_runtime::replicas::group_health::RaftGroupHealth;
use duramen_runtime::replicas::{LocalReplicaRegistry, problems};
use duramen_supervision::{ActorPath, State, Supervisor, TreeHandle};
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;

/// The children of the root supervisor that a node needs in order to replicate and serve fully.
const NEEDED_ACTORS: [&str; 15] = [
    "access",
    "condition",
    "planter",
    "rollback",
    "controller",
    "replicators",
    "members",
    "membership",
    "journal",
    "services",
    "coordinator",
    "transactions",
    "queues",
    "directory",
    "schemas",
];

pub(crate) struct HealthCheck {
    pub groups: RaftGroupHealth,
    partitions: LocalReplicaRegistry,
    tree: TreeHandle,
    root: ActorPath,
    checker: Arc<IntegrityChecker>,
    space: Arc<SpaceAccount>,
    shared_settings: HashMap<String, String>,
}

impl fmt::Debug for HealthCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HealthCheck").finish_non_exhaustive()
    }
}

impl HealthCheck {
    pub fn new(
        groups: RaftGroupHealth,
        partitions: LocalReplicaRegistry,
        root: &Supervisor,
        checker: Arc<IntegrityChecker>,
        space: Arc<SpaceAccount>,
        settings: &Settings,
    ) -> Self {
        let shared_settings = shared_settings::values_in(settings);
        Self {
            groups,
            partitions,
            tree: root.handle(),
            root: root.path().clone(),
            checker,
            space,
            shared_settings,
        }
    }

    /// Returns the names of the lagging voters by node, for the Raft groups that this node leads.
    fn followers_behind(
        &self,
        catalogue: &Catalogue,
        snapshot: &ClusterSnapshot,
    ) -> BTreeMap<NodeId, Vec<String>> {
        let own = self.groups.view.live.conditions.own_status();
        let partitions = catalogue.partitions().map(|(group, ..)| group);
        let mut behind: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
        for group in partitions.chain([GroupId::CONTROLLER]) {
            let lagging = own.replicas.get(&group).into_iter().flat_map(|status| &status.lagging);
            // Skip a replica that cannot store entries, because it is reported with that cause instead.
            for node in lagging.filter(|node| snapshot.node(**node).condition.can_store(group)) {
                behind.entry(*node).or_default().push(catalogue.name_of(group));
            }
        }
        behind
    }

    /// Returns this node's problems that concern no single replica or actor.
    fn whole_node_problems(&self) -> Vec<Problem> {
        let view = &self.groups.view;
        // An access policy that the node has yet to learn is not broken. It is reported as a cluster problem.
        let is_policy_broken = view.gate.rejects_all().is_some() && view.gate.waits_for().is_none();
        let mut found = of_node([
            (Reason::DiskFull, self.space.is_full()),
            (Reason::TimeDisputed, view.live.time.is_disputed()),
            (Reason::PolicyUnknown, is_policy_broken),
        ]);
        found.extend(problems::stalled_disk(&view.live));
        found
    }

    fn own_problems(&self) -> Vec<Problem> {
        let mut found = self.whole_node_problems();
        found.extend(self.checker.problems());
        for (_, _, local) in self.partitions.all() {
            let problem = problems::of_replica(|| local.plan.name(), local.state());
            // A topic that is being restored need not run, because clients cannot use it yet.
            let counts = |it: &Problem| {
                !local.is_hidden() || matches!(it.reason, Reason::Quarantined | Reason::DiskFull)
            };
            let loading =
                || Problem::new(Reason::Loading, ProblemSubject::Partition(local.plan.name()), "");
            found.extend(problem.filter(counts).or_else(|| local.is_loading().then(loading)));
        }
        let controller = self.groups.controller.get();
        let controller = controller
            .and_then(|it| problems::of_replica(|| CONTROLLER_REPLICA.into(), it.state()));
        let is_controller_reported =
            controller.as_ref().is_some_and(|it| it.reason == Reason::Quarantined);
        found.extend(controller);
        for component in &self.tree.status().children {
            match component.path.name() {
                "frontends" => {
                    let down =
                        component.children.iter().filter(|it| !matches!(it.state, State::Running));
                    found.extend(down.map(|port| failed_port(port.path.name())));
                }
                "controller" if is_controller_reported => {}
                name if NEEDED_ACTORS.contains(&name) => {
                    found.extend(problems::quarantined_in(component))
                }
                _ => {}
            }
        }
        found
    }

    /// Returns the problems that another member last reported about itself.
    fn reported_problems_of(&self, node: NodeId) -> Vec<Problem> {
        let condition = self.groups.view.live.conditions.of(node);
        let mut found = of_node([
            (Reason::DiskFull, condition.is_disk_full),
            (Reason::DiskStalled, condition.is_disk_stalled),
        ]);
        found.extend(condition.ports_out_of_service.iter().map(|port| failed_port(port)));
        found
    }
}

impl HealthApi for HealthCheck {
    fn shared_settings(&self) -> HashMap<String, String> {
        self.shared_settings.clone()
    }

    fn is_sick(&self) -> bool {
        // The replicas are judged by the node's latest report, which is at most a second old.
        let reported = self.groups.view.live.conditions.own();
        let is_quarantined = |name: &&str| {
            matches!(self.tree.state(&self.root.child(name)), Some(State::Quarantined { .. }))
        };
        reported.is_not_serving
            || !reported.failed_replicas.is_empty()
            || !reported.damaged_replicas.is_empty()
            || !reported.ports_out_of_service.is_empty()
            || !self.whole_node_problems().is_empty()
            || NEEDED_ACTORS.iter().any(is_quarantined)
    }

    fn problems(&self) -> Vec<pb::NodeProblem> {
        let view = &self.groups.view;
        let catalogue = view.control.catalogue();
        let me = view.control.node();
        let snapshot = view.snapshot(&catalogue);
        let mut behind = self.followers_behind(&catalogue, &snapshot);
        let mut problems = Vec::new();
        // Skip an unreachable member. It is already reported as a cluster problem, and its last report is stale.
        for node in snapshot.reachable_nodes() {
            let mut found = if Some(node) == me {
                self.own_problems()
            } else {
                self.reported_problems_of(node)
            };
            let lagging = behind.remove(&node).into_iter().flatten().map(ProblemSubject::Partition);
            found.extend(lagging.map(|replica| Problem::new(Reason::Behind, replica, "")));
            problems.extend(causes::by_cause(node, &catalogue.node_name(node), &found));
        }
        problems
    }
}

/// Returns a problem of the whole node for each reason that holds.
fn of_node<const N: usize>(reasons: [(Reason, bool); N]) -> Vec<Problem> {
    let holding = reasons.into_iter().filter(|(_, holds)| *holds);
    holding.map(|(reason, _)| Problem::new(reason, ProblemSubject::ThisNode, "")).collect()
}

fn failed_port(name: &str) -> Problem {
    Problem::new(Reason::PortOutOfService, ProblemSubject::Component(name.into()), "")
}
