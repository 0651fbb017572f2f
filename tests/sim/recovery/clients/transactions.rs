//! Transactional producers of both protocols. Their transactions are open most of the time, so the loss interrupts some.

use super::{LOGS, Logs};
use crate::kafka::{Answered, Client};
use crate::plan::chance_for;
use crate::recovery::ledger::Transaction;
use crate::story;
use crate::workloads::interleaving::{END_VERSION, Producer};
use crate::workloads::single_transaction::SingleTransaction;
use crate::workloads::{Step, Workload, ensure, report};
use duramen::testing::Chance;
use duramen_sim::elapsed;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// The first uses the older protocol.
const WORKERS: usize = 3;
const WRITES_MAX: u64 = 3;
/// A new transactional id has another coordinator, whose lost tail may hold all of the id's state.
const NEW_ID_ONE_IN: u64 = 4;
const ERROR_PAUSE: Duration = Duration::from_millis(200);

struct Worker {
    logs: Rc<Logs>,
    /// The name of its group, and the prefix of its transactional ids.
    name: String,
    uses_old_protocol: bool,
    seed: u64,
    has_committed: Cell<bool>,
    has_stopped: Cell<bool>,
}

pub fn create(logs: &Rc<Logs>, seed: u64) -> Vec<Box<dyn Workload>> {
    let create_one = |number: usize| -> Box<dyn Workload> {
        Box::new(Worker {
            logs: Rc::clone(logs),
            name: format!("worker-{number}-{:x}", seed as u8),
            uses_old_protocol: number == 0,
            seed,
            has_committed: Cell::new(false),
            has_stopped: Cell::new(false),
        })
    };
    (0..WORKERS).map(create_one).collect()
}

impl Workload for Worker {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {})
    }

    /// Ends with the first commit after the recovery, so that it leaves no transaction open.
    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let chance = &mut chance_for(self.seed, &self.name);
            let client = &mut Client::new(&self.logs.cluster);
            let own_log = chance.below(LOGS.len() as u64) as usize;
            let mut producer = Producer::transactional(self.name.clone());
            while !self.has_stopped.get() {
                let is_last = self.is_recovered();
                let number = self.logs.ledger.borrow().transactions.len();
                self.logs.ledger.borrow_mut().transactions.push(Transaction::default());
                let outcome = if self.uses_old_protocol {
                    self.write_one(client, number, own_log, chance).await
                } else {
                    self.write_several(client, number, &mut producer, chance).await
                };
                story::say(format!(
                    "transaction {number} of {} is committed: {outcome:?}",
                    self.name
                ));
                match outcome {
                    Ok(true) => {
                        self.logs.ledger.borrow_mut().transactions[number].confirmed_at =
                            Some(elapsed());
                        self.has_committed.set(true);
                        self.has_stopped.set(is_last);
                        if chance.below(NEW_ID_ONE_IN) == 0 {
                            producer = Producer::transactional(format!("{}-{number}", self.name));
                        }
                    }
                    Ok(false) => {}
                    Err(_) => {
                        producer = Producer::transactional(producer.transactional_id.unwrap());
                        tokio::time::sleep(ERROR_PAUSE).await;
                    }
                }
            }
        })
    }

    fn progress(&self) -> Step<'_> {
        let attempt = async move || {
            let is_served =
                if self.is_recovered() { self.has_stopped.get() } else { self.has_committed.get() };
            is_served.then_some(()).ok_or("it has not committed".into())
        };
        Box::pin(self.logs.cluster.retry(&self.name, attempt))
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let client = &mut Client::new(&self.logs.cluster);
            let attempt = async || {
                self.check_offset(client, true)
                    .await
                    .map_err(|code| format!("{}: {code}", self.name))
            };
            self.logs.cluster.retry("no offset stays pending", attempt).await;
        })
    }
}

impl Worker {
    fn is_recovered(&self) -> bool {
        self.logs.ledger.borrow().lost_at.is_some()
    }

    /// Returns whether the transaction was committed.
    async fn write_one(
        &self,
        client: &mut Client,
        number: usize,
        log: usize,
        chance: &mut Chance,
    ) -> Answered<bool> {
        let (write, record) = self.logs.begin_write(log, Some(number));
        let (topic, partition) = LOGS[log];
        let open = SingleTransaction::write(client, topic, partition, &[record]).await?;
        self.logs.acknowledge(write, open.offset);
        let is_commit = self.decide(number, open.producer_id(), chance).await;
        open.end(client, is_commit).await?;
        Ok(is_commit)
    }

    /// Returns whether the transaction was committed. It may store its number as the group's offset.
    async fn write_several(
        &self,
        client: &mut Client,
        number: usize,
        producer: &mut Producer,
        chance: &mut Chance,
    ) -> Answered<bool> {
        if producer.id < 0 {
            *producer = producer.init(client).await?;
            self.check_offset(client, false).await?;
        }
        story::say(format!("transaction {number} begins: {producer:?}"));
        if chance.coin() {
            producer.commit_offset(client, &self.name, LOGS[0], number as i64).await?;
        }
        for _ in 0..=chance.below(WRITES_MAX) {
            let log = chance.below(LOGS.len() as u64) as usize;
            self.logs.write(client, producer, log, Some(number)).await?;
        }
        let is_commit = self.decide(number, producer.id, chance).await;
        *producer = producer.end(client, END_VERSION, is_commit).await?;
        Ok(is_commit)
    }

    /// Leaves the transaction open for a while, and returns whether to commit it.
    async fn decide(&self, number: usize, producer_id: i64, chance: &mut Chance) -> bool {
        if !self.is_recovered() && self.has_committed.get() {
            self.logs.cluster.pause(chance).await;
        }
        let is_commit = chance.below(3) != 0;
        let commit_sent_at = is_commit.then(elapsed);
        story::say(format!(
            "transaction {number} of producer {producer_id} requests a commit: {is_commit}"
        ));
        self.logs.ledger.borrow_mut().transactions[number] =
            Transaction { producer_id, commit_sent_at, confirmed_at: None };
        is_commit
    }

    async fn check_offset(&self, client: &mut Client, requires_stable: bool) -> Answered {
        let (offset, _) = client.position(&self.name, LOGS[0], requires_stable).await?;
        let ledger = self.logs.ledger.borrow();
        let source = ledger.transactions.get(offset as usize);
        let is_valid = offset == -1 || source.is_some_and(|it| it.commit_sent_at.is_some());
        report(ensure(is_valid, "no aborted offset appears", || {
            format!("{} has the offset of transaction {offset}: {source:?}", self.name)
        }));
        Ok(())
    }
}
