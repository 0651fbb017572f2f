//! An idempotent producer with up to five batches in flight, which resends all of them after an error.
//!
//! A partition must remember those five batches across failovers, restarts, snapshots and retention. To check that more
//! often than faults allow, the producer also resends acknowledged batches, as if their responses had been lost.

use super::features::{HOUR_MS, now_ms};
use super::{Acknowledgement, Partition, Pipelines};
use crate::kafka::{Client, Connection, Target, frame_of, requests, response_in};
use crate::plan::pick;
use crate::{clocks, knobs, story};
use bytes::Bytes;
use duramen::log::batch::{BatchBuilder, sequence_after};
use duramen::testing::Chance;
use duramen_model::Timestamp;
use duramen_sim::elapsed;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::ProduceRequest;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const RESENT: &str = "full windows of batches resent";

const IN_ORDER: &str = "a producer's batches are stored in order";
const VERSION: i16 = 9;
const IN_FLIGHT_MAX: usize = 5;
/// Every valid batch has this many records or more. So none starts one sequence number after another, and an invalid
/// batch that does stays invalid, however late it arrives.
const BATCH_RECORDS_MIN: u32 = 2;
/// The small values of the knob `producers.table-size`.
const SMALL_TABLE_SIZES: [usize; 2] = [4, 8];
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
const TIMEOUT_MAX: Duration = Duration::from_secs(8);
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);

pub struct Producer<'a> {
    workload: &'a Pipelines,
    partition: &'a Partition,
    chance: Chance,
    /// Finds the partition's leader.
    metadata: Client,
    connection: Option<(usize, Connection)>,
    timeout: Duration,
    id: i64,
    epoch: i16,
    next_sequence: i32,
    /// The last batches of the current epoch, oldest first.
    window: VecDeque<EncodedBatch>,
    /// How many other producers can write before the partition may forget this one.
    other_producers_max: usize,
}

#[derive(Clone)]
struct EncodedBatch {
    number: usize,
    records: u32,
    first_sequence: i32,
    bytes: Bytes,
}

struct ProduceResult {
    node: usize,
    code: i16,
    base_offset: i64,
}

#[derive(Debug, Clone, Copy)]
enum InvalidBatch {
    SequenceGap,
    /// It starts at the same sequence number as a stored batch, but is shorter.
    PartialDuplicate,
    OldEpoch,
    NewEpochWithGap,
    WrongChecksum,
    FutureTimestamp,
}

impl InvalidBatch {
    const ALL: [Self; 6] = [
        Self::SequenceGap,
        Self::PartialDuplicate,
        Self::OldEpoch,
        Self::NewEpochWithGap,
        Self::WrongChecksum,
        Self::FutureTimestamp,
    ];

    fn expected_code(self) -> Code {
        match self {
            Self::SequenceGap | Self::PartialDuplicate | Self::NewEpochWithGap => {
                Code::OutOfOrderSequenceNumber
            }
            Self::OldEpoch => Code::InvalidProducerEpoch,
            Self::WrongChecksum => Code::CorruptMessage,
            Self::FutureTimestamp => Code::InvalidTimestamp,
        }
    }
}

impl<'a> Producer<'a> {
    pub fn new(workload: &'a Pipelines, partition: &'a Partition, mut chance: Chance) -> Self {
        let table_size = knobs::choose("producers.table-size", SMALL_TABLE_SIZES.len());
        // A producer that is new to a partition may start at any sequence number. These soon wrap around.
        let late_sequence = i32::MAX - chance.below(20) as i32;
        Self {
            workload,
            partition,
            metadata: Client::new(&workload.cluster),
            connection: None,
            timeout: TIMEOUT_MIN,
            id: producer_id(&mut chance),
            epoch: 1,
            next_sequence: pick(&mut chance, &[0, late_sequence]),
            window: VecDeque::new(),
            other_producers_max: table_size.map_or(1, |index| SMALL_TABLE_SIZES[index] - 1),
            chance,
        }
    }

    pub async fn run(mut self) {
        loop {
            self.send_new_batches().await;
            let has_company = self.chance.below(8) == 0;
            if has_company {
                self.send_as_other_producers().await;
            }
            self.workload.cluster.pause(&mut self.chance).await;
            if has_company || self.chance.below(4) == 0 {
                self.deliver(self.window.len()).await;
            }
            match self.chance.below(16) {
                0 => self.bump_epoch(),
                1..=4 => self.send_invalid_batch().await,
                _ => {}
            }
        }
    }

    async fn send_new_batches(&mut self) {
        let began = elapsed();
        let end = self.partition.known_end();
        let count = pick(&mut self.chance, &[1, 1, 2, IN_FLIGHT_MAX]);
        for _ in 0..count {
            let batch = self.new_batch(self.id, self.next_sequence);
            self.next_sequence = sequence_after(self.next_sequence, batch.records);
            if self.window.len() == IN_FLIGHT_MAX {
                self.window.pop_front();
            }
            self.window.push_back(batch);
        }
        let results = self.deliver(count).await;
        let offsets: Vec<_> = results.iter().map(|result| result.base_offset).collect();
        let is_ordered = offsets[0] >= end && offsets.is_sorted();
        self.partition.require(results[0].node, is_ordered, IN_ORDER, || {
            format!("{offsets:?} follow the end {end}")
        });
        self.partition.produced_at.set(began);
    }

    /// Starts a new sequence, as Kafka's clients do after a batch has expired (KIP-360).
    fn bump_epoch(&mut self) {
        self.epoch += 1;
        self.next_sequence = 0;
        self.window.clear();
    }

    /// Sends the last `count` batches until all are acknowledged, and returns the acknowledgements.
    async fn deliver(&mut self, count: usize) -> Vec<ProduceResult> {
        let mut acknowledged = Vec::new();
        let mut unacknowledged = count;
        let mut pause = RETRY_PAUSE_MIN;
        loop {
            let batches: Vec<_> =
                self.window.range(self.window.len() - unacknowledged..).cloned().collect();
            acknowledged.clear();
            for (batch, result) in batches.iter().zip(self.send_valid(&batches).await) {
                // The batches behind a failed one are out of sequence, but their error must be retriable too.
                let subject = format!("batch {}", batch.number);
                if self.partition.is_success(result.node, &subject, result.code) {
                    acknowledged.push(result);
                }
            }
            if acknowledged.len() == unacknowledged {
                return acknowledged.split_off(unacknowledged - count);
            }
            // The next attempt probably reaches a new or restarted leader, which must know the older batches too.
            if self.chance.coin() {
                unacknowledged = self.window.len();
            }
            story::count(RESENT, (unacknowledged == IN_FLIGHT_MAX).into());
            self.metadata.forget_routes();
            sleep(pause).await;
            pause = RETRY_PAUSE_MAX.min(pause * 2);
        }
    }

    /// Fills the producer table with new producers, just short of evicting this one. They never retry, because an
    /// evicted producer's retry may be stored twice.
    async fn send_as_other_producers(&mut self) {
        let mut batches = Vec::new();
        for _ in 0..self.other_producers_max {
            let id = producer_id(&mut self.chance);
            let first_sequence = pick(&mut self.chance, &[0, 100]);
            batches.push(self.new_batch(id, first_sequence));
        }
        let results = self.send_valid(&batches).await;
        let is_stored = |result: &&ProduceResult| {
            self.partition.is_success(result.node, "a new producer", result.code)
        };
        // The other batches may arrive at any later time, so their places in the table stay reserved.
        self.other_producers_max = results.iter().filter(is_stored).count();
    }

    /// Sends a batch that must be refused. The model does not know it, so a reader that gets it fails too.
    async fn send_invalid_batch(&mut self) {
        let kind = pick(&mut self.chance, &InvalidBatch::ALL);
        let mut record = self.workload.features.record(u32::MAX as usize, 0, &mut self.chance);
        let (epoch, sequence) = match kind {
            InvalidBatch::SequenceGap => (self.epoch, sequence_after(self.next_sequence, 1)),
            InvalidBatch::PartialDuplicate => (self.epoch, self.window[0].first_sequence),
            InvalidBatch::OldEpoch => {
                (self.epoch - 1, pick(&mut self.chance, &[0, self.next_sequence]))
            }
            InvalidBatch::NewEpochWithGap => (self.epoch + 1, 1),
            InvalidBatch::WrongChecksum | InvalidBatch::FutureTimestamp => {
                (self.epoch, self.next_sequence)
            }
        };
        if matches!(kind, InvalidBatch::FutureTimestamp) {
            record.timestamp = Timestamp(now_ms() + clocks::ahead_ms_max() + 2 * HOUR_MS);
        }
        let mut builder = BatchBuilder::new().with_producer(self.id, epoch, sequence);
        builder.push(&record).unwrap();
        let mut bytes = builder.finish().unwrap().into_bytes().to_vec();
        if matches!(kind, InvalidBatch::WrongChecksum) {
            let near_end = bytes.len() - 4;
            bytes[near_end] ^= 1;
        }
        for result in self.send(vec![bytes.into()]).await {
            self.partition.is_refusal(
                result.node,
                &format!("{kind:?}"),
                result.code,
                kind.expected_code(),
            );
        }
    }

    fn new_batch(&mut self, producer_id: i64, first_sequence: i32) -> EncodedBatch {
        let features = &self.workload.features;
        let mut model = self.partition.model.borrow_mut();
        let number = model.next_batch_number();
        let count = BATCH_RECORDS_MIN + self.chance.below(3) as u32;
        let records: Vec<_> = (0..count as usize)
            .map(|index| features.record(number, index, &mut self.chance))
            .collect();
        let mut builder = BatchBuilder::new().with_compression(features.compression).with_producer(
            producer_id,
            self.epoch,
            first_sequence,
        );
        records.iter().for_each(|record| builder.push(record).unwrap());
        let bytes = builder.finish().unwrap().into_bytes();
        model.add_batch(records, bytes.len());
        EncodedBatch { number, records: count, first_sequence, bytes }
    }

    /// Like [`Self::send`], and adds the acknowledgements to the model.
    async fn send_valid(&mut self, batches: &[EncodedBatch]) -> Vec<ProduceResult> {
        let sent_at = elapsed();
        let results = self.send(batches.iter().map(|batch| batch.bytes.clone()).collect()).await;
        for (batch, result) in batches.iter().zip(&results).filter(|(_, result)| result.code == 0) {
            let observed =
                self.partition.model.borrow_mut().observe_batch(batch.number, result.base_offset);
            self.partition.report(result.node, observed);
            self.partition.acknowledgements.borrow_mut().push(Acknowledgement {
                node: result.node,
                sent_at,
                received_at: elapsed(),
                end: result.base_offset + i64::from(batch.records),
            });
        }
        results
    }

    /// Sends each batch in a request of its own, and then reads the responses. Returns those that arrive in time.
    async fn send(&mut self, batches: Vec<Bytes>) -> Vec<ProduceResult> {
        let Partition { topic, index, .. } = *self.partition;
        let node = self.metadata.node_of(&Target::Partition(topic, index)).await;
        let existing = self.connection.take().filter(|(connected, _)| *connected == node);
        let mut results = Vec::new();
        let exchange = async {
            let mut connection = match existing {
                Some((_, connection)) => connection,
                None => Connection::open(node).await?,
            };
            for batch in &batches {
                let request = requests::produce(topic, index, batch.clone());
                connection.send(&frame_of(VERSION, &request)).await.ok()?;
            }
            for _ in &batches {
                let response =
                    response_in::<ProduceRequest>(VERSION, connection.receive().await.ok()?);
                let result = &response.responses[0].partition_responses[0];
                results.push(ProduceResult {
                    node,
                    code: result.error_code,
                    base_offset: result.base_offset,
                });
            }
            Some((node, connection))
        };
        let outcome = timeout(self.timeout, exchange).await;
        let next_timeout = if outcome.is_ok() { self.timeout * 3 / 4 } else { self.timeout * 2 };
        self.timeout = next_timeout.clamp(TIMEOUT_MIN, TIMEOUT_MAX);
        self.connection = outcome.ok().flatten();
        results
    }
}

fn producer_id(chance: &mut Chance) -> i64 {
    (chance.next_u64() >> 1) as i64
}
