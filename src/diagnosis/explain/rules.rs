//! Dispatches an `explain` request by its subject. The node as a whole is explained by the most serious problem among
//! its components.

use super::actor::{actor, explain_state, visit_tree};
use super::cluster::{cluster_problems, explain_remote_partition, probation, removed};
use super::partition::{longest_job, partition, partition_at};
use super::shards::{unresponsive_shards, with_shard};
use super::wording::plural;
use super::{
    Explanation, NodeDiagnosticSnapshot, Reason, Subject, damage, early_warnings, journal, memory,
};
use duramen_actors::log::{SlowFlush, Work};
use duramen_model::format_duration;
use duramen_observe::ClientInvalidRequestStats;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time for which `duramen explain` keeps reporting a client after an invalid request.
const INVALID_REQUEST_REPORT_PERIOD: Duration = Duration::from_secs(60);
/// The maximum number of explanations of one kind that are listed.
pub(crate) const LISTED_PER_KIND_MAX: usize = 5;

/// Explains the node, a partition or an actor. Returns `None` if the subject does not exist.
pub fn explain(subject: &Subject, facts: &NodeDiagnosticSnapshot) -> Option<Explanation> {
    let mut whole = explain_subject(subject, facts)?;
    with_background(&mut whole, facts);
    whole.also.iter_mut().for_each(|explanation| with_background(explanation, facts));
    Some(whole)
}

/// Extends the explanation of a slow disk with the background work that was using the disk at the time.
fn with_background(explanation: &mut Explanation, facts: &NodeDiagnosticSnapshot) {
    let is_slow = explanation.reason.general() == Reason::SlowFlush
        && explanation.subject != journal::path(facts);
    if is_slow && let Some(SlowFlush { took, behind, .. }) = facts.slowest_flush {
        explanation.sentence += &format!(
            "; background work during the node's slowest flush of the last minute ({}): {}",
            format_duration(took),
            behind.map_or("none", Work::words)
        );
    }
}

fn explain_subject(subject: &Subject, facts: &NodeDiagnosticSnapshot) -> Option<Explanation> {
    match subject {
        Subject::Partition(name) if facts.cluster.is_removed && is_known(name, facts) => {
            Some(removed(facts))
        }
        Subject::Node => {
            let mut whole = node(facts);
            whole.also.extend(probation(facts));
            whole.also.extend(memory::holders(facts));
            Some(super::quotas::with_clients(whole, facts))
        }
        Subject::Partition(name) => {
            let here = facts.partitions.iter().find(|known| known.name() == name);
            let unstarted = || {
                let path = format!("{}/partitions/{name}", facts.tree.path);
                let mut damage = damage::explain_damage(damage::find_damage(name, facts)?, &path);
                damage.also.extend(journal::explain_retained_file(name, facts));
                Some(damage)
            };
            here.map(|known| partition(known, facts)).or_else(unstarted).or_else(|| {
                let there =
                    facts.cluster.remote_partitions.iter().find(|known| known.name == *name)?;
                Some(explain_remote_partition(there, facts))
            })
        }
        Subject::Actor(path) => {
            let is_known = facts.tree.find(&path.as_str().into()).is_some();
            (is_known || facts.reading(path).is_some())
                .then(|| with_shard(journal::with_journal(actor(path, facts), facts), facts))
        }
    }
}

fn is_known(partition: &str, facts: &NodeDiagnosticSnapshot) -> bool {
    facts.partitions.iter().any(|known| known.name() == partition)
        || facts.cluster.remote_partitions.iter().any(|known| known.name == partition)
}

/// Returns the explanations of all the node's components, in no particular order.
pub(super) fn diagnose_components(facts: &NodeDiagnosticSnapshot) -> Vec<Explanation> {
    let mut places = BTreeMap::new();
    visit_tree(&facts.tree, &mut |place| {
        places.insert(place.path.as_str(), place);
    });
    let mut found: Vec<Explanation> = Vec::new();
    // Skip the supervisors above a partition and the actors below it, because the partition's explanation covers them.
    let mut partitions = BTreeSet::new();
    let mut above = BTreeSet::new();
    for known in &facts.partitions {
        let mut whole = partition_at(known, places.get(known.path()).copied(), facts);
        found.append(&mut whole.also);
        found.push(whole);
        partitions.insert(known.path());
        if !known.is_controller() {
            above.extend(path_and_ancestors(known.path()));
        }
    }
    visit_tree(&facts.tree, &mut |place| {
        let path = place.path.as_str();
        if !above.contains(path) && !path_and_ancestors(path).any(|path| partitions.contains(path))
        {
            found.extend(explain_state(place, facts));
        }
    });
    found.extend(cluster_problems(facts));
    // Replace the per-partition explanations of retained journal files with one list, which also covers partitions that
    // have not started.
    found.retain(|one| one.subject != journal::path(facts) || one.reason != Reason::ServiceFailing);
    found.extend(
        journal::journal_problem(facts).into_iter().chain(journal::explain_retained_files(facts)),
    );
    found.extend(unresponsive_shards(facts));
    found.extend(memory::full_pools(facts));
    found.extend(
        facts
            .invalid_requests
            .iter()
            .filter_map(|known| explain_invalid_requests(known, facts))
            .take(LISTED_PER_KIND_MAX),
    );
    found
}

/// Iterates over a path and its ancestors.
fn path_and_ancestors(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| Some(path.rsplit_once('/')?.0))
}

fn node(facts: &NodeDiagnosticSnapshot) -> Explanation {
    // On a removed node, report only the removal. That its replicas cannot reach their peers is just a consequence.
    if facts.cluster.is_removed {
        return removed(facts);
    }
    let path = facts.tree.path.to_string();
    let mut found = diagnose_components(facts);
    found.extend(early_warnings::early_warnings(facts));
    if found.iter().all(|other| other.reason != Reason::SlowFlush) {
        found.extend(super::stall::stalled_disk(facts));
    }
    found.sort_by_key(|explanation| explanation.reason.general());
    if found.first().is_none_or(|worst| worst.reason.is_well()) {
        let under_way: usize = facts.partitions.iter().map(|known| known.in_flight).sum();
        let readers: usize = facts.partitions.iter().map(|known| known.readers.len()).sum();
        return Explanation {
            sentence: format!("all is well: requests in flight: {under_way}, readers: {readers}"),
            since: facts.tree.uptime,
            next: "nothing, until a request arrives or a component fails".into(),
            also: found,
            ..Explanation::blank(&path, Reason::Serving)
        };
    }
    found.retain(|other| !other.reason.is_well());
    keep_worst_slow_disk(&mut found, facts);
    limit_replication_problems(&mut found);
    let worst = found.remove(0);
    Explanation { also: found, ..worst }
}

/// Keeps only the worst explanation of a slow disk, because all partitions of a node share one disk.
fn keep_worst_slow_disk(found: &mut Vec<Explanation>, facts: &NodeDiagnosticSnapshot) {
    let journal = journal::path(facts);
    let is_slow = |one: &Explanation| one.reason == Reason::SlowFlush && one.subject != journal;
    let Some(place) = found.iter().position(is_slow) else { return };
    let slow: Vec<_> = found.extract_if(.., |one| is_slow(one)).collect();
    let count = slow.len();
    let worst = slow.into_iter().max_by_key(|one| {
        let known = facts.partitions.iter().find(|known| known.path() == one.subject);
        let holds_up_clients = known.is_some_and(|it| !it.is_controller() && it.in_flight > 0);
        let longest = known.and_then(|known| longest_job(known, facts)).map(|(_, took)| took);
        (one.since.map(|since| (holds_up_clients, since)), longest)
    });
    if let Some(mut worst) = worst {
        if count > 1 {
            worst.sentence += &format!("; {count} partitions on this disk are affected");
        }
        found.insert(place, worst);
    }
}

/// Keeps only a few explanations of each replication problem, which can affect a thousand partitions after the loss of
/// a node.
fn limit_replication_problems(found: &mut Vec<Explanation>) {
    const REPLICATION_REASONS: [Reason; 5] = [
        Reason::NoMajority,
        Reason::NoLeader,
        Reason::Electing,
        Reason::CatchingUp,
        Reason::ReplicaMissing,
    ];
    for reason in REPLICATION_REASONS {
        let mut seen = 0;
        found.retain(|one| {
            seen += usize::from(one.reason == reason);
            one.reason != reason || seen <= LISTED_PER_KIND_MAX
        });
        let more = seen.saturating_sub(LISTED_PER_KIND_MAX);
        if more > 0
            && let Some(first) = found.iter_mut().find(|one| one.reason == reason)
        {
            first.sentence += &format!(
                "; not listed: {} with this kind of problem",
                plural(more, "more partition")
            );
        }
    }
}

fn explain_invalid_requests(
    known: &ClientInvalidRequestStats,
    facts: &NodeDiagnosticSnapshot,
) -> Option<Explanation> {
    let ClientInvalidRequestStats { peer, requests, since, last, reason } = known;
    (facts.now.saturating_sub(*last) < INVALID_REQUEST_REPORT_PERIOD).then(|| Explanation {
        sentence: format!(
            "the client {peer} sent {} that the node rejected as invalid; the last: {reason}",
            plural(*requests as usize, "request")
        ),
        since: Some(facts.now.saturating_sub(*since)),
        next: "each is refused; nothing else is affected".into(),
        advice: format!("check the client at {peer}"),
        ..Explanation::blank(&format!("{}/frontends", facts.tree.path), Reason::BadClient)
    })
}
