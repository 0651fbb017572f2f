// What happens in the cluster between the cut of a backup and its end.

use super::{append, create, create_around, create_compacted, source, try_create, values};
use crate::frontends::kafka::Client as Kafka;
use crate::frontends::kafka_transactions::Producer;
use duramen::log::disk::SimDisk;
use duramen::testing::{Cluster, block_on, until, until_ok};
use duramen_api::partition::PartitionApi;
use duramen_backup::{self as backup, ProgressReporter};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::Command;
use duramen_model::{Offset, Record, Timestamp, TopicName};
use duramen_sim::simulate;
use duramen_store::Store;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

fn step(step: pb::HoldStep) -> pb::HoldRequest {
    pb::HoldRequest { step: step.into(), ..Default::default() }
}

#[test]
fn records_that_are_replaced_or_deleted_after_the_cut_are_in_the_backup() {
    let cluster = Cluster::start(1);
    let (store, _) = Store::in_memory();
    create_compacted(&cluster, "state");
    append(&cluster, "state", &["old"]);
    append(&cluster, "log", &["a", "b", "c"]);
    let state = cluster.node(1).partition("state", 0);
    let log = cluster.node(1).partition("log", 0);
    let (held, _) = create_around(&store, &source(&cluster), || {
        append(&cluster, "state", &["new"]);
        block_on(cluster.admin(1).compact_topic(pb::CompactTopicRequest { name: "state".into() }))
            .unwrap();
        until("the pass waits", || state.compaction().unwrap().reason.contains("a backup"));
        let name = TopicName::new("log").unwrap();
        let before = [(0, Offset(2))].into();
        block_on(cluster.node(1).cluster().control.change(Command::DeleteRecords { name, before }))
            .unwrap();
        until("clients no longer see them", || log.start_offset() == Offset(2));
    });
    assert_eq!(values(&store, &held, "state"), ["old"]);
    assert_eq!(values(&store, &held, "log"), ["a", "b", "c"]);
    until("the pass runs after the hold", || state.compaction().unwrap().reclaimed_records == 1);
    let later = create(&store, &cluster);
    assert_eq!(values(&store, &later, "state"), ["new"]);
    assert_eq!(values(&store, &later, "log"), ["c"]);
}

#[test]
fn a_key_whose_tombstone_has_expired_since_the_last_backup_is_not_in_the_next() {
    let cluster = Cluster::start(1);
    let (store, _) = Store::in_memory();
    create_compacted(&cluster, "state");
    append(&cluster, "state", &["deleted", "kept"]);
    create(&store, &cluster);
    let state = cluster.node(1).partition("state", 0);
    let record = |key: &'static str, value: Option<&'static str>| Record {
        key: Some(key.as_bytes().to_vec().into()),
        value: value.map(|value| value.as_bytes().to_vec().into()),
        ..Record::of_value(Vec::new(), Timestamp(0))
    };
    let records = vec![record("0", None), record("2", Some("last"))];
    state.propose_records(records).and_then(block_on).unwrap();
    until("the value and its tombstone are gone", || {
        let request = pb::CompactTopicRequest { name: "state".into() };
        block_on(cluster.admin(1).compact_topic(request)).unwrap();
        state.compaction().unwrap().reclaimed_records == 2
    });
    assert_eq!(values(&store, &create(&store, &cluster), "state"), ["kept", "last"]);
}

#[test]
fn an_open_transaction_is_left_out_whenever_it_commits_and_a_pause_ends_by_itself() {
    let cluster = Cluster::start(1);
    let (store, _) = Store::in_memory();
    let address = cluster.node(1).kafka_addr();
    let producer = Producer::start(address, "a", 600_000);
    let kafka = &mut block_on(Kafka::connect(address));
    append(&cluster, "log", &["before"]);
    producer.send(kafka, "log", 0, "open").unwrap();
    append(&cluster, "log", &["after"]);
    assert_eq!(values(&store, &create(&store, &cluster), "log"), ["before", "after"]);
    let mut next = producer;
    let (cut, _) =
        create_around(&store, &source(&cluster), || next = producer.end(kafka, true).unwrap());
    assert_eq!(values(&store, &cut, "log"), ["before", "after"]);
    assert_eq!(values(&store, &create(&store, &cluster), "log"), ["before", "open", "after"]);

    next.send(kafka, "log", 0, "waits").unwrap();
    let mut hold = block_on(cluster.admin(1).hold()).unwrap();
    until("commits are paused", || {
        block_on(hold.step(step(pb::HoldStep::Pause))).unwrap().again.is_empty()
    });
    until_ok("the commit succeeds", || next.end(kafka, true));
    let resumed = block_on(hold.step(step(pb::HoldStep::Resume))).unwrap();
    assert!(resumed.again.contains("two seconds"), "the commit has not waited: {resumed:?}");
}

#[test]
fn a_backup_goes_on_through_a_change_of_leaders_and_starts_over_without_a_dead_node() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        let (store, _) = Store::in_memory();
        cluster.create_topic("t", 1, 3);
        append(&cluster, "t", &["a"]);
        let first = cluster.leader_of("t", 0);
        let (moved, notes) = create_around(&store, &source(&cluster), || {
            let request = pb::TransferLeaderRequest { topic: "t".into(), ..Default::default() };
            until_ok("it is asked for", || {
                block_on(cluster.admin(first).transfer_leader(request.clone()))
            });
            cluster.until("another node leads", |cluster| cluster.leader_of("t", 0) != first);
            append(&cluster, "t", &["b"]);
        });
        assert_eq!((values(&store, &moved, "t"), &*notes), (vec!["a".into()], ""));
        cluster.until_healthy();
        let (again, notes) = create_around(&store, &source(&cluster), || {
            cluster.crash(cluster.leader_of("t", 0));
            append(&cluster, "t", &["c"]);
        });
        assert!(notes.contains("starts over") && notes.contains("without a node"), "{notes}");
        assert_eq!(values(&store, &again, "t"), ["a", "b", "c"]);
    });
}

#[test]
fn a_backup_that_starts_over_counts_as_newer_than_one_that_was_made_meanwhile() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        let (store, _) = Store::in_memory();
        cluster.create_topic("t", 1, 3);
        append(&cluster, "t", &["a"]);
        let source = source(&cluster);
        let (late, notes) = create_around(&store, &source, || {
            block_on(backup::create(&store, &source, &ProgressReporter::default())).unwrap();
            cluster.crash(cluster.leader_of("t", 0));
            append(&cluster, "t", &["b"]);
        });
        assert!(notes.contains("starts over"), "{notes}");
        assert_eq!(values(&store, &late, "t"), ["a", "b"]);
        assert_eq!(block_on(backup::open(&store, None)).unwrap().name, late.name);
    });
}

#[test]
fn a_stuck_commit_and_a_missing_leader_are_named_before_any_commit_is_paused() {
    simulate(|| {
        let cluster = Cluster::start(1);
        let (store, _) = Store::in_memory();
        let node = cluster.node(1);
        let source = source(&cluster);
        let meter = ProgressReporter::default();
        cluster.create_topic("down", 1, 1);
        let producer = Producer::start(node.kafka_addr(), "stuck", 600_000);
        let kafka = &mut block_on(Kafka::connect(node.kafka_addr()));
        until_ok("it is sent", || producer.send(kafka, "down", 0, "x"));
        block_on(node.tree().remove(&node.path("partitions/down/0"))).unwrap();
        producer.end(kafka, true).unwrap_err();
        let mut creating = pin!(backup::create(&store, &source, &meter));
        let note = block_on(poll_fn(|context| {
            assert!(creating.as_mut().poll(context).is_pending());
            meter.take_warnings().pop().map_or(Poll::Pending, Poll::Ready)
        }));
        // A pause that runs out names neither.
        assert!(note.contains("no leader responds for down/0"), "{note}");
        assert!(
            note.contains("transaction stuck is stuck") && note.contains("partition down/0"),
            "{note}"
        );
        block_on(cluster.admin(1).delete_topic(pb::DeleteTopicRequest { name: "down".into() }))
            .unwrap();
        block_on(creating).unwrap();
    });
}

#[test]
fn a_leader_whose_disk_is_short_is_held_until_half_of_its_room_is_used() {
    simulate(|| {
        let mut cluster = Cluster::start_with(0, |_| {});
        let disk = SimDisk::new();
        cluster.admit(cluster.builder().sim_disk(&disk).start());
        cluster.until_healthy();
        append(&cluster, "log", &["a"]);
        let reserve_bytes = cluster.node(1).settings().log.reserve_free_bytes.bytes();
        let leave_free =
            |percent: u64| disk.set_capacity(disk.used_bytes() + reserve_bytes * percent / 100);
        let store = Store::in_memory().0;
        leave_free(160);
        assert_eq!(values(&store, &create(&store, &cluster), "log"), ["a"]);

        leave_free(160);
        let mut hold = block_on(cluster.admin(1).hold()).unwrap();
        block_on(hold.step(step(pb::HoldStep::Check))).unwrap();
        leave_free(140);
        block_on(hold.step(step(pb::HoldStep::Check))).unwrap();
        leave_free(120);
        assert!(block_on(hold.step(step(pb::HoldStep::Check))).is_err());

        leave_free(50);
        let mut hold = block_on(cluster.admin(1).hold()).unwrap();
        assert!(block_on(hold.step(step(pb::HoldStep::Check))).is_err(), "nobody can take over");
        let error = try_create(&store, &cluster).unwrap_err().to_string();
        assert!(error.contains("log.reserve_free_bytes"), "{error}");
    });
}

#[test]
fn a_follower_whose_disk_is_short_is_left_out() {
    simulate(|| {
        let mut cluster = Cluster::start(1);
        append(&cluster, "log", &["a"]);
        let disk = SimDisk::new();
        let follower = cluster.builder().sim_disk(&disk).start();
        let follower = cluster.admit(follower);
        cluster.until_healthy();
        let reserve_bytes = cluster.node(follower).settings().log.reserve_free_bytes.bytes();
        disk.set_capacity(disk.used_bytes() + reserve_bytes / 2 * 3);

        let store = Store::in_memory().0;
        let progress = ProgressReporter::default();
        let manifest = block_on(backup::create(&store, &source(&cluster), &progress)).unwrap();
        assert_eq!(values(&store, &manifest, "log"), ["a"]);
        let warnings = progress.take_warnings().join("\n");
        assert!(warnings.contains("its disk is nearly full"), "{warnings}");

        // A command that keeps the node anyway loses its hold.
        let mut hold = block_on(cluster.admin(follower).hold()).unwrap();
        block_on(hold.step(step(pb::HoldStep::Check))).unwrap();
        assert!(block_on(hold.step(step(pb::HoldStep::Check))).is_err());
    });
}

#[test]
fn a_leader_whose_disk_is_full_hands_over_and_is_left_out() {
    simulate(|| {
        let mut cluster = Cluster::start_with(0, |_| {});
        for _ in 0..3 {
            cluster.admit(cluster.builder().sim_disk(&SimDisk::new()).start());
        }
        cluster.until_healthy();
        append(&cluster, "log", &["a"]);
        let leader = cluster.node(cluster.leader_of("log", 0));
        let reserve_bytes = leader.settings().log.reserve_free_bytes.bytes();
        let disk = leader.sim_disk();
        cluster.until("the disk is known to be full", |_| {
            disk.set_capacity(disk.used_bytes() + reserve_bytes / 4 * 3);
            leader.cluster().live.conditions.own().is_disk_full
        });

        let store = Store::in_memory().0;
        let progress = ProgressReporter::default();
        let manifest = block_on(backup::create(&store, &source(&cluster), &progress)).unwrap();
        assert_eq!(values(&store, &manifest, "log"), ["a"]);
        let warnings = progress.take_warnings().join("\n");
        assert!(warnings.contains("its disk is nearly full"), "{warnings}");
    });
}
