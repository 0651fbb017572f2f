// A program for the library of commit 3a22a1c, which must compile and work with every later release. It names every
// field and variant of the types that it uses, because a new one would break such programs.

use crate::harness::{PATIENCE, on_a_system, settings, silent};
use duramen::api::partition::{Ack, PartitionApi, ProduceError};
use duramen::guards::{
    Breaker, BreakerOptions, Limiter, ManualClock, SystemClock, TokenBucketOptions,
};
use duramen::log::batch::{BatchBuilder, BatchLimits, records};
use duramen::log::disk::sim::{CrashMode, SimDisk};
use duramen::log::{Entry, EntryPayload, Log, LogOptions, ReadMode, ReadOutcome};
use duramen::model::{Offset, RaftIndex, Record, Term, Timestamp};
use duramen::node::Node;
use duramen::testing::{Cluster, LoadPlan, TestNode, block_on};
use duramen::wire::client::{
    ClientOptions, ClusterClient, ClusterOptions, GroupEvent, Job, JobResult, Target,
};
use std::sync::Arc;
use std::time::Duration;

#[test]
fn a_log_is_written_and_read() {
    let options = LogOptions {
        segment_bytes_max: 1 << 20,
        segment_age_max: None,
        segment_entries_max: 100,
        index_entries_step: 10,
        batch: BatchLimits {
            batch_bytes_max: 999,
            record_bytes_max: 99,
            decompressed_bytes_max: 999,
        },
        frame_bytes_max: 1 << 16,
        retention_bytes_max: None,
        retention_age_max: None,
        zero_ahead_bytes: 0,
        zero_ahead_below_bytes: 0,
        reserve_free_bytes: 0,
    };
    let (directory, limits) = (tempfile::tempdir().unwrap(), options.batch);
    let (disk, clock) = (Arc::new(duramen::log::disk::RealDisk), Arc::new(ManualClock::default()));
    let (mut log, _) = Log::open(disk, clock, directory.path(), options, &mut |_, _| {}).unwrap();
    let (mut builder, record) = (BatchBuilder::new(), Record::of_value("one", Timestamp(1)));
    builder.push(&record).unwrap();
    let payload = EntryPayload::Data(builder.finish().into_iter().collect());
    log.append(&[Entry { term: Term(1), index: RaftIndex(1), payload }]).unwrap();
    let _synced = log.sync().unwrap();
    let read = match log.view().read(Offset(0), Offset(1), 1, ReadMode::Blocking).unwrap() {
        ReadOutcome::Chunk(chunk) => records(chunk.batches, limits).next(),
        ReadOutcome::AtEnd | ReadOutcome::NeedsBlocking => None,
    };
    assert_eq!(read.unwrap().unwrap(), (Offset(0), record));
    log.close().unwrap();
}

fn may_be_stored(error: &ProduceError) -> bool {
    match error {
        ProduceError::Unknown { message: _ } | ProduceError::Deadline => true,
        ProduceError::Invalid { message: _ }
        | ProduceError::TooLarge { message: _ }
        | ProduceError::Overloaded { message: _, retry_after: _ }
        | ProduceError::Restarting { message: _, retry_after: _ }
        | ProduceError::Quarantined { message: _ }
        | ProduceError::DiskFull { message: _ }
        | ProduceError::NotLeader { message: _, leader: _ }
        | ProduceError::ReadOnly { message: _ }
        | ProduceError::Denied { message: _ }
        | ProduceError::Sequence { message: _, fault: _ }
        | ProduceError::Stopped { message: _ } => false,
    }
}

#[test]
fn a_node_runs_inside_the_program() {
    let directory = tempfile::tempdir().unwrap();
    on_a_system(async {
        let node = Node::start(&settings(directory.path()), silent()).unwrap();
        node.ready().await;
        let pending = node.log().propose_records(vec![Record::of_value("one", Timestamp(1))]);
        let Ack { base_offset, records, timestamp, durability: _ } =
            pending.unwrap().await.unwrap();
        assert_eq!((base_offset, records, timestamp), (Offset(0), 1, Timestamp(1)));
        assert!(!may_be_stored(&node.log().propose_records(Vec::new()).unwrap_err()));
        node.shutdown(Duration::from_secs(2)).await;
    });
}

#[test]
fn a_worker_and_a_member_of_a_group_do_their_work() {
    let cluster = Cluster::start(1);
    let address = cluster.node(1).rpc_addr().to_string();
    for command in ["queue namespace create work", "queue enqueue work/q job"] {
        let arguments: Vec<_> = command.split(' ').chain(["--addr", &address]).collect();
        assert!(crate::harness::binary::run(&arguments, b"").status.success(), "{command}");
    }
    let ClusterOptions { client, breaker, pauses, told } = ClusterOptions::default();
    let ClientOptions { connect_timeout, message_bytes_max, tls, token } = client;
    let client = ClientOptions { connect_timeout, message_bytes_max, tls, token };
    let options = ClusterOptions { client, breaker, pauses, told };
    let mut end = cluster.node(1).log().watch();
    block_on(async {
        let client = ClusterClient::connect(&[address], options, None).await.unwrap();
        let stored = async move {
            drop(tokio::time::timeout(PATIENCE, end.wait_for(|end| end.0 > 0)).await)
        };
        let worker = client.worker("work", "q").concurrency(1).lease(PATIENCE).until(stored);
        let work = worker.run(|job| async move {
            let Job { id: _, attempt: _, enqueued: _, payload, metadata: _, traceparent: _ } = job;
            Ok::<_, &str>(Some(JobResult { topic: "log".into(), key: None, value: payload }))
        });
        work.await.unwrap();
        let mut member = client.member("readers", vec!["log".into()], "test", PATIENCE);
        let assigned = match member.next().await.unwrap() {
            GroupEvent::Assigned(assigned) => assigned,
            GroupEvent::Revoked | GroupEvent::Committed(_) => Vec::new(),
        };
        assert_eq!(assigned, [(Target { topic: "log".into(), partition: 0 }, None)]);
        member.leave().await;
    });
    assert_eq!(cluster.node(1).values().unwrap(), [b"job"]);
}

#[test]
fn a_test_node_keeps_its_records_through_a_power_cut() {
    let node = TestNode::builder().sim_disk(&SimDisk::new()).start();
    let load = node.load(LoadPlan { producers: 1, consumers: 1, records: 1, value_bytes: 100 });
    load.await_acknowledged(3);
    load.finish().assert_kept();
    assert!(node.power_cut(CrashMode::Torn).start().values().unwrap().len() >= 3);
}

#[test]
fn guards_let_a_call_pass_and_stop_the_next_after_a_failure() {
    let clock = Arc::new(SystemClock::new());
    let limiter =
        Limiter::new(TokenBucketOptions { capacity: 1, refill_per_second: 1 }, clock.clone());
    let open_for = Duration::from_secs(3600);
    let breaker =
        Breaker::new(BreakerOptions { failures_max: 1, open_for, successes_to_close: 1 }, clock);
    block_on(limiter.wait());
    breaker.enter().unwrap().failed();
    assert!(breaker.enter().is_err());
}
