//! The journal and the pool of threads in a node: shared syncs, power cuts, failures, and a log that hangs.

use crate::harness::binary::{Binary, http, run, serve};
use duramen::log::disk::sim::{CrashMode, DiskCall, Fault};
use duramen::log::disk::{Disk, RealDisk, SimDisk};
use duramen::log::journal::JournalFiles;
use duramen::testing::{Cluster, LoadPlan, TestNode, block_on, until_ok};
use duramen_api::partition::{PartitionApi, PartitionState};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Offset, Record, Timestamp};
use duramen_ops::settings::ByteSize;
use duramen_sim::simulate;
use duramen_supervision::State;
use futures_util::future::join_all;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

pub const PARTITIONS: u32 = 12;

pub fn node_with_topic(disk: &SimDisk) -> TestNode {
    let builder = TestNode::builder().sim_disk(disk);
    with_topic(builder.settings(|it| it.log.journal_bytes = ByteSize(1 << 20)).start())
}

fn with_topic(node: TestNode) -> TestNode {
    let name = "busy".into();
    let partitions = PARTITIONS;
    let asked = pb::CreateTopicRequest { name, partitions, replication_factor: 1, settings: None };
    let url = format!("http://{}", node.rpc_addr());
    block_on(async {
        pb::admin_client::AdminClient::connect(url).await.unwrap().create_topic(asked).await
    })
    .unwrap();
    all_serve(&node);
    node
}

fn all_serve(node: &TestNode) {
    node.until("all partitions serve", |node| {
        (0..PARTITIONS).all(|n| {
            node.partitions().get("busy", n).is_some_and(|handle| {
                let is_readable = block_on(handle.read_records(Offset(0), 1, 1)).is_ok();
                handle.describe().state == PartitionState::Serving && is_readable
            })
        })
    });
}

pub fn record(round: u64) -> Vec<Record> {
    vec![Record::of_value(format!("{round:4000}").into_bytes(), Timestamp(1))]
}

/// One record for each partition, all at once.
pub fn append_to_all(node: &TestNode, round: u64) {
    let propose = |n| node.partition("busy", n).propose_records(record(round)).unwrap();
    for ack in block_on(join_all((0..PARTITIONS).map(propose))) {
        assert_eq!(ack.unwrap().base_offset, Offset(round));
    }
}

pub fn assert_all_have(node: &TestNode, rounds: u64) {
    all_serve(node);
    for n in 0..PARTITIONS {
        assert_eq!(node.partition("busy", n).high_watermark(), Offset(rounds), "partition {n}");
        let last = block_on(node.partition("busy", n).read_records(Offset(rounds - 1), 1, 1 << 20));
        assert_eq!(last.unwrap()[0].1.value, record(rounds - 1)[0].value);
    }
}

fn metric(node: &TestNode, name: &str) -> u64 {
    let (_, text) = http(&node.http_addr().to_string(), "GET", "/metrics", "");
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap().parse().unwrap()
}

/// Appends until `holds`, and returns the number of rounds.
pub fn append_until(node: &TestNode, mut rounds: u64, what: &str, holds: impl Fn() -> bool) -> u64 {
    node.until(what, |node| {
        append_to_all(node, rounds);
        rounds += 1;
        holds()
    });
    rounds
}

#[test]
fn busy_partitions_share_syncs_and_lose_nothing_in_a_power_cut() {
    let mut node = node_with_topic(&SimDisk::new());
    let is_reused = || metric(&node, "duramen_journal_reused_files_total") >= 2;
    let mut rounds = append_until(&node, 0, "files are reused", is_reused);
    let syncs = metric(&node, "duramen_journal_syncs_total");
    assert!(metric(&node, "duramen_journal_appends_total") > syncs);
    assert!(node.recorder("journal/rounds").reading().handled > 0);
    // Housekeeping can sync all segments just before a cut.
    for cut in 0.. {
        assert!(cut < 10, "no entry came from the journal");
        let is_needed = || metric(&node, "duramen_journal_logs") > 6;
        rounds = append_until(&node, rounds, "logs need the journal", is_needed);
        node = node.power_cut(CrashMode::Lost).start();
        assert_all_have(&node, rounds);
        if metric(&node, "duramen_journal_replayed_entries_total") > 0 {
            break;
        }
    }

    append_to_all(&node, rounds);
    let stopped = node.stop();
    stopped.assert_nothing_left();
    let node = stopped.start();
    assert_all_have(&node, rounds + 1);
    assert_eq!(metric(&node, "duramen_journal_replayed_entries_total"), 0);
}

#[test]
fn one_busy_partition_never_meets_the_journal() {
    let node = TestNode::builder().sim_disk(&SimDisk::new()).start();
    for round in 0..20 {
        let propose = |_| node.log().propose_records(record(round)).unwrap();
        assert!(block_on(join_all((0..8).map(propose))).iter().all(Result::is_ok));
    }
    assert_eq!(node.sim_disk().calls_on(DiskCall::Create, "0.journal"), 0);
}

#[test]
fn appends_of_the_bypass_size_are_written_once_and_survive_a_power_cut() {
    simulate(|| {
        let builder = TestNode::builder().sim_disk(&SimDisk::new());
        let builder = builder.settings(|it| it.log.journal_bypass_bytes = ByteSize(6_000));
        let node = with_topic(builder.start());
        let rounds = 10;
        for round in (0..rounds).step_by(2) {
            let records = [record(round), record(round + 1)].concat();
            let propose = |n| node.partition("busy", n).propose_records(records.clone()).unwrap();
            assert!(block_on(join_all((0..PARTITIONS).map(propose))).iter().all(Result::is_ok));
        }
        assert_eq!(metric(&node, "duramen_journal_appends_total"), 0);
        let segment = node.data_dir().join(format!("partitions/busy/0/{:020}.store", 0));
        let segment_bytes = node.sim_disk().open(&segment).unwrap().len().unwrap();
        assert!(segment_bytes < 45_000, "zeros have extended the segment to {segment_bytes} bytes");

        let is_used = || metric(&node, "duramen_journal_appends_total") > 0;
        let rounds = append_until(&node, rounds, "smaller appends use the journal", is_used);
        assert_all_have(&node.power_cut(CrashMode::Lost).start(), rounds);
    });
}

#[test]
fn after_a_failed_sync_of_the_journal_partitions_go_on_and_explain_says_so() {
    let disk = SimDisk::new();
    let node = node_with_topic(&disk);
    disk.fail(Fault::nth(DiskCall::Sync, 2).on("0.journal"));
    let has_failed = || metric(&node, "duramen_journal_unusable") == 1;
    let rounds = append_until(&node, 0, "the journal fails", has_failed);
    append_to_all(&node, rounds);
    assert_eq!(disk.calls_on(DiskCall::Sync, "0.journal"), 2, "a failed sync is never repeated");
    let explain = ["explain", "node", "--addr", &node.rpc_addr().to_string()];
    let explained = String::from_utf8(run(&explain, b"").stdout).unwrap();
    assert!(explained.contains("the journal has failed"), "{explained}");
    assert_all_have(&node.power_cut(CrashMode::Torn).start(), rounds + 1);
}

#[test]
fn a_log_that_hangs_holds_up_only_itself() {
    simulate(|| {
        let disk = SimDisk::new();
        let node = node_with_topic(&disk);
        let (entered, has_entered) = channel();
        let (release, released) = channel::<()>();
        let released = parking_lot::Mutex::new(released);
        disk.set_sync_hook(Some(Arc::new(move |path| {
            if path.parent().is_some_and(|directory| directory.ends_with("log/0")) {
                let _ = (entered.send(()), released.lock().recv());
            }
        })));
        let held = node.log().propose_records(record(0)).unwrap();
        has_entered.recv().unwrap();
        // This one sleeps without having said that it may block.
        let delay = duramen_observe::MessageFault::Delay(Duration::from_secs(3));
        node.on_message("busy/0/log/flush", "Write", 1, delay);
        let late = node.partition("busy", 0).propose_records(record(0)).unwrap();
        node.await_message("busy/0/log/flush", "Write", duramen_observe::Outcome::Handling);
        let propose = |n| node.partition("busy", n).propose_records(record(0)).unwrap();
        assert!(block_on(join_all((1..PARTITIONS).map(propose))).iter().all(Result::is_ok));
        assert_eq!(node.partition("busy", 0).high_watermark(), Offset(0), "the others were first");
        drop(release);
        block_on(held).and(block_on(late)).unwrap();
    });
}

#[test]
fn a_log_prepares_no_spare_segment_while_other_appends_wait_for_the_disk() {
    simulate(|| {
        let disk = SimDisk::new();
        let builder = TestNode::builder().sim_disk(&disk).settings(|it| {
            it.log.record_bytes_max = ByteSize(2 << 20);
            it.log.batch_bytes_max = ByteSize(3 << 20);
            it.log.segment_bytes_max = ByteSize(4 << 20);
        });
        let node = with_topic(builder.start());
        let append = |bytes| {
            let records = vec![Record::of_value(vec![7_u8; bytes], Timestamp(1))];
            block_on(node.partition("busy", 1).propose_records(records).unwrap()).unwrap();
        };
        let has_spare = || disk.calls_on(DiskCall::Create, "spare.store") > 0;

        let delay = duramen_observe::MessageFault::Delay(Duration::from_secs(3));
        node.on_message("busy/0/log/flush", "Write", 1, delay);
        let late = node.partition("busy", 0).propose_records(record(0)).unwrap();
        node.await_message("busy/0/log/flush", "Write", duramen_observe::Outcome::Handling);
        append(1 << 20);
        block_on(late).unwrap();
        assert!(!has_spare());

        append(300 << 10);
        node.until("the idle node prepares a spare segment", |_| has_spare());
    });
}

#[test]
fn panics_in_the_journal_are_reported_and_take_only_the_journal_out_of_service() {
    let disk = SimDisk::new();
    let node = node_with_topic(&disk);
    disk.set_sync_hook(Some(Arc::new(|path| {
        assert!(path.extension().is_none_or(|kind| kind != "journal"), "injected into a round");
    })));
    let is_out = || matches!(node.place("node/journal").state, State::Quarantined { .. });
    let rounds = append_until(&node, 0, "the journal is out of service", is_out);
    let exit = node.last_exit("node/journal").unwrap().to_string();
    assert!(exit.contains("injected into a round"), "{exit}");
    let reports = ["crash", "list", "--data-dir", node.data_dir().to_str().unwrap()];
    node.until("there is a crash report", |_| {
        String::from_utf8(run(&reports, b"").stdout).unwrap().contains("journal")
    });
    append_to_all(&node, rounds);

    disk.set_sync_hook(None);
    block_on(node.tree().release(&node.path("node/journal"))).unwrap();
    let before = metric(&node, "duramen_journal_syncs_total");
    let is_used = || metric(&node, "duramen_journal_syncs_total") > before;
    let rounds = append_until(&node, rounds + 1, "the journal is used again", is_used);
    assert_all_have(&node.power_cut(CrashMode::Lost).start(), rounds);
}

#[test]
fn a_quiet_node_erases_its_journal_and_loses_nothing_in_a_power_cut() {
    simulate(|| {
        let builder = TestNode::builder().sim_disk(&SimDisk::new()).settings(|it| {
            it.log.journal_bytes = ByteSize(1 << 20);
            it.log.journal_age_max = Duration::from_secs(1);
        });
        let node = with_topic(builder.start());
        let mut rounds = 0;
        for _ in 0..2 {
            let before = metric(&node, "duramen_journal_appends_total");
            let is_used = || metric(&node, "duramen_journal_appends_total") > before;
            rounds = append_until(&node, rounds, "the journal is used", is_used);
            node.until("its files are erased", |node| {
                node.sim_disk().list(&node.data_dir().join("journal")).unwrap().is_empty()
            });
        }
        assert_all_have(&node.power_cut(CrashMode::Lost).start(), rounds);
    });
}

#[test]
fn a_file_stays_for_a_partition_that_is_out_of_service_and_explain_says_so() {
    let builder = TestNode::builder().settings(|it| it.log.journal_bytes = ByteSize(16 << 20));
    let node = with_topic(builder.start());
    append_until(&node, 0, "each partition has a copy", || {
        let files = JournalFiles::read(&RealDisk, node.data_dir());
        files.is_ok_and(|files| files.logs().count() >= PARTITIONS as usize)
    });
    let stopped = node.crash();
    let home = stopped.data_dir();
    std::fs::write(home.join("partitions/busy/3/cuts"), "damaged").unwrap();
    let mut command = serve(home, &[]);
    command.env("DURAMEN_LOG_JOURNAL_AGE_MAX", "1s").stderr(Stdio::null());
    let node = Binary::start_unsettled_as(home, &mut command);
    let ask = |words: &[&str]| {
        String::from_utf8(run(&[words, &["--addr", &node.rpc]].concat(), b"").stdout).unwrap()
    };
    for subject in [&["explain", "node"][..], &["explain", "partition", "busy/3"]] {
        until_ok("explain names the partition", || {
            let text = ask(subject);
            if text.contains("journal_age_max, because busy/3") { Ok(()) } else { Err(text) }
        });
    }
    let files = || std::fs::read_dir(home.join("journal")).unwrap().count();
    assert!(files() > 0);
    until_ok("the topic is deleted", || {
        let output = run(&["topic", "delete", "busy", "--yes", "--addr", &node.rpc], b"");
        if output.status.success() { Ok(()) } else { Err(output) }
    });
    until_ok("the file is erased", || if files() == 0 { Ok(()) } else { Err("it is there") });
}

/// Appends until a crash would leave records only in the journal, and returns the number of rounds.
fn append_to_tails(node: &TestNode) -> u64 {
    let has_tail = || {
        let size = metric(node, "duramen_memory_used_bytes{pool=\"entries\"}");
        size > 0 && metric(node, "duramen_journal_logs") == u64::from(PARTITIONS)
    };
    append_until(node, 0, "the logs keep entries in memory", has_tail)
}

#[test]
fn a_log_that_panics_takes_its_tail_from_the_journal_and_idle_logs_write_theirs() {
    simulate(|| {
        let node = node_with_topic(&SimDisk::new());
        let rounds = append_to_tails(&node);
        let panic = duramen_observe::MessageFault::Panic("injected".into());
        node.on_message("busy/0/log/flush", "Write", 1, panic);
        block_on(node.partition("busy", 0).propose_records(record(rounds)).unwrap()).unwrap_err();
        node.until("the log is opened again", |node| {
            metric(node, "duramen_journal_replayed_entries_total") > 0
        });
        assert_all_have(&node, rounds);
        node.until("no tail is left", |node| {
            metric(node, "duramen_memory_used_bytes{pool=\"entries\"}") == 0
        });
    });
}

#[test]
fn only_a_single_node_starts_after_a_crash_and_the_deletion_of_its_journal() {
    for nodes in [1, 3] {
        let mut cluster = Cluster::start(nodes);
        let loads = ["one", "two"].map(|topic| {
            cluster.create_topic(topic, 1, nodes as u32);
            cluster.load(topic, LoadPlan { producers: 2, consumers: 0, ..LoadPlan::default() })
        });
        let marker = cluster.node(1).data_dir().join("NEEDS_JOURNAL");
        cluster.until("the first node needs its journal", |_| marker.exists());
        drop(loads);
        cluster.crash(1);
        let stopped = cluster.stopped(1);
        let home = stopped.data_dir().to_str().unwrap();
        let dump = run(&["segment", "dump", home], b"");
        assert!(String::from_utf8_lossy(&dump.stderr).contains("only in the node's journal"));
        std::fs::remove_file(stopped.data_dir().join("JOURNAL")).unwrap();
        let _missing = std::fs::remove_dir_all(stopped.data_dir().join("journal"));
        assert!(!run(&["segment", "verify", home], b"").status.success());
        let dry_run = run(&["serve", "--dry-run", "--data-dir", home], b"");
        let printed = String::from_utf8_lossy(&dry_run.stderr);
        assert!(printed.contains("deleted after an unclean stop"), "{printed}");
        assert_eq!(dry_run.status.success(), nodes == 1, "{printed}");
        match stopped.try_start() {
            Ok(_) => assert_eq!(nodes, 1),
            Err(error) => {
                assert!(nodes > 1 && error.to_string().contains("deleted after an unclean stop"));
            }
        }
    }
}
