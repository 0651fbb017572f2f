//! Tests what a running node does while a checkpoint waits for the disk.

use super::{Cluster, TestNode, block_on};
use crate::actors::log::{LogPlan, RunRetention};
use crate::log::disk::SimDisk;
use crate::log::stable;
use crate::raft::{HARD_STATE_FILE, HARD_STATE_MAGIC, HARD_STATE_VERSION, HardState};
use duramen_api::partition::PartitionApi;
use duramen_model::{GroupId, Record, Term, Timestamp};
use duramen_observe::{MessageFault, Wait};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};

/// Starts a checkpoint of a replica, and blocks its sync of the index until the returned sender is dropped.
fn hold_checkpoint(node: &TestNode, group: GroupId) -> (Arc<LogPlan>, Sender<()>) {
    let local = node.partitions().registry().of_group(group).unwrap();
    let replica = local.started().unwrap();
    let index = replica.plan.directory.join("00000000000000000000.index");
    let (entered, has_entered) = channel();
    let (hold, released) = channel::<()>();
    let released = Mutex::new(released);
    node.sim_disk().set_sync_hook(Some(Arc::new(move |path| {
        if path == index {
            let _ = (entered.send(()), released.lock().recv());
        }
    })));
    let _ = replica.log.tell(RunRetention);
    node.until("the checkpoint syncs the index", |_| has_entered.try_recv().is_ok());
    (Arc::clone(&replica.plan), hold)
}

fn one_record() -> Vec<Record> {
    vec![Record::of_value("x", Timestamp(-1))]
}

fn saved_term(plan: &LogPlan) -> Term {
    let path = plan.directory.join(HARD_STATE_FILE);
    let (version, bytes) =
        stable::read(&*plan.disk, &path, HARD_STATE_MAGIC, HARD_STATE_VERSION).unwrap();
    HardState::decode(version, plan.me, &bytes).unwrap().term
}

#[test]
fn appends_continue_during_a_checkpoint() {
    let node = TestNode::builder().sim_disk(&SimDisk::new()).start();
    node.append("before").unwrap();
    let (_plan, _hold) = hold_checkpoint(&node, GroupId::LOG);
    let _pending = node.log().propose_records(one_record()).unwrap();
    node.until("the record is committed", |node| node.log().high_watermark().0 == 2);
}

#[test]
fn a_restarted_log_waits_for_the_checkpoint_of_its_predecessor() {
    let node = TestNode::builder().sim_disk(&SimDisk::new()).start();
    node.append("before").unwrap();
    let (plan, hold) = hold_checkpoint(&node, GroupId::LOG);
    node.on_message("log/0/log/flush", "Write", 1, MessageFault::Panic("injected".into()));
    let _pending = node.log().propose_records(one_record()).unwrap();
    node.until("the new log waits at the fence", |_| {
        matches!(plan.published.flush_wait().get(), (Wait::Fence, _))
    });
    drop(hold);
    node.until("the log accepts records again", |node| node.append("after").is_ok());
}

#[test]
fn a_checkpoint_does_not_overwrite_a_newer_vote() {
    let mut cluster = Cluster::start(2);
    let third = cluster.builder().sim_disk(&SimDisk::new()).start();
    let third = cluster.admit(third);
    cluster.until_healthy();
    cluster.create_topic("t", 1, 3);
    let group = cluster.group("t", 0);
    let node = cluster.node(third);
    cluster.until_some("a record is stored", |cluster| {
        let leader = cluster.node(cluster.leader_now(group)?).partition("t", 0);
        block_on(leader.propose_records(one_record()).ok()?).ok()
    });
    node.until("the commit index has risen", |node| node.partition("t", 0).high_watermark().0 > 0);

    let (plan, hold) = hold_checkpoint(node, group);
    let old_term = saved_term(&plan);
    cluster.isolate(1);
    cluster.isolate(2);
    cluster.until("the leader has stepped down", |cluster| {
        cluster.nodes().all(|(_, node)| {
            let replica = node.partition("t", 0);
            // A leader that is idle would not notice the isolation.
            drop(replica.propose_records(one_record()));
            replica.published().leads().is_none()
        })
    });
    cluster.heal();
    node.until("a newer term is saved", |_| saved_term(&plan) > old_term);

    let recorder = node.recorder("t/0/log/flush");
    let last_retention = || {
        let ring = recorder.ring();
        ring.iter().filter(|entry| entry.message == "Tend").map(|entry| entry.sent_ns).max()
    };
    let before = last_retention();
    drop(hold);
    node.until("the checkpoint has ended", |_| last_retention() > before);
    assert!(saved_term(&plan) > old_term);
}
