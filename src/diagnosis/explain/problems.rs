//! Lists everything that `explain node` reports as the problems from which alerts are raised.

use super::rules::diagnose_components;
use super::stall::stalled_disk;
use super::{Explanation, NodeDiagnosticSnapshot, PartitionFacts, Reason, early_warnings};
use duramen_observe::problem::{Problem, ProblemSubject};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the node's current problems that raise an alert.
pub fn problems(facts: &NodeDiagnosticSnapshot) -> Vec<Problem> {
    let partitions: BTreeMap<&str, &PartitionFacts> =
        facts.partitions.iter().map(|known| (known.path(), known)).collect();
    let mut all = early_warnings::early_warnings(facts);
    all.extend(stalled_disk(facts));
    all.extend(diagnose_components(facts));
    let is_leaderless = |one: &&Explanation| {
        matches!(one.reason, Reason::NoMajority | Reason::NoLeader | Reason::Electing)
    };
    let leaderless: BTreeSet<String> =
        all.iter().filter(is_leaderless).map(|one| one.subject.clone()).collect();
    let lacks_controller =
        facts.partitions.iter().any(|one| one.is_controller() && leaderless.contains(one.path()));
    // Suppress alerts for problems that only result from a leaderless Raft group or a stalled disk. The cause raises its
    // own alert, which links to the right runbook.
    let is_consequence = |one: &Explanation| match one.reason {
        Reason::PolicyUnknown => {
            facts.cluster.waits_for_policy && (lacks_controller || facts.cluster.is_disk_stalled)
        }
        Reason::ServiceDown => leaderless.contains(&one.subject),
        // The check of stored files reports damage itself, without a delay.
        Reason::Damaged => true,
        _ => false,
    };
    all.retain(|one| !is_consequence(one));
    // The replicas of a removed node serve no clients, so their problems raise no alerts.
    all.retain(|one| !facts.cluster.is_removed || one.reason == Reason::Removed);
    all.retain(|one| one.reason.raises_alert());
    let problem = |Explanation { subject: path, reason, since, sentence, advice, .. }| {
        let known = partitions.get(path.as_str()).map(|known| known.name());
        let subject = match known.or_else(|| partition_in(&path)) {
            Some(name) => ProblemSubject::Partition(name.into()),
            None if path == facts.tree.path.as_str() => ProblemSubject::ThisNode,
            None => ProblemSubject::Component(path),
        };
        let is_named = subject != ProblemSubject::ThisNode;
        let sentence = if is_named { format!("{subject}: {sentence}") } else { sentence };
        let advice = if advice.is_empty() { "duramen explain node".into() } else { advice };
        Problem { reason, subject, since, sentence, advice }
    };
    all.into_iter().map(problem).collect()
}

/// Returns the partition that a path belongs to, such as `orders/0` for `node/partitions/orders/0/raft`.
fn partition_in(path: &str) -> Option<&str> {
    let (_, below) = path.split_once("/partitions/")?;
    let end = below.match_indices('/').nth(1).map_or(below.len(), |(at, _)| at);
    Some(&below[..end])
}
