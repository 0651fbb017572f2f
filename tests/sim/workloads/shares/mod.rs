//! A share group with several workers. No record is lost, none that was settled or aborted is delivered, none is locked by
//! two members, and delivery counts rise up to their limit.
//! In a cluster with a store the topic is tiered, and a second group reads a backlog while the store is down.

mod history;
mod limits;
mod member;
mod outage;
mod worker;

pub use history::prove;
pub use member::{ACCEPT, Member, Subscription};

use super::single_transaction::SingleTransaction;
use super::{Kind, Restored, Step, Workload, report};
use crate::cluster::Cluster;
use crate::kafka::{Answered, Client, Target};
use crate::plan::{chance_for, pick};
use crate::state_machines;
use crate::state_machines::share_group::ShareGroupRun;
use crate::story::{self, PendingOperation};
use duramen::log::batch::BatchBuilder;
use duramen::testing::Chance;
use duramen_model::{Clock, Record, SystemClock};
use duramen_sim::{Machine, elapsed};
use futures_util::future::{join, join_all};
use history::{History, Place};
use kafka_protocol::messages::{IncrementalAlterConfigsRequest, incremental_alter_configs_request};

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use worker::Worker;

pub const KIND: Kind = Kind {
    name: "shares",
    fits: |_| true,
    needs_fixed_members: false,
    counters: &[
        worker::SETTLED,
        worker::REDELIVERED,
        worker::REFUSED,
        worker::RENEWED,
        worker::INTRUSIONS,
        limits::CHECKED,
        outage::FETCHES,
    ],
    create: |cluster, mut chance| {
        Box::new(Shares {
            cluster,
            seed: chance.next_u64(),
            is_transactional: chance.below(3) == 0,
            history: RefCell::new(History::new(pick(&mut chance, &DELIVERY_LIMITS))),
            served_at: Cell::default(),
        })
    },
};

const TOPIC: &str = "work";
const WORKERS: Subscription = Subscription { group: "workers", topic: TOPIC };
/// Nearly all records leave the disks, so that members read from the store.
const TIERED: &[(&str, &str)] = &[("local_retention_bytes", "1KiB")];
const PARTITIONS: usize = 2;
const MEMBERS: [&str; 3] = ["m0", "m1", "m2"];
/// Most seeds get a high limit, because near the limit a lost record looks like one that was rightly dropped.
const DELIVERY_LIMITS: [i16; 6] = [2, 3, 25, 25, 25, 25];
/// Some seeds interrupt fetches for this long at the beginning of the load, with these pauses.
const RESET_PERIOD: Duration = Duration::from_secs(2);
const RESET_PAUSE: Duration = Duration::from_millis(400);
const GROUP_RESOURCE: i8 = 32;
const SETTINGS: [(&str, &str); 5] = [
    ("share.auto.offset.reset", "earliest"),
    ("share.delivery.count.limit", "25"),
    ("share.record.lock.duration.ms", "2000"),
    ("share.heartbeat.interval.ms", "500"),
    ("share.session.timeout.ms", "4000"),
];

struct Shares {
    cluster: Rc<Cluster>,
    seed: u64,
    /// Half of the records are written in transactions, and the group reads only committed ones.
    is_transactional: bool,
    history: RefCell<History>,
    /// When the last acknowledgement was sent that has succeeded.
    served_at: Cell<Duration>,
}

fn job() -> Record {
    Record::of_value("job", SystemClock::new().wall())
}

/// Appends a batch of records, and returns its offset.
async fn produce(client: &mut Client, partition: usize, count: usize) -> i64 {
    let mut batch = BatchBuilder::new();
    (0..count).for_each(|_| batch.push(&job()).unwrap());
    client.produce(9, (TOPIC, partition), batch, None).await.unwrap()
}

/// Resets the coordinator's connections while it stores the locks of the records that were just produced. The partition's
/// leader then repeats its request.
async fn interrupt_fetches(client: &mut Client) {
    let coordinator = client.node_of(&Target::Group(WORKERS.group.into())).await;
    sleep(Duration::from_millis(1)).await;
    story::say(format!("the connections of the share coordinator n{coordinator} are reset"));
    Machine::new(coordinator).reset_connections();
}

/// Gives a group the common [`SETTINGS`], except for those in `overrides`.
pub async fn configure(
    cluster: &Rc<Cluster>,
    subscription: Subscription,
    overrides: &[(&'static str, String)],
) {
    use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let mut settings = BTreeMap::from(SETTINGS.map(|(name, value)| (name, value.to_owned())));
    settings.extend(overrides.iter().cloned());
    let configs = settings.into_iter().map(|(name, value)| {
        AlterableConfig::default().with_name(name.into()).with_value(Some(value.into()))
    });
    let group = AlterConfigsResource::default().with_resource_type(GROUP_RESOURCE);
    let group = group.with_resource_name(subscription.group.into()).with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![group]);
    let any = Target::Partition(subscription.topic, 0);
    Client::new(cluster).ask(&any, (1, request), |it| it.responses[0].error_code).await.unwrap();
}

pub fn check_state_machines(seed: u64) {
    state_machines::check::<ShareGroupRun>(seed);
}

impl Workload for Shares {
    fn prepare(&self) -> Step<'_> {
        check_state_machines(self.seed);
        Box::pin(async {
            self.cluster.admit_application().await;
            let has_store = self.cluster.shape.has_store;
            let settings = if has_store { TIERED } else { &[] };
            self.cluster.create_topic(TOPIC, PARTITIONS as u32, settings).await;
            let limit = self.history.borrow().delivery_limit;
            let mut overrides = vec![("share.delivery.count.limit", limit.to_string())];
            if self.is_transactional {
                overrides.push(("share.isolation.level", "read_committed".into()));
            }
            configure(&self.cluster, WORKERS, &overrides).await;
            if has_store {
                outage::prepare(&self.cluster).await;
            }
        })
    }

    fn load(&self) -> Step<'_> {
        let members = join_all(MEMBERS.map(|name| Worker::new(self, name).run()));
        Box::pin(async { drop(join(self.produce(), members).await) })
    }

    fn progress(&self) -> Step<'_> {
        self.cluster.served_after_now("a shared record is acknowledged", &self.served_at)
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            self.check_rest(Client::new(&self.cluster), elapsed()).await;
            limits::check(&self.cluster, chance_for(self.seed, "limits")).await;
            if self.cluster.shape.has_store {
                outage::check(&self.cluster).await;
            }
        })
    }

    fn check_restored<'a>(&'a self, restored: &'a Restored) -> Step<'a> {
        let node = restored.node;
        Box::pin(self.check_rest(Client::through(move || node), restored.began))
    }
}

impl Shares {
    async fn produce(&self) {
        let mut chance = Chance::new(self.seed);
        let mut client = Client::new(&self.cluster);
        let has_resets = chance.coin() && !self.cluster.shape.is_fault_free;
        let resets_until = if has_resets { elapsed() + RESET_PERIOD } else { Duration::ZERO };
        loop {
            let partition = chance.below(PARTITIONS as u64) as usize;
            let count = 1 + chance.below(3) as usize;
            let first = if self.is_transactional && chance.coin() {
                self.transact(&mut client, partition, count, &mut chance).await.unwrap_or(None)
            } else {
                Some(produce(&mut client, partition, count).await)
            };
            for offset in first.map_or(0..0, |first| first..first + count as i64) {
                self.history.borrow_mut().record((partition, offset)).produced_at = Some(elapsed());
            }
            if elapsed() < resets_until {
                let _ = timeout(RESET_PAUSE, interrupt_fetches(&mut client)).await;
                sleep(RESET_PAUSE).await;
            }
            self.cluster.pause(&mut chance).await;
        }
    }

    /// Writes records in a transaction. Returns their first offset, unless it has aborted them.
    async fn transact(
        &self,
        client: &mut Client,
        partition: usize,
        count: usize,
        chance: &mut Chance,
    ) -> Answered<Option<i64>> {
        let transaction =
            SingleTransaction::write(client, TOPIC, partition, &vec![job(); count]).await?;
        self.cluster.pause(chance).await;
        let first = transaction.offset;
        let is_commit = chance.coin();
        for offset in first..first + count as i64 {
            report(self.history.borrow_mut().ending_transaction((partition, offset), is_commit));
        }
        transaction.end(client, is_commit).await?;
        Ok(is_commit.then_some(first))
    }

    /// A new member accepts all that is left of the records which were produced before `since`.
    async fn check_rest(&self, client: Client, since: Duration) {
        let is_due = |record: &history::Record| record.produced_at.is_some_and(|at| at < since);
        let mut member = Member::new(client, WORKERS, "last".into());
        let mut got = BTreeSet::new();
        for partition in 0..PARTITIONS {
            let is_last = |(at, it): &(&Place, &_)| at.0 == partition && is_due(it);
            let last = self.history.borrow().records.iter().rfind(is_last).map(|(at, _)| at.1);
            let mut acks = Vec::new();
            let waiting = PendingOperation::new("the share group's rest".to_owned());
            while let Some(last) = last {
                let fetched = member.fetch(partition, &acks, 500).await;
                let records = fetched.map(|it| it.records).unwrap_or_default();
                got.extend(records.iter().map(|(at, _)| *at));
                acks = records.iter().map(|(at, _)| (at.1, ACCEPT)).collect();
                if acks.is_empty() {
                    match member.start(partition).await {
                        start if start > last => break,
                        start => {
                            waiting.note(format!("{partition} starts at {start}, before {last}"))
                        }
                    }
                }
            }
            member.disconnect();
        }
        let history = self.history.borrow();
        for (at, record) in &history.records {
            if got.contains(at) && record.settled_at.is_some_and(|at| at < since) {
                story::broken("a settled record does not return", format!("{at:?}: {record:?}"));
            } else if is_due(record) && !history.may_be_gone(*at) && !got.contains(at) {
                story::broken("no shared record is lost", format!("{at:?}: {record:?}"));
            }
        }
    }
}
