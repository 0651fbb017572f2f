//! Maps each problem that `explain node` reports to a kind of alert.

use super::rules::diagnose_components;
use super::stall::{STALL_MIN, stalled_disk};
use super::{Explanation, NodeDiagnosticSnapshot, PartitionFacts, Reason, early_warnings};
use duramen_observe::alerts::kinds::{self, Kind};
use duramen_observe::alerts::{Part, Symptom};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the node's current problems.
pub fn symptoms(facts: &NodeDiagnosticSnapshot) -> Vec<Symptom> {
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
        Reason::ServiceFailing => {
            one.alert == Some(&kinds::OUT_OF_SERVICE) && leaderless.contains(&one.subject)
        }
        _ => false,
    };
    all.retain(|one| !is_consequence(one));
    // The replicas of a removed node serve no clients, so their problems raise no alerts.
    all.retain(|one| !facts.cluster.is_removed || one.reason == Reason::Removed);
    let found = all.into_iter().filter_map(|one| Some((alert_kind_of(&one)?, one)));
    let symptom = |(kind, Explanation { subject, sentence, advice, .. })| {
        let known = partitions.get(subject.as_str()).map(|known| known.name());
        let (part, sentence) = match known.or_else(|| partition_in(&subject)) {
            Some(name) => (Part::Partition(name.into()), format!("{name}: {sentence}")),
            None if subject == facts.tree.path.as_str() => (Part::Other(subject), sentence),
            None => (Part::Other(subject.clone()), format!("{subject}: {sentence}")),
        };
        let advice = if advice.is_empty() { "duramen explain node".into() } else { advice };
        Symptom { kind, part, sentence, advice }
    };
    found.map(symptom).collect()
}

/// Returns the partition that a path belongs to, such as `orders/0` for `node/partitions/orders/0/raft`.
fn partition_in(path: &str) -> Option<&str> {
    let (_, below) = path.split_once("/partitions/")?;
    let end = below.match_indices('/').nth(1).map_or(below.len(), |(at, _)| at);
    Some(&below[..end])
}

/// Returns the kind of alert that an explanation raises. Returns `None` for a healthy state, and for damaged files,
/// whose alert is raised separately.
fn alert_kind_of(explanation: &Explanation) -> Option<&'static Kind> {
    if let Some(kind) = explanation.alert {
        return Some(kind).filter(|kind| **kind != kinds::DAMAGE);
    }
    Some(match explanation.reason {
        Reason::DuplicateNode => &kinds::DUPLICATE_NODE,
        Reason::NoMajority => &kinds::NO_MAJORITY,
        Reason::NoLeader | Reason::Electing => &kinds::NO_LEADER,
        Reason::DiskFull => &kinds::DISK_FULL,
        Reason::Quarantined
        | Reason::Restarting
        | Reason::Stopped
        | Reason::PluginUnavailable
        | Reason::PolicyUnknown => &kinds::OUT_OF_SERVICE,
        Reason::Hung | Reason::SlowFlush | Reason::SlowReplica | Reason::Fenced => {
            if explanation.since >= Some(STALL_MIN) {
                &kinds::STALLED
            } else {
                &kinds::SLOW_REQUESTS
            }
        }
        Reason::ServiceFailing => &kinds::DEGRADED,
        Reason::Overloaded => &kinds::OVERLOADED,
        Reason::ConnectionsFull => &kinds::CONNECTIONS_FULL,
        Reason::CatchingUp | Reason::ReplicaMissing => &kinds::TOO_FEW_REPLICAS,
        Reason::Stopping
        | Reason::Removed
        | Reason::Recovering
        | Reason::Starting
        | Reason::Joining
        | Reason::CatalogueBehind
        | Reason::Leaving => &kinds::NOT_READY,
        Reason::BadClient | Reason::ConsumerStuck => &kinds::BAD_CLIENT,
        Reason::Handling
        | Reason::Flushing
        | Reason::Gathering
        | Reason::Housekeeping
        | Reason::Idle
        | Reason::Elsewhere
        | Reason::Serving => return None,
    })
}
