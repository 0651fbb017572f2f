//! The clients that run before, during and after a recovery, and the partitions that they share.

mod backups;
mod consumers;
mod jobs;
mod producers;
mod shares;
mod transactions;

pub use crate::workloads::BACKUPS;

use super::Loss;
use super::ledger::{Gap, Ledger, Records, Write};
use crate::cluster::Cluster;
use crate::kafka::requests::{self, EARLIEST, LATEST};
use crate::kafka::{Answered, Client, Target};
use crate::plan::chance_for;
use crate::story::{self, PendingOperation};
use crate::workloads::interleaving::Producer;
use crate::workloads::transactions::reader::{Isolation, LOOK_INTERVAL, fetch};
use crate::workloads::{Workload, report, schemas};
use duramen::log::batch::Compression;
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Clock, Record, SystemClock};
use duramen_sim::elapsed;
use futures_util::future::join_all;
use std::cell::RefCell;
use std::rc::Rc;

/// A topic, and the number of one of its partitions.
type Partition = (&'static str, usize);

pub const LOGS: [Partition; 5] =
    [("lossy", 0), ("lossy", 1), ("lossy-tiered", 0), ("lossy-table", 0), ("lossy-single", 0)];
/// Indexes into [`LOGS`].
const TIERED: usize = 2;
pub const TABLE: usize = 3;
const UNREPLICATED: usize = 4;
/// A record's key is the number of its write, modulo this.
pub const KEYS: usize = 7;
pub const LOST_RECORDS: &str = "acknowledged records in lost tails";
pub const NAMED_TRANSACTIONS: &str = "transactions named by a recovery";
/// Each seed runs some of these clients.
pub const OPTIONAL: [&str; 5] = ["transactions", "groups", "shares", "queue", "schemas"];

const VALUE_BYTES: usize = 1000;

/// Creates the producers, and the clients with these names.
pub fn create(logs: &Rc<Logs>, names: &[&str], seed: u64) -> Vec<Box<dyn Workload>> {
    let mut clients = vec![producers::create(logs, seed)];
    for &name in names {
        match name {
            "transactions" => clients.extend(transactions::create(logs, seed)),
            "groups" => {
                clients.extend((0..LOGS.len()).map(|log| consumers::create(logs, log, seed)))
            }
            "shares" => clients.push(shares::create(logs, seed)),
            "queue" => clients.push(jobs::create(logs, seed)),
            "schemas" => clients
                .push((schemas::KIND.create)(Rc::clone(&logs.cluster), chance_for(seed, name))),
            BACKUPS => clients.push(backups::create(logs, seed)),
            _ => unreachable!("there is no client {name}"),
        }
    }
    clients
}

/// Writes to [`LOGS`], and keeps their ledger.
pub struct Logs {
    pub cluster: Rc<Cluster>,
    replication_factor: u32,
    ledger: RefCell<Ledger>,
}

impl Logs {
    pub fn new(cluster: &Rc<Cluster>, replication_factor: u32) -> Self {
        Self { cluster: Rc::clone(cluster), replication_factor, ledger: RefCell::default() }
    }

    /// Stores a record in each partition that has kept its majority.
    pub async fn write_to_intact(&self, loss: &Loss, chance: &mut Chance) {
        let producer = new_producer(chance);
        let write = async |log: usize| {
            let client = &mut Client::new(&self.cluster);
            if let Err(code) = self.write(client, &mut producer.clone(), log, None).await {
                story::broken("no client is denied", format!("{:?}: {code}", LOGS[log]));
            }
        };
        join_all((0..LOGS.len()).filter(|log| loss.tail_of(LOGS[*log]).is_none()).map(write)).await;
    }

    /// Enters the exceptions that a finished recovery allows.
    pub fn note_recovery(&self, loss: &Loss, report: &pb::RecoveryReport) {
        let mut ledger = self.ledger.borrow_mut();
        ledger.lost_at = Some(loss.at);
        for recovered in &report.partitions {
            let partition = (recovered.topic.as_str(), recovered.partition as usize);
            if let Some(log) = LOGS.iter().position(|log| *log == partition)
                && let Some(tail) = loss.tail_of(partition)
            {
                let lost = tail.offset..recovered.first_new_offset.unwrap_or(0) as i64;
                let diverged =
                    if tail.has_diverged { tail.offset..recovered.end_offset as i64 } else { 0..0 };
                ledger.gaps.insert(log, Gap { lost, diverged, since: tail.since });
            }
        }
        let is_lost = |write: &&Write| write.offset.is_some_and(|at| ledger.is_lost(write.log, at));
        story::count(LOST_RECORDS, ledger.writes.iter().filter(is_lost).count() as u64);
    }

    pub fn note_transactions(&self, report: &pb::RecoveryReport) {
        let mut ledger = self.ledger.borrow_mut();
        ledger.named_producers = report.transactions.iter().map(|it| it.producer_id).collect();
        story::count(NAMED_TRANSACTIONS, report.transactions.len() as u64);
    }

    /// Waits for the transactions that are open now.
    pub async fn until_stable(&self) {
        let client = &mut Client::new(&self.cluster);
        for partition in LOGS {
            read_all(client, partition).await;
        }
    }

    /// Reads all committed records, and checks them against the ledger.
    pub async fn read_and_check(&self) -> Vec<Records> {
        let began = elapsed();
        let logs = read_logs(Client::new(&self.cluster)).await;
        report(self.ledger.borrow().check(&logs, began));
        logs
    }

    async fn write(
        &self,
        client: &mut Client,
        producer: &mut Producer,
        log: usize,
        transaction: Option<usize>,
    ) -> Answered {
        let (number, record) = self.begin_write(log, transaction);
        let offset = producer.write(client, LOGS[log], &[record], Compression::None).await?;
        self.acknowledge(number, offset);
        Ok(())
    }

    /// Returns the number of a new write, and its record.
    fn begin_write(&self, log: usize, transaction: Option<usize>) -> (usize, Record) {
        let mut ledger = self.ledger.borrow_mut();
        let number = ledger.writes.len();
        let is_after_recovery = ledger.lost_at.is_some();
        ledger.writes.push(Write { log, transaction, is_after_recovery, offset: None });
        let value = format!("{number}{}", " ".repeat(VALUE_BYTES));
        let mut record = Record::of_value(value.into_bytes(), SystemClock::new().wall());
        record.key = Some(key_of(number).into());
        (number, record)
    }

    fn acknowledge(&self, number: usize, offset: i64) {
        let mut ledger = self.ledger.borrow_mut();
        let Write { log, transaction, .. } = ledger.writes[number];
        story::say(format!(
            "write {number} of transaction {transaction:?} is at {offset} of {:?}",
            LOGS[log]
        ));
        report(ledger.acknowledge(number, offset));
    }
}

fn new_producer(chance: &mut Chance) -> Producer {
    Producer::idempotent((chance.next_u64() >> 1) as i64)
}

fn key_of(number: usize) -> Vec<u8> {
    format!("key-{}", number % KEYS).into_bytes()
}

/// Parses the numbers that the values hold.
fn numbers_in(values: Vec<(i64, String)>) -> Records {
    let parse = |value: &str| value.trim_end().parse::<usize>().expect("a record of these clients");
    values.into_iter().map(|(offset, value)| (offset, parse(&value))).collect()
}

async fn list_offset(client: &mut Client, (topic, index): Partition, timestamp: i64) -> i64 {
    let request = (5, requests::list_offsets(topic, index, timestamp));
    let target = Target::Partition(topic, index);
    let response = client.ask(&target, request, |it| it.topics[0].partitions[0].error_code).await;
    response.unwrap_or_else(|code| panic!("{target:?}: {code}")).topics[0].partitions[0].offset
}

async fn read_logs(mut client: Client) -> Vec<Records> {
    let mut logs = Vec::new();
    for partition in LOGS {
        logs.push(numbers_in(read_all(&mut client, partition).await));
    }
    logs
}

/// Reads all committed values up to the present end, and so waits for open transactions.
async fn read_all(client: &mut Client, partition: Partition) -> Vec<(i64, String)> {
    let waiting = PendingOperation::new(format!("a reader reaches the end of {partition:?}"));
    let mut from = list_offset(client, partition, EARLIEST).await;
    let end = list_offset(client, partition, LATEST).await;
    let mut all = Vec::new();
    while from < end {
        let fetched = fetch(client, partition, from, Isolation::Committed).await;
        let (values, next) =
            fetched.unwrap_or_else(|code| panic!("{partition:?} at {from}: {code}"));
        if next == from {
            waiting.note(format!("it is at {from} of {end}"));
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
        all.extend(values);
        from = next;
    }
    all
}
