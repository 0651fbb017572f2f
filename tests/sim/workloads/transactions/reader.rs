//! Reads records and positions over the Kafka port, and records what it saw.

use super::history::{History, Log, OUTPUTS, Output, Position, Read};
use crate::kafka::{Answered, Client, Target, topic_name};
use duramen::log::batch::{self, BatchLimits};
use duramen::testing::Chance;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{FetchRequest, ListOffsetsRequest};
use std::cell::RefCell;
use std::time::Duration;

/// Each worker has a partition of the input, and a group.
pub const INPUT: &str = "input";
pub const OUTPUT: &str = "output";
/// Small, so that reads begin and end inside transactions.
const FETCH_BYTES_MAX: i32 = 10 << 10;
/// Stands for the end of a partition in `ListOffsets`.
const LATEST: i64 = -1;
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
    let partition = FetchPartition::default().with_partition(index as i32).with_fetch_offset(from);
    let partitions = vec![partition.with_partition_max_bytes(FETCH_BYTES_MAX)];
    let of = FetchTopic::default().with_topic(topic_name(topic)).with_partitions(partitions);
    let request = FetchRequest::default().with_max_bytes(FETCH_BYTES_MAX).with_topics(vec![of]);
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
    pub fn new(client: Client) -> Self {
        Self { client, next: [0; OUTPUTS] }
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
        let waiting = crate::story::Waiting::new("the stable offsets reach the ends".into());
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
            let from = chance.below(end as u64 + 1) as i64;
            let read = self.read(partition, from, Isolation::Committed).await?;
            history.borrow_mut().reads.push(read);
        }
        Ok(())
    }

    async fn end(&mut self, index: usize, isolation: Isolation) -> Answered<i64> {
        let partition = ListOffsetsPartition::default().with_partition_index(index as i32);
        let of = ListOffsetsTopic::default().with_name(topic_name(OUTPUT));
        let request = ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_isolation_level(isolation as i8)
            .with_topics(vec![of.with_partitions(vec![partition.with_timestamp(LATEST)])]);
        let target = Target::Partition(OUTPUT, index);
        let asked =
            self.client.ask(&target, (5, request), |it| it.topics[0].partitions[0].error_code);
        Ok(asked.await?.topics[0].partitions[0].offset)
    }

    /// Reads a partition from its start, at both isolation levels.
    pub async fn log(&mut self, partition: usize) -> Answered<Log> {
        let end = self.end(partition, Isolation::Uncommitted).await?;
        let stable = self.end(partition, Isolation::Committed).await?;
        let mut log = Log { stable, end, ..Log::default() };
        for (records, until, isolation) in [
            (&mut log.committed, stable, Isolation::Committed),
            (&mut log.all, end.max(stable), Isolation::Uncommitted),
        ] {
            let mut next = 0;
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
