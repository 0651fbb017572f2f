//! A worker of the share group. It accepts, rejects and releases records, renews locks or lets them expire, and
//! disconnects. Sometimes a second member tries to acknowledge a record that the worker holds.

use super::history::{Delivery, FOREIGN_LOCK, LOCK, Place};
use super::member::{ACCEPT, Fetched, Member, REJECT, RELEASE, RENEW};
use super::{PARTITIONS, Shares, WORKERS};
use crate::kafka::Client;
use crate::plan::{chance_for, pick};
use crate::story;
use crate::workloads::{ensure, report};
use duramen::testing::Chance;
use duramen_sim::elapsed;
use kafka_protocol::error::ResponseError as Code;
use tokio::time::{sleep, timeout};

pub const SETTLED: &str = "shared records settled";
pub const REDELIVERED: &str = "shared records delivered again";
pub const REFUSED: &str = "acknowledgements of shared records rejected";
pub const RENEWED: &str = "locks of shared records renewed";
pub const INTRUSIONS: &str = "acknowledgements of another member's lock";

pub struct Worker<'a> {
    workload: &'a Shares,
    chance: Chance,
    member: Member,
    /// It never acquires a record.
    intruder: Member,
    /// The records of the last response.
    held: Vec<(Place, Delivery)>,
}

impl<'a> Worker<'a> {
    pub fn new(workload: &'a Shares, name: &str) -> Self {
        let mut chance = chance_for(workload.seed, name);
        let new_member = |id| Member::new(Client::new(&workload.cluster), WORKERS, id);
        let mut member = new_member(name.to_owned());
        member.bytes_max = pick(&mut chance, &[1, 200, 1 << 20]);
        let intruder = new_member(format!("beside-{name}"));
        Self { workload, chance, member, intruder, held: Vec::new() }
    }

    /// Never returns.
    pub async fn run(mut self) {
        loop {
            self.acknowledge_and_fetch().await;
            let has_records = !self.held.is_empty();
            match self.chance.below(20) {
                0 if has_records => sleep(LOCK + LOCK / 4).await,
                1 if has_records => self.work_with_renewal().await,
                2..=4 if has_records => _ = timeout(LOCK / 2, self.intrude()).await,
                5 | 6 => {
                    self.member.disconnect();
                    self.held.clear();
                }
                _ => self.workload.cluster.pause(&mut self.chance).await,
            }
        }
    }

    async fn acknowledge_and_fetch(&mut self) {
        let workload = self.workload;
        let mut acks = Vec::new();
        let mut settled = Vec::new();
        for (at, _) in &self.held {
            let kind = pick(&mut self.chance, &[ACCEPT, ACCEPT, REJECT, RELEASE]);
            acks.push((at.1, kind));
            if kind != RELEASE {
                workload.history.borrow_mut().record(*at).may_be_settled = true;
                settled.push(*at);
            }
        }
        let sent_at = elapsed();
        let count = 1 + self.chance.below(5) as i32;
        let Some(fetched) = self.send(&acks, count).await else { return };
        let mut history = workload.history.borrow_mut();
        if fetched.is_acked() {
            for at in settled {
                history.record(at).settled_at.get_or_insert(elapsed());
                workload.served_at.set(sent_at);
                story::count(SETTLED, 1);
            }
        }
        for (at, delivery) in &fetched.records {
            story::count(REDELIVERED, (delivery.count > 1).into());
            report(history.delivered(*at, *delivery));
        }
        self.held = fetched.records;
    }

    /// Sends acknowledgements for all held records, and checks that their locks have lasted.
    async fn send(&mut self, acks: &[(i64, i8)], count: i32) -> Option<Fetched> {
        let partition = self.chance.below(PARTITIONS as u64) as usize;
        let sent_at = elapsed();
        let fetched = self.member.fetch(partition, acks, count).await;
        let mut history = self.workload.history.borrow_mut();
        history.hidden_deliveries += std::mem::take(&mut self.member.hidden_deliveries);
        let Some(fetched) = fetched else {
            self.held.clear();
            return None;
        };
        for (at, delivery) in &self.held {
            report(history.held(*at, *delivery, sent_at));
        }
        if fetched.ack_error == Some(Code::InvalidRecordState) {
            story::count(REFUSED, 1);
            report(ensure(self.may_have_lost_locks(), "a lock lasts for its duration", || {
                format!("{acks:?} are refused for {:?}", self.held)
            }));
        }
        Some(fetched)
    }

    fn may_have_lost_locks(&self) -> bool {
        self.held.iter().any(|(_, delivery)| delivery.locked_until <= elapsed())
    }

    /// Holds the records for longer than one lock lasts.
    async fn work_with_renewal(&mut self) {
        sleep(LOCK * 2 / 3).await;
        let acks: Vec<_> = self.held.iter().map(|(at, _)| (at.1, RENEW)).collect();
        let sent_at = elapsed();
        let is_acked = self.send(&acks, 0).await.is_some_and(|fetched| fetched.is_acked());
        // A late renewal also succeeds if another member has settled the records.
        if is_acked && !self.may_have_lost_locks() {
            story::count(RENEWED, 1);
            self.held.iter_mut().for_each(|(_, delivery)| delivery.locked_until = sent_at + LOCK);
            sleep(LOCK * 2 / 3).await;
        }
    }

    async fn intrude(&mut self) -> Option<()> {
        let (at, _) = pick(&mut self.chance, &self.held);
        let (partition, offset) = at;
        let kind = pick(&mut self.chance, &[ACCEPT, REJECT, RELEASE, RENEW]);
        self.intruder.disconnect();
        self.intruder.fetch(partition, &[], 0).await?;
        let is_acked = self.intruder.fetch(partition, &[(offset, kind)], 0).await?.is_acked();
        // As in Kafka, the acknowledgement of a settled record may be ignored instead of refused.
        if !self.workload.history.borrow().may_be_gone(at) {
            story::count(INTRUSIONS, 1);
            report(ensure(!is_acked, FOREIGN_LOCK, || format!("{at:?}, with the type {kind}")));
        }
        Some(())
    }
}
