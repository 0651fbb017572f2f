//! The rules with which `duramen explain` diagnoses a partition. The first rule that applies provides the diagnosis.

use super::actor::{explain_state, long_handler};
use super::group::{slow_replica, spare_replicas};
use super::rules::LISTED_PER_KIND_MAX;
use super::wording::{format_waiting_count, plural};
use super::{
    CLIENT_STUCK, Explanation, NodeDiagnosticSnapshot, PartitionFacts, Reason, SLOW_FLUSH,
    group_problem,
};
use duramen_api::partition::{PartitionState, ReplicaRole};
use duramen_api::readers::ReaderWait;
use duramen_model::format_duration;
use duramen_observe::Wait;
use duramen_supervision::{Load, TreeStatus};
use std::time::Duration;

/// The duration from which a single slow disk operation is reported. Shorter outliers also occur on healthy disks.
const SINGLE_SLOW_JOB_THRESHOLD: Duration = Duration::from_secs(1);
/// The log jobs whose duration depends on the disk, with their human-readable names.
const DISK_JOBS: [(&str, &str); 3] =
    [("Write", "a write"), ("Sync", "a flush"), ("Tend", "housekeeping (retention, a checkpoint)")];
pub(super) const FULL_DISK_ADVICE: &str = "free some space, or lower log.reserve_free_bytes; or set a topic's \
                                retention_bytes, which deletes the oldest records, read or not";
const FILES_ADVICE: &str = "raise the limit of open files (ulimit -n; with systemd LimitNOFILE=), close \
                            connections, or delete topics";

pub(super) fn partition(
    partition_facts: &PartitionFacts,
    facts: &NodeDiagnosticSnapshot,
) -> Explanation {
    partition_at(partition_facts, facts.tree.find(&partition_facts.path().into()), facts)
}

/// Explains the state of a partition. `supervisor_status` is the status of the partition's supervisor, if it has one.
pub(super) fn partition_at(
    partition_facts: &PartitionFacts,
    supervisor_status: Option<&TreeStatus>,
    facts: &NodeDiagnosticSnapshot,
) -> Explanation {
    let path = partition_facts.path();
    // List causes before their effects. For example, a crash can block a flush, which in turn causes an overload.
    let down = supervisor_status.and_then(|supervisor_status| {
        explain_state(supervisor_status, facts)
            .or_else(|| explain_children(supervisor_status, facts))
    });
    let group = group_problem(
        partition_facts.path(),
        partition_facts.status.role,
        partition_facts.status.leader.map(|leader| leader.node()),
        &partition_facts.group,
        &|node| facts.cluster.name_of(node),
        facts.now,
    );
    let group = group.map(|problem| explain_group_problem(partition_facts, problem, facts));
    let problems = [
        group,
        supervisor_status.and_then(|supervisor_status| handlers(supervisor_status, facts)),
        disk(partition_facts, facts),
        slow_replica(partition_facts, facts),
        plugins(partition_facts),
        service(partition_facts, facts),
        overload(partition_facts, facts),
    ];
    let mut found = super::damage::with_damage(
        down,
        super::damage::find_damage(partition_facts.name(), facts),
        path,
    );
    found.extend(problems.into_iter().flatten());
    if found.iter().all(|other| other.reason != Reason::SlowFlush) {
        found.extend(explain_recent_slowness(partition_facts, facts));
    }
    found.extend(readers_stuck(partition_facts, facts));
    if found.iter().all(|other| other.reason != Reason::NoMajority) {
        found.extend(spare_replicas(partition_facts, facts));
    }
    let mut transaction = super::transactions::explain_open_transaction(partition_facts, facts);
    found.extend(transaction.take_if(|finding| !finding.reason.is_well()));
    found.extend(super::retention::explain_future_timestamp(partition_facts));
    found.extend(super::journal::explain_retained_file(partition_facts.name(), facts));
    let too_large = super::retention::too_large(partition_facts, facts);
    let mut tiering = super::tiering::explain_quarantined(partition_facts, facts)
        .or_else(|| super::tiering::explain_tiering(partition_facts));
    found.extend(tiering.take_if(|finding| !finding.reason.is_well()));
    let mut index = super::table::explain_missing_index(partition_facts);
    found.extend(index.take_if(|finding| !finding.reason.is_well()));
    let mut compaction = super::compaction::compaction(partition_facts, facts);
    let has_problem = !found.is_empty();
    found.extend(compaction.take_if(|one| has_problem || !one.reason.is_well()));
    if found.is_empty() {
        let mut working = explain_healthy(partition_facts, facts);
        for Explanation { sentence, advice, .. } in compaction.into_iter().chain(too_large) {
            working.sentence += &format!("; {sentence}");
            if !advice.is_empty() {
                working.advice = advice;
            }
        }
        if let Some(lag) = partition_facts.status.lag() {
            let lacks = plural(lag as usize, "record");
            working.sentence += &format!("; it is a copy, and lacks {lacks} of its source");
        }
        for Explanation { sentence, .. } in transaction.into_iter().chain(tiering).chain(index) {
            working.sentence += &format!("; {sentence}");
        }
        return working;
    }
    found.extend(transaction.into_iter().chain(too_large));
    let first = found.remove(0);
    Explanation { also: found, ..first }
}

fn explain_group_problem(
    partition_facts: &PartitionFacts,
    problem: Explanation,
    facts: &NodeDiagnosticSnapshot,
) -> Explanation {
    let next = &problem.next;
    let next = if partition_facts.is_controller() {
        format!("{next}; until then topics, nodes and access cannot be changed")
    } else if facts.cluster.policy_problem.is_some() {
        format!("{next}; meanwhile access control rejects all clients but those in access.admins")
    } else {
        format!("{next}; committed records can be read meanwhile")
    };
    Explanation { next, ..problem }
}

/// Returns the most serious explanation among the partition's actors that are not running, if there are any.
fn explain_children(
    supervisor_status: &TreeStatus,
    facts: &NodeDiagnosticSnapshot,
) -> Option<Explanation> {
    let worst = supervisor_status.children.iter().filter_map(|child| explain_state(child, facts));
    worst.min_by_key(|explanation| explanation.reason)
}

fn handlers(supervisor_status: &TreeStatus, facts: &NodeDiagnosticSnapshot) -> Option<Explanation> {
    supervisor_status.children.iter().find_map(|child| long_handler(child.path.as_str(), facts))
}

pub(super) fn disk(
    partition_facts: &PartitionFacts,
    facts: &NodeDiagnosticSnapshot,
) -> Option<Explanation> {
    let path = partition_facts.path();
    let (wait, since) = partition_facts.flush;
    let waited = facts.now.saturating_sub(since);
    let waiting = format_waiting_count("request", partition_facts.in_flight);
    if partition_facts.is_full {
        return Some(full_disk(partition_facts, waited));
    }
    let unopened = |next: &str, advice: &str, reason| Explanation {
        sentence: format!("its log is not open yet: {}", partition_facts.status.reason),
        since: Some(waited),
        next: next.into(),
        advice: advice.into(),
        ..Explanation::blank(path, reason)
    };
    match wait {
        Wait::Fence => Some(Explanation {
            sentence: "it waits for a thread of an earlier incarnation, which is still writing"
                .into(),
            since: Some(waited),
            next: "it begins when that thread's disk call returns, or fails after five seconds"
                .into(),
            advice: "check the disk: iostat -x 1".into(),
            ..Explanation::blank(path, Reason::Fenced)
        }),
        Wait::Recovery => Some(Explanation {
            sentence: format!(
                "it reads its files after a start: {}",
                partition_facts.status.reason
            ),
            since: Some(waited),
            next: "it serves when all of it is read".into(),
            ..Explanation::blank(path, Reason::Recovering)
        }),
        Wait::Space { .. } if partition_facts.status.state == PartitionState::Recovering => {
            Some(unopened(
                "it checks for free space four times a second",
                FULL_DISK_ADVICE,
                Reason::DiskFull,
            ))
        }
        Wait::Files => Some(unopened(
            "it checks four times a second whether fewer files are open",
            FILES_ADVICE,
            Reason::Recovering,
        )),
        Wait::Tend | Wait::Prepare if partition_facts.in_flight == 0 => None,
        Wait::Write | Wait::Sync | Wait::Tend | Wait::Prepare if waited >= SLOW_FLUSH => {
            let what = match wait {
                Wait::Sync => "a flush",
                Wait::Tend => "housekeeping (retention, a checkpoint)",
                Wait::Prepare => "the preparation of blocks",
                _ => "a write",
            };
            Some(Explanation {
                sentence: format!(
                    "the disk has not finished {what} for {}; {waiting} for it",
                    format_duration(waited)
                ),
                since: Some(waited),
                next: "they are acknowledged when the disk responds, and not before".into(),
                advice: format!(
                    "check the disk: iostat -x 1; duramen tap '{}/log/flush' --slower-than 100ms",
                    partition_facts.name()
                ),
                ..Explanation::blank(path, Reason::SlowFlush)
            })
        }
        _ => None,
    }
}

fn full_disk(partition_facts: &PartitionFacts, waited: Duration) -> Explanation {
    let needs = match partition_facts.flush.0 {
        Wait::Space { free_bytes } => {
            Some(format!(" Writes begin again at {free_bytes} free bytes."))
        }
        _ => None,
    };
    Explanation {
        sentence: format!(
            "the disk is full, so writes are refused: {}",
            partition_facts.status.reason
        ),
        since: needs.is_some().then_some(waited),
        next: format!("it checks for free space four times a second.{}", needs.unwrap_or_default()),
        advice: FULL_DISK_ADVICE.into(),
        ..Explanation::blank(partition_facts.path(), Reason::DiskFull)
    }
}

fn plugins(partition_facts: &PartitionFacts) -> Option<Explanation> {
    Some(Explanation {
        sentence: partition_facts.plugins.clone()?,
        next: "the plugin is called again for the next request".into(),
        advice: "duramen plugin list; the node's log has the plugin's output".into(),
        ..Explanation::blank(partition_facts.path(), Reason::PluginUnavailable)
    })
}

fn service(
    partition_facts: &PartitionFacts,
    facts: &NodeDiagnosticSnapshot,
) -> Option<Explanation> {
    let series = partition_facts.service_failures.as_ref()?;
    let count = series.count;
    let reason = &series.reason;
    Some(Explanation {
        sentence: format!(
            "its service failed {count} times in a row to read or store its state: {reason}"
        ),
        since: Some(facts.now.saturating_sub(series.since)),
        next: "it reads its log again, and tries again at the next request".into(),
        advice: "remove the cause; until then, its clients are asked to try again".into(),
        ..Explanation::blank(partition_facts.path(), Reason::ServiceDown)
    })
}

fn overload(
    partition_facts: &PartitionFacts,
    facts: &NodeDiagnosticSnapshot,
) -> Option<Explanation> {
    let streak = partition_facts.overload.filter(|streak| streak.is_recent(facts.now))?;
    let PartitionFacts { in_flight, in_flight_max, .. } = partition_facts;
    let PartitionFacts { in_flight_bytes, in_flight_bytes_max, .. } = partition_facts;
    let (bound, key) = match streak.what {
        Load::Messages => (
            format!("{in_flight} of the {in_flight_max} allowed requests are in flight"),
            "admission.messages_max",
        ),
        Load::Bytes => (
            format!("{in_flight_bytes} of the {in_flight_bytes_max} allowed bytes are in flight"),
            "admission.bytes_max",
        ),
        Load::Mailbox => {
            ("its mailbox was full when the last one came".to_owned(), "admission.messages_max")
        }
    };
    Some(Explanation {
        sentence: format!("it refuses requests: {bound}"),
        since: Some(facts.now.saturating_sub(streak.since)),
        next: "it accepts the next request as soon as one completes; rejected clients know when \
             to try again"
            .into(),
        advice: format!("send from fewer clients or in larger batches; or raise {key}"),
        ..Explanation::blank(partition_facts.path(), Reason::Overloaded)
    })
}

/// Returns the partition's slowest recent disk job and its duration.
pub(super) fn longest_job(
    partition_facts: &PartitionFacts,
    facts: &NodeDiagnosticSnapshot,
) -> Option<(&'static str, Duration)> {
    let (message, took_ns) =
        facts.reading(&format!("{}/log/flush", partition_facts.path()))?.slowest?;
    let (_, job) = DISK_JOBS.into_iter().find(|(name, _)| *name == message)?;
    Some((job, Duration::from_nanos(took_ns)))
}

fn explain_recent_slowness(
    partition_facts: &PartitionFacts,
    facts: &NodeDiagnosticSnapshot,
) -> Option<Explanation> {
    let (job, took) = longest_job(partition_facts, facts)?;
    let is_repeated = facts.slowest_flush.is_some_and(|flush| flush.is_repeated);
    let slow_from = if is_repeated { SLOW_FLUSH } else { SINGLE_SLOW_JOB_THRESHOLD };
    (took >= slow_from).then(|| Explanation {
        sentence: format!(
            "the disk is slow: {job} in the last minute took {}",
            format_duration(took)
        ),
        next: "each flush that takes long holds up the requests behind it".into(),
        advice: format!(
            "check the disk: iostat -x 1; duramen tap '{}/log/flush' --slower-than 100ms",
            partition_facts.name()
        ),
        ..Explanation::blank(partition_facts.path(), Reason::SlowFlush)
    })
}

fn readers_stuck(
    partition_facts: &PartitionFacts,
    facts: &NodeDiagnosticSnapshot,
) -> Vec<Explanation> {
    let stuck = partition_facts.readers.iter().filter(|reader| reader.wait == ReaderWait::Client);
    let stuck = stuck.map(|reader| (reader, facts.now.saturating_sub(reader.since)));
    let stuck = stuck.filter(|(_, waited)| *waited >= CLIENT_STUCK).take(LISTED_PER_KIND_MAX);
    let end = partition_facts.status.high_watermark.0;
    stuck
        .map(|(reader, waited)| {
            let peer = reader.peer.map_or("in this process".to_owned(), |peer| peer.to_string());
            let behind = end.saturating_sub(reader.next.0);
            Explanation {
                sentence: format!(
                    "the consumer {peer} has read nothing for {}: it is at offset {}, {} behind \
                     the end",
                    format_duration(waited),
                    reader.next,
                    plural(behind as usize, "record")
                ),
                since: Some(waited),
                next: "it gets the next records when its client reads; nobody else waits for it"
                    .into(),
                advice: format!(
                    "check the client at {peer}: it holds the stream and does not read"
                ),
                ..Explanation::blank(partition_facts.path(), Reason::ConsumerStuck)
            }
        })
        .collect()
}

/// Explains what a healthy partition is doing.
pub(super) fn explain_healthy(
    partition_facts: &PartitionFacts,
    facts: &NodeDiagnosticSnapshot,
) -> Explanation {
    let path = partition_facts.path();
    let since = |at: Duration| Some(facts.now.saturating_sub(at));
    let requests = format_waiting_count("request", partition_facts.in_flight);
    match (partition_facts.flush, partition_facts.entry) {
        ((Wait::Write | Wait::Sync, at), _) => Explanation {
            sentence: format!("a flush is in progress; {requests} for it or the next"),
            since: since(at),
            next: "they are acknowledged when the disk has stored them".into(),
            ..Explanation::blank(path, Reason::Flushing)
        },
        (_, (Wait::Gather, at)) if partition_facts.in_flight > 0 => Explanation {
            sentence: format!("{requests} a moment for others to share their flush"),
            since: since(at),
            next: "a flush begins within a millisecond".into(),
            ..Explanation::blank(path, Reason::Gathering)
        },
        ((wait @ (Wait::Tend | Wait::Prepare), at), _) => Explanation {
            sentence: match wait {
                Wait::Tend => "it applies retention and writes a checkpoint".into(),
                _ => "it prepares blocks for later writes".to_owned(),
            },
            since: since(at),
            next: "it takes the next entry when that is done".into(),
            ..Explanation::blank(path, Reason::Housekeeping)
        },
        ((_, at), _) if partition_facts.in_flight == 0 => Explanation {
            sentence: if partition_facts.status.role == ReplicaRole::Leader {
                "it serves, and waits for requests".into()
            } else {
                "it serves, and waits for requests; only the leader knows if replicas are missing"
                    .into()
            },
            since: since(at),
            next: "nothing, until a request arrives".into(),
            ..Explanation::blank(path, Reason::Idle)
        },
        _ => Explanation {
            sentence: format!("it serves; {requests} to become part of a flush"),
            next: "they are acknowledged when the disk has stored them".into(),
            ..Explanation::blank(path, Reason::Serving)
        },
    }
}
