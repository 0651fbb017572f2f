//! Regression scripts for records and transactions.

use super::{Regression, admin, restart, until_paused};
use crate::cluster::{ANSWER_MAX, Cluster, rpc_address};
use crate::kafka::{Client, Target, requests};
use crate::{read, story};
use duramen::log::batch::BatchBuilder;
use duramen::model::{Record, Timestamp};
use duramen::wire::pb::duramen::v1 as pb;
use duramen_sim::Machine;
use tokio::time::timeout;

pub static ALL: &[Regression] = &[
    Regression {
        name: "lookup-by-time-after-a-deletion",
        nodes: 1,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(lookup_by_time_after_a_deletion(cluster)),
    },
    Regression {
        name: "kill-before-compacted-segments-are-removed",
        nodes: 1,
        seeds: 1..=5,
        script: |cluster, seed| Box::pin(kill_before_compacted_segments_are_removed(cluster, seed)),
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
