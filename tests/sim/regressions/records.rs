//! Regression scripts for records and transactions.

use super::Regression;
use crate::cluster::Cluster;
use crate::kafka::{Client, Target, requests};
use crate::story;
use duramen::log::batch::BatchBuilder;
use duramen::model::{Record, Timestamp};

pub static ALL: &[Regression] = &[Regression {
    name: "lookup-by-time-after-a-deletion",
    nodes: 1,
    seeds: 1..=1,
    script: |cluster, _| Box::pin(lookup_by_time_after_a_deletion(cluster)),
}];

const TOPIC: &str = "timed";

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
