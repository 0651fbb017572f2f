#![allow(clippy::disallowed_methods, reason = "tests look at real files")]

use super::*;
use duramen_api::partition::{PartitionApi, ProduceError};
use duramen_log::disk::sim::{CrashMode, DiskCall, Errno, Fault as DiskFault, SimDisk};
use duramen_model::{Record, Timestamp};
use duramen_observe::{MessageFault, Outcome};
use duramen_supervision::{Fault, Load as Bound, State};
use std::time::Duration;

const LOG: &str = "log/0/log";
const RAFT: &str = "log/0/raft";

fn small() -> LoadPlan {
    LoadPlan { producers: 4, consumers: 2, ..LoadPlan::default() }
}

#[test]
fn a_node_that_stopped_in_order_left_nothing_behind_and_starts_again() {
    let node = TestNode::start();
    let load = node.load(small());
    load.await_acknowledged(50);
    load.finish().assert_kept();
    let before = node.values().unwrap();
    let stopped = node.stop();
    stopped.assert_nothing_left();
    let node = stopped.start();
    assert!(node.values().unwrap() == before);
    node.stop().assert_nothing_left();
}

#[test]
fn handles_and_files_of_a_stopped_node_are_reported_as_leaks() {
    let node = TestNode::builder().patience(Duration::from_millis(1500)).start();
    node.append("one").unwrap();
    let handle = node.log().clone();
    let store = node.data_dir().join("partitions/log/0/00000000000000000000.store");
    let file = std::fs::File::open(store).unwrap();
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let stopped = node.stop();
    let leaks = stopped.leaks();
    let has = |is: fn(&Leak) -> bool| leaks.iter().any(is);
    assert!(
        has(|leak| matches!(leak, Leak::Actor { path } if path.ends_with("raft"))),
        "{leaks:?}"
    );
    assert!(has(|leak| matches!(leak, Leak::Part { .. })), "{leaks:?}");
    assert!(has(|leak| matches!(leak, Leak::File { .. })), "{leaks:?}");
    assert!(!has(|leak| matches!(leak, Leak::Socket { .. })), "a socket of somebody else");
    assert!(!has(|leak| matches!(leak, Leak::Threads { .. })), "{leaks:?}");
    drop((handle, file, socket));
    stopped.assert_nothing_left();
}

#[test]
fn a_running_nodes_threads_and_sockets_are_seen() {
    let node = TestNode::start();
    let _client = std::net::TcpStream::connect(node.http_addr()).unwrap();
    let remains = node.leak_checker();
    node.until("the connection is accepted", |_| {
        let leaks = remains.find_leaks();
        let http = node.http_addr().port();
        let rpc = node.rpc_addr().port();
        [
            Leak::Threads { count: 1 },
            Leak::Socket { port: http, listens: true },
            Leak::Socket { port: http, listens: false },
            Leak::Socket { port: rpc, listens: true },
        ]
        .iter()
        .all(|expected| leaks.contains(expected))
            && leaks.iter().any(|leak| matches!(leak, Leak::Mapping { .. }))
    });
}

#[test]
fn a_crash_loses_nothing_acknowledged_and_closes_nothing_in_order() {
    let node = TestNode::start();
    let load = node.load(small());
    load.await_acknowledged(30);
    let ledger = load.finish();
    let stopped = node.crash();
    stopped.assert_nothing_left();
    assert!(!was_closed(&stopped), "a process that is killed closes nothing");
    let node = stopped.start();
    assert_eq!(node.values().unwrap().len() as u64, ledger.stored());
    assert!(was_closed(&node.stop()), "a stop in order does");
}

/// Returns whether the log was closed cleanly, by running recovery on a copy of its files.
fn was_closed(stopped: &Stopped) -> bool {
    use duramen_log::disk::RealDisk;
    use duramen_log::{Log, LogOptions};
    use duramen_model::SystemClock;
    use std::sync::Arc;
    let copy = tempfile::tempdir().unwrap();
    for file in std::fs::read_dir(stopped.data_dir().join("partitions/log/0")).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), copy.path().join(file.file_name())).unwrap();
    }
    let disk = Arc::new(RealDisk);
    let clock = Arc::new(SystemClock::new());
    let options = LogOptions::default();
    let mut progress = |_, _| {};
    let (_, recovered) = Log::open(disk, clock, copy.path(), options, &mut progress).unwrap();
    recovered.clean
}

#[test]
fn queue_shards_and_group_coordinators_answer_the_first_request_after_a_restart() {
    use duramen_client::wire::pb::duramen::v1 as pb;
    let mut cluster = Cluster::start(1);
    let namespace = pb::CreateNamespaceRequest { name: "jobs".into(), shards: 2 };
    block_on(cluster.client(1).queue().create_namespace(namespace)).unwrap();
    let position = pb::PartitionPosition { topic: "log".into(), partition: 0, offset: Some(0) };
    let mut groups = cluster.client(1).groups();
    until_ok("the group exists", || block_on(groups.commit("billing", vec![position.clone()])));
    cluster.crash(1);
    cluster.restart(1);
    let client = cluster.client(1);
    let request = pb::DescribeQueuesRequest { namespace: "jobs".into() };
    let shards = block_on(client.queue().describe_queues(request)).unwrap().shards;
    assert!(shards.len() == 2 && shards.iter().all(|shard| shard.error.is_empty()), "{shards:?}");
    block_on(client.groups().describe("billing")).unwrap();
}

#[test]
fn a_power_cut_leaves_what_was_acknowledged() {
    for (seed, mode) in [(1, CrashMode::Lost), (2, CrashMode::Torn)] {
        let disk = SimDisk::new();
        let node = TestNode::builder().sim_disk(&disk).seed(seed).start();
        for number in 0..20 {
            node.append(format!("{number}")).unwrap();
        }
        let stopped = node.power_cut(mode);
        stopped.assert_nothing_left();
        let node = stopped.start();
        assert_eq!(node.values().unwrap().len(), 20, "seed {seed}, {mode:?}");
    }
}

#[test]
fn a_fault_hits_the_nth_message_of_a_type_and_is_recorded() {
    let node = TestNode::start();
    node.append("first").unwrap();
    node.on_message(RAFT, "Propose", 2, MessageFault::Panic("planned".into()));
    node.append("second").unwrap();
    let mark = node.mark();
    let died = node.append("third").unwrap_err();
    assert!(matches!(died, ProduceError::Unknown { .. }), "{died:?}");
    node.await_event_after(mark, RAFT, What::Exited);
    node.await_message(RAFT, "Propose", Outcome::Panicked);
    node.await_event_after(mark, RAFT, What::Started);
    node.assert_order(mark, &[(RAFT, What::Exited), (LOG, What::Started), (RAFT, What::Started)]);
    let exit = node.last_exit(RAFT).unwrap().to_string();
    assert!(exit.contains("planned"), "{exit}");
    node.ready();

    node.on_message(RAFT, "Propose", 1, MessageFault::Drop);
    let dropped = node.append("dropped").unwrap_err();
    assert!(matches!(dropped, ProduceError::Unknown { .. }), "{dropped:?}");
    node.await_message(RAFT, "Propose", Outcome::Dropped);
    node.on_message(RAFT, "Propose", 1, MessageFault::Delay(Duration::from_millis(20)));
    node.append("delayed").unwrap();
    let slow = node.await_message(RAFT, "Propose", Outcome::Done);
    assert_eq!(slow.message, "Propose");
    assert_eq!(node.values().unwrap().len(), 3);
}

#[test]
fn an_order_of_events_that_did_not_happen_is_refused() {
    let node = TestNode::start();
    let mark = node.inject(LOG, Fault::Exit);
    node.await_event_after(mark, RAFT, What::Started);
    let wrong = [(RAFT, What::Started), (LOG, What::Exited)];
    let node = std::panic::AssertUnwindSafe(node);
    let refused = std::panic::catch_unwind(|| node.assert_order(mark, &wrong));
    let text = refused.unwrap_err().downcast::<String>().unwrap();
    assert!(text.contains("event 2 of 2") && text.contains("exited"), "{text}");
    assert_eq!(node.restarts_after(mark, RAFT), 1);
}

#[test]
fn a_full_actor_refuses_with_nothing_done_and_takes_requests_again_afterwards() {
    let node = TestNode::start();
    for what in [Bound::Messages, Bound::Bytes] {
        // The limit on bytes counts only while a request is in progress.
        node.inject(RAFT, Fault::Fill { what, time: Duration::from_secs(1) });
        let refused = node.until_some("a request is refused", |node| node.append("x").err());
        assert!(matches!(refused, ProduceError::Overloaded { .. }), "{refused:?}");
        node.until("requests are taken again", |node| node.append("y").is_ok());
    }
    node.inject(RAFT, Fault::Fill { what: Bound::Mailbox, time: Duration::from_secs(1) });
    let refused = node.until_some("a burst is refused", |node| {
        use duramen_api::partition::PartitionApi;
        use duramen_model::{Record, Timestamp};
        let record = || vec![Record::of_value("z", Timestamp(1))];
        (0..20).find_map(|_| node.log().propose_records(record()).err())
    });
    assert!(matches!(refused, ProduceError::Overloaded { .. }), "{refused:?}");
    assert!(refused.to_string().contains("messages"), "{refused}");
}

#[test]
fn a_hang_is_found_and_its_thread_replaced() {
    let settings = |settings: &mut duramen_ops::settings::Settings| {
        settings.supervision.hang_after = Duration::from_secs(1);
    };
    let node = TestNode::builder().settings(settings).start();
    let mark = node.inject(RAFT, Fault::Hang(Duration::from_secs(4)));
    node.await_event_after(mark, RAFT, What::Abandoned);
    node.until("the partition serves on another thread", |node| node.append("x").is_ok());
    assert_eq!(node.place(RAFT).state, State::Running);
    // The hung thread is reported as leaked by this node until the thread wakes up.
    node.stop().assert_nothing_left();
}

/// `crash` must wait for the node's threads, so that none of them still runs after a restart. The test crashes the node
/// while a pool thread is sleeping inside a write.
#[test]
fn a_crash_returns_when_the_threads_of_the_node_are_gone() {
    const FLUSH: &str = "log/0/log/flush";
    let node = TestNode::start();
    node.append("kept").unwrap();
    node.on_message(FLUSH, "Write", 1, MessageFault::Delay(Duration::from_millis(500)));
    let record = Record::of_value("in hand", Timestamp(0));
    let pending = node.log().propose_records(vec![record]).unwrap();
    node.await_message(FLUSH, "Write", Outcome::Handling);
    drop(pending);
    let stopped = node.crash();
    assert_eq!(stopped.leak_checker.threads(), []);
    let node = stopped.start();
    assert_eq!(node.values().unwrap()[0], b"kept");
}

#[test]
fn a_failing_disk_quarantines_the_partition() {
    let disk = SimDisk::new();
    let node = TestNode::builder().sim_disk(&disk).start();
    node.append("safe").unwrap();
    node.sim_disk().fail(DiskFault::every(DiskCall::Sync).with(Errno::Io));
    node.append("unsafe").unwrap_err();
    node.await_event("partitions/log/0", What::Quarantined);
    assert_eq!(node.values().unwrap(), [b"safe"]);
    node.stop().assert_nothing_left();
}

#[test]
fn a_failure_prints_the_seed_and_the_messages_of_all_nodes_in_the_order_of_sending() {
    let first = TestNode::builder().seed(41).start();
    let second = TestNode::builder().seed(42).start();
    for value in ["a", "b", "c"] {
        first.append(value).unwrap();
        second.append(value).unwrap();
    }
    let _past = first.stop();
    let printed = super::failure_output::format_merged_messages();
    assert!(
        printed.contains("node 1: seed 41") && printed.contains("DURAMEN_SEED=42"),
        "{printed}"
    );
    let proposals: Vec<&str> =
        printed.lines().filter(|line| line.contains("partitions/log/0/raft Propose ")).collect();
    let nodes: Vec<bool> = proposals.iter().map(|line| line.contains(" node 1 ")).collect();
    assert_eq!(nodes, [true, false, true, false, true, false], "{printed}");
    let id = |line: &&str| line.split_whitespace().next().unwrap().parse::<u64>().unwrap();
    assert!(proposals.is_sorted_by_key(id), "{printed}");
}

#[test]
fn a_test_that_panics_prints_it_all() {
    let alone = ["testing::tests::fails_on_purpose", "--exact", "--ignored", "--nocapture"];
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    let output = command.args(alone).env(SEED_VARIABLE, "77").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && printed.contains("on purpose"), "{printed}");
    for part in ["node 1: seed 77", "node 2: seed 77", " node 2 node/partitions/log/0/raft Propose"]
    {
        assert_eq!(printed.matches(part).count(), 1, "{part}: {printed}");
    }
}

#[test]
#[ignore = "run by the test above, to fail in a process of its own"]
fn fails_on_purpose() {
    let _first = TestNode::start();
    let second = TestNode::start();
    second.append("one").unwrap();
    panic!("on purpose");
}

#[test]
fn what_a_wait_in_vain_has_seen_is_in_its_text() {
    let node = TestNode::builder().patience(Duration::from_millis(50)).start();
    let node = std::panic::AssertUnwindSafe(node);
    let vain = std::panic::catch_unwind(|| node.until("pigs fly", |_| false));
    let text = vain.unwrap_err().downcast::<String>().unwrap();
    for part in ["pigs fly", "node/partitions/log/0/raft: running", "seed ", "started"] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn the_same_seed_gives_the_same_numbers() {
    let draw = |seed| {
        let mut chance = Chance::new(seed);
        (0..50).map(|_| chance.below(10)).collect::<Vec<_>>()
    };
    assert_eq!(draw(7), draw(7));
    assert_ne!(draw(7), draw(8));
    assert!(draw(7).iter().all(|number| *number < 10));
}
