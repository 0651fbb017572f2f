//! Gives each node other settings, and changes them at each restart. One node also gets lower size limits than its
//! peers. The workloads' batches fit those limits, so a final check stores larger records.

use crate::cluster::{Cluster, connect, replica_nodes};
use crate::plan::{chance_for, pick};
use crate::regressions::batch;
use crate::rights::client_options;
use crate::{read, story};
use duramen::testing::Chance;
use duramen_client::{FetchOptions, Position, Target};
use duramen_model::Timestamp;
use duramen_ops::settings::{ByteSize, Settings};
use std::time::Duration;

/// The name by which `--without` gives all nodes the same settings.
pub const UNEQUAL_SETTINGS: &str = "settings";

const TOPIC: &str = "large-records";
/// The node with the lower limits may lead one partition, which then rejects large records.
const PARTITIONS: u32 = 2;
const LOWER_RECORD_BYTES: u64 = 96 << 10;
const LOWER_BATCH_BYTES: u64 = 128 << 10;
const LARGE_RECORD_BYTES: usize = 130 << 10;

#[derive(Debug, Clone, Copy)]
pub struct UnequalSettings {
    seed: u64,
    /// The node that gets lower size limits.
    strict_node: usize,
    /// Whether that node has the default limits until its first restart.
    lowers_at_restart: bool,
}

impl UnequalSettings {
    pub fn draw(seed: u64, nodes: usize) -> Option<Self> {
        let chance = &mut chance_for(seed, UNEQUAL_SETTINGS);
        (chance.below(3) != 0).then(|| Self {
            seed: chance.next_u64(),
            strict_node: 1 + chance.below(nodes as u64) as usize,
            lowers_at_restart: chance.coin(),
        })
    }

    /// Changes the settings for one start of a node.
    pub fn apply(&self, node: usize, earlier_starts: u32, settings: &mut Settings) {
        let chance = &mut chance_for(self.seed, &format!("{node}/{earlier_starts}"));
        let Settings { log, replicator, .. } = settings;
        vary(chance, &mut log.segment_bytes_max, &[ByteSize(64 << 10), ByteSize(96 << 10)]);
        vary(chance, &mut log.journal_bytes, &[ByteSize(0), ByteSize(1 << 20)]);
        vary(chance, &mut log.gather_wait_max, &[Duration::ZERO]);
        vary(chance, &mut replicator.queue_messages_max, &[16, 4096]);
        if node == self.strict_node && (earlier_starts > 0 || !self.lowers_at_restart) {
            log.record_bytes_max = ByteSize(LOWER_RECORD_BYTES);
            log.batch_bytes_max = ByteSize(LOWER_BATCH_BYTES);
        }
    }

    /// Returns once the node with the lower limits has copied and read records that exceed them.
    pub async fn check_large_records(&self, cluster: &Cluster) {
        let node = self.strict_node;
        if !cluster.nodes().contains(&node) {
            return;
        }
        cluster.create_topic(TOPIC, PARTITIONS, &[("segment_bytes_max", "1MiB")]).await;
        let mut stored = store_large_records(cluster).await;
        if self.lowers_at_restart && cluster.starts_of(node) == 1 {
            cluster.hold(node);
            cluster.release(node);
            stored.extend(store_large_records(cluster).await);
        }
        for (partition, offset) in stored {
            let attempt = async || read_by_time(node, partition, offset).await;
            cluster.retry("a node with lower limits has a large record", attempt).await;
            story::count("records above the limits of a node", 1);
        }
        cluster.delete_topic(TOPIC).await;
    }
}

/// Sometimes replaces a setting by one of these values.
fn vary<T: Copy>(chance: &mut Chance, setting: &mut T, values: &[T]) {
    if chance.below(3) == 0 {
        *setting = pick(chance, values);
    }
}

/// Sends a large record to each partition. Returns the partition and offset of those that their leader has accepted.
async fn store_large_records(cluster: &Cluster) -> Vec<(u32, u64)> {
    let mut stored = Vec::new();
    for partition in 0..PARTITIONS {
        let target = Target { topic: TOPIC.into(), partition };
        let attempt = async || {
            let mut client = connect(cluster.next_node(), client_options()).await?;
            match client.produce_once(&target, batch(LARGE_RECORD_BYTES)).await {
                Ok(ack) => Ok(Some((partition, ack.base_offset.0))),
                Err(error) if error.to_string().contains("log.batch_bytes_max") => Ok(None),
                Err(error) => Err(error.to_string()),
            }
        };
        stored.extend(cluster.retry("a large record is stored or rejected", attempt).await);
    }
    stored
}

/// Reads the node's replica, if it has one, up to `offset`. The search by time makes the node decode the first record.
async fn read_by_time(node: usize, partition: u32, offset: u64) -> Result<(), String> {
    let status = crate::cluster::status(node).await?;
    if !replica_nodes(&status, TOPIC, partition as usize)?.contains(&node) {
        return Ok(());
    }
    let mut client = connect(node, client_options()).await?;
    let target = Target { topic: TOPIC.into(), partition };
    let options = FetchOptions { position: Position::Time(Timestamp(1)), ..read::from_start() };
    let mut chunks = client.fetch(&target, options).await.map_err(|error| error.to_string())?;
    while let Some(chunk) = chunks.next().await.map_err(|error| error.to_string())? {
        if chunk.next.0 > offset {
            return Ok(());
        }
    }
    Err(format!("n{node} lacks offset {offset} of {TOPIC}/{partition}"))
}
