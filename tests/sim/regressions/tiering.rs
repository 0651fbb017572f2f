//! Regression scripts for tiered topics. Only these scripts get an object store.

use super::{Regression, TOPIC, append, isolate, leader_of};
use crate::cluster::{Cluster, connect, rpc_address};
use crate::rights::client_options;
use crate::{read, settings_changes, story};
use std::time::Duration;
use tokio::time::sleep;

pub static ALL: &[Regression] = &[Regression {
    name: "retention-raised-while-a-tiered-leader-is-cut-off",
    nodes: 3,
    seeds: 1..=1,
    script: |cluster, _| Box::pin(retention_raised_while_the_leader_is_cut_off(cluster)),
}];

/// An isolated node still leads the only replica and reaches the store. It must not delete objects by its old limit.
async fn retention_raised_while_the_leader_is_cut_off(cluster: &Cluster) {
    const OLD_RETENTION: Duration = Duration::from_secs(30);
    const RECORD_BYTES: usize = 2000;
    let age = format!("{}s", OLD_RETENTION.as_secs());
    let settings = [("local_retention_bytes", "1KiB"), ("retention_age", age.as_str())];
    cluster.create_replicated_topic(TOPIC, 1, 1, &settings).await;
    let stale = leader_of(cluster, TOPIC).await;
    append(cluster, stale, 0, RECORD_BYTES).await;

    isolate(cluster, stale, true);
    let other = cluster.nodes_except(&[stale])[0];
    let raise = async || {
        let request = settings_changes::request(TOPIC, ("retention_age", "1d"));
        let mut admin = connect(other, client_options()).await?.admin();
        admin.alter_topic(request).await.map_err(|error| error.to_string())
    };
    cluster.retry("retention is raised", raise).await;
    sleep(OLD_RETENTION * 3 / 2).await;
    assert!(cluster.tier.1.bytes_written() > 0, "the record is uploaded");
    isolate(cluster, stale, false);

    cluster.until_whole().await;
    if read::read(&rpc_address(stale), TOPIC, 0).await.unwrap().values.is_empty() {
        story::broken("a raised retention limit keeps the records", "offset 0 is deleted");
    }
}
