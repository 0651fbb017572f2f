//! Reads records and positions over the Kafka port, and records what it saw.

use super::history::{History, Log, OUTPUTS, Output, Position, Read};
use crate::cluster::connect;
use crate::kafka::requests::{self, LATEST};
use crate::kafka::{Answered, Client, Target};
use crate::rights::client_options;
use duramen::log::batch::{self, BatchLimits};
use duramen::testing::Chance;
use duramen_client::{self as grpc, ClientError, FetchOptions};
use duramen_model::Offset;
use std::cell::RefCell;
use std::time::Duration;

/// Each worker has a partition of the input, and a group.
pub const INPUT: &str = "input";
pub const OUTPUT: &str = "output";
/// Small, so that reads begin and end inside transactions.
const FETCH_BYTES_MAX: i32 = 10 << 10;
pub const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// Kafka's isolation levels.
#[derive(Clone, Copy)]
pub enum Isolation {
    Uncommitted = 0,
    Committed = 1,
}

pub fn group_of(worker: usize) -> String {
    format!("group-{worker}")
}

/// The values from an offset on, and where to go on.
pub async fn fetch(
    client: &mut Client,
    (topic, index): (&'static str, usize),
    from: i64,
    isolation: Isolation,
) -> Answered<(Vec<(i64, String)>, i64)> {
    let request = requests::fetch(topic, index, from, FETCH_BYTES_MAX);
    let request = (11, request.with_isolation_level(isolation as i8));
    let target = Target::Partition(topic, index);
    let answer =
        client.ask(&target, request, |it| it.responses[0].partitions[0].error_code).await?;
    let found = &answer.responses[0].partitions[0];
    assert!(
        found.aborted_transactions.iter().flatten().next().is_none(),
        "nodes filter themselves"
    );
    let mut values = Vec::new();
    let mut next = from;
    for stored in batch::batches(&found.records.clone().unwrap_or_default()) {
        let (header, bytes) = stored.expect("whole batches");
        next = next.max(header.next_offset().0 as i64);
        for record in batch::records(bytes, BatchLimits::default()).filter(|_| !header.is_control())
        {
            let (offset, record) = record.expect("stored batches can be read");
            let value = String::from_utf8_lossy(&record.value.unwrap()).into_owned();
            values.push((offset.0 as i64, value));
        }
    }
    values.retain(|(offset, _)| *offset >= from);
    Ok((values, next))
}

/// Reads a node's own replica over gRPC, from an offset up to its last stable offset.
pub async fn read_replica(node: usize, partition: usize, from: i64) -> Result<Read, String> {
    let mut client = connect(node, client_options()).await?;
    let failed = |error: ClientError| format!("n{node}: {error}");
    let target = grpc::Target { topic: OUTPUT.into(), partition: partition as u32 };
    let position = grpc::Position::Offset(Offset(from as u64));
    let options = FetchOptions { position, ..crate::read::from_start() };
    let mut chunks = client.fetch(&target, options).await.map_err(failed)?;
    let mut read = Read { partition, offsets: from..from, records: Vec::new() };
    while let Some(chunk) = chunks.next().await.map_err(failed)? {
        read.offsets.end = chunk.next.0 as i64;
        for (offset, record) in
            batch::records(chunk.batches, BatchLimits::default()).map(Result::unwrap)
        {
            let output = Output::parse(&String::from_utf8_lossy(&record.value.unwrap()));
            read.records.push((offset.0 as i64, output.expect("the record of a worker")));
        }
    }
    read.records.retain(|(offset, _)| *offset >= from);
    Ok(read)
}

/// Asks for the position of a worker's group.
pub async fn position(
    client: &mut Client,
    history: &RefCell<History>,
    worker: usize,
    is_stable: bool,
) -> Answered<i64> {
    let group = group_of(worker);
    let confirmed = history.borrow_mut().confirmed(worker);
    let (input, note) = client.position(&group, (INPUT, worker), is_stable).await?;
    let found = (input >= 0)
        .then(|| Output { transaction: note.parse().expect("the note of a worker"), input });
    history.borrow_mut().positions.push(Position { worker, confirmed, found });
    Ok(input.max(0))
}

/// A consumer of the whole output.
pub struct Reader {
    pub client: Client,
    next: [i64; OUTPUTS],
}

impl Reader {
    /// Creates a reader that starts after the deleted records.
    pub fn new(client: Client, history: &History) -> Self {
        Self { client, next: history.deleted_before }
    }

    /// Returns an offset that the reader has reached, and that is not deleted.
    pub fn earlier_offset(&self, history: &History, partition: usize, chance: &mut Chance) -> i64 {
        let start = history.deleted_before[partition];
        start + chance.below((self.next[partition] - start + 1) as u64) as i64
    }

    /// Deletes records that the reader has consumed, as Kafka Streams does. The new start may be inside a transaction.
    pub async fn delete_consumed(
        &mut self,
        history: &RefCell<History>,
        partition: usize,
        chance: &mut Chance,
    ) -> Answered {
        let before = self.earlier_offset(&history.borrow(), partition, chance);
        history.borrow_mut().deleted_before[partition] = before;
        self.client.delete_records(OUTPUT, partition, before).await.map(drop)
    }

    async fn read(&mut self, partition: usize, from: i64, isolation: Isolation) -> Answered<Read> {
        let (values, next) = fetch(&mut self.client, (OUTPUT, partition), from, isolation).await?;
        let parse = |value: &str| Output::parse(value).expect("the record of a worker");
        let records = values.iter().map(|(offset, value)| (*offset, parse(value))).collect();
        Ok(Read { partition, offsets: from..next, records })
    }

    /// Reads on in a partition. Returns whether that moved the reader.
    pub async fn read_on(
        &mut self,
        history: &RefCell<History>,
        partition: usize,
    ) -> Answered<bool> {
        let read = self.read(partition, self.next[partition], Isolation::Committed).await?;
        let has_moved = !read.offsets.is_empty();
        self.next[partition] = read.offsets.end;
        history.borrow_mut().reads.extend(has_moved.then_some(read));
        Ok(has_moved)
    }

    /// Reads all partitions to their present ends. Then reads some old records again, whose leader may have changed.
    pub async fn catch_up(&mut self, history: &RefCell<History>, chance: &mut Chance) -> Answered {
        let waiting =
            crate::story::PendingOperation::new("the stable offsets reach the ends".into());
        for partition in 0..OUTPUTS {
            let end = self.end(partition, Isolation::Uncommitted).await?;
            while self.next[partition] < end {
                if !self.read_on(history, partition).await? {
                    waiting.note(format!(
                        "{OUTPUT}/{partition} is at {} of {end}",
                        self.next[partition]
                    ));
                    tokio::time::sleep(LOOK_INTERVAL).await;
                }
            }
            let from = self.earlier_offset(&history.borrow(), partition, chance);
            let read = self.read(partition, from, Isolation::Committed).await?;
            history.borrow_mut().reads.push(read);
        }
        Ok(())
    }

    async fn end(&mut self, index: usize, isolation: Isolation) -> Answered<i64> {
        let request =
            requests::list_offsets(OUTPUT, index, LATEST).with_isolation_level(isolation as i8);
        let target = Target::Partition(OUTPUT, index);
        let asked =
            self.client.ask(&target, (5, request), |it| it.topics[0].partitions[0].error_code);
        Ok(asked.await?.topics[0].partitions[0].offset)
    }

    /// Reads a partition from its start, at both isolation levels. Earlier reads supply the deleted records.
    pub async fn log(&mut self, history: &RefCell<History>, partition: usize) -> Answered<Log> {
        let end = self.end(partition, Isolation::Uncommitted).await?;
        let stable = self.end(partition, Isolation::Committed).await?;
        let deleted = history.borrow().deleted_records(partition);
        let mut log = Log { stable, end, committed: deleted.clone(), all: deleted };
        for (records, until, isolation) in [
            (&mut log.committed, stable, Isolation::Committed),
            (&mut log.all, end.max(stable), Isolation::Uncommitted),
        ] {
            let mut next = history.borrow().deleted_before[partition];
            while next < until {
                let read = self.read(partition, next, isolation).await?;
                if read.offsets.is_empty() {
                    tokio::time::sleep(LOOK_INTERVAL).await;
                }
                records.extend(read.records);
                next = read.offsets.end;
            }
        }
        Ok(log)
    }
}
