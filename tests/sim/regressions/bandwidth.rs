//! Regression scripts for links between nodes that are slower than the producers.

use super::Regression;
use crate::cluster::Cluster;
use crate::drills::full_links::BulkLoad;
use crate::story;
use std::time::Duration;

pub static ALL: &[Regression] = &[
    Regression {
        name: "bulk-load-fills-the-links",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(bulk_load(cluster)),
    },
    Regression {
        name: "largest-record-on-a-slow-link",
        nodes: 0,
        seeds: 1..=1,
        script: |cluster, seed| Box::pin(largest_record(cluster, seed)),
    },
];

async fn bulk_load(cluster: &Cluster) {
    let load =
        BulkLoad { megabits: 1, partitions: 2, records_per_partition: 8, record_bytes: 64 << 10 };
    store_once(cluster, load).await;
}

/// At 1 Mbit/s the record takes over a minute, which is too long for `cargo test`. So seed 1 has a faster link.
async fn largest_record(cluster: &Cluster, seed: u32) {
    /// The limit also covers the record's framing.
    const FRAMING_BYTES: usize = 32;
    /// The default would expire while the record is on its way.
    const REQUEST_DEADLINE: Duration = Duration::from_secs(120);
    for _ in 0..2 {
        cluster.add(|settings| settings.rpc.request_deadline = REQUEST_DEADLINE);
    }
    cluster.until_whole().await;
    let record_bytes = cluster.shape.settings().log.record_bytes_max.0 as usize - FRAMING_BYTES;
    let megabits = if seed == 1 { 16 } else { 1 };
    store_once(
        cluster,
        BulkLoad { megabits, partitions: 1, records_per_partition: 1, record_bytes },
    )
    .await;
}

async fn store_once(cluster: &Cluster, load: BulkLoad) {
    let unknown_outcomes = load.run(cluster).await;
    if unknown_outcomes > 0 {
        let detail = format!("{unknown_outcomes} requests had an unknown outcome");
        story::broken("a full link causes no duplicates", detail);
    }
}
