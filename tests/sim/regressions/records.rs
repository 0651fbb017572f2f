//! Regression scripts for records and transactions.

use super::{RETENTION_RUNS, Regression, admin, isolate, leader_of, restart, until_paused};
use crate::cluster::{ANSWER_MAX, Cluster, connect, rpc_address};
use crate::kafka::{Client, Target, frame_of, requests, response_in};
use crate::node::{self, Port};
use crate::rights::client_options;
use crate::{connection, read, story};
use duramen::log::batch::BatchBuilder;
use duramen_client::Admin;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Clock, Record, SystemClock, Timestamp};
use duramen_sim::Machine;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::DeleteRecordsRequest;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub static ALL: &[Regression] = &[
    Regression {
        name: "lookup-by-time-after-a-deletion",
        nodes: 1,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(lookup_by_time_after_a_deletion(cluster)),
    },
    Regression {
        name: "deletion-at-the-leader-of-a-deleted-topic",
        nodes: 3,
        seeds: 1..=2,
        script: |cluster, _| Box::pin(deletion_at_the_leader_of_a_deleted_topic(cluster)),
    },
    Regression {
        name: "kill-before-compacted-segments-are-removed",
        nodes: 1,
        seeds: 1..=5,
        script: |cluster, seed| Box::pin(kill_before_compacted_segments_are_removed(cluster, seed)),
    },
    Regression {
        name: "retry-after-a-snapshot-and-a-restart",
        nodes: 3,
        seeds: 1..=2,
        script: |cluster, _| Box::pin(retry_after_a_snapshot_and_a_restart(cluster)),
    },
];

const TOPIC: &str = "events";

/// A deleted record that is still on disk must not end a search by time.
async fn lookup_by_time_after_a_deletion(cluster: &Cluster) {
    cluster.create_topic(TOPIC, 1, &[]).await;
    let mut client = Client::through(|| 1);
    let mut batch = BatchBuilder::new();
    for timestamp in [30, 10, 20] {
        batch.push(&Record::of_value("value", Timestamp(timestamp))).unwrap();
    }
    client.produce(9, (TOPIC, 0), batch, None).await.unwrap();
    client.delete_records(TOPIC, 0, 1).await.unwrap();

    let target = Target::Partition(TOPIC, 0);
    for (timestamp, expected) in [(10, 1), (20, 2), (30, -1)] {
        let request = (7, requests::list_offsets(TOPIC, 0, timestamp));
        let response =
            client.ask(&target, request, |it| it.topics[0].partitions[0].error_code).await;
        let offset = response.unwrap().topics[0].partitions[0].offset;
        if offset != expected {
            story::broken(
                "a lookup by time finds the first match",
                format!("{timestamp} is at {offset}"),
            );
        }
    }
}

/// An isolated node still leads the only replica of a deleted topic. Its deletion must not hit the topic's successor.
async fn deletion_at_the_leader_of_a_deleted_topic(cluster: &Cluster) {
    const VERSION: i16 = 1;
    const ELECTION_TIME: Duration = Duration::from_secs(5);
    const DELIVERY_TIME: Duration = Duration::from_millis(200);
    let produce = async |client: &mut Client| {
        let mut batch = BatchBuilder::new();
        batch.push(&Record::of_value("value", Timestamp(1))).unwrap();
        client.produce(9, (TOPIC, 0), batch, None).await.unwrap();
    };
    cluster.create_replicated_topic(TOPIC, 1, 1, &[]).await;
    let mut client = Client::through(|| 1);
    produce(&mut client).await;
    let stale = client.node_of(&Target::Partition(TOPIC, 0)).await;
    let other = cluster.nodes_except(&[stale])[0];
    isolate(cluster, stale, true);
    sleep(ELECTION_TIME).await;

    let mut operator = admin(other).await;
    operator.delete_topic(pb::DeleteTopicRequest { name: TOPIC.into() }).await.unwrap();
    let create = pb::CreateTopicRequest { name: TOPIC.into(), ..Default::default() };
    operator.create_topic(create).await.unwrap();
    produce(&mut Client::through(move || other)).await;

    let address = node::address(stale, Port::Kafka);
    let mut stream = connection::open(address, &client_options()).await.unwrap();
    let frame = frame_of(VERSION, &requests::delete_records(TOPIC, 0, 1));
    let heal = async {
        sleep(DELIVERY_TIME).await;
        isolate(cluster, stale, false);
    };
    let (response, ()) = tokio::join!(connection::kafka(&mut stream, &frame), heal);
    cluster.until_whole().await;
    if read::read(&rpc_address(other), TOPIC, 0).await.unwrap().start != 0 {
        story::broken("a recreated topic keeps its records", "offset 0 is deleted");
    }
    let response = response_in::<DeleteRecordsRequest>(VERSION, response.unwrap());
    let error = ResponseError::try_from_code(response.topics[0].partitions[0].error_code);
    assert_eq!(error, Some(ResponseError::UnknownTopicOrPartition), "the controller rejects it");
}

/// A replica that reports a value as removed must not serve it, because the other replicas then drop its tombstone.
async fn kill_before_compacted_segments_are_removed(cluster: &Cluster, rename: u32) {
    cluster.create_topic(TOPIC, 1, &[("cleanup", "compact")]).await;
    let mut batch = BatchBuilder::new();
    for value in [Some("value".into()), None] {
        batch.push(&Record { key: Some("key".into()), value, ..Record::default() }).unwrap();
    }
    Client::through(|| 1).produce(9, (TOPIC, 0), batch, None).await.unwrap();
    let mut before_kill = admin(1).await;
    Machine::new(1).pause_after_rename(rename);
    let _ = timeout(
        ANSWER_MAX,
        before_kill.compact_topic(pb::CompactTopicRequest { name: TOPIC.into() }),
    )
    .await;
    until_paused(1).await;
    restart(cluster, 1);
    cluster.until_whole().await;

    let request = pb::DescribeCompactionRequest { name: TOPIC.into() };
    let status = admin(1).await.describe_compaction(request).await.unwrap();
    let is_compacted = status.replicas[0].compaction.as_ref().is_some_and(|it| it.cold_end > 0);
    let first_segment =
        Machine::new(1).directory().join(format!("data/partitions/{TOPIC}/0/{:020}.store", 0));
    story::say(format!(
        "compacted: {is_compacted}, and the segment exists: {}",
        first_segment.exists()
    ));
    let replica = read::read(&rpc_address(1), TOPIC, 0).await.unwrap();
    if is_compacted && replica.start == 0 {
        story::broken("a compacted value is not served", "offset 0 is");
    }
}

/// A follower knows a producer only from a snapshot. After a restart, it must still recognize that producer's retry.
async fn retry_after_a_snapshot_and_a_restart(cluster: &Cluster) {
    const FOLLOWER: usize = 3;
    const PRODUCER_ID: i64 = 7;
    let record = Record::of_value("value", SystemClock::new().wall());
    let produce = async || {
        let mut batch = BatchBuilder::new().with_producer(PRODUCER_ID, 0, 0);
        batch.push(&record).unwrap();
        Client::through(|| 1).produce(9, (TOPIC, 0), batch, None).await
    };
    cluster.create_topic(TOPIC, 1, &[("segment_age_max", "1s"), ("retention_age", "1s")]).await;
    leader_of(cluster, TOPIC).await;
    cluster.hold(FOLLOWER);
    let offset = produce().await.unwrap();
    sleep(2 * RETENTION_RUNS).await;
    cluster.release(FOLLOWER);
    let catch_up = async || {
        let described = connect(FOLLOWER, client_options()).await?.describe(TOPIC).await;
        let topic = described.map_err(|error| error.to_string())?;
        let has_caught_up = topic.partitions.iter().any(|it| it.high_watermark > 0);
        has_caught_up.then_some(()).ok_or("it is behind".to_owned())
    };
    cluster.retry("the follower installs a snapshot", catch_up).await;
    assert!(story::is_logged("the log is reset to where the leader's log begins"));
    restart(cluster, FOLLOWER);

    while leader_of(cluster, TOPIC).await != FOLLOWER {
        let request = pb::TransferLeaderRequest {
            topic: TOPIC.into(),
            partition: 0,
            to: format!("n{FOLLOWER}"),
        };
        let transfer = async |mut admin: Admin| admin.transfer_leader(request.clone()).await;
        cluster.administer("the follower becomes the leader", transfer).await;
    }
    assert_eq!(produce().await, Ok(offset), "the offset of the retry");
}
