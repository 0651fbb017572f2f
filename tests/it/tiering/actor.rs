//! Tiering is an actor: `ps` shows its work, and its crashes affect no partition.

use super::*;
use crate::harness::inspect::{activity, explain_partition, restarted_actors};
use duramen_observe::MessageFault;
use duramen_sim::simulate;
use duramen_supervision::{ExitReason, Fault, State};
use std::time::Duration;

const TIERING: &str = "node/tiering";

/// Starts a node whose tiered topic has one record, and waits until it has listed the store.
fn start_node(faults: &Faults) -> TestNode {
    let node = TestNode::builder().settings(with_store(faults)).start();
    set(&node, TIERED).unwrap();
    append(&node, 0..1);
    node.until("the store is listed", |node| status(node).state == TieringState::Working);
    node
}

fn assert_all_records_are_tiered(node: &TestNode) {
    until_local_from(node, 6);
    assert_eq!(numbers(node), Vec::from_iter(0..12));
}

#[test]
fn a_crash_restarts_only_tiering_and_the_request_in_progress_is_repeated() {
    simulate(|| {
        let (_store, faults) = Store::in_memory();
        let node = start_node(&faults);
        faults.hold(true);
        append(&node, 1..12);
        node.until("ps names the partition", |node| {
            activity(node, TIERING).is_some_and(|text| text.contains("for t/0"))
        });
        assert_eq!(node.place(TIERING).in_flight, 1);

        node.inject(TIERING, Fault::Panic("injected".into()));
        node.await_life_after(TIERING, 1);
        faults.hold(false);
        assert_all_records_are_tiered(&node);
        assert_eq!(restarted_actors(&node), [TIERING]);
    });
}

#[test]
fn an_upload_on_a_hung_thread_is_repeated_by_the_next_generation_and_stored_once() {
    simulate(|| {
        let (store, faults) = Store::in_memory();
        let node = start_node(&faults);
        // The watchdog gives the thread up after at most 15 seconds.
        let hang = Duration::from_secs(25);
        node.on_message(TIERING, "Upload", 1, MessageFault::Delay(hang));
        append(&node, 1..12);
        node.await_life_after(TIERING, 1);
        assert!(matches!(node.last_exit(TIERING), Some(ExitReason::Hung { .. })));
        assert_all_records_are_tiered(&node);

        node.until("the abandoned thread has woken up", |node| {
            let kinds = node.recorder(TIERING).reading().kinds;
            kinds.iter().any(|kind| Duration::from_nanos(kind.slowest_ns) >= hang)
        });
        let stored_bytes: u64 = block_on(store.list("")).unwrap().iter().map(|it| it.bytes).sum();
        assert_eq!(faults.bytes_written(), stored_bytes);
        assert_eq!(restarted_actors(&node), [TIERING]);
    });
}

#[test]
fn quarantined_tiering_is_explained_and_leaves_writes_and_local_reads_working() {
    simulate(|| {
        let (store, faults) = Store::in_memory();
        let node = start_node(&faults);
        let path = node.path(TIERING);
        block_on(node.tree().quarantine(&path, "by the test")).unwrap();
        node.until("it is quarantined", |node| {
            matches!(node.place(TIERING).state, State::Quarantined { .. })
        });
        let explanation = explain_partition(&node, "t/0");
        assert!(explanation.contains("duramen actor release node/tiering"), "{explanation}");
        append(&node, 1..12);
        node.until("the status names the cause", |node| {
            status(node).reason.contains("node/tiering is quarantined")
        });
        assert_eq!(numbers(&node), Vec::from_iter(0..12));
        assert!(objects(&store).is_empty());

        block_on(node.tree().release(&path)).unwrap();
        assert_all_records_are_tiered(&node);
    });
}
