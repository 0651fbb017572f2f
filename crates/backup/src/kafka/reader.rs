//! Reads one Kafka partition from its current leader, without ever mixing records from two diverging histories.
//!
//! After an unclean election, the new leader lacks some records and assigns their offsets to new ones. Within one
//! leader epoch, a log only grows. Whenever the epoch changes between two fetches, or a request fails, the reader
//! therefore checks that the leader still has the batch that was read last. This works with every version of `Fetch`.

use super::brokers::{SourceKafkaClient, kafka_name};
use super::catalogue::TopicToBackUp;
use super::committed::{CommittedBatches, extract_committed};
use super::error::check;
use super::source_snapshot::{stable_end_of, start_of};
use super::throttle::HasThrottleTime;
use super::{KafkaError, KafkaFault};
use crate::history::checksum_at;
use bytes::Bytes;
use duramen_log::batch::{BatchError, BatchHeader};
use duramen_model::Offset;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use std::ops::Range;

/// The extra space allowed in a response for its list of aborted transactions.
const SLACK_BYTES: usize = 8 << 20;
const FETCH_WAIT_MS: i32 = 500;

pub(super) struct PartitionReader<'r> {
    brokers: &'r SourceKafkaClient<'r>,
    topic: &'r TopicToBackUp<'r>,
    partition: usize,
    /// The address of the broker that leads the partition, or `None` if it must be looked up again after a failure.
    leader: Option<String>,
    /// The last batch of the previous read, as the broker sent it.
    last_batch: Option<Bytes>,
    /// Whether a request has failed since the previous read.
    was_interrupted: bool,
}

pub(super) enum FetchOutcome {
    /// The fetched batches, and the last stable offset at the time of the fetch.
    Batches(CommittedBatches, Offset),
    /// Retention has removed the records, and the partition now starts at this offset.
    Removed(Offset),
}

#[derive(Clone, Copy)]
pub(super) enum FetchSizeMode {
    OneBatch,
    /// A fetch of as many bytes as the quota allows.
    Bulk,
}

impl<'r> PartitionReader<'r> {
    pub fn new(
        brokers: &'r SourceKafkaClient<'r>,
        topic: &'r TopicToBackUp<'r>,
        number: usize,
    ) -> Self {
        let leader = Some(topic.source.leaders[number].address.clone());
        Self { brokers, topic, partition: number, leader, last_batch: None, was_interrupted: false }
    }

    pub fn name(&self) -> String {
        format!("{}/{}", self.topic.name, self.partition)
    }

    /// Fetches the next batches from the start of `offsets`. If this continues the previous read, also verifies that
    /// Kafka's log has not diverged between the two reads.
    ///
    /// # Errors
    /// [`KafkaFault::Replaced`] if the partition has lost records that it had.
    pub async fn read(
        &mut self,
        offsets: Range<Offset>,
        amount: FetchSizeMode,
    ) -> Result<FetchOutcome, KafkaError> {
        let from = offsets.start;
        let previous = self.last_batch.take();
        let outcome = self.fetch(offsets, amount).await?;
        let FetchOutcome::Batches(found, _) = &outcome else { return Ok(outcome) };
        if let Some(previous) = previous
            && let Ok(header) = BatchHeader::parse(&previous)
            && header.next_offset() == from
            && (self.was_interrupted || found.first.is_some_and(|next| !follows(&header, &next)))
            && let Some(start) = self.check_batch_retained(previous, from).await?
        {
            return Ok(FetchOutcome::Removed(start));
        }
        let bytes: u64 = found.batches.iter().map(|batch| batch.len() as u64).sum();
        self.brokers.source.run.limiter.acquire(bytes).await;
        self.last_batch = found.last.clone();
        self.was_interrupted = false;
        Ok(outcome)
    }

    /// Checks that the log has not diverged, by verifying that the leader still has `batch`, which ends at `end`.
    /// Returns `None` if it does, or the partition's new start offset if retention has removed the batch.
    async fn check_batch_retained(
        &mut self,
        batch: Bytes,
        end: Offset,
    ) -> Result<Option<Offset>, KafkaError> {
        let last_offset = Offset(end.0 - 1);
        let current = match self.fetch(last_offset..end, FetchSizeMode::OneBatch).await? {
            FetchOutcome::Batches(found, _) => found.last,
            FetchOutcome::Removed(start) => return Ok(Some(start)),
        };
        if current.is_some_and(|current| has_same_end(batch, current, end)) {
            return Ok(None);
        }
        Err(KafkaFault::Replaced.with_reason(format!(
            "{} no longer has the record that was read at offset {last_offset}, as after an \
             unclean leader election",
            self.name()
        )))
    }

    /// Fetches records, and retries after failures. Throttled fetches are repeated without a time limit, because they
    /// show that the broker is alive.
    async fn fetch(
        &mut self,
        offsets: Range<Offset>,
        amount: FetchSizeMode,
    ) -> Result<FetchOutcome, KafkaError> {
        let brokers = self.brokers;
        loop {
            let attempt = async || {
                let leader = match self.leader.take() {
                    Some(leader) => leader,
                    None => {
                        self.was_interrupted = true;
                        let name = self.topic.name.as_str();
                        let mut topic = brokers.topic(name, self.topic.source).await?;
                        topic.leaders.swap_remove(self.partition).address
                    }
                };
                let outcome = self.fetch_at(&leader, offsets.clone(), amount).await?;
                self.leader = Some(leader);
                Ok(outcome)
            };
            if let Some(outcome) = Box::pin(brokers.with_retries(attempt)).await? {
                return Ok(outcome);
            }
        }
    }

    /// Fetches from one broker. Returns `None` if a quota prevented the broker from sending records.
    async fn fetch_at(
        &self,
        leader: &str,
        offsets: Range<Offset>,
        amount: FetchSizeMode,
    ) -> Result<Option<FetchOutcome>, KafkaError> {
        let from = offsets.start;
        let response = self.request(leader, from, amount).await?;
        let is_throttled = !response.throttle_time().is_zero();
        let what = || format!("the records of {} at offset {from}", self.name());
        check(response.error_code, what)?;
        let partition = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
        let Some(partition) = partition else {
            return if is_throttled { Ok(None) } else { Err(self.empty_fetch_error(leader, from)) };
        };
        let place = (self.topic.name, self.partition);
        if partition.error_code == Code::OffsetOutOfRange.code() {
            let start = start_of(self.brokers, leader, place).await?;
            if start > from {
                return Ok(Some(FetchOutcome::Removed(start)));
            }
            self.check_not_truncated(leader, offsets.end).await?;
            return Err(self.empty_fetch_error(leader, from));
        }
        check(partition.error_code, what)?;
        let aborted = partition.aborted_transactions.iter().flatten();
        let aborted = aborted.map(|it| (it.first_offset, it.producer_id.0)).collect();
        let records = partition.records.unwrap_or_default();
        let source = self.brokers.source;
        let found = extract_committed(
            records,
            aborted,
            offsets.clone(),
            &source.limits,
            source.masks_header_keys,
        )
        .map_err(|(offset, error)| self.invalid_batch_error(offset, &error))?;
        if found.next > from {
            let stable = Offset(partition.last_stable_offset.try_into().unwrap_or(0));
            return Ok(Some(FetchOutcome::Batches(found, stable)));
        }
        self.check_not_truncated(leader, offsets.end).await?;
        if is_throttled { Ok(None) } else { Err(self.empty_fetch_error(leader, from)) }
    }

    async fn request(
        &self,
        leader: &str,
        from: Offset,
        amount: FetchSizeMode,
    ) -> Result<FetchResponse, KafkaError> {
        let bytes = match amount {
            FetchSizeMode::OneBatch => 1,
            FetchSizeMode::Bulk => self.brokers.fetch_size.bytes(),
        };
        let partition = FetchPartition::default()
            .with_partition(self.partition as i32)
            .with_fetch_offset(from.0.cast_signed())
            .with_partition_max_bytes(bytes);
        let topic = FetchTopic::default()
            .with_topic(kafka_name(self.topic.name.as_str()))
            .with_partitions(vec![partition]);
        let request = FetchRequest::default()
            .with_isolation_level(1)
            .with_topics(vec![topic])
            .with_min_bytes(1)
            .with_max_bytes(bytes)
            .with_max_wait_ms(FETCH_WAIT_MS);
        let batch_bytes_max = self.brokers.source.limits.batch_bytes_max;
        let bytes_max = batch_bytes_max.saturating_add(SLACK_BYTES);
        let response =
            self.brokers.send_request_with_limit(leader, 4..=12, &request, bytes_max).await;
        let response = response.map_err(|error| match error.fault {
            KafkaFault::TooLarge => error.fault.with_reason(format!(
                "{} has a batch of more than {batch_bytes_max} bytes at offset {from}",
                self.name()
            )),
            _ => error,
        })?;
        self.brokers.fetch_size.adapt(response.throttle_time());
        Ok(response)
    }

    /// Fails if the partition has been truncated below `end`, an offset that it had reached earlier. A new leader with
    /// a lagging high watermark causes no false alarm, because it returns a retriable error instead (KIP-207).
    async fn check_not_truncated(&self, leader: &str, end: Offset) -> Result<(), KafkaError> {
        let now = stable_end_of(self.brokers, leader, (self.topic.name, self.partition)).await?;
        if now >= end {
            return Ok(());
        }
        Err(KafkaFault::Replaced.with_reason(format!(
            "the end of {} has gone back to offset {now}, as after an unclean leader election",
            self.name()
        )))
    }

    fn empty_fetch_error(&self, leader: &str, from: Offset) -> KafkaError {
        KafkaFault::Unavailable.with_reason(format!(
            "the broker at {leader} does not send the records of {} at offset {from}",
            self.name()
        ))
    }

    fn invalid_batch_error(&self, offset: Offset, error: &BatchError) -> KafkaError {
        let (fault, reason) = match error {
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
        fault.with_reason(format!("{} cannot be copied at offset {offset}: {reason}", self.name()))
    }
}

/// Returns whether `next` was appended after `previous` in the same leader epoch.
fn follows(previous: &BatchHeader, next: &BatchHeader) -> bool {
    next.leader_epoch == previous.leader_epoch && next.base_offset >= previous.next_offset()
}

/// Returns whether two batches have the same leader epoch and the same record at offset `end - 1`. The rest of the
/// batches may differ, because compaction rewrites them.
fn has_same_end(one: Bytes, other: Bytes, end: Offset) -> bool {
    let Ok(one_header) = BatchHeader::parse(&one) else { return false };
    let Ok(other_header) = BatchHeader::parse(&other) else { return false };
    one_header == other_header
        || one_header.leader_epoch == other_header.leader_epoch
            && checksum_at(one, end).is_some_and(|sum| checksum_at(other, end) == Some(sum))
}
