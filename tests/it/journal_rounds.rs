//! The rounds in which the busy partitions of a shard append, and what operators and tests see of them.

use crate::journal::{
    PARTITIONS, append_to_all, append_until, assert_all_have, node_with_topic, record,
};
use duramen::log::disk::SimDisk;
use duramen::testing::{TestNode, block_on};
use duramen_api::partition::PartitionApi;
use duramen_model::{Record, Timestamp};
use duramen_observe::{MessageFault, Outcome, Wait};
use duramen_sim::simulate;
use futures_util::future::join_all;
use std::cell::Cell;
use std::sync::Arc;
use std::sync::mpsc::channel;

/// Returns the number of appends that have passed through the log actors.
fn appends_through_actors(node: &TestNode) -> u64 {
    let kinds =
        (0..PARTITIONS).flat_map(|n| node.recorder(&format!("busy/{n}/log")).reading().kinds);
    kinds.filter(|kind| kind.message == "Append").map(|kind| kind.handled).sum()
}

/// Appends to all partitions until none of their appends has needed its log actor. Returns how many records each has.
fn append_until_in_rounds(node: &TestNode) -> u64 {
    let before = Cell::new(appends_through_actors(node));
    let skipped = || before.replace(appends_through_actors(node)) == before.get();
    append_until(node, 0, "all appends skip the log actors", skipped)
}

#[test]
fn a_fault_that_names_a_log_hits_its_next_append_and_restarts_only_its_partition() {
    simulate(|| {
        let node = node_with_topic(&SimDisk::new());
        let count = append_until_in_rounds(&node);
        node.on_message("busy/3/log", "Append", 1, MessageFault::Panic("injected".into()));
        let propose = |n| node.partition("busy", n).propose_records(record(count)).unwrap();
        let acks = block_on(join_all((0..PARTITIONS).map(propose)));
        for (n, ack) in (0..).zip(acks) {
            assert_eq!(ack.is_ok(), n != 3, "partition {n}: {ack:?}");
        }
        node.await_message("busy/3/log", "Append", Outcome::Panicked);
        node.until("the partition takes the record again", |node| {
            let proposed = node.partition("busy", 3).propose_records(record(count));
            proposed.is_ok_and(|ack| block_on(ack).is_ok())
        });
        append_to_all(&node, count + 1);
        assert_all_have(&node, count + 2);
        let restarts = (0..PARTITIONS).map(|n| node.partition("busy", n).restarts());
        assert_eq!(restarts.sum::<u64>(), 1);
    });
}

#[test]
fn behind_a_hung_round_small_appends_show_their_wait_and_large_ones_pass() {
    simulate(|| {
        let disk = SimDisk::new();
        let node = node_with_topic(&disk);
        let count = append_until_in_rounds(&node);
        let (entered, has_entered) = channel();
        let (release, released) = channel::<()>();
        let released = parking_lot::Mutex::new(released);
        disk.set_sync_hook(Some(Arc::new(move |path| {
            if path.extension().is_some_and(|kind| kind == "journal") {
                let _ = (entered.send(()), released.lock().recv());
            }
        })));
        let propose = |n| node.partition("busy", n).propose_records(record(count)).unwrap();
        let mut waiting = vec![propose(1)];
        has_entered.recv().unwrap();
        waiting.extend((2..PARTITIONS).map(propose));
        node.until("each partition says that it waits for a sync", |node| {
            (1..PARTITIONS).all(|n| node.partition("busy", n).facts().flush.0 == Wait::Sync)
        });

        let large = vec![Record::of_value(vec![7_u8; 300 << 10], Timestamp(1))];
        block_on(node.partition("busy", 0).propose_records(large).unwrap()).unwrap();
        drop(release);
        assert!(block_on(join_all(waiting)).iter().all(Result::is_ok));
        node.until("no partition says so any more", |node| {
            (0..PARTITIONS).all(|n| node.partition("busy", n).facts().flush.0 != Wait::Sync)
        });
    });
}
