//! Tests what a running node does while a checkpoint waits for the disk.

use super::{Cluster, TestNode, What, block_on, eventually};
use duramen_actors::log::{Append, LogPlan, RunRetention, SnapshotToInstall};
use duramen_api::partition::{PartitionApi, PendingAck};
use duramen_api::producers::Marker;
use duramen_log::batch::BatchBuilder;
use duramen_log::cold::ColdList;
use duramen_log::disk::SimDisk;
use duramen_log::disk::sim::{DiskCall, Errno, Fault};
use duramen_log::producers::ProducerTable;
use duramen_log::{ResetTo, stable};
use duramen_metadata::cluster::{Command, TopicSettings};
use duramen_model::{Durability, GroupId, Offset, RaftIndex, Record, Term, Timestamp, TopicName};
use duramen_observe::{MessageFault, Outcome, Wait};
use duramen_raft::{HARD_STATE_FILE, HARD_STATE_MAGIC, HARD_STATE_VERSION, HardState};
use duramen_runtime::replicas::partition::RunningReplica;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

// The files that a checkpoint syncs, in that order.
const SEGMENT: &str = "00000000000000000000.store";
const NEW_TABLE: &str = "producers.tmp";
const INDEX: &str = "00000000000000000000.index";
const NEW_CHECKPOINT: &str = "checkpoint.tmp";

/// Blocks the syncs of one file until it is dropped. Once a newer hold exists, it blocks no further sync.
struct FileSyncHold {
    has_entered: Receiver<()>,
    _release: Sender<()>,
}

impl FileSyncHold {
    fn new(node: &TestNode, replica: &RunningReplica, file: &str) -> Self {
        let file = replica.plan.directory.join(file);
        let (entered, has_entered) = channel();
        let (release, released) = channel::<()>();
        let released = Mutex::new(released);
        node.sim_disk().set_sync_hook(Some(Arc::new(move |path| {
            if path == file {
                let _ = (entered.send(()), released.lock().recv());
            }
        })));
        Self { has_entered, _release: release }
    }

    fn until_entered(&self, node: &TestNode) {
        node.until("the file is being synced", |_| self.has_entered.try_recv().is_ok());
    }
}

fn find_replica(node: &TestNode, group: GroupId) -> Option<RunningReplica> {
    node.partitions().registry().of_group(group)?.started().cloned()
}

/// Starts a node without periodic checkpoints. Also returns its replica of `log/0`.
fn start_node(durability: Durability) -> (TestNode, RunningReplica) {
    let builder = TestNode::builder().sim_disk(&SimDisk::new());
    let node = builder.settings(|it| it.log.durability = durability).start();
    block_on(node.tree().remove(&node.path("housekeeping"))).unwrap();
    let replica = find_replica(&node, GroupId::LOG).unwrap();
    (node, replica)
}

/// Starts a checkpoint of a replica, and blocks its sync of `file`.
fn hold_checkpoint(node: &TestNode, replica: &RunningReplica, file: &str) -> FileSyncHold {
    let hold = FileSyncHold::new(node, replica, file);
    let _ = replica.log.tell(RunRetention);
    hold.until_entered(node);
    hold
}

/// Calls `cause`, and waits until the actor at `path` has handled another `message`.
fn until_handled(node: &TestNode, path: &str, message: &str, cause: impl FnOnce()) {
    let recorder = node.recorder(path);
    let last_handled = || {
        let done = recorder.ring().into_iter().filter(|entry| entry.outcome == Outcome::Done);
        done.filter(|entry| entry.message == message).map(|entry| entry.sent_ns).max()
    };
    let before = last_handled();
    cause();
    node.until(&format!("{path} has handled {message}"), |_| last_handled() > before);
}

fn propose_idempotent(replica: &RunningReplica) -> PendingAck {
    let mut batch = BatchBuilder::new().with_producer(7, 0, 0);
    batch.push(&one_record()[0]).unwrap();
    replica.handle.propose_batches(batch.finish().unwrap().into_bytes()).unwrap()
}

fn first_stored_offset(replica: &RunningReplica) -> Offset {
    replica.plan.published.view().unwrap().start()
}

/// Deletes the only record of `log/0`, and lets the checkpoint continue by dropping `hold`. The record must stay on disk
/// until the next checkpoint.
fn assert_removal_is_deferred<T>(node: &TestNode, replica: &RunningReplica, hold: T) {
    replica.plan.published.delete_before(Offset(1));
    until_handled(node, "log/0/log/flush", "Tend", || drop(hold));
    assert_eq!(first_stored_offset(replica), Offset(0), "a restart would forget the producer");
    drop(hold_checkpoint(node, replica, NEW_TABLE));
    node.until("the record is removed", |_| first_stored_offset(replica) == Offset(1));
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
    let (node, replica) = start_node(Durability::Fsync);
    node.append("before").unwrap();
    let _hold = hold_checkpoint(&node, &replica, INDEX);
    let _pending = node.log().propose_records(one_record()).unwrap();
    node.until("the record is committed", |node| node.log().high_watermark().0 == 2);
}

#[test]
fn a_restarted_log_waits_for_the_checkpoint_of_its_predecessor() {
    let (node, replica) = start_node(Durability::Fsync);
    node.append("before").unwrap();
    let hold = hold_checkpoint(&node, &replica, INDEX);
    node.on_message("log/0/log/flush", "Write", 1, MessageFault::Panic("injected".into()));
    let _pending = node.log().propose_records(one_record()).unwrap();
    node.until("the new log waits at the fence", |_| {
        matches!(replica.plan.published.flush_wait().get(), (Wait::Fence, _))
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

    let replica = find_replica(node, group).unwrap();
    let hold = hold_checkpoint(node, &replica, INDEX);
    let plan = replica.plan;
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

    until_handled(node, "t/0/log/flush", "Tend", || drop(hold));
    assert!(saved_term(&plan) > old_term);
}

#[test]
fn retention_keeps_an_entry_that_commits_after_the_table_was_taken() {
    let (node, replica) = start_node(Durability::Fsync);
    let append = FileSyncHold::new(&node, &replica, SEGMENT);
    let pending = propose_idempotent(&replica);
    append.until_entered(&node);
    until_handled(&node, "log/0/log", "TendWith", || replica.log.tell(RunRetention).unwrap());
    let checkpoint = FileSyncHold::new(&node, &replica, INDEX);
    drop(append);
    block_on(pending).unwrap();
    checkpoint.until_entered(&node);
    assert_removal_is_deferred(&node, &replica, checkpoint);
}

#[test]
fn retention_waits_for_a_table_that_was_skipped_for_lack_of_space() {
    let (node, replica) = start_node(Durability::Fsync);
    block_on(propose_idempotent(&replica)).unwrap();
    let table = replica.plan.directory.join(NEW_TABLE);
    node.sim_disk().fail(Fault::nth(DiskCall::Write, 1).on(table).with(Errno::NoSpace));
    let hold = hold_checkpoint(&node, &replica, INDEX);
    assert_removal_is_deferred(&node, &replica, hold);
}

#[test]
fn retention_removes_only_what_the_older_table_covers_if_the_reserve_is_used_up() {
    let (node, replica) = start_node(Durability::Fsync);
    let run_retention = || {
        until_handled(&node, "log/0/log/flush", "Tend", || replica.log.tell(RunRetention).unwrap());
    };
    block_on(propose_idempotent(&replica)).unwrap();
    let table = replica.plan.directory.join(NEW_TABLE);
    node.sim_disk().fail(Fault::every(DiskCall::Write).on(table).with(Errno::NoSpace));
    replica.plan.published.delete_before(Offset(1));
    run_retention();
    assert_eq!(first_stored_offset(&replica), Offset(0), "a restart would forget the producer");

    node.sim_disk().heal();
    node.until("the record is removed", |_| {
        run_retention();
        first_stored_offset(&replica) == Offset(1)
    });
}

#[test]
fn retention_waits_for_a_table_that_a_failed_snapshot_has_cancelled() {
    let (node, replica) = start_node(Durability::Fsync);
    block_on(propose_idempotent(&replica)).unwrap();
    // Occupy all background threads, so that the checkpoint stays queued.
    let gate = Arc::new(Mutex::new(()));
    let hold = gate.lock();
    for _ in 0..100 {
        let gate = Arc::clone(&gate);
        replica.plan.io_pool.submit_background(Box::new(move || drop(gate.lock())), true);
    }
    until_handled(&node, "log/0/log/flush", "Checkpoint", || {
        replica.log.tell(RunRetention).unwrap()
    });

    let checkpoint = replica.plan.directory.join(NEW_CHECKPOINT);
    node.sim_disk().fail(Fault::every(DiskCall::Write).on(checkpoint).with(Errno::NoSpace));
    // The raft actor has not requested this snapshot, so it must not see the result.
    node.on_message("log/0/raft", "Persisted", 1, MessageFault::Drop);
    let install = Some(Box::new(SnapshotToInstall {
        start: ResetTo { index: RaftIndex(50), term: Term(9), offset: Offset(100) },
        producers: ProducerTable::default(),
        cold: ColdList::default(),
        is_copying: false,
    }));
    let append =
        Append { number: 0, hard_state: None, install, entries: Vec::new(), traces: Vec::new() };
    replica.log.tell(append).unwrap();
    node.await_message("log/0/raft", "Persisted", Outcome::Dropped);
    node.sim_disk().heal();
    assert_removal_is_deferred(&node, &replica, hold);
}

#[test]
fn retention_is_planned_after_the_checkpoint() {
    let (node, replica) = start_node(Durability::Fsync);
    node.append("deleted").unwrap();
    replica.plan.published.delete_before(Offset(1));
    let backup = replica.plan.shared.history.backup_holds.acquire();
    let hold = hold_checkpoint(&node, &replica, INDEX);
    drop(backup);
    until_handled(&node, "log/0/log/flush", "Tend", || drop(hold));
    assert_eq!(first_stored_offset(&replica), Offset(1));
}

#[test]
fn a_table_with_transactions_is_saved_after_its_entries_are_synced() {
    let (node, replica) = start_node(Durability::Os);
    let marker = Marker { producer_id: 7, epoch: 0, number: 1, is_commit: false };
    block_on(replica.handle.propose_marker(marker).unwrap()).unwrap();
    node.append("unsynced").unwrap();
    let syncs = || node.sim_disk().calls_on(DiskCall::Sync, replica.plan.directory.join(SEGMENT));
    let before = syncs();
    let _hold = hold_checkpoint(&node, &replica, NEW_TABLE);
    assert!(syncs() > before);
}

#[test]
fn a_failed_sync_of_the_table_quarantines_the_replica_before_retention() {
    let (node, replica) = start_node(Durability::Fsync);
    block_on(propose_idempotent(&replica)).unwrap();
    replica.plan.published.delete_before(Offset(1));
    node.sim_disk().fail(Fault::nth(DiskCall::Sync, 1).on(replica.plan.directory.join(NEW_TABLE)));
    replica.log.tell(RunRetention).unwrap();
    node.await_event("partitions/log/0", What::Quarantined);
    assert!(replica.plan.disk.exists(&replica.plan.directory.join(SEGMENT)).unwrap());
}

#[test]
fn the_deletion_of_a_topic_waits_for_its_checkpoint() {
    let (node, _) = start_node(Durability::Fsync);
    let control = &node.cluster().control;
    let name = TopicName::new("t").unwrap();
    let settings = TopicSettings::default();
    let create =
        Command::CreateTopic { name: name.clone(), partitions: 1, replication_factor: 1, settings };
    block_on(control.change(create)).unwrap();
    let replica = node.until_some("the replica leads", |node| {
        let mut all = node.partitions().registry().all().into_iter();
        let (_, _, local) = all.find(|(topic, ..)| topic.as_str() == "t")?;
        local.started().filter(|replica| replica.handle.leads().is_some()).cloned()
    });
    block_on(propose_idempotent(&replica)).unwrap();
    let plan = &replica.plan;
    let exists = |file: &str| plan.disk.exists(&plan.directory.join(file)).unwrap();
    let checkpoints =
        || node.sim_disk().calls_on(DiskCall::Rename, plan.directory.join(NEW_CHECKPOINT));

    let hold = hold_checkpoint(&node, &replica, NEW_TABLE);
    let before = checkpoints();
    block_on(control.change(Command::DeleteTopic { name })).unwrap();
    node.until("the log has written its final checkpoint", |_| checkpoints() > before);
    // The outcome must not depend on this delay, which only invites the deletion to overtake.
    let closed = eventually(Duration::from_millis(100), || plan.is_closed().then_some(()));
    assert!(closed.is_none() && exists(SEGMENT));
    drop(hold);
    node.until("all files are deleted", |_| {
        ![SEGMENT, NEW_TABLE, "producers", "checkpoint", HARD_STATE_FILE].into_iter().any(exists)
    });
}
