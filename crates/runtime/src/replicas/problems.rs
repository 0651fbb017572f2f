//! The problems of this node's replicas, disk and actors that both its health and its readiness show. They come from
//! published state alone, so they are cheap to find, even while a shard thread or a disk hangs.

use duramen_api::live::LiveCluster;
use duramen_api::partition::PartitionState;
use duramen_observe::problem::{Problem, ProblemSubject, Reason};
use duramen_supervision::{State, TreeStatus};

/// Returns why a replica in this state does not serve all requests, if it does not.
pub fn of_replica(
    name: impl FnOnce() -> String,
    (state, sentence): (PartitionState, String),
) -> Option<Problem> {
    let reason = match state {
        PartitionState::Serving if sentence.is_empty() => return None,
        PartitionState::Serving => Reason::DiskFull,
        PartitionState::Quarantined => Reason::Quarantined,
        PartitionState::Recovering => Reason::Recovering,
        PartitionState::Restarting => Reason::Restarting,
        PartitionState::Stopped => Reason::Stopped,
    };
    Some(Problem::new(reason, ProblemSubject::Partition(name()), sentence))
}

pub fn stalled_disk(live: &LiveCluster) -> Option<Problem> {
    let sentence = "a read, write or sync has been pending for cluster.disk_stall_after";
    let problem = || Problem::new(Reason::DiskStalled, ProblemSubject::ThisNode, sentence);
    live.conditions.is_own_disk_stalled().then(problem)
}

/// Returns a problem for each of the topmost quarantined components in a subtree.
pub fn quarantined_in(component: &TreeStatus) -> Vec<Problem> {
    let State::Quarantined { reason, .. } = &component.state else {
        return component.children.iter().flat_map(quarantined_in).collect();
    };
    let subject = ProblemSubject::Component(component.path.to_string());
    vec![Problem::new(Reason::Quarantined, subject, reason)]
}
