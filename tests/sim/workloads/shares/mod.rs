//! A share group whose members accept, reject and release records, let locks end, and lose their connections. No record
//! is lost, none that was settled returns, none is locked by two members, and counts of deliveries only rise.
//! In a cluster with a store the topic is tiered, and a second group reads a backlog while the store is down.

mod history;
mod member;
mod outage;

pub use history::prove;

use super::{Kind, Restored, Step, Workload};
use crate::cluster::Cluster;
use crate::kafka::{Client, Target};
use crate::story::{self, Waiting};
use duramen::log::batch::BatchBuilder;
use duramen::model::{Clock, Record, SystemClock};
use duramen::testing::Chance;
use duramen_sim::elapsed;
use futures_util::future::{join, join_all};
use history::{Delivery, History, LOCK, Place, Verdict};
use kafka_protocol::messages::{IncrementalAlterConfigsRequest, incremental_alter_configs_request};
use member::{ACCEPT, Fetched, Member, REJECT, RELEASE, Subscription};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

pub const KIND: Kind = Kind {
    name: "shares",
    fits: |_| true,
    needs_fixed_members: false,
    counters: &[SETTLED, AGAIN, LATE, outage::FETCHES],
    create: |cluster, mut chance| {
        let (history, served_at) = Default::default();
        Box::new(Shares { cluster, seed: chance.next_u64(), history, served_at })
    },
};

const SETTLED: &str = "shared records settled";
const AGAIN: &str = "shared records delivered again";
const LATE: &str = "acknowledgements of shared records rejected";

const TOPIC: &str = "work";
const WORKERS: Subscription = Subscription { group: "workers", topic: TOPIC };
/// Nearly all records leave the disks, so that members read from the store.
const TIERED: &[(&str, &str)] = &[("local_retention_bytes", "1KiB")];
const PARTITIONS: usize = 2;
const MEMBERS: u64 = 3;
const GROUP_RESOURCE: i8 = 32;
/// No record comes near the limit of deliveries, so one that is dropped counts as lost.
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
    history: RefCell<History>,
    /// When the last acknowledgement was sent that has succeeded.
    served_at: Cell<Duration>,
}

fn judge(verdict: Verdict) {
    verdict.unwrap_or_else(|(rule, how)| story::broken(rule, how));
}

async fn configure(cluster: &Rc<Cluster>, subscription: Subscription) {
    use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let configs = SETTINGS.map(|(name, value)| {
        AlterableConfig::default().with_name(name.into()).with_value(Some(value.into()))
    });
    let group = AlterConfigsResource::default().with_resource_type(GROUP_RESOURCE);
    let group = group.with_resource_name(subscription.group.into()).with_configs(configs.into());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![group]);
    let any = Target::Partition(subscription.topic, 0);
    Client::new(cluster).ask(&any, (1, request), |it| it.responses[0].error_code).await.unwrap();
}

impl Workload for Shares {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {
            self.cluster.admit_application().await;
            let has_store = self.cluster.shape.has_store;
            let settings = if has_store { TIERED } else { &[] };
            self.cluster.create_topic(TOPIC, PARTITIONS as u32, settings).await;
            configure(&self.cluster, WORKERS).await;
            if has_store {
                outage::prepare(&self.cluster).await;
            }
        })
    }

    fn load(&self) -> Step<'_> {
        let members = join_all((0..MEMBERS).map(|number| self.work(number)));
        Box::pin(async { drop(join(self.produce(), members).await) })
    }

    fn progress(&self) -> Step<'_> {
        self.cluster.served_after_now("a shared record is acknowledged", &self.served_at)
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            self.check_rest(Client::new(&self.cluster), elapsed()).await;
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
        loop {
            let partition = chance.below(PARTITIONS as u64) as usize;
            let count = 1 + chance.below(3);
            let mut batch = BatchBuilder::new();
            let record = Record::of_value("job", SystemClock::new().wall());
            (0..count).for_each(|_| batch.push(&record).unwrap());
            let first = client.produce(9, (TOPIC, partition), batch, None).await.unwrap();
            for offset in first..first + count as i64 {
                self.history.borrow_mut().record((partition, offset)).produced_at = Some(elapsed());
            }
            self.cluster.pause(&mut chance).await;
        }
    }

    async fn work(&self, number: u64) {
        let mut chance = Chance::new(self.seed ^ (number + 1));
        let mut member = Member::new(Client::new(&self.cluster), WORKERS, format!("m{number}"));
        let mut held: Vec<(Place, Delivery)> = Vec::new();
        loop {
            let kind = |chance: &mut Chance| {
                [ACCEPT, ACCEPT, ACCEPT, REJECT, RELEASE][chance.below(5) as usize]
            };
            let acks: Vec<_> = held.iter().map(|(at, _)| (at.1, kind(&mut chance))).collect();
            let settles =
                || held.iter().zip(&acks).filter(|(_, ack)| ack.1 != RELEASE).map(|it| it.0.0);
            settles().for_each(|at| self.history.borrow_mut().record(at).may_be_settled = true);
            let partition = chance.below(PARTITIONS as u64) as usize;
            let sent_at = elapsed();
            let fetched = member.fetch(partition, &acks, 1 + chance.below(5) as i32).await;
            let Some(Fetched { is_acked, records }) = fetched else {
                held.clear();
                continue;
            };
            for (at, delivery) in &held {
                judge(self.history.borrow_mut().held(*at, *delivery, sent_at));
            }
            for at in settles().filter(|_| is_acked) {
                self.history.borrow_mut().record(at).settled_at.get_or_insert(elapsed());
                self.served_at.set(sent_at);
                story::count(SETTLED, 1);
            }
            story::count(LATE, (!is_acked).into());
            for (at, delivery) in &records {
                story::count(AGAIN, (delivery.count > 1).into());
                judge(self.history.borrow_mut().delivered(*at, *delivery));
            }
            held = records;
            match chance.below(20) {
                0 if !held.is_empty() => sleep(LOCK + LOCK / 4).await,
                1 | 2 => {
                    member.disconnect();
                    held.clear();
                }
                _ => self.cluster.pause(&mut chance).await,
            }
        }
    }

    /// A new member accepts all that is left of the records which were produced before `since`.
    async fn check_rest(&self, client: Client, since: Duration) {
        let is_due = |record: &history::Record| record.produced_at.is_some_and(|at| at < since);
        let mut member = Member::new(client, WORKERS, "last".into());
        let mut got = BTreeSet::new();
        for partition in 0..PARTITIONS {
            let is_last = |(at, it): &(&Place, &_)| at.0 == partition && is_due(it);
            let last = self.history.borrow().0.iter().rfind(is_last).map(|(at, _)| at.1);
            let mut acks = Vec::new();
            let waiting = Waiting::new("the share group's rest".to_owned());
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
        for (at, record) in &self.history.borrow().0 {
            if got.contains(at) && record.settled_at.is_some_and(|at| at < since) {
                story::broken("a settled record does not return", format!("{at:?}: {record:?}"));
            } else if is_due(record) && !record.may_be_settled && !got.contains(at) {
                story::broken("no shared record is lost", format!("{at:?}: {record:?}"));
            }
        }
    }
}
