//! Offers more than the links between nodes can carry. That may only slow the bulk producers down.

use super::REST_TIME;
use crate::agreement::deposed_leaders;
use crate::cluster::{Cluster, connect, leader_in};
use crate::plan::pick;
use crate::regressions::batch;
use crate::rights::client_options;
use crate::scenario::within;
use crate::slow_links::set_bandwidth;
use crate::story::{self, PendingOperation};
use duramen::testing::Chance;
use duramen_client::{Client, ClientError, Target};
use duramen_sim::{LatencyAndFaultConfig, elapsed};
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::sleep;

pub const LINKS_FILLED: &str = "bulk loads on slow links";

const STABLE_LEADERS: &str = "a full link deposes no leader";
const FAIR_SHARES: &str = "a full link starves no other partition";
const BULK_PROGRESS: &str = "a bulk load uses the link";

const BULK_TOPIC: &str = "bulk-load";
const LIGHT_TOPIC: &str = "light-load";
const LIGHT_RECORD_BYTES: usize = 100;
const LIGHT_INTERVAL: Duration = Duration::from_millis(500);
/// This is less than any bulk load takes, so a record that waits for the whole load breaks a rule.
const LIGHT_LATENCY_MAX: Duration = Duration::from_secs(3);
/// A bulk load may take this many times as long as its bytes need on an empty link.
const BULK_SLOWDOWN_MAX: u32 = 5;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Records that are all sent at once.
#[derive(Debug, Clone, Copy)]
pub struct BulkLoad {
    /// The bandwidth of the links.
    pub megabits: u64,
    pub partitions: u32,
    pub records_per_partition: u64,
    pub record_bytes: usize,
}

impl BulkLoad {
    /// Draws a load that fills its links for about five seconds.
    pub fn draw(chance: &mut Chance) -> Self {
        let megabits = pick(chance, &[1, 1, 2, 4]);
        let (records, record_bytes) = pick(chance, &[(7, 88 << 10), (15, 40 << 10)]);
        let partitions = pick(chance, &[1, 2]);
        Self { megabits, partitions, records_per_partition: records * megabits, record_bytes }
    }

    /// Sends the load while every node leads a lightly loaded partition. Returns how many requests of the load had an
    /// unknown outcome.
    pub async fn run(self, cluster: &Cluster) -> u32 {
        // Stalled threads and lost datagrams are faults too.
        duramen_sim::set_timing(LatencyAndFaultConfig::default());
        let light_partitions = cluster.nodes().len() as u32;
        cluster.create_topic(BULK_TOPIC, self.partitions, &[("segment_bytes_max", "32MiB")]).await;
        cluster.create_topic(LIGHT_TOPIC, light_partitions, &[]).await;
        cluster.until_whole().await;
        let deposed_before = deposed_leaders();
        set_bandwidth(Some(self.megabits));
        sleep(REST_TIME).await;
        let bulk = Producer::connect_all(cluster, BULK_TOPIC, self.partitions).await;
        let light = Producer::connect_all(cluster, LIGHT_TOPIC, light_partitions).await;
        let unknown_outcomes = tokio::select! {
            count = self.send(&bulk) => count,
            _ = join_all(light.iter().map(Producer::keep_probing)) => unreachable!("probes never end"),
        };
        // A leader that has stepped down counts as deposed only once it has a successor.
        let topics = cluster.until_whole().await.topics;
        let mut deposed = &deposed_leaders() - &deposed_before;
        // A topic that was deleted just before restarts its replicas under another name.
        deposed.retain(|(group, _)| {
            group.partition().is_none_or(|(id, _)| topics.iter().any(|topic| topic.id == id.0))
        });
        if !deposed.is_empty() {
            story::broken(STABLE_LEADERS, format!("these terms have ended: {deposed:?}"));
        }
        set_bandwidth(None);
        cluster.delete_topic(BULK_TOPIC).await;
        cluster.delete_topic(LIGHT_TOPIC).await;
        story::count(LINKS_FILLED, 1);
        unknown_outcomes
    }

    async fn send(self, producers: &[Producer]) -> u32 {
        let began = elapsed();
        let records = self.records_per_partition * u64::from(self.partitions);
        let link_time =
            Duration::from_micros(8 * records * self.record_bytes as u64 / self.megabits);
        let turns = producers.iter().cycle().take(records as usize);
        let stored = join_all(turns.map(|producer| producer.store(self.record_bytes)));
        let unknown_outcomes = within(link_time * BULK_SLOWDOWN_MAX, BULK_PROGRESS, stored).await;
        story::say(format!("{self:?} took {:.1?}", elapsed() - began));
        unknown_outcomes.iter().sum()
    }
}

/// A connection to the leader of a partition.
struct Producer {
    client: Client,
    target: Target,
}

impl Producer {
    async fn connect_all(cluster: &Cluster, topic: &str, partitions: u32) -> Vec<Self> {
        let attempt = async || {
            let status = crate::cluster::status(cluster.next_node()).await?;
            let mut producers = Vec::new();
            for partition in 0..partitions {
                let client =
                    connect(leader_in(&status, topic, partition)?, client_options()).await?;
                producers.push(Self { client, target: Target { topic: topic.into(), partition } });
            }
            Ok(producers)
        };
        cluster.retry("the producers are connected", attempt).await
    }

    /// Sends a record until it is acknowledged. Returns how many attempts had an unknown outcome.
    async fn store(&self, bytes: usize) -> u32 {
        let waiting = PendingOperation::new(format!("a record for {:?}", self.target));
        let mut client = self.client.clone();
        let mut unknown_outcomes = 0;
        while let Err(error) = client.produce_once(&self.target, batch(bytes)).await {
            let is_definite = matches!(&error, ClientError::Refused(refusal) if refusal.definite);
            unknown_outcomes += u32::from(!is_definite);
            waiting.note(error.to_string());
            sleep(RETRY_PAUSE).await;
        }
        unknown_outcomes
    }

    async fn keep_probing(&self) {
        loop {
            sleep(LIGHT_INTERVAL).await;
            within(LIGHT_LATENCY_MAX, FAIR_SHARES, self.store(LIGHT_RECORD_BYTES)).await;
        }
    }
}
