// A leader that is cut off gives no answer that a newer leader could contradict.

use super::super::frontends::kafka::{Client, fetch, fetched};
use super::super::services::{Add, serve};
use super::{append, other_than};
use duramen::log::batch::BatchBuilder;
use duramen::testing::{Cluster, block_on};
use duramen_api::partition::{PartitionApi, ProduceError, ReadError};
use duramen_model::{GroupId, Offset, Record, Timestamp};
use duramen_services::host::ServiceUnavailable;
use duramen_sim::simulate;
use kafka_protocol::error::ResponseError as Code;
use std::net::SocketAddr;
use std::time::Duration;

/// Three nodes whose groups become quiet soon, with replicas of the topic `log` on all.
fn cluster() -> Cluster {
    let cluster = Cluster::start_with(3, |settings| {
        settings.cluster.tick = Duration::from_millis(20);
    });
    cluster.until("all three vote", |cluster| {
        cluster.nodes().all(|(_, node)| {
            let replica = node.partitions().get("log", 0);
            replica.is_some_and(|replica| replica.published().replica().members.voters.len() == 3)
        })
    });
    cluster
}

/// Waits until the leader of `log` has stopped its heartbeats, and returns its number.
fn quiet_leader(cluster: &Cluster) -> usize {
    cluster.until_some("the group is quiet", |cluster| {
        let leader = cluster.leader_now(GroupId::LOG)?;
        cluster.node(leader).log().published().is_quiet().then_some(leader)
    })
}

/// Cuts the quiet leader off without a sign, and lets the others elect another one. Returns the old one's number.
fn depose(cluster: &Cluster) -> usize {
    let old = quiet_leader(cluster);
    cluster.isolate(old);
    cluster.until("another node leads", |cluster| {
        // A linearizable read wakes a follower.
        let _ = block_on(cluster.node(other_than(cluster, old)).log().read_index());
        cluster.leader_now(GroupId::LOG).is_some_and(|leader| leader != old)
    });
    old
}

fn fetch_code(address: SocketAddr, offset: i64, epoch: i32) -> i16 {
    let mut request = fetch(offset, 0);
    request.topics[0].partitions[0].current_leader_epoch = epoch;
    block_on(async { fetched(&Client::connect(address).await.ask(11, &request).await).0 })
}

#[test]
fn an_idle_leader_that_loses_its_peers_steps_down() {
    simulate(|| {
        let mut cluster = cluster();
        let leader = quiet_leader(&cluster);
        (1..=3).filter(|number| *number != leader).for_each(|number| cluster.crash(number));
        cluster.until("it steps down", |cluster| cluster.node(leader).log().leads().is_none());
    });
}

#[test]
fn a_deposed_leader_does_not_call_a_valid_offset_out_of_range() {
    simulate(|| {
        let cluster = cluster();
        append(&cluster, "before");
        let old = depose(&cluster);
        (0..3).for_each(|_| _ = append(&cluster, "after"));
        let code = fetch_code(cluster.node(old).kafka_addr(), 3, -1);
        assert_eq!(code, Code::NotLeaderOrFollower.code());
        let stale = cluster.node(old).log();
        let beyond = block_on(stale.read_records(Offset(3), 1, 1));
        assert!(matches!(beyond, Err(ReadError::Unavailable { .. })), "{beyond:?}");
        assert_eq!(
            block_on(stale.read_records(Offset(0), 1, 1)).unwrap().len(),
            1,
            "it is committed"
        );
    });
}

#[test]
fn a_deposed_leader_does_not_call_a_batch_out_of_sequence() {
    simulate(|| {
        let cluster = cluster();
        let send = |node: usize, sequence: i32| {
            let mut builder = BatchBuilder::new();
            builder.push(&Record::of_value("x", Timestamp(1))).unwrap();
            let mut batch = builder.finish().unwrap().bytes().to_vec();
            batch[43..51].copy_from_slice(&7_i64.to_be_bytes());
            batch[51..53].copy_from_slice(&0_i16.to_be_bytes());
            batch[53..57].copy_from_slice(&sequence.to_be_bytes());
            let checksum = crc32c::crc32c(&batch[21..]);
            batch[17..21].copy_from_slice(&checksum.to_be_bytes());
            block_on(async { cluster.node(node).log().propose_batches(batch.into())?.await })
        };
        let at_leader = |sequence| send(cluster.leader_of("log", 0), sequence);
        cluster.until("the first is stored", |_| at_leader(0).is_ok());
        cluster.until("a leader finds a gap", |_| {
            matches!(at_leader(5), Err(ProduceError::Sequence { .. }))
        });
        let old = depose(&cluster);
        cluster.until("the second is stored", |_| at_leader(1).is_ok());
        let third = send(old, 2);
        assert!(matches!(third, Err(ProduceError::NotLeader { .. })), "{third:?}");
    });
}

#[test]
fn a_service_does_not_answer_from_memory_without_a_majority() {
    simulate(|| {
        let cluster = cluster();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _inside = runtime.enter();
        let (leader, counters) = cluster.until_some("a leader has counted", |cluster| {
            let leader = cluster.leader_now(GroupId::LOG)?;
            let counters = serve(cluster.node(leader).log().clone());
            runtime.block_on(counters.request(Add { counter: "a", by: 1 })).ok()?;
            runtime.block_on(counters.request(Add { counter: "a", by: 0 })).ok()?;
            Some((leader, counters))
        });
        cluster.isolate(leader);
        let asked = runtime.block_on(counters.request(Add { counter: "a", by: 0 }));
        assert_eq!(asked, Err(ServiceUnavailable::NotLeader));
    });
}

#[test]
fn a_request_for_metrics_does_not_wake_a_quiet_group() {
    simulate(|| {
        let cluster = cluster();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _inside = runtime.enter();
        let services: Vec<_> = cluster
            .nodes()
            .map(|(_, node)| (node.log().clone(), serve(node.log().clone())))
            .collect();
        // A confirmation before each answer would keep the group awake.
        cluster.until("the leader answers and is quiet", |_| {
            services.iter().any(|(log, counters)| {
                let asked = runtime.block_on(counters.request_hint(Add { counter: "a", by: 0 }));
                asked == Ok(0) && log.published().is_quiet()
            })
        });
    });
}
