//! The compactor is an actor: `ps` shows its work, and its crashes affect no partition.

use super::*;
use crate::harness::inspect::{activity, explain_partition, restarted_actors};
use duramen_api::compaction::{CompactionState, CompactionStatus};
use duramen_observe::MessageFault;
use duramen_sim::simulate;
use duramen_supervision::{Fault, State};
use std::time::Duration;

const COMPACTOR: &str = "node/compactor";
const PASSES: &str = "node/compactor/passes";
const OTHER_TOPIC: &str = "other";

/// Starts a node with two compacted topics, each with two records of one key.
fn start_node() -> TestNode {
    let node = TestNode::start();
    for topic in [TOPIC, OTHER_TOPIC] {
        let request = pb::CreateTopicRequest {
            name: topic.into(),
            partitions: 1,
            replication_factor: 1,
            settings: settings("cleanup=compact"),
        };
        block_on(admin(&node).create_topic(request)).unwrap();
        write(&node, topic);
    }
    node
}

fn write(node: &TestNode, topic: &str) {
    let records = vec![keyed("key", Some("old")), keyed("key", Some("new"))];
    node.until("the records are stored", |node| {
        let Some(partition) = node.partitions().get(topic, 0) else { return false };
        partition.propose_records(records.clone()).and_then(block_on).is_ok()
    });
}

fn request_pass(node: &TestNode, topic: &str) {
    let request = pb::CompactTopicRequest { name: topic.into() };
    let response = block_on(admin(node).compact_topic(request)).unwrap();
    assert!(response.replicas.iter().all(|replica| replica.error.is_empty()), "{response:?}");
}

/// Waits until the requested pass has finished or failed.
fn final_status(node: &TestNode, topic: &str) -> CompactionStatus {
    node.until_some("the requested pass has ended", |node| {
        node.partition(topic, 0).compaction().filter(|status| !status.is_requested)
    })
}

#[test]
fn a_crash_restarts_only_the_compactor_and_its_running_and_queued_passes_are_repeated() {
    simulate(|| {
        let node = start_node();
        assert_eq!(activity(&node, COMPACTOR), None);
        node.on_message(PASSES, "RunPass", 1, MessageFault::Delay(Duration::from_secs(5)));
        request_pass(&node, TOPIC);
        node.until("ps names the partition", |node| {
            activity(node, COMPACTOR).as_deref() == Some("compacts t/0")
        });
        request_pass(&node, OTHER_TOPIC);
        node.until("the second pass is queued", |node| node.place(COMPACTOR).in_flight == 2);

        node.inject(COMPACTOR, Fault::Panic("injected".into()));
        node.await_life_after(COMPACTOR, 1);
        for topic in [TOPIC, OTHER_TOPIC] {
            let status = final_status(&node, topic);
            assert_eq!((status.passes, status.reclaimed_records), (1, 1), "{topic}: {status:?}");
        }
        assert_eq!(restarted_actors(&node), [COMPACTOR]);

        // The new generation had a request while the delayed pass of the old one was still running.
        let passes = node.recorder(PASSES).ring();
        assert_eq!(passes.len(), 3, "{passes:?}");
        for pair in passes.windows(2) {
            assert!(pair[0].taken_ns + pair[0].handled_ns <= pair[1].taken_ns, "{passes:?}");
        }
    });
}

#[test]
fn passes_that_keep_panicking_do_not_stop_the_compaction_of_other_partitions() {
    simulate(|| {
        let node = start_node();
        for _ in 0..node.settings().supervision.restarts_max + 2 {
            node.on_message(PASSES, "RunPass", 1, MessageFault::Panic("bad data".into()));
            request_pass(&node, TOPIC);
            let status = final_status(&node, TOPIC);
            assert_eq!(status.state, CompactionState::Failed, "{status:?}");
            assert!(status.reason.contains("bad data"), "{status:?}");
        }
        request_pass(&node, OTHER_TOPIC);
        assert_eq!(final_status(&node, OTHER_TOPIC).reclaimed_records, 1);
        assert_eq!(node.generation(COMPACTOR), 2, "only the first panic crashes the actor");
        assert_eq!(restarted_actors(&node), [COMPACTOR]);
    });
}

#[test]
fn a_quarantined_compactor_is_explained_and_leaves_writes_and_reads_working() {
    simulate(|| {
        let node = start_node();
        let path = node.path(COMPACTOR);
        block_on(node.tree().quarantine(&path, "by the test")).unwrap();
        node.until("it is quarantined", |node| {
            matches!(node.place(COMPACTOR).state, State::Quarantined { .. })
        });
        request_pass(&node, TOPIC);
        assert_eq!(final_status(&node, TOPIC).state, CompactionState::Failed);
        let explanation = explain_partition(&node, "t/0");
        assert!(explanation.contains("duramen actor release node/compactor"), "{explanation}");
        write(&node, TOPIC);
        assert_eq!(offsets(&node), [0, 1, 2, 3]);

        block_on(node.tree().release(&path)).unwrap();
        node.await_life_after(COMPACTOR, 1);
        compact(&node);
        assert_eq!(offsets(&node), [3]);
    });
}
