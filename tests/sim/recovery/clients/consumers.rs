//! The only member of a consumer group. Its position and its committed offsets must stay valid, even in a lost tail.

use super::{LOGS, Logs, list_offset, numbers_in};
use crate::kafka::requests::{EARLIEST, LATEST};
use crate::kafka::{Answered, Client, Target, group_id, topic_name};
use crate::plan::chance_for;
use crate::recovery::ledger::Read;
use crate::story::{self, PendingOperation};
use crate::workloads::transactions::reader::{Isolation, LOOK_INTERVAL, fetch};
use crate::workloads::{Step, Workload, ensure, report};
use duramen_services::groups::{PARTITIONS, SERVICE, partition_of_group};
use duramen_sim::elapsed;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::ConsumerGroupHeartbeatRequest;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

const MEMBER: &str = "only-member";
const REBALANCE_TIMEOUT_MS: i32 = 3000;

struct Consumer {
    logs: Rc<Logs>,
    log: usize,
    group: String,
    seed: u64,
    epoch: Cell<i32>,
    position: Cell<i64>,
    /// The acknowledged commits, each with the time of its request. Their offsets never decrease.
    commits: RefCell<Vec<(i64, Range<Duration>)>>,
    /// The lowest offset of a commit that got no response, and can overwrite later ones at any time.
    stray_offset: Cell<i64>,
    /// When the last round with a commit began.
    served_at: Cell<Duration>,
}

pub fn create(logs: &Rc<Logs>, log: usize, seed: u64) -> Box<dyn Workload> {
    Box::new(Consumer {
        logs: Rc::clone(logs),
        log,
        group: format!("consumer-{log}-{:x}", seed as u8),
        seed,
        epoch: Cell::new(0),
        position: Cell::new(0),
        commits: RefCell::default(),
        stray_offset: Cell::new(i64::MAX),
        served_at: Cell::default(),
    })
}

impl Workload for Consumer {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {})
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let chance = &mut chance_for(self.seed, &self.group);
            let client = &mut Client::new(&self.logs.cluster);
            loop {
                let began = elapsed();
                match self.consume_and_commit(client).await {
                    Ok(()) => {
                        self.served_at.set(began);
                        self.logs.cluster.pause(chance).await;
                    }
                    Err(code) => {
                        story::say(format!("{} joins again: {code}", self.group));
                        self.epoch.set(0);
                    }
                }
                sleep(LOOK_INTERVAL).await;
            }
        })
    }

    fn progress(&self) -> Step<'_> {
        self.logs.cluster.served_after_now(&self.group, &self.served_at)
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let waiting = PendingOperation::new(format!("{} reaches the end", self.group));
            let client = &mut Client::new(&self.logs.cluster);
            self.check_committed_offset(client).await.unwrap();
            let end = list_offset(client, LOGS[self.log], LATEST).await;
            while self.position.get() < end {
                if !self.consume(client).await {
                    waiting.note(format!("it is at {} of {end}", self.position.get()));
                    sleep(LOOK_INTERVAL).await;
                }
            }
        })
    }
}

impl Consumer {
    async fn consume_and_commit(&self, client: &mut Client) -> Answered {
        self.consume(client).await;
        self.check_committed_offset(client).await?;
        self.heartbeat(client).await?;
        let offset = self.position.get();
        let began = elapsed();
        client.has_lost = false;
        let outcome =
            client.commit(&self.group, (self.epoch.get(), MEMBER), LOGS[self.log], offset).await;
        if client.has_lost {
            self.stray_offset.update(|lowest| lowest.min(offset));
        }
        outcome?;
        self.commits.borrow_mut().push((offset, began..elapsed()));
        Ok(())
    }

    /// Fetches once, and returns whether that has advanced the position.
    async fn consume(&self, client: &mut Client) -> bool {
        let partition = LOGS[self.log];
        let from = self.position.get();
        match fetch(client, partition, from, Isolation::Committed).await {
            Ok((values, next)) => {
                let read = Read {
                    log: self.log,
                    offsets: from..next,
                    records: numbers_in(values),
                    ended_at: elapsed(),
                };
                self.logs.ledger.borrow_mut().reads.push(read);
                self.position.set(next);
            }
            Err(Code::OffsetOutOfRange) if self.may_have_started_empty() => {
                self.position.set(list_offset(client, partition, EARLIEST).await.max(from));
            }
            Err(code) => story::broken(
                "a consumer's offset stays valid",
                format!("{from} of {partition:?}: {code}"),
            ),
        }
        self.position.get() > from
    }

    fn may_have_started_empty(&self) -> bool {
        let tail = self.logs.cluster.loss.get().and_then(|loss| loss.tail_of(LOGS[self.log]));
        tail.is_some_and(|tail| tail.offset == 0)
    }

    async fn heartbeat(&self, client: &mut Client) -> Answered {
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group_id(&self.group))
            .with_member_id(MEMBER.into())
            .with_member_epoch(self.epoch.get())
            .with_rebalance_timeout_ms(REBALANCE_TIMEOUT_MS)
            .with_subscribed_topic_names(Some(vec![topic_name(LOGS[self.log].0)]))
            .with_topic_partitions(Some(Vec::new()));
        let coordinator = Target::Group(self.group.clone());
        let response = client.ask(&coordinator, (1, request), |it| it.error_code).await?;
        self.epoch.set(response.member_epoch);
        Ok(())
    }

    async fn check_committed_offset(&self, client: &mut Client) -> Answered {
        let (found, _) = client.position(&self.group, LOGS[self.log], false).await?;
        let partition = partition_of_group(&self.group, PARTITIONS) as usize;
        let commits = self.commits.borrow();
        let kept = commits
            .iter()
            .rfind(|(_, request)| !self.logs.cluster.may_have_lost(SERVICE, partition, request));
        let lowest = kept.map_or(-1, |(offset, _)| *offset).min(self.stray_offset.get());
        let allowed = lowest..=self.position.get();
        report(ensure(
            allowed.contains(&found),
            "a committed offset that a survivor held stays",
            || {
                format!(
                    "{} in partition {partition} has {found}, not {allowed:?}, after {kept:?}",
                    self.group
                )
            },
        ));
        Ok(())
    }
}
