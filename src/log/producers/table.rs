//! The producer table, which checks the sequences of new batches and remembers the batches that were stored.

use super::eviction::base_limit;
use super::transactions::PartitionTransactionTable;
use crate::batch::{BatchFacts, sequence_after};
use duramen_hooks::coverage_point;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::{Offset, Timestamp};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;

/// The default maximum number of producers in a table. A node's partitions always remember this many, and raise their
/// limit to hold further producers for a day.
pub const PRODUCERS_MAX: u32 = 1000;

/// The number of batches remembered for each producer. A client has at most this many in flight.
pub const BATCHES_KEPT: usize = 5;

/// The `Debug` output of a larger table shows only its size, because taps format the messages that carry a table.
const SHOWN_PRODUCERS_MAX: usize = 100;

/// The result of checking a batch's epoch and sequence numbers against the producer table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The batch is new, and continues the producer's sequence.
    New,
    /// The batch is already stored. Respond as if it had been stored now.
    Duplicate {
        /// The offset of the stored batch's first record.
        base_offset: Offset,
    },
    /// The batch is rejected because an earlier batch is missing, or because it is too old to be remembered.
    OutOfOrder {
        /// The sequence number that the producer's next batch must start with.
        expected: i32,
    },
    /// The batch is permanently rejected because the producer has a later epoch.
    Fenced {
        /// The later epoch.
        epoch: i16,
    },
    /// The batch is rejected because its producer is unknown or was evicted, and its sequence does not start at 0. The
    /// producer table cannot tell whether such a batch is a duplicate.
    Unknown {
        /// The producer's id.
        producer_id: i64,
    },
}

/// A recently stored batch of a producer, which is remembered to detect duplicates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecentProducerBatch {
    pub first_sequence: i32,
    pub last_sequence: i32,
    pub base_offset: Offset,
    pub max_timestamp: Timestamp,
}

/// The epoch and the most recent batches of one producer. It always holds at least one batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ProducerSequenceState {
    pub epoch: i16,
    /// The last batches, oldest first.
    pub recent_batches: VecDeque<RecentProducerBatch>,
}

impl ProducerSequenceState {
    fn newest(&self) -> &RecentProducerBatch {
        self.recent_batches.back().expect("a producer has at least one batch")
    }
}

/// The state of a partition's producers. The table is bounded: it evicts the producer whose last batch is the oldest in
/// the log. Producers that use transactions have a separate limit.
#[derive(Clone, PartialEq, Eq)]
pub struct ProducerTable {
    pub(super) producers_max: u32,
    /// The offset below which all batches of the log have been applied to this table.
    pub(super) applied: Offset,
    pub(super) producers: BTreeMap<i64, ProducerSequenceState>,
    /// The ids of the non-transactional producers in eviction order, keyed by the base offset of their last batch.
    pub(super) by_last_offset: BTreeMap<Offset, i64>,
    pub(super) transactions: PartitionTransactionTable,
}

impl fmt::Debug for ProducerTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("ProducerTable");
        shown.field("producers_max", &self.producers_max).field("applied", &self.applied);
        if self.len() > SHOWN_PRODUCERS_MAX {
            return shown.field("len", &self.len()).finish_non_exhaustive();
        }
        shown
            .field("producers", &self.producers)
            .field("by_last_offset", &self.by_last_offset)
            .field("transactions", &self.transactions)
            .finish()
    }
}

impl Default for ProducerTable {
    fn default() -> Self {
        Self::new(base_limit())
    }
}

impl ProducerTable {
    /// Creates an empty table for up to `producers_max` producers. All replicas of a partition must use the same limit.
    ///
    /// # Panics
    /// If `producers_max` is 0.
    pub fn new(producers_max: u32) -> Self {
        assert!(producers_max > 0, "producers_max must be positive");
        Self {
            producers_max,
            applied: Offset(0),
            producers: BTreeMap::new(),
            by_last_offset: BTreeMap::new(),
            transactions: PartitionTransactionTable::default(),
        }
    }

    /// Returns the number of producers in the table.
    pub fn len(&self) -> usize {
        self.producers.len()
    }

    /// Returns whether the table has no producers.
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }

    /// Checks whether a batch is new, is a duplicate or must be rejected, without updating the table.
    pub fn check(&self, batch: &BatchFacts) -> Verdict {
        let Some(producer) = self.producers.get(&batch.producer_id) else {
            return match batch.first_sequence {
                0 => Verdict::New,
                _ => Verdict::Unknown { producer_id: batch.producer_id },
            };
        };
        if batch.epoch < producer.epoch {
            return Verdict::Fenced { epoch: producer.epoch };
        }
        let expected = if batch.epoch == producer.epoch {
            sequence_after(producer.newest().last_sequence, 1)
        } else {
            0
        };
        if batch.first_sequence == expected {
            return Verdict::New;
        }
        let is_same = |kept: &&RecentProducerBatch| {
            kept.first_sequence == batch.first_sequence
                && kept.last_sequence == batch.last_sequence()
        };
        let stored = producer.recent_batches.iter().rev().find(is_same);
        match stored {
            Some(kept) if batch.epoch == producer.epoch => {
                coverage_point!("producers.older-batch-repeated", kept != producer.newest());
                Verdict::Duplicate { base_offset: kept.base_offset }
            }
            _ => Verdict::OutOfOrder { expected },
        }
    }

    /// Records a batch that is stored at `base_offset`. Batches must be applied in log order. A batch that was already
    /// applied is ignored, so the log can be replayed from any earlier position.
    pub fn apply(&mut self, batch: &BatchFacts, base_offset: Offset) {
        if base_offset < self.applied {
            return;
        }
        self.applied = base_offset.plus(u64::from(batch.record_count));
        let kept = RecentProducerBatch {
            first_sequence: batch.first_sequence,
            last_sequence: batch.last_sequence(),
            base_offset,
            max_timestamp: batch.max_timestamp,
        };
        let fresh = || ProducerSequenceState {
            epoch: batch.epoch,
            recent_batches: VecDeque::with_capacity(BATCHES_KEPT),
        };
        let producer = self.producers.entry(batch.producer_id).or_insert_with(fresh);
        if let Some(newest) = producer.recent_batches.back() {
            self.by_last_offset.remove(&newest.base_offset);
            // A batch out of sequence was stored by a leader that had forgotten the producer. The earlier batches must
            // be forgotten here too, or new batches with the same sequence numbers would count as their duplicates.
            let is_next = batch.first_sequence == sequence_after(newest.last_sequence, 1);
            if producer.epoch != batch.epoch || !is_next {
                *producer = fresh();
            }
        }
        let batches_kept =
            if is_injected(InjectedBug::RememberFourBatches) { 4 } else { BATCHES_KEPT };
        if producer.recent_batches.len() == batches_kept {
            producer.recent_batches.pop_front();
        }
        producer.recent_batches.push_back(kept);
        if !self.transactions.producers.contains_key(&batch.producer_id) {
            self.by_last_offset.insert(base_offset, batch.producer_id);
        }
        if self.by_last_offset.len() > self.producers_max as usize
            && let Some((_, longest_unused)) = self.by_last_offset.pop_first()
        {
            self.producers.remove(&longest_unused);
            coverage_point!("producers.evicted");
        }
    }
}
