//! Finds nodes and replicas that are running but unhealthy, for `cluster health`. It reads only published state, so it
//! keeps working while a shard thread or a disk hangs.

mod lag;
mod problems;

use crate::integrity::IntegrityChecker;
use crate::log::SpaceAccount;
use crate::partition::handle::PartitionHandle;
use crate::partition::published::Phase;
use crate::replicas::LocalReplicaRegistry;
use crate::replicas::group_health::RaftGroupHealth;
use duramen_api::partition::PartitionState;
use duramen_client::wire::notes::CONTROLLER_REPLICA;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_frontends::cluster::health::HealthApi;
use duramen_metadata::cluster::NodeState;
use duramen_model::{GroupId, NodeId, RaftIndex};
use duramen_supervision::{State, TreeHandle, TreeStatus};
use lag::LeaderLogEndSamples;
use parking_lot::Mutex;
use problems::NodeHealthProblems;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The interval at which each leader's last log index is sampled, to measure how long followers have been lagging.
const LAG_SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// The children of the root supervisor that a node needs in order to replicate and serve fully.
const NEEDED_ACTORS: [&str; 14] = [
    "access",
    "condition",
    "planter",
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
    /// Samples of the last log index, for each Raft group that this node leads.
    log_ends: Mutex<BTreeMap<GroupId, LeaderLogEndSamples>>,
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
    ) -> Self {
        Self { groups, partitions, tree, checker, space, log_ends: Mutex::default() }
    }

    /// Periodically samples each leader's last log index, so that even the first health check can tell how long a
    /// follower has been lagging. Never returns.
    pub async fn sample_lag(&self) {
        loop {
            tokio::time::sleep(LAG_SAMPLE_INTERVAL).await;
            self.followers_behind();
        }
    }

    /// Returns the names of the lagging voters by node, for the Raft groups that this node leads. Also samples each
    /// group's last log index.
    fn followers_behind(&self) -> BTreeMap<NodeId, Vec<String>> {
        let view = &self.groups.view;
        let mut log_ends = self.log_ends.lock();
        let now = self.groups.clock.monotonic();
        let mut earlier = std::mem::take(&mut *log_ends);
        let mut behind: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
        let mut sample = |group: GroupId, handle: &PartitionHandle, name: &dyn Fn() -> String| {
            let Some(term) = handle.published().leads() else { return };
            let replica = handle.published().replica();
            let [any, _, ..] = &replica.progress[..] else { return };
            let mut ends = earlier.remove(&group).unwrap_or_default();
            let due = ends.observe(term, RaftIndex(any.matched.0 + any.lag), now);
            log_ends.insert(group, ends);
            for member in &replica.progress {
                let node = member.replica.node();
                let is_behind = !member.is_learner && due.is_some_and(|due| member.matched < due);
                // Skip a replica that cannot store entries, because it is reported with that cause instead.
                if is_behind && view.leadership.conditions().of(node).can_store(group) {
                    behind.entry(node).or_default().push(name());
                }
            }
        };
        for (_, _, local) in self.partitions.all() {
            if let Some(started) = local.started()
                && !local.is_hidden()
            {
                sample(local.plan.group, &started.handle, &|| local.plan.name());
            }
        }
        if let Some(controller) = self.groups.controller.get() {
            sample(GroupId::CONTROLLER, controller, &|| CONTROLLER_REPLICA.to_owned());
        }
        behind
    }

    fn local_problems(&self) -> NodeHealthProblems {
        let view = &self.groups.view;
        let mut problems = NodeHealthProblems {
            is_disk_full: self.space.is_full(),
            is_disk_stalled: view.leadership.conditions().own().is_disk_stalled,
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
        let condition = self.groups.view.leadership.conditions().of(node);
        NodeHealthProblems {
            is_disk_full: condition.is_disk_full,
            is_disk_stalled: condition.is_disk_stalled,
            ports_out_of_service: condition.ports_out_of_service.iter().cloned().collect(),
            ..NodeHealthProblems::default()
        }
    }
}

impl HealthApi for HealthCheck {
    fn problems(&self) -> Vec<pb::NodeProblem> {
        let view = &self.groups.view;
        let catalogue = view.control.catalogue();
        let me = view.control.node();
        let mut behind = self.followers_behind();
        let mut problems = Vec::new();
        for (&node, entry) in &catalogue.nodes {
            // Skip an unreachable member. It is already reported as a cluster problem, and its last report is stale.
            if entry.state == NodeState::Removed || !view.is_there(node) {
                continue;
            }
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
