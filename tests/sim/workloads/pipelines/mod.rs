//! Kafka clients that behave like real ones, on a topic with retention, `DeleteRecords`, tiering or fixed-length rows.
//!
//! Each seed draws its `features`. A `producer` for each partition keeps five batches in flight, each `consumer` uses a
//! fetch session, and the `admin` client looks up offsets and deletes records. Every response is compared with the
//! partition's `model`, and so are the `objects` in the store, and all `replicas` at the end.

mod admin;
mod consumer;
mod features;
mod model;
mod objects;
mod producer;
mod proof;
mod replicas;

pub use features::CODECS;
pub use proof::prove;

use super::{Kind, Restored, Step, Workload};
use crate::cluster::Cluster;
use crate::plan::chance_for;
use crate::story;
use admin::AdminClient;
use bytes::Bytes;
use consumer::Consumer;
use duramen::log::batch::{self, BatchLimits};
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, ClientError};
use features::{Features, Storage, now_ms};
use futures_util::future::join_all;
use kafka_protocol::error::ResponseError as Code;
use model::{AS_SENT, CheckResult, PartitionModel, ensure};
use producer::Producer;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

pub const KIND: Kind = Kind {
    name: "pipelines",
    fits: |_| true,
    needs_fixed_members: false,
    counters: &[
        producer::RESENT,
        REFUSALS,
        consumer::INCREMENTAL_FETCHES,
        admin::LOOKUPS,
        admin::DELETIONS,
    ],
    create: |cluster, chance| {
        Box::new(Pipelines::new(cluster, "pipelined", Storage::LOCAL, chance))
    },
};

/// The same clients on a tiered topic.
pub const TIERED: Kind = Kind {
    name: super::TIERING,
    fits: |shape| shape.has_store,
    counters: &[objects::CHECKED],
    create: |cluster, chance| Box::new(Pipelines::new(cluster, "tiered", Storage::TIERED, chance)),
    ..KIND
};

const CONSUMERS: usize = 2;
const REFUSALS: &str = "invalid Kafka requests refused";
const SERVED: &str = "a valid request is not refused";
const REFUSED: &str = "an invalid request is refused";
const CONTIGUOUS: &str = "a read skips no record";

struct Pipelines {
    cluster: Rc<Cluster>,
    topic: &'static str,
    /// The common prefix of the topic's objects in the store.
    store_prefix: RefCell<String>,
    seed: u64,
    features: Features,
    partitions: Vec<Partition>,
    /// The replicas before the load began.
    first_placement: RefCell<Vec<pb::PartitionPlacement>>,
}

/// The state that the clients of a partition share.
struct Partition {
    topic: &'static str,
    index: usize,
    model: RefCell<PartitionModel>,
    acknowledgements: RefCell<Vec<Acknowledgement>>,
    start_reports: RefCell<Vec<StartReport>>,
    /// The time and offset of each successful `DeleteRecords` request.
    deletions: RefCell<Vec<(Duration, i64)>>,
    /// When the last new batch that was acknowledged had been created.
    produced_at: Cell<Duration>,
    /// When the last fetch that returned records had been sent.
    consumed_at: Cell<Duration>,
}

#[derive(Clone, Copy)]
struct Acknowledgement {
    node: usize,
    sent_at: Duration,
    received_at: Duration,
    /// The offset after the batch.
    end: i64,
}

/// The start offset in a fetch response.
#[derive(Debug, Clone, Copy)]
struct StartReport {
    node: usize,
    sent_at: Duration,
    received_at: Duration,
    start: i64,
    /// Whether only retention can have moved the start so far.
    is_by_retention: bool,
}

impl Workload for Pipelines {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {
            story::say(format!("{} has {:?}", self.topic, self.features));
            self.cluster.admit_application().await;
            let settings = self.features.topic_settings();
            let settings: Vec<_> =
                settings.iter().map(|(name, value)| (*name, value.as_str())).collect();
            self.cluster.create_topic(self.topic, self.partitions.len() as u32, &settings).await;
            let describe = async |mut admin: Admin| {
                let topic = admin
                    .describe_topic(pb::DescribeTopicRequest { name: self.topic.into() })
                    .await?;
                let status = admin.cluster_status(pb::ClusterStatusRequest {}).await?;
                Ok::<_, ClientError>((status.cluster_id, topic))
            };
            let (cluster_id, topic) =
                self.cluster.administer("the new topic is described", describe).await;
            self.store_prefix.replace(format!("{cluster_id}/{}", topic.id));
            self.first_placement.replace(topic.partitions);
        })
    }

    fn load(&self) -> Step<'_> {
        let mut seeds = chance_for(self.seed, "clients");
        let mut chance = || Chance::new(seeds.next_u64());
        let mut clients: Vec<Step<'_>> = Vec::new();
        for partition in &self.partitions {
            clients.push(Box::pin(Producer::new(self, partition, chance()).run()));
            if self.features.is_tiered() {
                clients.push(Box::pin(self.watch_objects(partition)));
            }
        }
        for _ in 0..CONSUMERS {
            clients.push(Box::pin(Consumer::new(self, chance()).run()));
        }
        clients.push(Box::pin(AdminClient::new(self, chance()).run()));
        Box::pin(async move { drop(join_all(clients).await) })
    }

    fn progress(&self) -> Step<'_> {
        let mut steps = Vec::new();
        for partition in &self.partitions {
            steps.push(
                self.cluster
                    .served_after_now("a pipelined producer is served", &partition.produced_at),
            );
            steps.push(
                self.cluster.served_after_now("a consumer gets records", &partition.consumed_at),
            );
        }
        Box::pin(async move { drop(join_all(steps).await) })
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            for partition in &self.partitions {
                self.check_replicas(partition).await;
            }
            AdminClient::new(self, chance_for(self.seed, "check")).look_up_old_records().await;
        })
    }

    fn check_restored<'a>(&'a self, restored: &'a Restored) -> Step<'a> {
        Box::pin(async {
            for partition in &self.partitions {
                self.check_backup(partition, restored).await;
            }
        })
    }
}

impl Pipelines {
    fn new(
        cluster: Rc<Cluster>,
        topic: &'static str,
        storages: &[Storage],
        mut chance: Chance,
    ) -> Self {
        let features = Features::draw(storages, &mut chance);
        if features.is_tiered() {
            cluster.busy_actors.borrow_mut().push("node/tiering");
        }
        let partition = |index| Partition {
            topic,
            index,
            model: RefCell::new(PartitionModel::new(features.retention)),
            acknowledgements: RefCell::default(),
            start_reports: RefCell::default(),
            deletions: RefCell::default(),
            produced_at: Cell::default(),
            consumed_at: Cell::default(),
        };
        let partitions = (0..features.partitions).map(partition).collect();
        Self {
            cluster,
            topic,
            store_prefix: RefCell::default(),
            seed: chance.next_u64(),
            features,
            partitions,
            first_placement: RefCell::default(),
        }
    }

    /// Returns the latest time that any node's clock can have shown.
    fn latest_clock_ms(&self) -> i64 {
        now_ms() + self.cluster.history.clock_error_max().as_millis() as i64
    }

    /// Returns whether removals can be overdue, because an abandoned backup suspends them for a while.
    fn has_backups(&self) -> bool {
        self.cluster.backups.1.requests() > 0
    }

    fn observe_start(&self, partition: &Partition, node: usize, start: i64) {
        partition.report(
            node,
            partition.model.borrow_mut().observe_start(start, self.latest_clock_ms()),
        );
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.index)
    }
}

impl Partition {
    fn known_end(&self) -> i64 {
        self.model.borrow().end
    }

    /// Returns the highest offset of the `DeleteRecords` requests that had succeeded by `time`.
    fn deleted_by(&self, time: Duration) -> i64 {
        let deletions = self.deletions.borrow();
        deletions.iter().filter(|(at, _)| *at <= time).map(|(_, before)| *before).max().unwrap_or(0)
    }

    fn observe_end(&self, end: i64) {
        let mut model = self.model.borrow_mut();
        model.end = model.end.max(end);
    }

    /// Checks the batches that a node has returned for a read at `from`. Returns the offset at which to continue.
    fn observe_batches(&self, node: usize, from: i64, batches: &Bytes) -> i64 {
        for item in batch::batches(batches) {
            let verified = item.and_then(|(_, bytes)| batch::verify_crc(&bytes));
            self.require(node, verified.is_ok(), AS_SENT, || format!("at {from}: {verified:?}"));
        }
        let mut next = from;
        for item in batch::records(batches.clone(), BatchLimits::default()) {
            let (offset, record) = item.expect("stored batches can be decoded");
            let offset = offset.0 as i64;
            self.report(node, self.model.borrow_mut().observe_record(offset, &record));
            if offset >= from {
                self.require(node, offset == next, CONTIGUOUS, || {
                    format!("got {offset} instead of {next}")
                });
                next = offset + 1;
            }
        }
        next
    }

    /// Returns whether a valid request has succeeded. Its only acceptable errors are retriable ones.
    fn is_success(&self, node: usize, request: &str, code: i16) -> bool {
        let Some(code) = Code::try_from_code(code) else { return true };
        self.require(node, code.is_retriable(), SERVED, || format!("{request}: {code}"));
        false
    }

    /// Checks the error code of an invalid request. Returns whether it is the expected one, and not a temporary error.
    fn is_refusal(&self, node: usize, request: &str, code: i16, expected: Code) -> bool {
        let code = Code::try_from_code(code);
        let is_expected = code == Some(expected);
        let is_temporary = code.is_some_and(|code| code.is_retriable());
        self.require(node, is_expected || is_temporary, REFUSED, || {
            format!("{request} got {code:?} instead of {expected}")
        });
        story::count(REFUSALS, is_expected.into());
        is_expected
    }

    fn require(
        &self,
        node: usize,
        holds: bool,
        rule: &'static str,
        detail: impl FnOnce() -> String,
    ) {
        self.report(node, ensure(holds, rule, detail));
    }

    fn report(&self, node: usize, result: CheckResult) {
        if let Err(violation) = result {
            story::broken(violation.rule, format!("{self} at n{node}: {}", violation.detail));
        }
    }
}
