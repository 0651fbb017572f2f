//! Reads the producer id, epoch and sequence number from batch headers. These fields distinguish an idempotent
//! producer's retry from a new batch.

use super::{BatchHeader, Batches, batches};
use crate::Timestamp;
use bytes::Bytes;

/// The producer metadata of one batch from an idempotent producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchFacts {
    /// The producer's id; 0 or more.
    pub producer_id: i64,
    /// The producer's epoch, which increases when the producer restarts. It is never negative.
    pub epoch: i16,
    /// The sequence number of the batch's first record; 0 or more.
    pub first_sequence: i32,
    /// The number of records in the batch; at least one.
    pub record_count: u32,
    /// The offset of the batch's first record, relative to the first of the scanned batches.
    pub relative_offset: u64,
    /// The maximum timestamp in the batch's header.
    pub max_timestamp: Timestamp,
}

impl BatchFacts {
    /// Returns the sequence number of the batch's last record.
    pub fn last_sequence(&self) -> i32 {
        sequence_after(self.first_sequence, self.record_count.saturating_sub(1))
    }

    pub(super) fn of(header: &BatchHeader, relative_offset: u64) -> Option<Self> {
        header.has_producer().then_some(Self {
            producer_id: header.producer_id,
            epoch: header.producer_epoch,
            first_sequence: header.base_sequence,
            record_count: header.record_count,
            relative_offset,
            max_timestamp: header.max_timestamp,
        })
    }
}

/// Returns the sequence number `count` records after `sequence`. Sequence numbers wrap from the largest `i32` to 0.
pub const fn sequence_after(sequence: i32, count: u32) -> i32 {
    ((sequence as u32 as u64 + count as u64) & i32::MAX as u64) as i32
}

/// Returns the producer metadata of each batch from an idempotent producer, in order. Only the headers are read.
/// `checked` must hold valid batches: a [`super::ValidBatches`], or the payload of a stored data entry.
pub fn producers_of(checked: &Bytes) -> Producers {
    Producers { batches: batches(checked), records_scanned: 0 }
}

/// An iterator over the producer metadata of batches, created by [`producers_of`].
#[derive(Debug, Clone)]
pub struct Producers {
    batches: Batches,
    /// The number of records in the batches scanned so far.
    records_scanned: u64,
}

impl Iterator for Producers {
    type Item = BatchFacts;

    fn next(&mut self) -> Option<BatchFacts> {
        loop {
            let (header, _) = self.batches.next()?.ok()?;
            let facts = BatchFacts::of(&header, self.records_scanned);
            self.records_scanned += u64::from(header.record_count);
            if facts.is_some() {
                return facts;
            }
        }
    }
}
