//! A compacted topic. One idempotent producer writes values and tombstones, while a reader reads whole replicas.
//! `checks` demands a reason for every record that a read lacks.

mod checks;
mod proof;

pub use proof::prove;

use super::pipelines::CODECS;
use super::{Kind, Restored, Step, Workload};
use crate::cluster::{ANSWER_MAX, Cluster, connect, machine_of};
use crate::faults::Impairment;
use crate::plan::{chance_for, pick};
use crate::rights::client_options;
use crate::story::{self, PendingOperation};
use bytes::Bytes;
use checks::{FullRead, Guarantees, Write};
use duramen::log::batch::{self, BatchBuilder, BatchLimits, Compression};
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Client, ClientError, Consistency, FetchOptions, Target};
use duramen_model::{Clock, Header, Record, SystemClock};
use duramen_sim::elapsed;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const KIND: Kind = Kind {
    name: "compaction",
    fits: |_| true,
    needs_fixed_members: false,
    counters: &[REMOVED],
    create: |cluster, chance| Box::new(Compaction::new(cluster, chance)),
};

const REMOVED: &str = "acknowledged records removed by compaction";
const TOPIC: &str = "compacted";
const PRODUCER_ID: i64 = 1;
/// The number of keys in frequent use. They move on, so that most deleted keys stay deleted.
const ACTIVE_KEYS: u64 = 6;
const WRITES_PER_KEY: u64 = 4;
const COMPACTION_ONE_IN: u64 = 5;
const KEYLESS_ONE_IN: u64 = 30;
const PAUSES_PER_READ: usize = 3;
const DAY_MS: u64 = 86_400_000;
/// Allows for timestamps being rounded to milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);
/// The time that a requested compaction run gets before its result is read.
const COMPACTION_TIME: Duration = Duration::from_millis(500);
/// How long compaction can take to replace a file, unless one of [`DELAYS`] affects it.
const REWRITE_TIME_MAX: Duration = Duration::from_secs(1);
const DELAYS: [Impairment; 4] =
    [Impairment::DiskSlow, Impairment::Paused, Impairment::ThreadHung, Impairment::HitAtPoint];

struct Compaction {
    cluster: Rc<Cluster>,
    seed: u64,
    settings: Guarantees,
    compression: Compression,
    writes: RefCell<Vec<Write>>,
    /// When each record was acknowledged, by offset.
    acknowledged_at: RefCell<Vec<Duration>>,
    reads: RefCell<Vec<FullRead>>,
    /// When the last successful write was sent.
    served_at: Cell<Duration>,
}

impl Workload for Compaction {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {
            let tombstones_ms = self.settings.tombstone_retention.as_millis().to_string();
            let min_lag_ms = self.settings.min_lag.as_millis().to_string();
            let mut settings = vec![
                ("cleanup", "compact"),
                ("delete.retention.ms", tombstones_ms.as_str()),
                ("min.compaction.lag.ms", min_lag_ms.as_str()),
            ];
            match chance_for(self.seed, "settings").below(3) {
                0 => settings.push(("max.compaction.lag.ms", "3000")),
                // Retention must not apply to a topic that is only compacted.
                1 => settings.push(("retention_age", "2s")),
                _ => {}
            }
            story::say(format!("{TOPIC} has {settings:?}"));
            self.cluster.create_topic(TOPIC, 1, &settings).await;
        })
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            tokio::join!(self.produce(), self.read_repeatedly());
        })
    }

    fn progress(&self) -> Step<'_> {
        self.cluster.served_after_now("the compacted topic acknowledges", &self.served_at)
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let status = self.cluster.until_whole().await;
            let topic = status.topics.iter().find(|topic| topic.name == TOPIC).unwrap();
            let nodes: Vec<_> = topic.partitions[0]
                .replicas
                .iter()
                .map(|replica| machine_of(&status, replica.node))
                .collect();
            let mut reads = self.reads.take();
            for &node in &nodes {
                reads.push(self.read(node, elapsed()).await);
            }
            self.judge(&reads);
            // An abandoned backup suspends compaction for a while.
            if self.cluster.backups.1.requests() == 0 {
                self.compact_fully(&nodes).await;
            }
            // Only a later read proves that a value has outlived its tombstone.
            for &node in &nodes {
                let read = self.read(node, elapsed()).await;
                story::count(REMOVED, (read.end - read.records.len()) as u64);
                reads.push(read);
            }
            self.judge(&reads);
        })
    }

    fn check_restored<'a>(&'a self, restored: &'a Restored) -> Step<'a> {
        Box::pin(async {
            let read = async || {
                let read = self.read(restored.node, restored.began).await;
                FullRead { written_end: read.end, ..read }
            };
            self.judge(&[read().await, read().await]);
        })
    }
}

impl Compaction {
    fn new(cluster: Rc<Cluster>, mut chance: Chance) -> Self {
        cluster.busy_actors.borrow_mut().push("node/compactor");
        let settings = Guarantees {
            min_lag: Duration::from_millis(pick(&mut chance, &[0, 0, 0, 2000])),
            tombstone_retention: Duration::from_millis(pick(&mut chance, &[0, 1000, 3000, DAY_MS])),
            rewrite_time_max: REWRITE_TIME_MAX,
        };
        Self {
            cluster,
            seed: chance.next_u64(),
            settings,
            compression: pick(&mut chance, &CODECS),
            writes: RefCell::default(),
            acknowledged_at: RefCell::default(),
            reads: RefCell::default(),
            served_at: Cell::default(),
        }
    }

    /// Sends each batch until it is acknowledged, and moves to another node after an error.
    async fn produce(&self) {
        let chance = &mut chance_for(self.seed, "producer");
        let waiting = PendingOperation::new("a write to the compacted topic".into());
        let mut batch = self.next_batch(chance);
        loop {
            let node = pick(chance, &self.cluster.nodes());
            if let Ok(mut client) = connect(node, client_options()).await {
                while self
                    .send(&mut client, batch.clone())
                    .await
                    .map_err(|error| waiting.note(error))
                    .is_ok()
                {
                    if chance.below(COMPACTION_ONE_IN) == 0 {
                        self.cluster.beginnings.send_replace(node);
                        request_compaction(&client).await;
                    }
                    if chance.below(KEYLESS_ONE_IN) == 0 {
                        send_without_key(&mut client).await;
                    }
                    self.cluster.pause(chance).await;
                    batch = self.next_batch(chance);
                }
            }
            self.cluster.pause(chance).await;
        }
    }

    fn next_batch(&self, chance: &mut Chance) -> Bytes {
        let mut writes = self.writes.borrow_mut();
        let mut builder = BatchBuilder::new().with_compression(self.compression).with_producer(
            PRODUCER_ID,
            0,
            writes.len() as i32,
        );
        for _ in 0..pick(chance, &[1, 1, 3, 6]) {
            let sent_at = elapsed();
            let record = draw_record(writes.len() as u64, chance);
            builder.push(&record).unwrap();
            writes.push(Write { record, sent_at });
        }
        builder.finish().unwrap().into_bytes()
    }

    /// Sends the batch with all unacknowledged records once.
    async fn send(&self, client: &mut Client, batch: Bytes) -> Result<(), String> {
        let sent_at = elapsed();
        let response = timeout(ANSWER_MAX, client.produce_once(&Target::topic(TOPIC), batch)).await;
        let ack = response.map_err(|_| "no response")?.map_err(|error| error.to_string())?;
        let mut acknowledged_at = self.acknowledged_at.borrow_mut();
        let expected = acknowledged_at.len() as u64;
        if ack.base_offset.0 != expected {
            story::broken(
                "a batch is stored once",
                format!("{TOPIC}: it is at {} instead of {expected}", ack.base_offset),
            );
        }
        acknowledged_at.resize(self.writes.borrow().len(), elapsed());
        self.served_at.set(sent_at);
        Ok(())
    }

    async fn read_repeatedly(&self) {
        let chance = &mut chance_for(self.seed, "reader");
        loop {
            for _ in 0..PAUSES_PER_READ {
                self.cluster.pause(chance).await;
            }
            let node = pick(chance, &self.cluster.nodes());
            let chunk_bytes_max = pick(chance, &[0, 0, 500]);
            if let Ok(Ok(read)) =
                timeout(ANSWER_MAX, self.try_read(node, elapsed(), chunk_bytes_max)).await
            {
                self.reads.borrow_mut().push(read);
            }
        }
    }

    /// Requests compaction runs until no replica has a record that an acknowledged one supersedes.
    async fn compact_fully(&self, nodes: &[usize]) {
        let acknowledged = self.acknowledged_at.borrow().len();
        let successors = checks::successors(&self.writes.borrow()[..acknowledged]);
        let attempt = async || {
            request_compaction(&connect(self.cluster.next_node(), client_options()).await?).await;
            sleep(COMPACTION_TIME + self.settings.min_lag).await;
            for &node in nodes {
                let read = self.try_read(node, elapsed(), 0).await?;
                let superseded = read
                    .records
                    .range(..acknowledged)
                    .find(|(offset, _)| successors[**offset].is_some());
                if let Some((offset, _)) = superseded {
                    return Err(format!("n{node} still has offset {offset}"));
                }
            }
            Ok(())
        };
        self.cluster.retry("compaction removes all superseded records", attempt).await;
    }

    async fn read(&self, node: usize, as_of: Duration) -> FullRead {
        self.cluster
            .retry("the compacted topic is read", async || self.try_read(node, as_of, 0).await)
            .await
    }

    /// Reads a whole replica, which must cover the records that were acknowledged before `as_of`.
    async fn try_read(
        &self,
        node: usize,
        as_of: Duration,
        chunk_bytes_max: u32,
    ) -> Result<FullRead, String> {
        let mut client = connect(node, client_options()).await?;
        let failed = |error: ClientError| format!("n{node}: {error}");
        let began = elapsed();
        let mut end = self.acknowledged_at.borrow().partition_point(|at| *at < as_of);
        let consistency = Consistency::Linearizable;
        let options = FetchOptions { consistency, chunk_bytes_max, ..crate::read::from_start() };
        let mut chunks = client.fetch(&Target::topic(TOPIC), options).await.map_err(failed)?;
        let mut records = BTreeMap::new();
        while let Some(chunk) = chunks.next().await.map_err(failed)? {
            end = end.max(chunk.next.0 as usize);
            for item in batch::batches(&chunk.batches) {
                batch::verify_crc(&item.unwrap().1).expect("compaction writes valid checksums");
            }
            let decoded = batch::records(chunk.batches, BatchLimits::default()).map(Result::unwrap);
            records.extend(decoded.map(|(offset, record)| (offset.0 as usize, record)));
        }
        let written_end = self.writes.borrow().len();
        Ok(FullRead { node, began, ended: elapsed(), records, end, written_end })
    }

    fn judge(&self, reads: &[FullRead]) {
        // A clock can be behind when a period starts, and ahead when it ends.
        let clock_error = 2 * self.cluster.history.clock_error_max() + ROUNDING;
        let was_delayed = DELAYS
            .into_iter()
            .any(|delay| self.cluster.history.affected_any(delay, Duration::ZERO..=elapsed()));
        let guarantees = Guarantees {
            rewrite_time_max: if was_delayed {
                Duration::MAX
            } else {
                self.settings.rewrite_time_max
            },
            min_lag: self.settings.min_lag.saturating_sub(clock_error),
            tombstone_retention: self.settings.tombstone_retention.saturating_sub(clock_error),
        };
        if let Err((rule, detail)) = checks::check(&self.writes.borrow(), reads, guarantees) {
            story::broken(rule, detail);
        }
    }
}

fn draw_record(offset: u64, chance: &mut Chance) -> Record {
    let first_active_key = offset / WRITES_PER_KEY;
    // A write to an old key makes compaction rewrite an old cold file.
    let key = if chance.below(8) == 0 {
        chance.below(first_active_key)
    } else {
        first_active_key + chance.below(ACTIVE_KEYS)
    };
    let value = match chance.below(9) {
        0..3 => None,
        // An empty value is not a tombstone.
        3 => Some(String::new()),
        _ => Some(format!("{offset:200}")),
    };
    Record {
        key: Some(format!("key-{key}").into_bytes().into()),
        value: value.map(|value| value.into_bytes().into()),
        headers: vec![Header { key: offset.to_string(), value: None }],
        timestamp: SystemClock::new().wall(),
    }
}

/// Requests a compaction run on all replicas. It does not matter if the request fails.
async fn request_compaction(client: &Client) {
    let request = pb::CompactTopicRequest { name: TOPIC.into() };
    let _ = timeout(ANSWER_MAX, client.admin().compact_topic(request)).await;
}

async fn send_without_key(client: &mut Client) {
    let mut builder = BatchBuilder::new();
    builder.push(&Record::of_value("no key", SystemClock::new().wall())).unwrap();
    let batch = builder.finish().unwrap().into_bytes();
    if let Ok(Ok(ack)) =
        timeout(ANSWER_MAX, client.produce_once(&Target::topic(TOPIC), batch)).await
    {
        story::broken(
            "a compacted topic refuses records without a key",
            format!("one is at {}", ack.base_offset),
        );
    }
}
