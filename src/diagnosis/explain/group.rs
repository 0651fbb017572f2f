//! Explains the problems of a Raft group's replicas, such as one that does not keep up.

use super::wording::{format_waiting_count, plural};
use super::{Explanation, GroupFacts, NodeDiagnosticSnapshot, PartitionFacts, Reason, SLOW_FLUSH};
use duramen_actors::partition::published::GrowingBacklog;
use duramen_api::partition::{ReplicaProgress, ReplicaRole};
use duramen_model::{format_duration, format_size};
use duramen_observe::Wait;

/// Reports a slow follower, if requests that are already on the leader's disk are waiting to be replicated.
pub(super) fn slow_replica(
    partition_facts: &PartitionFacts,
    facts: &NodeDiagnosticSnapshot,
) -> Option<Explanation> {
    let (wait, since) = partition_facts.flush;
    let waited = facts.now.saturating_sub(since);
    let is_held_up = partition_facts.status.role == ReplicaRole::Leader
        && partition_facts.in_flight > 0
        && partition_facts.group.voters.len() > 1
        && wait == Wait::Work
        && waited >= SLOW_FLUSH;
    let behind = partition_facts
        .status
        .replicas
        .iter()
        .filter(|replica| !replica.is_learner && replica.lag > 0);
    let behind: Vec<_> =
        behind.map(|replica| describe_replica_lag(replica, partition_facts, facts)).collect();
    (is_held_up && !behind.is_empty()).then(|| Explanation {
        sentence: format!(
            "{} for a majority of its {}: {}",
            format_waiting_count("request", partition_facts.in_flight),
            plural(partition_facts.group.voters.len(), "replica"),
            behind.join(", ")
        ),
        since: Some(waited),
        next: "they are acknowledged when a majority has stored them".into(),
        advice: "check those nodes and the network to them: duramen explain node --addr ADDRESS"
            .into(),
        ..Explanation::blank(partition_facts.path(), Reason::SlowReplica)
    })
}

/// Explains the replicas that currently do not contribute to the majority: learners and unreachable voters.
pub(super) fn spare_replicas(
    partition_facts: &PartitionFacts,
    facts: &NodeDiagnosticSnapshot,
) -> Vec<Explanation> {
    let mut found = Vec::new();
    let are_learners_permanent = partition_facts.group.are_learners_permanent;
    if partition_facts.status.role == ReplicaRole::Learner && !are_learners_permanent {
        found.push(Explanation {
            sentence: "this replica is new: it is catching up, and does not vote yet".into(),
            next: "it votes when it has caught up".into(),
            advice: copy_rate_advice(&partition_facts.group).unwrap_or_default(),
            ..Explanation::blank(partition_facts.path(), Reason::CatchingUp)
        });
    }
    if partition_facts.status.role != ReplicaRole::Leader {
        return found;
    }
    let growing = &partition_facts.group.growing_backlogs;
    found.extend(growing.iter().map(|backlog| explain_backlog(backlog, partition_facts, facts)));
    let is_new = |replica: &&ReplicaProgress| {
        let falls_behind = growing.iter().any(|backlog| backlog.node == replica.replica.node());
        replica.is_learner && !are_learners_permanent && !falls_behind
    };
    for new in partition_facts.status.replicas.iter().filter(is_new) {
        found.push(Explanation {
            sentence: format!(
                "a new replica is catching up: {}",
                describe_replica_lag(new, partition_facts, facts)
            ),
            next: "it votes when it has caught up; no other replica is moved until then".into(),
            advice: copy_rate_advice(&partition_facts.group).unwrap_or_default(),
            ..Explanation::blank(partition_facts.path(), Reason::CatchingUp)
        });
    }
    let lost = partition_facts.group.voters.iter().filter(|(_, is_reachable)| !**is_reachable);
    let lost: Vec<_> = lost.map(|(node, _)| facts.cluster.name_of(*node)).collect();
    if !lost.is_empty() {
        found.push(Explanation {
            sentence: format!(
                "{} of its {} cannot be reached, and the others continue: {}",
                lost.len(),
                plural(partition_facts.group.voters.len(), "replica"),
                lost.join(", ")
            ),
            next: "the replica catches up when it is back".into(),
            advice:
                "start it again; if it is lost for good, `duramen node remove NODE` removes it and \
                     gives up its data"
                    .into(),
            ..Explanation::blank(partition_facts.path(), Reason::ReplicaMissing)
        });
    }
    found
}

fn explain_backlog(
    backlog: &GrowingBacklog,
    partition_facts: &PartitionFacts,
    facts: &NodeDiagnosticSnapshot,
) -> Explanation {
    let without_limit = "check that node's disk and the network to it; if they are busy, slow \
        the producers down with `duramen quota set`";
    Explanation {
        sentence: format!(
            "the copy to {} is slower than the writes: it lacks {}, which is {} more than {} before",
            facts.cluster.name_of(backlog.node),
            format_size(backlog.bytes),
            format_size(backlog.grown_bytes),
            format_duration(backlog.within)
        ),
        next: "at these rates, the replica never catches up".into(),
        advice: copy_rate_advice(&partition_facts.group).unwrap_or_else(|| without_limit.into()),
        ..Explanation::blank(partition_facts.path(), Reason::CatchingUp)
    }
}

fn copy_rate_advice(group: &GroupFacts) -> Option<String> {
    let rate = format_size(group.copy_bytes_per_second?.get());
    Some(format!("each node copies at most {rate}/s; to raise that: duramen quota copies SIZE"))
}

fn describe_replica_lag(
    replica: &ReplicaProgress,
    partition_facts: &PartitionFacts,
    facts: &NodeDiagnosticSnapshot,
) -> String {
    let node = replica.replica.node();
    let name = facts.cluster.name_of(node);
    // `is_active` would not do here: Raft clears it at every election timeout, even for a follower that responds.
    if replica.matched.0 > 0
        && partition_facts.group.voters.get(&node).is_none_or(|is_reachable| *is_reachable)
    {
        let entries = if replica.lag == 1 { "entry" } else { "entries" };
        format!("{name} lacks {} {entries}", replica.lag)
    } else {
        format!("{name} does not respond")
    }
}
