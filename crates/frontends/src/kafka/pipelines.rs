//! Decides what happens to the batches that an idempotent producer has sent behind a rejected one, without waiting.
//!
//! Kafka lets a producer that is unknown to a partition resume at an arbitrary sequence number. If its first batch were
//! rejected and the second accepted as the new starting point, the first could never be stored. So a batch may only set
//! a new starting sequence number if no earlier batch on its connection is in flight or was rejected. Any other batch is
//! only accepted if the partition already knows its producer.
//!
//! The batches behind a retriable failure are out of sequence, but get the same error. After
//! `OUT_OF_ORDER_SEQUENCE_NUMBER`, librdkafka would resend its unacknowledged batches for all partitions in a new epoch,
//! which duplicates those that were stored.

use super::batch_rejection::BatchRejection;
use super::errors::Code;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The byte offset of the producer id in a batch header. The epoch and the base sequence follow it.
const PRODUCER_ID_OFFSET: usize = 43;
/// How long a rejected batch prevents its producer's later batches from setting a new starting sequence number. After
/// this time, the client is assumed to have abandoned the batch or sent it to another leader.
const REJECTED_FOR: Duration = Duration::from_secs(60);
/// The maximum number of (producer, partition) pairs that one connection tracks. It exceeds the number of partitions in
/// a cluster. Once a connection exceeds this limit, none of its producers can resume at an arbitrary sequence number.
const PIPELINES_MAX: usize = 16_384;
/// The most batches that a producer sends behind an unacknowledged one. Any further gap is reported as such.
const BATCHES_BEHIND_MAX: u8 = 4;

/// Tracks the idempotent batches of one connection, for each producer and partition. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct InFlightBatchTracker(Arc<Mutex<InFlightBatchesByProducer>>);

#[derive(Debug, Default)]
struct InFlightBatchesByProducer {
    /// The state of each pair of producer and partition that has an in-flight or rejected batch.
    pipelines: BTreeMap<PipelineKey, ProducerInFlightBatches>,
    topic_hasher: RandomState,
    has_overflowed: bool,
}

/// Identifies one producer's batches to one partition: a hash of the topic's name or id, the partition index, and the
/// producer id.
type PipelineKey = (u64, i32, i64);

#[derive(Debug, Default)]
struct ProducerInFlightBatches {
    in_flight: usize,
    /// The rejected batch that the producer must retry first, and the deadline for that retry. Until then, later
    /// batches cannot set a new starting sequence number.
    rejected: Option<(ProducerEpochAndSequence, Instant)>,
    /// The number of the cluster's latest recovery when that batch was rejected.
    recovery: u32,
    /// The code of the latest failure if that is retriable, and how many more gaps in the sequence it can explain.
    transient_failure: Option<(Code, u8)>,
}

/// A batch's position in its producer's sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ProducerEpochAndSequence {
    epoch: i16,
    sequence: i32,
}

/// An idempotent batch that is in flight.
#[derive(Debug)]
pub struct InFlightIdempotentBatch {
    pipelines: InFlightBatchTracker,
    key: PipelineKey,
    sequence: ProducerEpochAndSequence,
    /// Whether a partition that does not know the producer may accept this batch's sequence number as the producer's
    /// new starting point.
    pub may_resume: bool,
}

impl InFlightBatchTracker {
    /// Registers a batch that is about to be proposed. Returns `None` if it is not idempotent, or cannot be tracked.
    /// `partition_recovery` returns the number of the partition's latest recovery, and is only called after a
    /// rejection.
    pub fn begin(
        &self,
        topic: &[u8],
        index: i32,
        batch: &[u8],
        now: Instant,
        partition_recovery: impl FnOnce() -> u32,
    ) -> Option<InFlightIdempotentBatch> {
        let (producer, number) = producer_of(batch)?;
        let mut table = self.lock();
        let InFlightBatchesByProducer { pipelines, has_overflowed, topic_hasher } = &mut *table;
        if pipelines.len() >= PIPELINES_MAX && !*has_overflowed {
            pipelines.retain(|_, known| known.in_flight > 0 || known.batch_to_retry(now).is_some());
            *has_overflowed = pipelines.len() >= PIPELINES_MAX * 3 / 4;
        }
        if *has_overflowed {
            return None;
        }
        let key = (topic_hasher.hash_one(topic), index, producer);
        let pipeline = pipelines.entry(key).or_default();
        if pipeline.rejected.is_some() && partition_recovery() > pipeline.recovery {
            // A lost leader may have acknowledged the retry, and a recovered partition knows no producers.
            pipeline.rejected = None;
        }
        let may_resume = match pipeline.batch_to_retry(now) {
            Some(missing) if missing.epoch == number.epoch => missing == number,
            _ => pipeline.in_flight == 0,
        };
        pipeline.in_flight += 1;
        Some(InFlightIdempotentBatch { pipelines: self.clone(), key, sequence: number, may_resume })
    }

    fn lock(&self) -> MutexGuard<'_, InFlightBatchesByProducer> {
        self.0.lock()
    }
}

impl ProducerInFlightBatches {
    /// Returns the rejected batch that must be retried first, if any.
    fn batch_to_retry(&self, now: Instant) -> Option<ProducerEpochAndSequence> {
        self.rejected.filter(|(_, until)| now < *until).map(|(number, _)| number)
    }

    /// Replaces the error for a gap in the sequence with that of the retriable failure which explains the gap.
    fn adjust_rejection(&mut self, rejection: &mut BatchRejection) {
        self.transient_failure = match self.transient_failure {
            _ if rejection.is_transient() => Some((rejection.code, BATCHES_BEHIND_MAX)),
            Some((code, gaps @ 1..)) if rejection.code == Code::OutOfOrderSequenceNumber => {
                let message =
                    "an earlier batch of this producer has failed, and must be sent first";
                *rejection = BatchRejection::new(code, message.into());
                Some((code, gaps - 1))
            }
            // The producer must learn of a gap that no retry closes.
            _ => None,
        };
    }
}

impl InFlightIdempotentBatch {
    /// Records the batch's outcome, and may make its `rejection` retriable. Batches complete in the order in which they
    /// began. `latest_recovery` returns the number of the cluster's latest recovery, and is only called for a rejection.
    pub fn end(
        self,
        rejection: Option<&mut BatchRejection>,
        now: Instant,
        latest_recovery: impl FnOnce() -> u32,
    ) {
        let mut table = self.pipelines.lock();
        let Some(pipeline) = table.pipelines.get_mut(&self.key) else { return };
        pipeline.in_flight -= 1;
        let is_stored = rejection.is_none();
        if let Some(rejection) = rejection {
            pipeline.adjust_rejection(rejection);
        }
        let is_behind = |missing: ProducerEpochAndSequence| {
            missing.epoch == self.sequence.epoch && missing != self.sequence
        };
        if is_stored {
            pipeline.rejected = None;
        } else if !pipeline.batch_to_retry(now).is_some_and(is_behind) {
            pipeline.rejected = Some((self.sequence, now + REJECTED_FOR));
            pipeline.recovery = latest_recovery();
        }
        if is_stored && pipeline.in_flight == 0 {
            table.pipelines.remove(&self.key);
        }
    }
}

fn producer_of(batch: &[u8]) -> Option<(i64, ProducerEpochAndSequence)> {
    let (id, rest) = batch.get(PRODUCER_ID_OFFSET..)?.split_first_chunk()?;
    let (epoch, rest) = rest.split_first_chunk()?;
    let id = i64::from_be_bytes(*id);
    let epoch = i16::from_be_bytes(*epoch);
    let sequence = i32::from_be_bytes(*rest.first_chunk()?);
    (id >= 0).then_some((id, ProducerEpochAndSequence { epoch, sequence }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(producer: i64, sequence: i32) -> Vec<u8> {
        [&[0; PRODUCER_ID_OFFSET][..], &producer.to_be_bytes(), &[0; 2], &sequence.to_be_bytes()]
            .concat()
    }

    fn too_large() -> BatchRejection {
        BatchRejection::new(Code::MessageTooLarge, String::new())
    }

    #[test]
    fn only_the_first_batch_that_is_missing_may_resume_its_producer() {
        let pipelines = InFlightBatchTracker::default();
        let now = Instant::now();
        let begin = |sequence| pipelines.begin(b"t", 0, &batch(7, sequence), now, || 0).unwrap();
        let first = begin(10);
        let second = begin(11);
        assert_eq!((first.may_resume, second.may_resume), (true, false));
        first.end(Some(&mut too_large()), now, || 0);
        second.end(Some(&mut too_large()), now, || 0);
        let third = begin(12);
        let again = begin(10);
        assert_eq!((third.may_resume, again.may_resume), (false, true));
        third.end(Some(&mut too_large()), now, || 0);
        again.end(None, now, || 0);
        assert!(pipelines.lock().pipelines.is_empty());
    }

    #[test]
    fn a_rejected_batch_holds_back_only_its_own_pipeline_and_not_for_ever() {
        let pipelines = InFlightBatchTracker::default();
        let now = Instant::now();
        pipelines.begin(b"t", 0, &batch(7, 10), now, || 0).unwrap().end(
            Some(&mut too_large()),
            now,
            || 0,
        );
        for (topic, index, producer, at) in [
            (b"u", 0, 7, now),
            (b"t", 1, 7, now),
            (b"t", 0, 8, now),
            (b"t", 0, 7, now + REJECTED_FOR),
        ] {
            assert!(
                pipelines.begin(topic, index, &batch(producer, 11), at, || 0).unwrap().may_resume
            );
        }
    }

    #[test]
    fn a_rejection_is_forgotten_only_after_a_later_recovery_of_its_partition() {
        let pipelines = InFlightBatchTracker::default();
        let now = Instant::now();
        for (latest, of_partition, sequence, may_resume) in
            [(0, 0, 7, true), (1, 0, 12, false), (2, 2, 12, true), (2, 2, 13, false)]
        {
            let begun =
                pipelines.begin(b"t", 0, &batch(7, sequence), now, || of_partition).unwrap();
            assert_eq!(begun.may_resume, may_resume);
            begun.end(Some(&mut too_large()), now, || latest);
        }
    }

    #[test]
    fn the_gap_behind_a_permanent_failure_is_reported() {
        let pipelines = InFlightBatchTracker::default();
        let now = Instant::now();
        let reject = |sequence, code| {
            let mut rejection = BatchRejection::new(code, String::new());
            let begun = pipelines.begin(b"t", 0, &batch(7, sequence), now, || 0).unwrap();
            begun.end(Some(&mut rejection), now, || 0);
            rejection.code
        };
        let gap = Code::OutOfOrderSequenceNumber;
        reject(10, Code::RequestTimedOut);
        assert_eq!(reject(11, gap), Code::RequestTimedOut);
        assert_eq!(reject(12, Code::MessageTooLarge), Code::MessageTooLarge);
        assert_eq!(reject(13, gap), gap);
    }

    #[test]
    fn batches_without_a_producer_and_those_beyond_the_limit_are_not_tracked() {
        let pipelines = InFlightBatchTracker::default();
        let now = Instant::now();
        let whole = batch(7, 0);
        assert!((0..whole.len()).all(|length| producer_of(&whole[..length]).is_none()));
        assert!(pipelines.begin(b"t", 0, &batch(-1, -1), now, || 0).is_none());
        let begun = (0..20_000).filter_map(|index| pipelines.begin(b"t", index, &whole, now, || 0));
        assert_eq!(begun.count(), PIPELINES_MAX);
    }
}
