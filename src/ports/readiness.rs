//! Computes the node's readiness for health probes. It works even while a shard thread hangs.

use duramen_api::readiness::{ReadinessReporter, SubsystemReadiness, SubsystemStatus};
use duramen_metadata::cluster::NodeState;
use duramen_model::GroupId;
use duramen_observe::problem::{Problem, ProblemSubject, Reason};
use duramen_runtime::replicas::group_health::RaftGroupHealth;
use duramen_runtime::replicas::{LocalReplica, LocalReplicaRegistry, problems};
use duramen_supervision::TreeHandle;
use futures_util::future::BoxFuture;
use std::time::Duration;

/// How long after startup a node without a current catalogue reports itself as not ready.
///
/// The time is limited to avoid a deadlock. Getting the catalogue needs a majority of the nodes, but an orchestrator
/// may start each node only once the previous one is ready.
pub(crate) const CATALOGUE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct NodeReadiness {
    partitions: LocalReplicaRegistry,
    groups: RaftGroupHealth,
    tree: TreeHandle,
    /// The monotonic time at which the node started.
    started: Duration,
}

impl NodeReadiness {
    /// Creates the readiness check of a node that is starting now.
    pub fn new(
        partitions: LocalReplicaRegistry,
        groups: RaftGroupHealth,
        tree: TreeHandle,
    ) -> Self {
        let started = groups.clock.monotonic();
        Self { partitions, groups, tree, started }
    }

    /// Returns the worst effect that one failing partition may have on the node's readiness, given the `conditions` of
    /// all partitions. This is `NotReady` during startup or if no partition works, and otherwise only `Degraded`.
    fn worst_allowed(
        &self,
        conditions: impl Iterator<Item = SubsystemReadiness>,
    ) -> SubsystemReadiness {
        // A node without partitions has none to wait for, so they count as ready.
        let best = conditions.min().unwrap_or(SubsystemReadiness::Ready);
        let serves = best != SubsystemReadiness::NotReady && self.partitions.has_recovered();
        if serves { SubsystemReadiness::Degraded } else { SubsystemReadiness::NotReady }
    }

    /// Returns the node's readiness, judged only by whether its catalogue is current.
    fn catalogue_condition(&self) -> SubsystemReadiness {
        let control = &self.groups.view.control;
        if self.groups.is_new || control.image().has_loaded() {
            return SubsystemReadiness::Ready;
        }
        let since = self.groups.clock.monotonic().saturating_sub(self.started);
        if since < CATALOGUE_TIMEOUT {
            SubsystemReadiness::NotReady
        } else {
            SubsystemReadiness::Degraded
        }
    }

    /// Returns the problem of a node that is not a member of its cluster. A load balancer must not send it clients.
    fn membership_problem(&self) -> Option<Problem> {
        let control = &self.groups.view.control;
        if control.image().joining().is_some() {
            return Some(of_node(Reason::Joining, "the node is not a member of a cluster yet"));
        }
        let is_removed =
            control.catalogue().nodes.get(&control.node()?)?.state == NodeState::Removed;
        let sentence = "the node can join again only with an empty data directory";
        is_removed.then(|| of_node(Reason::Removed, sentence))
    }

    /// Returns a partition's status. A leaderless partition accepts no records, but does not make its node unready,
    /// because no other node could serve it either, and a rolling restart would wait forever.
    fn of_partition(&self, local: &LocalReplica) -> SubsystemStatus {
        let subsystem = format!("partitions/{}", local.plan.name());
        let (condition, reason) = match replica_problem(local) {
            Some((condition, problem)) => (condition, text(problem.reason, &problem.sentence)),
            None => match self.groups.problem_of(local) {
                Some(found) => (SubsystemReadiness::Degraded, text(found.reason, &found.sentence)),
                None => (SubsystemReadiness::Ready, String::new()),
            },
        };
        SubsystemStatus { subsystem, condition, reason }
    }

    /// Returns the status of the controller and its catalogue, or `None` if they are healthy.
    fn of_controller(&self) -> Option<SubsystemStatus> {
        let condition = self.catalogue_condition();
        let behind = (condition != SubsystemReadiness::Ready).then(|| {
            text(Reason::CatalogueBehind, "not all topics and nodes of the cluster are known yet")
        });
        let led = self.groups.controller.get();
        let found = led.and_then(|replica| self.groups.problem(GroupId::CONTROLLER, replica));
        let texts = behind.into_iter().chain(found.map(|it| text(it.reason, &it.sentence)));
        Some(SubsystemStatus {
            subsystem: "controller".into(),
            condition: condition.max(SubsystemReadiness::Degraded),
            reason: texts.reduce(|first, second| format!("{first}; {second}"))?,
        })
    }
}

impl ReadinessReporter for NodeReadiness {
    fn readiness(&self) -> Vec<SubsystemStatus> {
        use SubsystemReadiness::{Degraded, NotReady};
        let all = self.partitions.all();
        let mut parts: Vec<_> = all.iter().map(|(_, _, local)| self.of_partition(local)).collect();
        let worst = self.worst_allowed(parts.iter().map(|part| part.condition));
        for part in &mut parts {
            part.condition = part.condition.min(worst);
        }
        parts.extend(self.of_controller());
        // A node with a stalled disk stays ready, because it directs clients to other nodes.
        let stall = problems::stalled_disk(&self.groups.view.live);
        parts.extend(stall.map(|problem| status("disk", Degraded, &problem)));
        if self.groups.view.gate.rejects_all().is_some() {
            let sentence = "the node rejects requests until it has a usable access policy";
            parts.push(status("access", Degraded, &of_node(Reason::PolicyUnknown, sentence)));
        }
        if self.partitions.is_migrating() {
            let sentence = "the data is from a release before 0.5.0, and is served once all \
                            members run this version";
            parts.push(status("partitions", NotReady, &of_node(Reason::Migrating, sentence)));
        }
        let root = self.tree.status();
        let others = root.children.iter().filter(|part| part.path.name() != "partitions");
        parts.extend(others.flat_map(problems::quarantined_in).map(|problem| {
            let path = problem.subject.to_string();
            let below_root = path.split_once('/').map_or(&*path, |(_, below)| below);
            status(below_root, Degraded, &problem)
        }));
        parts.extend(self.membership_problem().map(|it| status("membership", NotReady, &it)));
        parts
    }

    fn is_ready(&self) -> bool {
        let all = self.partitions.all();
        let conditions = all.iter().map(|(_, _, local)| {
            replica_problem(local).map_or(SubsystemReadiness::Ready, |(condition, _)| condition)
        });
        self.worst_allowed(conditions) != SubsystemReadiness::NotReady
            && self.catalogue_condition() != SubsystemReadiness::NotReady
            && self.membership_problem().is_none()
    }

    fn check_caught_up(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.groups.startup_sync.check(&self.groups, &self.partitions))
    }
}

fn of_node(reason: Reason, sentence: &str) -> Problem {
    Problem::new(reason, ProblemSubject::ThisNode, sentence)
}

fn text(reason: Reason, sentence: &str) -> String {
    let separator = if sentence.is_empty() { "" } else { ": " };
    format!("{}{separator}{sentence}", reason.name())
}

fn status(subsystem: &str, condition: SubsystemReadiness, problem: &Problem) -> SubsystemStatus {
    let reason = text(problem.reason, &problem.sentence);
    SubsystemStatus { subsystem: subsystem.into(), condition, reason }
}

/// Returns a replica's own problem, and the condition that follows from it.
fn replica_problem(local: &LocalReplica) -> Option<(SubsystemReadiness, Problem)> {
    let problem = problems::of_replica(|| local.plan.name(), local.state())?;
    // A log may stay unopened for a long time, and other partitions keep working meanwhile.
    let is_degraded =
        matches!(problem.reason, Reason::DiskFull | Reason::Quarantined) || local.is_unopened();
    Some((
        if is_degraded { SubsystemReadiness::Degraded } else { SubsystemReadiness::NotReady },
        problem,
    ))
}
