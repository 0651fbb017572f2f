//! Short-lived producers, transactional ids and groups, on nodes with tiny pools where everything expires in seconds.
//!
//! The knobs of the area `churn` set those limits. No other workload allows for them, so this one runs alone.

use super::{Kind, Step, Workload};
use crate::cluster::{Cluster, rpc_address};
use crate::kafka::{Answered, Client, Target};
use crate::options::Options;
use crate::plan::chance_for;
use crate::recovery::RecoveryPlan;
use crate::scenario::PATIENCE;
use crate::{counters, coverage, read, story};
use duramen::log::batch::BatchBuilder;
use duramen::log::producers::PRODUCER_MEMORY_BYTES;
use duramen_model::{Clock, Record, SystemClock};
use duramen_sim::elapsed;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::{InitProducerIdRequest, TransactionalId};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const NAME: &str = "churn";
pub static KIND: Kind = Kind {
    name: NAME,
    fits: |_| true,
    needs_fixed_members: true,
    counters: &[TIMELY_RETRIES, PRODUCER_FILLS, GROUP_FILLS],
    create: |cluster, mut chance| {
        let (sent, acks, produced_at, registered_at) = Default::default();
        Box::new(Churn { cluster, seed: chance.next_u64(), sent, acks, produced_at, registered_at })
    },
};

const TIMELY_RETRIES: &str = "retries within the promised time, in a small pool";
const PRODUCER_FILLS: &str = "pools measured after they were filled with producers";
const GROUP_FILLS: &str = "pools measured after they were filled with groups";
const WITHIN_LIMIT: &str = "no pool exceeds its limit";
const NOT_DENIED: &str = "no client is denied";
/// Among the seeds without a recovery.
const SEEDS_PERCENT: u64 = 27;
/// The few seeds that `.ci/check simulation-gate` runs are left to the other workloads, which reach more code.
const GATE_SEEDS: RangeInclusive<u64> = 9..=12;
const TOPIC: &str = "churn";
/// The small value of the knob `churn.retry-age`, which stands for the promised five minutes.
const RETRY_AGE: Duration = Duration::from_secs(3);
/// The number of producers that a partition keeps even without memory.
const KEPT_PRODUCERS: usize = 8;
/// More producers, or groups, than fit into their pool.
const FILL_COUNT: usize = 16;
/// A node learns within this time how full its peers' pools are.
const REPORT_DELAY: Duration = Duration::from_millis(300);

/// Returns whether this workload replaces the seed's other ones.
pub fn is_drawn(seed: u64, options: &Options) -> bool {
    let is_free = !options.needs_ordinary_seed()
        && options.nodes.is_none()
        && !GATE_SEEDS.contains(&seed)
        && RecoveryPlan::draw(seed, options).is_none();
    let is_chosen = is_free && chance_for(seed, NAME).below(100) < SEEDS_PERCENT;
    options.keeps(NAME) && (is_chosen || options.workload.as_deref() == Some(NAME))
}

struct Churn {
    cluster: Rc<Cluster>,
    seed: u64,
    /// When each producer first sent its only batch. The batch holds the producer's index in this list.
    sent: RefCell<Vec<Moment>>,
    /// In the order of their arrival.
    acks: RefCell<Vec<Ack>>,
    /// When the last new producer that was admitted had begun.
    produced_at: Cell<Duration>,
    /// The same for the last pair of a transactional id and a group.
    registered_at: Cell<Duration>,
}

#[derive(Clone, Copy)]
struct Moment {
    time: Duration,
    /// How often a table that was loaded at a restart has outgrown its room so far.
    restart_evictions: u64,
}

impl Moment {
    fn now() -> Self {
        let restart_evictions = coverage::hits_of("producers.evicted-after-restart");
        Self { time: elapsed(), restart_evictions }
    }
}

struct Ack {
    producer: usize,
    offset: usize,
    at: Moment,
}

impl Workload for Churn {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {
            self.cluster.until_whole().await;
            self.cluster.create_topic(TOPIC, 1, &[]).await;
            // This creates the internal topics.
            self.register(&mut Client::new(&self.cluster), "first").await;
        })
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            tokio::join!(self.churn_producers(), self.churn_ids_and_groups());
        })
    }

    fn progress(&self) -> Step<'_> {
        Box::pin(async {
            tokio::join!(
                self.cluster.served_after_now("a producer is admitted", &self.produced_at),
                self.cluster
                    .served_after_now("an id and a group are admitted", &self.registered_at),
            );
        })
    }

    /// A follower that catches up and a replica that has restarted may exceed a pool for a while. So the pools must first
    /// shrink back, and are then filled again without faults.
    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let read = async || self.read_log().await;
            let log = self.cluster.retry("all replicas are equal", read).await;
            self.check_log(&log);
            // From then on, no replica has a reason to keep the load's producers.
            sleep(RETRY_AGE).await;
            let has_shrunk = async || {
                self.check_pool("services", |_| 0).await?;
                self.check_pool("producers", producer_bytes_max).await
            };
            self.cluster.retry("the pools shrink once their clients are gone", has_shrunk).await;
            tokio::join!(self.fill_with_producers(), self.fill_with_groups());
        })
    }
}

impl Churn {
    /// Has only one request in flight, because a leader does not charge producers whose first batch is uncommitted.
    async fn churn_producers(&self) {
        let chance = &mut chance_for(self.seed, "producers");
        let client = &mut Client::new(&self.cluster);
        loop {
            for _ in 0..=chance.below(KEPT_PRODUCERS as u64) {
                self.add_producer(client).await;
            }
            // The oldest producer that may still retry is the next to be forgotten.
            let may_retry = |sent: &Moment| elapsed() < sent.time + RETRY_AGE;
            let oldest = self.sent.borrow().iter().position(may_retry);
            if let Some(producer) = oldest {
                self.send_batch(client, producer).await;
                story::count(TIMELY_RETRIES, u64::from(may_retry(&self.sent.borrow()[producer])));
            }
            self.cluster.pause(chance).await;
        }
    }

    async fn add_producer(&self, client: &mut Client) {
        let began = Moment::now();
        let producer = self.sent.borrow().len();
        self.sent.borrow_mut().push(began);
        self.send_batch(client, producer).await;
        self.produced_at.set(began.time);
    }

    /// Repeats the producer's batch until it is acknowledged. A rejection for lack of room is retriable.
    async fn send_batch(&self, client: &mut Client, producer: usize) {
        let mut batch = BatchBuilder::new().with_producer(1 + producer as i64, 0, 0);
        let value = producer.to_string().into_bytes();
        batch.push(&Record::of_value(value, SystemClock::new().wall())).unwrap();
        match client.produce(9, (TOPIC, 0), batch, None).await {
            Ok(offset) => {
                let ack = Ack { producer, offset: offset as usize, at: Moment::now() };
                self.acks.borrow_mut().push(ack);
            }
            Err(code) => story::broken(NOT_DENIED, format!("producer {producer}: {code}")),
        }
    }

    async fn churn_ids_and_groups(&self) {
        let chance = &mut chance_for(self.seed, "ids and groups");
        let client = &mut Client::new(&self.cluster);
        for number in 0_u64.. {
            self.register(client, &format!("short-lived-{number}")).await;
            // With more pauses, the pool would rarely fill up.
            if chance.below(4) == 0 {
                self.cluster.pause(chance).await;
            }
        }
    }

    /// Creates a transactional id and a group, and waits for room if necessary.
    async fn register(&self, client: &mut Client, name: &str) {
        let began = elapsed();
        let id = async || admitted(add_id(client, name).await, Code::PolicyViolation);
        self.cluster.retry_with_timeout("there is room for an id", PATIENCE, id).await;
        let group = async || admitted(add_group(client, name).await, Code::GroupMaxSizeReached);
        self.cluster.retry_with_timeout("there is room for a group", PATIENCE, group).await;
        self.registered_at.set(began);
    }

    /// Returns the producer of each record.
    async fn read_log(&self) -> Result<Vec<usize>, String> {
        let mut logs: Vec<Vec<Vec<u8>>> = Vec::new();
        for node in self.cluster.nodes() {
            let copy = read::read(&rpc_address(node), TOPIC, 0).await;
            logs.push(copy.ok_or(format!("n{node} cannot be read"))?.values);
        }
        let end = self.acks.borrow().iter().map(|ack| ack.offset + 1).max().unwrap_or(0);
        if logs.iter().any(|log| log.len() < end || *log != logs[0]) {
            let lengths: Vec<_> = logs.iter().map(Vec::len).collect();
            return Err(format!("they have {lengths:?} records, and {end} are acknowledged"));
        }
        let texts = logs[0].iter().map(|value| String::from_utf8_lossy(value));
        Ok(texts.map(|text| text.parse::<usize>().unwrap()).collect())
    }

    fn check_log(&self, log: &[usize]) {
        let acks = self.acks.borrow();
        if let Some(ack) = acks.iter().find(|ack| log[ack.offset] != ack.producer) {
            let detail = format!("offset {} is not of producer {}", ack.offset, ack.producer);
            story::broken("an acknowledged batch stays at its offset", detail);
        }
        let mut offsets: BTreeMap<usize, usize> = BTreeMap::new();
        for (offset, &producer) in log.iter().enumerate() {
            let Some(earlier) = offsets.insert(producer, offset) else { continue };
            // The copy was stored before this acknowledgement, even if its own response was lost.
            let Some(ack) = acks.iter().find(|ack| ack.offset >= offset) else { continue };
            let sent = self.sent.borrow()[producer];
            // After a restart, the loaded producers are safe only until their table has doubled.
            let is_excused = ack.at.restart_evictions > sent.restart_evictions
                && offset - earlier > KEPT_PRODUCERS;
            if ack.at.time < sent.time + RETRY_AGE && !is_excused {
                let detail = format!("producer {producer} is at offsets {earlier} and {offset}");
                story::broken("no retry within the promised time is stored twice", detail);
            }
        }
    }

    async fn fill_with_producers(&self) {
        let client = &mut Client::new(&self.cluster);
        let began = elapsed();
        let fill = async {
            for _ in 0..FILL_COUNT {
                self.add_producer(client).await;
            }
        };
        // The last producers must wait for room, so the timeout is expected.
        let _ = timeout(RETRY_AGE * 2 / 3, fill).await;
        let result = self.check_pool("producers", producer_bytes_max).await;
        // Later, a follower may still protect a producer that its leader has replaced.
        if elapsed() < began + RETRY_AGE {
            story::count(PRODUCER_FILLS, 1);
            super::report(result.map_err(|excess| (WITHIN_LIMIT, excess)));
        }
    }

    async fn fill_with_groups(&self) {
        let client = &mut Client::new(&self.cluster);
        for number in 0..FILL_COUNT {
            let added = add_group(client, &format!("filling-{number}")).await;
            if admitted(added, Code::GroupMaxSizeReached).is_err() {
                story::count(GROUP_FILLS, 1);
                break;
            }
            sleep(REPORT_DELAY).await;
        }
        let result = self.check_pool("services", |limit| limit).await;
        super::report(result.map_err(|excess| (WITHIN_LIMIT, excess)));
    }

    /// Fails if a node's pool holds more than `bytes_max` returns for the pool's size.
    async fn check_pool(&self, pool: &str, bytes_max: fn(usize) -> usize) -> Result<(), String> {
        for node in self.cluster.nodes() {
            let scrape = async || counters::metrics_of(node).await;
            let metrics = self.cluster.retry("metrics", scrape).await;
            let [used, limit] = ["used", "limit"].map(|what| {
                let start = format!("duramen_memory_{what}_bytes{{pool=\"{pool}\"}} ");
                let value = metrics.lines().find_map(|line| line.strip_prefix(start.as_str()));
                value.unwrap().parse::<f64>().unwrap() as usize
            });
            if used > bytes_max(limit) {
                return Err(format!("the pool {pool} of n{node} holds {used} of {limit} bytes"));
            }
        }
        Ok(())
    }
}

/// Returns what the pool `producers` may hold. Only one partition has producers, and it may always keep a few.
fn producer_bytes_max(limit: usize) -> usize {
    limit.max(KEPT_PRODUCERS * PRODUCER_MEMORY_BYTES)
}

async fn add_id(client: &mut Client, name: &str) -> Answered {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(TransactionalId(name.to_owned().into())))
        .with_transaction_timeout_ms(10_000)
        .with_producer_id((-1).into())
        .with_producer_epoch(-1);
    client.ask(&Target::Transaction(name.into()), (4, request), |it| it.error_code).await.map(drop)
}

async fn add_group(client: &mut Client, name: &str) -> Answered {
    client.commit(name, (-1, ""), (TOPIC, 0), 0).await
}

/// Fails the run on any error but `no_room`.
fn admitted(response: Answered, no_room: Code) -> Result<(), String> {
    response.map_err(|code| {
        if code != no_room {
            story::broken(NOT_DENIED, code);
        }
        code.to_string()
    })
}
