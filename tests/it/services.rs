//! The smallest replicated service, built as docs/dev/recipes.md says: counters that add up. Each answer
//! is the counter's new value, and no acknowledged addition is lost or counted twice.

use crate::frontends::memory::MemoryPartition;
use bytes::Bytes;
use duramen::testing::{Cluster, TestNode, block_on, until_async, until_ok};
use duramen_api::partition::{Partition, PartitionApi, ProduceError};
use duramen_model::{Record, SystemClock, Term, Timestamp};
use duramen_ops::settings::ByteSize;
use duramen_services::host::{self, ServiceHandle, ServiceUnavailable};
use duramen_services::memory::ServiceMemory;
use duramen_services::state_machine::{
    KeyValueUpdate, MonotonicAndWallTime, PendingRequestId, ServiceStateMachine,
    StateChangesAndResponses,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

#[derive(Default)]
pub struct Counters(BTreeMap<Vec<u8>, u64>);

pub struct Add {
    pub counter: &'static str,
    /// 0 only reads the counter.
    pub by: u64,
}

impl ServiceStateMachine for Counters {
    type Request = Add;
    type Response = u64;
    type Key = Box<[u8]>;

    fn apply(&mut self, key: &[u8], value: Option<&[u8]>) {
        let value = value.expect("no counter is ever removed");
        let count = u64::from_be_bytes(value.try_into().expect("8 bytes"));
        self.0.insert(key.to_vec(), count);
    }

    fn encoded(&self, key: &[u8], _: &Bytes) -> Option<Bytes> {
        self.0.get(key).map(|count| count.to_be_bytes().to_vec().into())
    }

    fn become_leader(&mut self, _: MonotonicAndWallTime) {}

    fn handle(
        &mut self,
        ticket: PendingRequestId,
        Add { counter, by }: Add,
        _: MonotonicAndWallTime,
    ) -> StateChangesAndResponses<u64> {
        let count = self.0.entry(counter.into()).or_default();
        *count += by;
        let answers = vec![(ticket, *count)];
        if by == 0 {
            return StateChangesAndResponses { changes: Vec::new(), responses: answers };
        }
        let value = Some(count.to_be_bytes().to_vec().into());
        StateChangesAndResponses {
            changes: vec![KeyValueUpdate { key: counter.into(), value }],
            responses: answers,
        }
    }

    fn next_tick(&self) -> Option<Duration> {
        None
    }

    fn tick(&mut self, _: MonotonicAndWallTime) -> StateChangesAndResponses<u64> {
        StateChangesAndResponses::default()
    }
}

/// Runs the service on a partition, on the current runtime.
pub fn serve(partition: impl PartitionApi) -> ServiceHandle<Counters> {
    let (handle, requests) = host::channel(None);
    let partition = Partition::new(partition);
    let time = duramen_api::cluster_time::ClusterTime::new(Arc::new(SystemClock::new()));
    tokio::spawn(host::run(
        partition,
        Counters::default,
        requests,
        Arc::new(time),
        ServiceMemory::default(),
    ));
    handle
}

#[tokio::test]
async fn a_replica_that_begins_to_lead_continues_from_the_stored_state() {
    let partition = MemoryPartition::new();
    let first = serve(partition.clone());
    assert_eq!(first.request(Add { counter: "a", by: 2 }).await, Ok(2));
    assert_eq!(first.request(Add { counter: "a", by: 3 }).await, Ok(5));
    drop(first);
    let second = serve(partition.clone());
    assert_eq!(second.request(Add { counter: "a", by: 1 }).await, Ok(6));
    partition.follows();
    assert_eq!(
        second.request(Add { counter: "a", by: 1 }).await,
        Err(ServiceUnavailable::NotLeader)
    );
    partition.leads_again();
    assert_eq!(second.request(Add { counter: "a", by: 1 }).await, Ok(7));
}

#[tokio::test]
async fn a_leader_that_has_missed_a_record_rebuilds_its_state() {
    let partition = MemoryPartition::new();
    let counters = serve(partition.clone());
    assert_eq!(counters.request(Add { counter: "a", by: 2 }).await, Ok(2));
    // This write stands for a round that was proposed before a restart of the service, and commits late.
    assert_eq!(serve(partition.clone()).request(Add { counter: "b", by: 3 }).await, Ok(3));
    assert_eq!(
        counters.request(Add { counter: "a", by: 1 }).await,
        Err(ServiceUnavailable::NotLeader)
    );
    assert_eq!(counters.request(Add { counter: "b", by: 1 }).await, Ok(4));
    assert_eq!(counters.request(Add { counter: "a", by: 0 }).await, Ok(2));
}

#[tokio::test]
async fn a_change_that_could_not_be_stored_is_forgotten() {
    let partition = MemoryPartition::new();
    let counters = serve(partition.clone());
    assert_eq!(counters.request(Add { counter: "a", by: 2 }).await, Ok(2));
    partition.refuse_next(ProduceError::DiskFull { message: "full".into() });
    assert_eq!(
        counters.request(Add { counter: "a", by: 5 }).await,
        Err(ServiceUnavailable::Interrupted)
    );
    assert_eq!(counters.request(Add { counter: "a", by: 1 }).await, Ok(3));
}

#[tokio::test]
async fn only_a_request_that_may_be_stored_has_an_unknown_outcome() {
    let partition = MemoryPartition::new();
    let counters = serve(partition.clone());
    let add = || counters.request(Add { counter: "a", by: 1 });
    partition.refuse_next(ProduceError::NotLeader { message: "handed over".into(), leader: None });
    assert_eq!(add().await, Err(ServiceUnavailable::NotLeader));
    partition.refuse_next(ProduceError::Unknown { message: "deposed".into() });
    assert_eq!(add().await, Err(ServiceUnavailable::Interrupted));
    partition.follows();
    assert_eq!(add().await, Err(ServiceUnavailable::NotLeader));
}

#[tokio::test]
async fn requests_that_wait_together_are_stored_together() {
    let partition = MemoryPartition::new();
    let counters = serve(partition.clone());
    partition.hold();
    let ask = |by| {
        let counters = counters.clone();
        tokio::spawn(async move { counters.request(Add { counter: "a", by }).await })
    };
    let first = ask(1);
    until_async("the first is proposed", async || partition.proposals() == 1).await;
    let others: Vec<_> = (0..20).map(|_| ask(1)).collect();
    until_async("all are answered", async || {
        partition.release();
        others.iter().all(tokio::task::JoinHandle::is_finished)
    })
    .await;
    assert_eq!(first.await.unwrap(), Ok(1));
    assert!(partition.proposals() <= 4, "{} proposals", partition.proposals());
}

#[tokio::test(start_paused = true)]
async fn a_follower_applies_many_rounds_with_one_read() {
    let partition = MemoryPartition::new();
    let leader = serve(partition.clone());
    let follower = serve(partition.clone());
    // The replicas share one log, and this record keeps the leader from shortening it.
    assert_eq!(leader.request(Add { counter: "old", by: 1 }).await, Ok(1));
    for count in 1..=50 {
        assert_eq!(leader.request(Add { counter: "a", by: 1 }).await, Ok(count));
        tokio::time::advance(Duration::from_micros(500)).await;
    }
    assert_eq!(follower.request(Add { counter: "a", by: 0 }).await, Ok(50));
    assert!(partition.reads() < 10, "{} reads", partition.reads());
}

#[test]
fn counters_survive_the_loss_of_their_leader_and_a_short_log_is_enough() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut cluster = Cluster::start(3);
    cluster.create_topic("counters", 1, 3);
    let _inside = runtime.enter();
    let handles: BTreeMap<usize, _> = cluster
        .nodes()
        .map(|(n, node)| (n, serve(node.partitions().get("counters", 0).unwrap())))
        .collect();
    let mut count = 0;
    let mut add = |handles: &BTreeMap<usize, ServiceHandle<Counters>>| {
        let mut handles = handles.values().cycle();
        let now = until_ok("a leader adds", || {
            runtime.block_on(handles.next().unwrap().request(Add { counter: "a", by: 1 }))
        });
        assert!(now > count, "{now} after {count}");
        count = now;
    };
    (0..50).for_each(|_| add(&handles));
    let leader = cluster.leader_of("counters", 0);
    cluster.crash(leader);
    let left = handles.into_iter().filter(|(n, _)| *n != leader).collect();
    (0..50).for_each(|_| add(&left));
    // An addition that was under way when the leader was lost may count although it was asked again.
    assert!((100..=101).contains(&count), "{count}");
}

#[test]
fn a_leader_rejects_a_write_that_was_decided_in_an_earlier_term() {
    let node = TestNode::start();
    node.ready();
    let term = node.until_some("it leads", |node| node.log().leads());
    let partition = Partition::new(node.log().clone());
    let end = partition.high_watermark();
    let propose = |term| {
        let records = vec![Record::of_value("x", Timestamp(0))];
        block_on(partition.propose_in_term(records, term, end).unwrap())
    };
    let stale = propose(Term(term.0 - 1));
    assert!(matches!(stale, Err(ProduceError::NotLeader { .. })), "{stale:?}");
    assert_eq!(propose(term).unwrap().base_offset, end);
}

#[test]
fn no_write_is_stored_after_a_rejected_predecessor() {
    let node = TestNode::start();
    node.ready();
    let term = node.until_some("it leads", |node| node.log().leads());
    let end = node.log().high_watermark();
    let propose = |term, offset_delta| {
        let records = vec![Record::of_value("x", Timestamp(0)); 2];
        node.log().propose_in_term(records, term, end.plus(offset_delta)).unwrap()
    };
    let stale_term = Term(term.0 - 1);
    let in_flight = [propose(term, 0), propose(term, 2), propose(stale_term, 4), propose(term, 6)];
    let offsets = in_flight.map(|pending| block_on(pending).ok().map(|ack| ack.base_offset));
    assert_eq!(offsets, [Some(end), Some(end.plus(2)), None, None]);
    assert_eq!(node.log().written_end(), end.plus(4));
}

#[test]
fn a_round_that_keeps_failing_is_reported_until_one_is_stored() {
    let node = TestNode::builder().settings(|s| s.log.record_bytes_max = ByteSize(1 << 10)).start();
    node.ready();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let _inside = runtime.enter();
    let counters = serve(node.log().clone());
    let too_long: &str = "x".repeat(2 << 10).leak();
    let series = node.until_some("it is reported", |node| {
        assert!(runtime.block_on(counters.request(Add { counter: too_long, by: 1 })).is_err());
        node.log().facts().service_failures
    });
    assert!(series.reason.contains("log.record_bytes_max"), "{series:?}");
    let rpc = node.rpc_addr().to_string();
    let explained =
        crate::harness::binary::run(&["explain", "node", "--json", "--addr", &rpc], b"");
    assert!(
        String::from_utf8_lossy(&explained.stdout).contains("service_failing"),
        "{explained:?}"
    );
    assert_eq!(runtime.block_on(counters.request(Add { counter: "a", by: 1 })), Ok(1));
    assert_eq!(node.log().facts().service_failures, None);
}

#[test]
fn a_log_that_no_service_needs_is_removed_with_its_open_segment() {
    let node = TestNode::start();
    node.ready();
    let records = vec![Record::of_value("x", Timestamp(0)); 1_000];
    block_on(node.log().propose_records(records).unwrap()).unwrap();
    let end = node.log().high_watermark();
    node.log().release_before(end);
    node.until("it is empty", |node| node.log().start_offset() == end);
    assert_eq!(node.append("next").unwrap().base_offset, end);
}
