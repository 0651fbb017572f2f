//! A compacted topic. A full read of each replica gives each key's last value, and no deleted key returns.

use super::{Kind, Restored, Step, Workload};
use crate::cluster::{ANSWER_MAX, Cluster, connect, machine_of};
use crate::plan::pick;
use crate::rights::client_options;
use crate::story;
use duramen::log::batch::{self, BatchBuilder, BatchLimits};
use duramen::model::{Clock, Record, SystemClock};
use duramen::testing::Chance;
use duramen::wire::client::{Client, ClientError, Consistency, FetchOptions, Target};
use duramen::wire::pb::duramen::v1 as pb;
use duramen_sim::elapsed;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::timeout;

pub const KIND: Kind = Kind {
    name: "compaction",
    fits: |_| true,
    needs_fixed_members: false,
    counters: &[REMOVED],
    create: |cluster, mut chance| {
        cluster.busy_actors.borrow_mut().push("node/compactor");
        let (writes, served_at) = Default::default();
        Box::new(Compaction { cluster, seed: chance.next_u64(), writes, served_at })
    },
};

const REMOVED: &str = "acknowledged records removed by compaction";
const TOPIC: &str = "compacted";
/// So many keys are in use at a time. They move on, so that a key that was deleted stays so.
const KEYS: u64 = 6;
const WRITES_PER_KEY: u64 = 4;
const PASS_ONE_IN: u64 = 5;

struct Compaction {
    cluster: Rc<Cluster>,
    seed: u64,
    /// A write's place here is its value.
    writes: RefCell<Vec<Write>>,
    /// When the last acknowledged write began.
    served_at: Cell<Duration>,
}

struct Write {
    key: String,
    is_tombstone: bool,
    /// None without an acknowledgement: it may be stored at any offset, or not at all.
    offset: Option<u64>,
    acknowledged_at: Duration,
}

/// The key and value of each record, by offset.
type Log = BTreeMap<u64, (String, Option<usize>)>;

impl Workload for Compaction {
    fn prepare(&self) -> Step<'_> {
        let tombstones_ms = pick(&mut Chance::new(self.seed), &["0", "1000", "86400000"]);
        let settings = [("cleanup", "compact"), ("delete.retention.ms", tombstones_ms)];
        Box::pin(async move { self.cluster.create_topic(TOPIC, 1, &settings).await })
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let chance = &mut Chance::new(self.seed);
            loop {
                let node = pick(chance, &self.cluster.nodes());
                if let Ok(mut client) = connect(node, client_options()).await {
                    while timeout(ANSWER_MAX, self.write(&mut client, node, chance)).await
                        == Ok(true)
                    {
                        self.cluster.pause(chance).await;
                    }
                }
                self.cluster.pause(chance).await;
            }
        })
    }

    fn progress(&self) -> Step<'_> {
        self.cluster.served_after_now("the compacted topic acknowledges", &self.served_at)
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let status = self.cluster.until_whole().await;
            let topic = status.topics.iter().find(|topic| topic.name == TOPIC).unwrap();
            for replica in &topic.partitions[0].replicas {
                let node = machine_of(&status, replica.node);
                self.judge(node, &self.read(node).await, Duration::MAX);
            }
        })
    }

    fn check_restored<'a>(&'a self, restored: &'a Restored) -> Step<'a> {
        Box::pin(async {
            self.judge(restored.node, &self.read(restored.node).await, restored.began)
        })
    }
}

impl Compaction {
    async fn read(&self, node: usize) -> Log {
        let read = async || {
            let mut client = connect(node, client_options()).await?;
            read_all(&mut client).await.map_err(|error| format!("n{node}: {error}"))
        };
        self.cluster.retry("the compacted topic is read", read).await
    }

    /// Writes a record, and sometimes asks for a pass. Returns whether the node has served both.
    async fn write(&self, client: &mut Client, node: usize, chance: &mut Chance) -> bool {
        let number = self.writes.borrow().len();
        let began = elapsed();
        let key = format!("key-{}", number as u64 / WRITES_PER_KEY + chance.below(KEYS));
        let is_tombstone = chance.below(3) == 0;
        let mut record =
            Record::of_value(number.to_string().into_bytes(), SystemClock::new().wall());
        record.key = Some(key.clone().into_bytes().into());
        record.value.take_if(|_| is_tombstone);
        self.writes.borrow_mut().push(Write {
            key,
            is_tombstone,
            offset: None,
            acknowledged_at: Duration::MAX,
        });
        let mut builder = BatchBuilder::new();
        builder.push(&record).unwrap();
        let batch = builder.finish().unwrap().into_bytes();
        let Ok(ack) = client.produce_once(&Target::topic(TOPIC), batch).await else { return false };
        self.writes.borrow_mut()[number].offset = Some(ack.base_offset.0);
        self.writes.borrow_mut()[number].acknowledged_at = elapsed();
        self.served_at.set(began);
        if chance.below(PASS_ONE_IN) > 0 {
            return true;
        }
        self.cluster.beginnings.send_replace(node);
        client.admin().compact_topic(pb::CompactTopicRequest { name: TOPIC.into() }).await.is_ok()
    }

    /// The log must have what was acknowledged before `until`.
    fn judge(&self, node: usize, log: &Log, until: Duration) {
        let writes = self.writes.borrow();
        for (offset, (key, value)) in log {
            let explains = |(number, write): (usize, &Write)| {
                let is_same =
                    write.key == *key && *value == (!write.is_tombstone).then_some(number);
                is_same && write.offset.is_none_or(|acknowledged| acknowledged == *offset)
            };
            if !writes.iter().enumerate().any(explains) {
                story::broken(
                    "a record stays as it was sent",
                    format!("n{node} has {key} = {value:?} at {offset}"),
                );
            }
        }
        let acknowledged = writes
            .iter()
            .filter(|write| write.acknowledged_at < until)
            .filter_map(|write| Some((write.offset?, write)));
        let by_offset: BTreeMap<_, _> = acknowledged.collect();
        story::count(REMOVED, by_offset.keys().filter(|at| !log.contains_key(at)).count() as u64);
        let last: BTreeMap<_, _> =
            by_offset.iter().map(|(at, write)| (&write.key, (*at, write))).collect();
        for (key, (offset, write)) in last {
            let found = log.iter().rev().find(|(_, (of, _))| of == key).map(|(at, _)| *at);
            // A tombstone may have expired, also one that was not acknowledged by then.
            let may_be_deleted = write.is_tombstone
                || writes
                    .iter()
                    .any(|it| it.key == *key && it.is_tombstone && it.acknowledged_at >= until);
            if found.map_or(!may_be_deleted, |found| found < offset) {
                let detail =
                    format!("{key} was last written at {offset}, and n{node} has it at {found:?}");
                story::broken("a key has its last value", detail);
            }
        }
    }
}

/// What the node answers to a linearizable read of everything.
async fn read_all(client: &mut Client) -> Result<Log, ClientError> {
    let options =
        FetchOptions { consistency: Consistency::Linearizable, ..crate::read::from_start() };
    let mut chunks = client.fetch(&Target::topic(TOPIC), options).await?;
    let mut log = Log::new();
    while let Some(chunk) = chunks.next().await? {
        for (offset, record) in
            batch::records(chunk.batches, BatchLimits::default()).map(Result::unwrap)
        {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let value = record.value.map(|value| text(&value).parse().unwrap());
            log.insert(offset.0, (text(&record.key.unwrap()), value));
        }
    }
    Ok(log)
}
