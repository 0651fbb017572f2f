//! Fills the disks of all nodes, and frees space as "A disk is full" in `docs/runbooks.md` says.

use super::{health, promptly};
use crate::cluster::{Cluster, connect, rpc_address};
use crate::faults::{FULL_DISK_FREE_BYTES, Impairment};
use crate::kafka::{Client, Target, topic_name};
use crate::plan::pick;
use crate::regressions::{batch, restart};
use crate::rights::client_options;
use crate::scenario::{PATIENCE, within};
use crate::{read, story};
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, Target as Partition};
use duramen_sim::{Machine, elapsed};
use kafka_protocol::messages::DeleteRecordsRequest;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::sleep;

pub const FREED: &str = "full clusters freed";
const CAN_BE_FREED: &str = "a full cluster can be freed";
/// The topic whose records are deleted. Each of its records fills a segment.
const LARGE_TOPIC: &str = "probe-large";
const SMALL_TOPIC: &str = "probe-small";
const RECORDS: usize = 5;
const RECORD_BYTES: usize = 40_000;
/// Each remedy leaves at most the active segment and one more.
const SEGMENTS_LEFT_MAX: usize = 2;
/// Within this time, a node measures its free space and restores its ballast file.
const HOUSEKEEPING_TIME: Duration = Duration::from_secs(6);
/// Writes resume at 20 MiB. The rest is for the workloads.
const ENOUGH_FREE_BYTES: u64 = 28 << 20;

#[derive(Debug, Clone, Copy)]
enum Remedy {
    DeleteTopic,
    DeleteRecords,
    Alter(&'static str, &'static str),
}

const REMEDIES: [Remedy; 4] = [
    Remedy::DeleteTopic,
    Remedy::DeleteRecords,
    Remedy::Alter("retention_bytes", "1KiB"),
    Remedy::Alter("retention_age", "1s"),
];

pub async fn fill_and_free(cluster: &Cluster, chance: &mut Chance) {
    within(PATIENCE, "a healed cluster makes progress", prepare(cluster)).await;
    let began = elapsed();
    let _recorded = cluster.history.begin_everywhere(Impairment::DiskFull);
    let free_bytes = pick(chance, &FULL_DISK_FREE_BYTES);
    set_free_space(cluster, Some(free_bytes));
    cluster.wake.send_replace(());
    sleep(HOUSEKEEPING_TIME).await;
    health::expect_unhealthy(cluster, began).await;
    promptly(cluster, "a full cluster rejects records", expect_rejection(cluster, free_bytes))
        .await;
    if chance.coin() {
        for node in cluster.nodes() {
            restart(cluster, node);
        }
    }
    promptly(cluster, "a full cluster serves reads", expect_records(cluster)).await;

    let remedy = pick(chance, &REMEDIES);
    story::say(format!("the operator frees space: {remedy:?}"));
    promptly(cluster, CAN_BE_FREED, remedy.apply(cluster)).await;
    promptly(cluster, CAN_BE_FREED, until_segments_are_removed(cluster)).await;
    story::count(FREED, 1);

    // Storing so many records that their removal ends the shortage would be expensive, so the disks grow instead.
    set_free_space(cluster, Some(ENOUGH_FREE_BYTES));
    let write = cluster.retry("a record is stored", async || produce(cluster, SMALL_TOPIC).await);
    promptly(cluster, "writes resume when there is space", write).await;
    set_free_space(cluster, None);
}

async fn prepare(cluster: &Cluster) {
    cluster.admit_application().await;
    cluster.create_topic(LARGE_TOPIC, 1, &[("segment_bytes_max", "64KiB")]).await;
    cluster.create_topic(SMALL_TOPIC, 1, &[]).await;
    for _ in 0..RECORDS {
        cluster.retry("a record is stored", async || produce(cluster, LARGE_TOPIC).await).await;
    }
    cluster.suspend_load(HOUSEKEEPING_TIME).await;
    cluster.until_whole().await;
}

fn set_free_space(cluster: &Cluster, bytes: Option<u64>) {
    story::say(format!("the free space of all disks is limited to {bytes:?}"));
    for node in cluster.nodes() {
        Machine::new(node).set_free_space(bytes);
    }
}

async fn produce(cluster: &Cluster, topic: &str) -> Result<(), String> {
    let mut client = connect(cluster.any_node(), client_options()).await?;
    let stored = client.produce_once(&Partition::topic(topic), batch(RECORD_BYTES)).await;
    stored.map(drop).map_err(|error| error.to_string())
}

async fn expect_rejection(cluster: &Cluster, free_bytes: u64) {
    let attempt = async || match produce(cluster, LARGE_TOPIC).await {
        Err(error) if error.contains("disk full") => Ok(()),
        Err(error) => Err(error),
        Ok(()) => {
            // A power cut may have freed space by losing files that were not synced yet. Fill the disks again.
            set_free_space(cluster, Some(free_bytes));
            Err("it is stored".into())
        }
    };
    cluster.retry("a record is rejected", attempt).await;
}

async fn expect_records(cluster: &Cluster) {
    let attempt = async || {
        for node in cluster.nodes() {
            let replica = read::read(&rpc_address(node), LARGE_TOPIC, 0).await;
            if replica.is_some_and(|replica| replica.values.len() >= RECORDS) {
                return Ok(());
            }
        }
        Err("no node returns all records".to_owned())
    };
    cluster.retry("the records are read", attempt).await;
}

async fn until_segments_are_removed(cluster: &Cluster) {
    let attempt = async || {
        for node in cluster.nodes() {
            let directory =
                Machine::new(node).directory().join(format!("data/partitions/{LARGE_TOPIC}/0"));
            let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
            let segments =
                files.filter(|file| file.path().extension() == Some("store".as_ref())).count();
            if segments > SEGMENTS_LEFT_MAX {
                return Err(format!("n{node} has {segments} segments"));
            }
        }
        Ok(())
    };
    cluster.retry("the segments are removed", attempt).await;
}

impl Remedy {
    async fn apply(self, cluster: &Cluster) {
        match self {
            Self::DeleteTopic => {
                cluster.delete_topic(LARGE_TOPIC).await;
            }
            Self::DeleteRecords => delete_all_records(cluster).await,
            Self::Alter(key, value) => {
                let request = pb::AlterTopicRequest {
                    name: LARGE_TOPIC.into(),
                    settings: Some(pb::TopicSettings {
                        values: [(key.into(), value.into())].into(),
                    }),
                    force: true,
                    ..Default::default()
                };
                let alter = async |mut admin: Admin| admin.alter_topic(request.clone()).await;
                cluster.administer("retention is lowered", alter).await;
            }
        }
    }
}

async fn delete_all_records(cluster: &Cluster) {
    const HIGH_WATERMARK: i64 = -1;
    let nodes = cluster.nodes();
    let turn = Cell::new(0);
    let mut client = Client::through(move || nodes[turn.replace(turn.get() + 1) % nodes.len()]);
    let partition = DeleteRecordsPartition::default().with_offset(HIGH_WATERMARK);
    let topic = DeleteRecordsTopic::default()
        .with_name(topic_name(LARGE_TOPIC))
        .with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(5_000);
    let leader = Target::Partition(LARGE_TOPIC, 0);
    let deleted =
        client.ask(&leader, (1, request), |response| response.topics[0].partitions[0].error_code);
    if let Err(code) = deleted.await {
        story::broken(CAN_BE_FREED, format!("DeleteRecords fails with {code}"));
    }
}
