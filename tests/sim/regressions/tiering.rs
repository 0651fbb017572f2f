//! Regression scripts for tiered topics. Only these scripts get an object store.

use super::undeletes::{delete, id_of, set_grace};
use super::{Regression, TOPIC, admin, append, isolate, leader_of, restart};
use crate::cluster::{Cluster, connect, rpc_address};
use crate::rights::client_options;
use crate::{read, settings_changes, story};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_sim::Machine;
use std::time::Duration;
use tokio::time::sleep;

pub static ALL: &[Regression] = &[
    Regression {
        name: "retention-raised-while-a-tiered-leader-is-cut-off",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(retention_raised_while_the_leader_is_cut_off(cluster)),
    },
    Regression {
        name: "objects-a-week-after-a-purge",
        nodes: 1,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(objects_a_week_after_a_purge(cluster)),
    },
];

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

/// The objects of a purged topic leave the store after a week. Those of a topic that can be undeleted stay.
async fn objects_a_week_after_a_purge(cluster: &Cluster) {
    const RECORD_BYTES: usize = 2000;
    const EIGHT_DAYS_MS: i64 = 8 * 24 * 60 * 60 * 1000;
    set_grace(cluster).await;
    let cluster_id = cluster.until_whole().await.cluster_id;
    let until_objects = async |what: &str, prefix: String, are_expected: bool| {
        let attempt = async || {
            let objects = cluster.tier.0.list(&format!("{cluster_id}/{prefix}")).await.unwrap();
            (objects.is_empty() != are_expected).then_some(()).ok_or(format!("{objects:?}"))
        };
        cluster.retry(what, attempt).await;
    };
    let delete_tiered_topic = async || {
        cluster.create_topic(TOPIC, 1, &[("local_retention_bytes", "1KiB")]).await;
        append(cluster, 1, 0, RECORD_BYTES).await;
        let id = id_of(TOPIC).await;
        until_objects("the record is uploaded", format!("{id}/0"), true).await;
        delete(TOPIC).await;
        id
    };
    let kept = delete_tiered_topic().await;
    let purged = delete_tiered_topic().await;
    let purge = pb::PurgeTopicRequest { name: TOPIC.into(), id: purged };
    admin(1).await.purge_topic(purge).await.unwrap();

    // A node searches the store once an hour, and a minute after its start.
    restart(cluster, 1);
    until_objects("the purge is noted", format!("{purged}/deleted"), true).await;
    until_objects("the objects stay for now", format!("{purged}/0"), true).await;
    Machine::new(1).set_clock_offset(EIGHT_DAYS_MS);
    restart(cluster, 1);
    until_objects("the objects are removed", purged.to_string(), false).await;
    until_objects("the other topic has no mark", format!("{kept}/deleted"), false).await;
    until_objects("the other topic keeps its objects", format!("{kept}/0"), true).await;
}
