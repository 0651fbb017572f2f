//! Finds nodes and replicas that are running but unhealthy, for `cluster health`. It reads only published state, so it
//! keeps working while a shard thread or a disk hangs.

mod problems;
mod shared_settings;

use crate::integrity::IntegrityChecker;
use crate::log::SpaceAccount;
use crate::partition::published::Phase;
use crate::replicas::LocalReplicaRegistry;
use crate::replicas::group_health::RaftGroupHealth;
use duramen_api::partition::PartitionState;
use duramen_client::wire::notes::CONTROLLER_REPLICA;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_frontends::cluster::health::HealthApi;
use duramen_metadata::cluster::Catalogue;
use duramen_metadata::cluster::view::ClusterSnapshot;
use duramen_model::{GroupId, NodeId};
use duramen_ops::settings::Settings;
use duramen_supervision::{State, TreeHandle, TreeStatus};
use problems::NodeHealthProblems;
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
        tree: TreeHandle,
        checker: Arc<IntegrityChecker>,
        space: Arc<SpaceAccount>,
        settings: &Settings,
    ) -> Self {
        let shared_settings = shared_settings::values_in(settings);
        Self { groups, partitions, tree, checker, space, shared_settings }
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

    fn local_problems(&self) -> NodeHealthProblems {
        let view = &self.groups.view;
        let mut problems = NodeHealthProblems {
            is_disk_full: self.space.is_full(),
            is_time_disputed: view.live.time.is_disputed(),
            is_disk_stalled: view.live.conditions.own().is_disk_stalled,
            // An access policy that the node has yet to learn is not broken. It is reported as a cluster problem.
            is_policy_broken: view.gate.rejects_all().is_some() && view.gate.waits_for().is_none(),
            damaged: self.checker.facts().into_iter().map(|damage| damage.partition).collect(),
            ..NodeHealthProblems::default()
        };
        for (_, _, local) in self.partitions.all() {
            problems.is_disk_full |= local.started().is_some_and(|started| {
                matches!(&*started.handle.published().phase(), Phase::Full { .. })
            });
            match local.state().0 {
                PartitionState::Quarantined => problems.quarantined.push(local.plan.name()),
                PartitionState::Serving => {}
                // Skip a topic that is being restored, because clients cannot use it yet.
                _ if local.is_hidden() => {}
                _ => problems.not_running.push(local.plan.name()),
            }
        }
        match self.groups.controller.get().map(|controller| controller.state().0) {
            None | Some(PartitionState::Serving) => {}
            Some(PartitionState::Quarantined) => {
                problems.quarantined.push(CONTROLLER_REPLICA.into());
            }
            Some(_) => problems.not_running.push(CONTROLLER_REPLICA.into()),
        }
        let is_controller_reported = problems.quarantined.iter().any(|it| it == CONTROLLER_REPLICA);
        for component in &self.tree.status().children {
            match component.path.name() {
                "frontends" => {
                    let down =
                        component.children.iter().filter(|it| !matches!(it.state, State::Running));
                    problems.ports_out_of_service = down.map(|it| it.path.name().into()).collect();
                }
                "controller" if is_controller_reported => {}
                name if NEEDED_ACTORS.contains(&name) => {
                    find_quarantined(component, &mut problems.actors_out_of_service);
                }
                _ => {}
            }
        }
        problems
    }

    /// Returns the problems that another member last reported about itself.
    fn reported_problems_of(&self, node: NodeId) -> NodeHealthProblems {
        let condition = self.groups.view.live.conditions.of(node);
        NodeHealthProblems {
            is_disk_full: condition.is_disk_full,
            is_disk_stalled: condition.is_disk_stalled,
            ports_out_of_service: condition.ports_out_of_service.iter().cloned().collect(),
            ..NodeHealthProblems::default()
        }
    }
}

impl HealthApi for HealthCheck {
    fn shared_settings(&self) -> HashMap<String, String> {
        self.shared_settings.clone()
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
            let mut sickness = if Some(node) == me {
                self.local_problems()
            } else {
                self.reported_problems_of(node)
            };
            sickness.behind = behind.remove(&node).unwrap_or_default();
            problems.extend(sickness.problems(node, &catalogue.node_name(node)));
        }
        problems
    }
}

/// Adds the paths of the topmost quarantined components in the subtree `component` to `found`.
fn find_quarantined(component: &TreeStatus, found: &mut Vec<String>) {
    if matches!(component.state, State::Quarantined { .. }) {
        found.push(component.path.to_string());
        return;
    }
    for child in &component.children {
        find_quarantined(child, found);
    }
}
