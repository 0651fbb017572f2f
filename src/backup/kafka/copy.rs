//! Copies one partition of Kafka, from whichever broker leads it.

use super::brokers::{Brokers, kafka_name};
use super::catalogue::CopiedTopic;
use super::committed::{Committed, committed};
use super::error::check;
use super::survey::{Ends, start_of};
use super::{KafkaError, KafkaFault};
use crate::backup::history::checksum_at;
use crate::backup::reuse::reusable;
use crate::backup::run::Destination;
use crate::backup::writer::Writer;
use crate::backup::{BackupError, Meter, Partition, StoredFile};
use crate::log::batch::BatchError;
use crate::model::Offset;
use crate::wire::pb::duramen::v1 as pb;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use std::cell::Cell;
use std::ops::Range;
use tokio::time::Instant;

/// What one fetch asks for. Kafka sends the first batch whatever its size.
const FETCH_BYTES: i32 = 4 << 20;
/// Room in an answer for its list of aborted transactions.
const SLACK_BYTES: usize = 8 << 20;
const FETCH_WAIT_MS: i32 = 500;
/// How often a partition begins again.
const ATTEMPTS_MAX: usize = 5;
/// How often the end of a compacted partition is moved to where Kafka's is by then.
const EXTENSIONS_MAX: usize = 8;

/// Kafka does not say how many bytes are left, so they are estimated from the offsets.
pub(super) struct Progress<'m> {
    meter: &'m Meter,
    offsets_left: Cell<u64>,
    /// The offsets and bytes that were read.
    read: Cell<(u64, u64)>,
}

impl<'m> Progress<'m> {
    pub fn new(meter: &'m Meter, offsets: u64) -> Self {
        Self { meter, offsets_left: Cell::new(offsets), read: Cell::default() }
    }

    fn skip(&self, offsets: u64) {
        self.offsets_left.update(|left| left.saturating_sub(offsets));
    }

    fn advance(&self, offsets: u64, bytes: u64) {
        self.skip(offsets);
        self.read.update(|read| (read.0 + offsets, read.1 + bytes));
        let (offsets, bytes) = self.read.get();
        let left =
            u128::from(self.offsets_left.get()) * u128::from(bytes) / u128::from(offsets.max(1));
        self.meter.set(bytes, bytes.saturating_add(left as u64));
    }
}

pub(super) struct Copier<'c> {
    to: Destination<'c>,
    brokers: &'c Brokers<'c>,
    topic: &'c CopiedTopic<'c>,
    number: usize,
    progress: &'c Progress<'c>,
    /// `None` after a failure.
    leader: Option<String>,
}

enum Fetched {
    /// With the stable offset at that moment.
    Batches(Committed, Offset),
    /// Retention has removed them, and the partition begins here.
    Removed(Offset),
}

impl<'c> Copier<'c> {
    pub fn new(
        to: Destination<'c>,
        brokers: &'c Brokers<'c>,
        topic: &'c CopiedTopic<'c>,
        number: usize,
        progress: &'c Progress<'c>,
    ) -> Self {
        let leader = Some(topic.source.leaders[number].address.clone());
        Self { to, brokers, topic, number, progress, leader }
    }

    fn name(&self) -> String {
        format!("{}/{}", self.topic.name, self.number)
    }

    pub async fn copy(
        mut self,
        ends: Ends,
        earlier: Option<&Partition>,
    ) -> Result<Partition, BackupError> {
        let mut offsets = ends.start..ends.stable;
        let mut files = self.shared(&offsets, earlier).await?;
        for _ in 0..ATTEMPTS_MAX {
            match self.attempt(offsets.clone(), std::mem::take(&mut files)).await? {
                Ok(partition) => return Ok(partition),
                Err(start) => offsets = start..offsets.end.max(start),
            }
            self.to.meter.note(format!(
                "Kafka has removed records of {} meanwhile, so it starts over",
                self.name()
            ));
        }
        Err(KafkaFault::Changed
            .because(format!(
                "Kafka removes records of {} faster than they are copied",
                self.name()
            ))
            .into())
    }

    /// The files of an earlier backup that the partition begins with.
    async fn shared(
        &mut self,
        offsets: &Range<Offset>,
        earlier: Option<&Partition>,
    ) -> Result<Vec<StoredFile>, KafkaError> {
        let is_same = |it: &&Partition| {
            it.cut_id == self.topic.identity
                && self.topic.tombstones_kept.is_none()
                && (!self.to.is_full || it.start == offsets.start)
        };
        let now = pb::PartitionCut {
            start: offsets.start.0,
            stable: offsets.end.0,
            ..Default::default()
        };
        let files = earlier.filter(is_same).map(|it| reusable(it, &now)).unwrap_or_default();
        let Some(last) = files.last() else { return Ok(files) };
        // An unclean election gives offsets out again, and topics of old brokers have no ids.
        let Fetched::Batches(found, _) = self.fetch(Offset(last.end.0 - 1)..last.end, 1).await?
        else {
            return Ok(Vec::new());
        };
        if found.batches.into_iter().find_map(|it| checksum_at(it, last.end)) != Some(last.last_crc)
        {
            self.to.meter.note(format!(
                "{} does not have the records of the earlier backup, and is stored anew",
                self.name()
            ));
            return Ok(Vec::new());
        }
        self.progress.skip(last.end.0 - offsets.start.0);
        Ok(files)
    }

    /// The inner error is the offset from which the partition must be copied again.
    async fn attempt(
        &mut self,
        Range { start, mut end }: Range<Offset>,
        files: Vec<StoredFile>,
    ) -> Result<Result<Partition, Offset>, BackupError> {
        let (mut next, began) = (files.last().map_or(start, |last| last.end), Instant::now());
        let (topic, partition, cut_id) = (self.topic.id, self.number as u32, self.topic.identity);
        let mut writer = Writer::new(
            self.to,
            Partition { topic, partition, start, end, stable: end, cut_id, files },
        );
        let (mut records, mut extensions) =
            (0, self.topic.tombstones_kept.map_or(0, |_| EXTENSIONS_MAX));
        while next < end {
            let (found, stable) = match self.fetch(next..end, FETCH_BYTES).await? {
                Fetched::Batches(found, stable) => (found, stable),
                Fetched::Removed(start) => return Ok(Err(start)),
            };
            self.progress.advance(
                found.next.0 - next.0,
                found.batches.iter().map(|it| it.len() as u64).sum(),
            );
            (next, end, records) = (found.next, end.max(found.next), records + found.records);
            // The cleaner may have removed a record in favour of one beyond the end. Its key would be missing.
            if next == end && stable > end && extensions > 0 {
                (end, extensions) = (stable, extensions - 1);
            }
            writer.extend_to(end);
            for batch in found.batches {
                writer.push(batch).await?;
            }
        }
        // By now it may have removed a tombstone that was not read, after its key was.
        if self.topic.tombstones_kept.is_some_and(|kept| began.elapsed() >= kept) {
            match self.count(start..end).await? {
                Ok(left) if left == records => {}
                other => return Ok(Err(other.err().unwrap_or(start))),
            }
        }
        Ok(Ok(writer.finish().await?))
    }

    /// How many records there are; the inner error is the start, if that has moved.
    async fn count(
        &mut self,
        mut offsets: Range<Offset>,
    ) -> Result<Result<u64, Offset>, KafkaError> {
        let mut records = 0;
        while !offsets.is_empty() {
            match self.fetch(offsets.clone(), FETCH_BYTES).await? {
                Fetched::Batches(found, _) => {
                    (offsets.start, records) = (found.next, records + found.records)
                }
                Fetched::Removed(start) => return Ok(Err(start)),
            }
        }
        Ok(Ok(records))
    }

    async fn fetch(&mut self, offsets: Range<Offset>, bytes: i32) -> Result<Fetched, KafkaError> {
        let brokers = self.brokers;
        let attempt = async || {
            let leader = match self.leader.take() {
                Some(leader) => leader,
                None => {
                    brokers
                        .topic(self.topic.name.as_str(), self.topic.source)
                        .await?
                        .leaders
                        .swap_remove(self.number)
                        .address
                }
            };
            let fetched = self.fetch_at(&leader, offsets.clone(), bytes).await?;
            self.leader = Some(leader);
            Ok(fetched)
        };
        Box::pin(brokers.patiently(attempt)).await
    }

    async fn fetch_at(
        &self,
        leader: &str,
        offsets: Range<Offset>,
        bytes: i32,
    ) -> Result<Fetched, KafkaError> {
        let (from, limits) = (offsets.start, &self.brokers.source.limits);
        let partition = FetchPartition::default()
            .with_partition(self.number as i32)
            .with_fetch_offset(from.0.cast_signed());
        let topic = FetchTopic::default().with_topic(kafka_name(self.topic.name.as_str()));
        let topic = topic.with_partitions(vec![partition.with_partition_max_bytes(bytes)]);
        let request = FetchRequest::default().with_isolation_level(1).with_topics(vec![topic]);
        let request =
            request.with_min_bytes(1).with_max_bytes(bytes).with_max_wait_ms(FETCH_WAIT_MS);
        let bytes_max = limits.batch_bytes_max.saturating_add(SLACK_BYTES);
        let answer = self.brokers.ask_within(leader, 4..=12, &request, bytes_max).await.map_err(
            |error| match error.fault {
                KafkaFault::TooLarge => error.fault.because(format!(
                    "{} has a batch of more than {} bytes at offset {from}",
                    self.name(),
                    limits.batch_bytes_max
                )),
                _ => error,
            },
        )?;
        let what = || format!("the records of {} at offset {from}", self.name());
        check(answer.error_code, what)?;
        let nothing = || {
            KafkaFault::Unavailable
                .because(format!("the broker at {leader} does not send {}", what()))
        };
        let one = answer
            .responses
            .into_iter()
            .flat_map(|topic| topic.partitions)
            .next()
            .ok_or_else(nothing)?;
        if one.error_code == Code::OffsetOutOfRange.code() {
            let start = start_of(self.brokers, leader, (self.topic.name, self.number)).await?;
            return if start > from { Ok(Fetched::Removed(start)) } else { Err(nothing()) };
        }
        check(one.error_code, what)?;
        let aborted = one
            .aborted_transactions
            .iter()
            .flatten()
            .map(|it| (it.first_offset, it.producer_id.0))
            .collect();
        match committed(one.records.unwrap_or_default(), aborted, offsets, limits) {
            // A new leader's high watermark may be behind for a moment.
            Ok(found) if found.next == from => Err(nothing()),
            Ok(found) => {
                Ok(Fetched::Batches(found, Offset(one.last_stable_offset.try_into().unwrap_or(0))))
            }
            Err((offset, error)) => Err(self.rejected(offset, &error)),
        }
    }

    fn rejected(&self, offset: Offset, error: &BatchError) -> KafkaError {
        let (fault, why) = match error {
            BatchError::BatchTooLarge { batch_bytes, batch_bytes_max } => (
                KafkaFault::TooLarge,
                format!("its batch has {batch_bytes} bytes, and the limit is {batch_bytes_max}"),
            ),
            BatchError::RecordTooLarge { .. }
            | BatchError::DecompressedTooLarge { .. }
            | BatchError::SnappyBlockTooLarge { .. } => (KafkaFault::TooLarge, error.to_string()),
            BatchError::UnsupportedMagic { .. } => {
                (KafkaFault::Unsupported, "it has a format from before Kafka 0.11".into())
            }
            _ => (KafkaFault::Unsupported, error.to_string()),
        };
        fault.because(format!("{} cannot be copied at offset {offset}: {why}", self.name()))
    }
}
