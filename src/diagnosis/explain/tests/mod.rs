//! Tests of the explanations that a node gives. For each `Reason`, a test sets up the facts that lead to it, and checks
//! the text of the explanation.

mod cluster;
mod problems;

use super::*;
use duramen_actors::partition::service_failures::FailureSeries;
use duramen_api::partition::{PartitionState, PartitionStatus, ReplicaRole};
use duramen_api::readers::{ReaderStatus, ReaderWait};
use duramen_model::{Durability, Offset, Term, Timestamp};
use duramen_observe::{ClientInvalidRequestStats, MessageId, Reading, Wait};
use duramen_supervision::{ExitReason, Kind, Load, State, TreeStatus};
use std::time::Duration;

const NOW: Duration = Duration::from_secs(100);
const FLUSH: &str = "node/partitions/log/0/log/flush";
const RAFT: &str = "node/partitions/log/0/raft";

fn ago(ms: u64) -> Duration {
    NOW - Duration::from_millis(ms)
}

fn place(path: &str, kind: Kind, children: Vec<TreeStatus>) -> TreeStatus {
    TreeStatus {
        path: path.into(),
        kind,
        state: State::Running,
        generation: 1,
        restarts: 0,
        last_exit: None,
        uptime: Some(Duration::from_secs(60)),
        in_flight: 0,
        refused: 0,
        children,
    }
}

/// Returns the observations of a healthy, idle node.
fn calm() -> NodeDiagnosticSnapshot {
    let leaf = |path: &str| place(path, Kind::Actor, Vec::new());
    let partition = place(
        "node/partitions/log/0",
        Kind::Supervisor,
        vec![leaf("node/partitions/log/0/log"), leaf(RAFT)],
    );
    let partitions = place("node/partitions", Kind::Supervisor, vec![partition]);
    let front = vec![leaf("node/frontends/grpc"), leaf("node/frontends/http")];
    let front = place("node/frontends", Kind::Supervisor, front);
    let workers = [FLUSH, RAFT, "node/partitions/log/0/log"];
    NodeDiagnosticSnapshot {
        journal: Default::default(),
        slowest_flush: None,
        early_warning_inputs: Default::default(),
        now: NOW,
        wall: Timestamp(1_000_000),
        shards: Default::default(),
        tree: place("node", Kind::Supervisor, vec![partitions, front]),
        actor_activity: workers.map(|path| (path.to_owned(), Reading::default())).into(),
        partitions: vec![PartitionFacts {
            raft: RAFT.into(),
            group: GroupFacts::default(),
            status: PartitionStatus {
                state: PartitionState::Serving,
                reason: String::new(),
                start: Offset(0),
                high_watermark: Offset(1000),
                size_bytes: 0,
                segments: 1,
                term: Term(1),
                durability: Durability::Fsync,
                flushes: 0,
                refused: 0,
                restarts: 0,
                role: ReplicaRole::Leader,
                leader: None,
                replicas: Vec::new(),
                source_end: None,
            },
            is_full: false,
            flush: (Wait::Work, ago(3000)),
            entry: (Wait::Work, ago(3000)),
            readers: Vec::new(),
            service_failures: None,
            in_flight: 0,
            in_flight_max: 64,
            in_flight_bytes: 0,
            in_flight_bytes_max: 1 << 20,
            overload: None,
            plugins: None,
            compaction: None,
            key_index: None,
            future_timestamp: None,
            tiering: None,
            oldest_transaction: None,
        }],
        joining: None,
        cluster: ClusterStateSeenByNode::default(),
        ports: Vec::new(),
        invalid_requests: Vec::new(),
        hang_after: Duration::from_secs(10),
    }
}

fn place_mut<'a>(tree: &'a mut TreeStatus, path: &str) -> &'a mut TreeStatus {
    if tree.path.as_str() == path {
        return tree;
    }
    let next = tree
        .children
        .iter_mut()
        .find(|child| path == child.path.as_str() || path.starts_with(&format!("{}/", child.path)));
    place_mut(next.expect("there is such a place"), path)
}

fn overload(last_ms: u64) -> Option<OverloadFacts> {
    Some(OverloadFacts { what: Load::Messages, since: ago(last_ms + 1000), last: ago(last_ms) })
}

fn of_partition(facts: &NodeDiagnosticSnapshot) -> Explanation {
    explain(&Subject::Partition("log/0".into()), facts).unwrap()
}

fn of_node(facts: &NodeDiagnosticSnapshot) -> Explanation {
    explain(&Subject::Node, facts).unwrap()
}

#[test]
fn a_calm_node_serves_and_its_partition_waits_for_requests() {
    let facts = calm();
    assert_eq!(of_node(&facts).reason, Reason::Serving);
    let partition = of_partition(&facts);
    assert_eq!(partition.reason, Reason::Idle);
    assert_eq!(partition.since, Some(Duration::from_secs(3)));
    assert!(partition.also.is_empty() && partition.advice.is_empty(), "{partition:?}");
}

#[test]
fn a_slow_flush_is_named_with_the_requests_that_wait_for_it() {
    let mut facts = calm();
    facts.partitions[0].flush = (Wait::Sync, ago(40));
    facts.partitions[0].in_flight = 7;
    assert_eq!(of_partition(&facts).reason, Reason::Flushing, "40 ms is nothing");
    facts.partitions[0].flush = (Wait::Sync, ago(512));
    let slow = of_node(&facts);
    assert_eq!((slow.reason, slow.subject.as_str()), (Reason::SlowFlush, "node/partitions/log/0"));
    assert_eq!(
        slow.sentence,
        "the disk has not finished a flush for 512 ms; 7 requests wait for it"
    );
    assert!(slow.advice.contains("duramen tap 'log/0/log/flush'"), "{}", slow.advice);
}

#[test]
fn a_slow_flush_is_remembered_for_a_while() {
    let mut facts = calm();
    facts.actor_activity.get_mut(FLUSH).unwrap().slowest = Some(("Write", 1_700_000_000));
    assert!(of_partition(&facts).sentence.ends_with("took 1.7 s"));
    facts.actor_activity.get_mut(FLUSH).unwrap().slowest = Some(("Tend", 1_700_000_000));
    assert_eq!(of_partition(&facts).reason, Reason::SlowFlush, "a checkpoint is the disk's too");
    facts.actor_activity.get_mut(FLUSH).unwrap().slowest = Some(("Wait", 1_700_000_000));
    assert_eq!(of_partition(&facts).reason, Reason::Idle, "a wait is no flush");
}

#[test]
fn a_single_flush_of_160_ms_is_no_slow_disk_but_several_are() {
    let mut facts = calm();
    facts.actor_activity.get_mut(FLUSH).unwrap().slowest = Some(("Write", 160_000_000));
    for (is_repeated, reason) in [(false, Reason::Serving), (true, Reason::SlowFlush)] {
        let took = Duration::from_millis(160);
        facts.slowest_flush =
            Some(duramen_actors::log::SlowFlush { took, behind: None, is_repeated });
        assert_eq!(of_node(&facts).reason, reason);
    }
}

#[test]
fn a_slow_disk_is_one_finding_for_all_partitions() {
    let mut facts = calm();
    for number in 1..=10 {
        let path = format!("node/partitions/orders/{number}");
        let mut known = calm().partitions.remove(0);
        known.raft = format!("{path}/raft");
        facts.partitions.push(known);
        let slowest = Some(("Tend", number * 1_000_000_000));
        facts
            .actor_activity
            .insert(format!("{path}/log/flush"), Reading { slowest, ..Reading::default() });
    }
    let slow = of_node(&facts);
    assert_eq!(
        slow.sentence,
        "the disk is slow: housekeeping (retention, a checkpoint) in the last minute took 10.0 s; \
         10 partitions on this disk are affected"
    );
    assert!(slow.also.is_empty(), "{slow:?}");
}

#[test]
fn slow_housekeeping_is_a_slow_disk_only_while_requests_wait() {
    let mut facts = calm();
    facts.partitions[0].flush = (Wait::Tend, ago(30_000));
    assert_eq!(of_partition(&facts).reason, Reason::Housekeeping);
    facts.partitions[0].in_flight = 500;
    let explanation = of_node(&facts);
    assert_eq!(explanation.reason, Reason::SlowFlush);
    assert!(
        explanation.sentence.contains("a checkpoint) for 30.0 s; 500 requests wait"),
        "{explanation:?}"
    );
}

#[test]
fn a_restart_that_an_operator_asked_for_is_no_crash() {
    let mut facts = calm();
    let raft = place_mut(&mut facts.tree, RAFT);
    raft.state = State::Restarting { until: NOW };
    raft.last_exit = Some(ExitReason::Normal);
    let explanation = of_node(&facts);
    assert!(
        explanation.sentence.starts_with("it was stopped") && explanation.advice.is_empty(),
        "{explanation:?}"
    );
}

#[test]
fn a_crash_is_reported_with_its_reason_and_the_time_of_the_restart() {
    let mut facts = calm();
    let raft = place_mut(&mut facts.tree, RAFT);
    raft.state = State::Restarting { until: NOW + Duration::from_millis(250) };
    let message = "index out of bounds".to_owned();
    let location = "src/x.rs:1:1".to_owned();
    raft.last_exit = Some(ExitReason::Panic { message, location, backtrace: None });
    let explanation = of_node(&facts);
    assert_eq!(
        (explanation.reason, explanation.next.as_str()),
        (Reason::Restarting, "it starts again in 250 ms")
    );
    assert!(
        explanation.sentence.contains("panicked at src/x.rs:1:1: index out of bounds"),
        "{explanation:?}"
    );
    assert_eq!(explanation.advice, "duramen crash show latest");
}

#[test]
fn quarantine_is_worse_than_anything_and_says_how_to_release() {
    let mut facts = calm();
    facts.partitions[0].overload = overload(1);
    facts.invalid_requests.push(complaint());
    let partition = place_mut(&mut facts.tree, "node/partitions/log/0");
    let reason = "3 restarts within 1 minute".to_owned();
    partition.state = State::Quarantined { reason, since: Timestamp(940_000) };
    let explanation = of_node(&facts);
    assert_eq!(explanation.since, Some(Duration::from_secs(60)));
    assert_eq!(explanation.reason, Reason::Quarantined);
    assert_eq!(
        explanation.advice, "duramen actor release node/partitions/log/0, once it may serve again",
        "nothing crashed: there is no report to look at"
    );
    let also: Vec<Reason> = explanation.also.iter().map(|other| other.reason).collect();
    assert_eq!(also, [Reason::Overloaded, Reason::BadClient]);
}

#[test]
fn an_actor_inside_one_message_for_long_is_named_with_the_message() {
    let mut facts = calm();
    facts.actor_activity.get_mut(RAFT).unwrap().handling =
        Some(("Propose", MessageId(9), 97_000_000_000));
    let explanation = of_partition(&facts);
    assert_eq!((explanation.reason, explanation.subject.as_str()), (Reason::Hung, RAFT));
    assert_eq!(
        explanation.sentence,
        "it is still handling one Propose (message 9) and does not respond"
    );
    assert_eq!(explanation.next, "it is replaced after 10.0 s without progress");
    facts.actor_activity.get_mut(RAFT).unwrap().handling =
        Some(("Propose", MessageId(9), 99_500_000_000));
    let explanation = explain(&Subject::Actor(RAFT.into()), &facts).unwrap();
    assert_eq!(
        (explanation.reason, explanation.since),
        (Reason::Handling, Some(Duration::from_millis(500)))
    );
}

#[test]
fn an_overload_is_reported_for_five_seconds_after_the_last_refusal() {
    let mut facts = calm();
    facts.partitions[0].overload = overload(400);
    facts.partitions[0].in_flight = 64;
    let explanation = of_partition(&facts);
    assert_eq!(explanation.reason, Reason::Overloaded);
    assert!(explanation.sentence.contains("64 of the 64"), "{}", explanation.sentence);
    assert_eq!(explanation.since, Some(Duration::from_millis(1400)), "since the first of the row");
    let what = Load::Bytes;
    facts.partitions[0].overload = overload(400).map(|streak| OverloadFacts { what, ..streak });
    let explanation = of_partition(&facts);
    assert!(explanation.advice.ends_with("admission.bytes_max"), "{}", explanation.advice);
    facts.partitions[0].overload = overload(6000);
    assert_ne!(of_partition(&facts).reason, Reason::Overloaded);
}

#[test]
fn a_full_disk_says_how_much_must_be_free() {
    let mut facts = calm();
    facts.partitions[0].is_full = true;
    facts.partitions[0].flush = (Wait::Space { free_bytes: 4096 }, ago(2000));
    let explanation = of_partition(&facts);
    assert_eq!(
        (explanation.reason, explanation.since),
        (Reason::DiskFull, Some(Duration::from_secs(2)))
    );
    assert!(explanation.next.contains("4096 free bytes"), "{}", explanation.next);
}

fn reader(wait: ReaderWait, waited_ms: u64) -> ReaderStatus {
    let peer = Some("127.0.0.1:50000".parse().unwrap());
    ReaderStatus { number: 1, peer, next: Offset(400), wait, since: ago(waited_ms) }
}

#[test]
fn a_consumer_that_takes_nothing_is_named_and_one_at_the_end_is_not() {
    let mut facts = calm();
    facts.partitions[0].readers = vec![reader(ReaderWait::Records, 60_000)];
    assert_eq!(of_partition(&facts).reason, Reason::Idle);
    facts.partitions[0].readers = vec![reader(ReaderWait::Client, 4_000)];
    assert_eq!(of_partition(&facts).reason, Reason::Idle, "it may be slow for a while");
    facts.partitions[0].readers = vec![reader(ReaderWait::Client, 12_000)];
    let explanation = of_node(&facts);
    assert_eq!(explanation.reason, Reason::ConsumerStuck);
    assert_eq!(
        explanation.sentence,
        "the consumer 127.0.0.1:50000 has read nothing for 12.0 s: it is at offset 400, 600 \
         records behind the end"
    );
}

fn complaint() -> ClientInvalidRequestStats {
    let peer = "127.0.0.1:50001".parse().unwrap();
    ClientInvalidRequestStats {
        peer,
        requests: 3,
        since: ago(9000),
        last: ago(10),
        reason: "bad crc".into(),
    }
}

#[test]
fn a_bad_client_is_named_with_its_last_mistake_and_forgotten_after_a_minute() {
    let mut facts = calm();
    facts.invalid_requests.push(complaint());
    let explanation = of_node(&facts);
    assert_eq!(explanation.reason, Reason::BadClient);
    assert!(
        explanation
            .sentence
            .ends_with("3 requests that the node rejected as invalid; the last: bad crc")
    );
    facts.invalid_requests[0].last = ago(61_000);
    assert_eq!(of_node(&facts).reason, Reason::Serving);
}

#[test]
fn a_start_says_what_is_read_and_a_fence_names_the_earlier_thread() {
    let mut facts = calm();
    facts.partitions[0].flush = (Wait::Recovery, ago(10));
    facts.partitions[0].status.reason = "5 of 9 bytes read".into();
    assert!(of_partition(&facts).sentence.ends_with("5 of 9 bytes read"));
    facts.partitions[0].flush = (Wait::Fence, ago(10));
    assert_eq!(of_partition(&facts).reason, Reason::Fenced);
}

#[test]
fn a_node_that_cannot_join_names_the_addresses_the_time_and_the_last_answer() {
    use duramen_api::control::Joining;
    let mut facts = calm();
    let response = "10.0.0.1:8400: the controller is slow".to_owned();
    let asks = vec!["10.0.0.1:8400".to_owned(), "10.0.0.2:8400".to_owned()];
    facts.joining =
        Some(Joining { asks, since: ago(90_000), answer: response, is_name_taken: false });
    let explanation = of_node(&facts);
    assert_eq!(
        (explanation.reason, explanation.since),
        (Reason::Joining, Some(Duration::from_secs(90)))
    );
    assert_eq!(explanation.subject, "node/controller/formation");
    assert_eq!(
        explanation.sentence,
        "it waits to join a cluster: it is contacting 10.0.0.1:8400, 10.0.0.2:8400; the last \
         response: 10.0.0.1:8400: the controller is slow"
    );
    assert!(
        explanation.advice.ends_with("duramen cluster status --addr 10.0.0.1:8400"),
        "{explanation:?}"
    );
    facts.joining = Some(Joining {
        asks: Vec::new(),
        since: ago(0),
        answer: "none yet".into(),
        is_name_taken: false,
    });
    let explanation = of_node(&facts);
    assert!(
        explanation.sentence.contains("it knows no node that it could contact"),
        "{explanation:?}"
    );
    assert!(explanation.advice.contains("--join"), "{explanation:?}");
}

#[test]
fn a_copy_says_what_it_lacks_of_its_source() {
    let mut facts = calm();
    assert!(!of_partition(&facts).sentence.contains("copy"));
    facts.partitions[0].status.source_end = Some(Offset(1041));
    let explanation = of_partition(&facts);
    assert_eq!(explanation.reason, Reason::Idle);
    assert!(explanation.sentence.ends_with("; it is a copy, and lacks 41 records of its source"));
}

#[test]
fn only_actors_supervisors_and_workers_are_explained() {
    let facts = calm();
    let actor = |path: &str| explain(&Subject::Actor(path.into()), &facts);
    assert_eq!(actor("node/frontends/grpc").unwrap().reason, Reason::Idle);
    assert_eq!(actor("node/partitions/log/0/log/flush").unwrap().reason, Reason::Idle);
    assert_eq!(actor("node/frontends").unwrap().reason, Reason::Serving);
    assert_eq!(actor("node/partitions/log/0"), Some(of_partition(&facts)));
    assert_eq!(actor("node/rafts"), None);
    assert_eq!(explain(&Subject::Partition("log/1".into()), &facts), None);
}

#[test]
fn the_manual_lists_every_code() {
    let codes: std::collections::BTreeSet<_> = Reason::ALL.iter().map(|r| r.code()).collect();
    let guide = include_str!("../../../../docs/operate/diagnose.md");
    let listed = codes.iter().all(|code| guide.contains(&format!("`{code}`")));
    assert!(listed, "docs/operate/diagnose.md lists them");
}

#[test]
fn a_failed_compaction_advises_releasing_a_quarantined_compactor() {
    use duramen_api::compaction::{CompactionState, CompactionStatus};
    let mut facts = calm();
    facts.partitions[0].compaction =
        Some(CompactionStatus { state: CompactionState::Failed, ..Default::default() });
    facts.tree.children.push(place("node/compactor", Kind::Actor, Vec::new()));
    assert!(of_partition(&facts).advice.contains("duramen topic compact log"));
    place_mut(&mut facts.tree, "node/compactor").state =
        State::Quarantined { reason: "it crashed".into(), since: Timestamp(940_000) };
    assert!(of_partition(&facts).advice.contains("duramen actor release node/compactor"));
}

#[test]
fn an_idle_follower_says_that_only_the_leader_knows_of_missing_replicas() {
    let mut facts = calm();
    for (role, has_note) in [(ReplicaRole::Leader, false), (ReplicaRole::Follower, true)] {
        facts.partitions[0].status.role = role;
        let idle = super::partition::explain_healthy(&facts.partitions[0], &facts);
        assert_eq!(idle.reason, Reason::Idle);
        assert_eq!(idle.sentence.contains("only the leader knows"), has_note);
    }
}

#[test]
fn a_failing_service_reports_the_time_since_its_first_failure() {
    let mut facts = calm();
    facts.partitions[0].service_failures =
        Some(FailureSeries { count: 3, since: ago(15_000), last: NOW, reason: "full".into() });
    let explanation = of_partition(&facts);
    assert_eq!(explanation.reason.code(), "service_failing");
    assert_eq!(explanation.since, Some(Duration::from_secs(15)));
}
