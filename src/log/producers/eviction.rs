//! Lets a replica's producer table grow beyond [`PRODUCERS_MAX`], and shrink again.
//!
//! The table's limit follows its size. Older releases obey the limit that is encoded with a table and expire nothing,
//! so they can load a large table, but never let it grow.

use super::aborted::AbortedTransactionRange;
use super::table::{PRODUCERS_MAX, ProducerTable};
use duramen_hooks::knob;
use duramen_model::Offset;

/// The number of non-transactional producers beyond which a table does not grow. With the limits on transactions, it
/// keeps an encoded table below 64 MiB, which is the most that its file and a Raft snapshot can hold.
const CAPACITY: usize = 125_000;
/// The estimated memory of a producer's recent batches, with its share of the maps' nodes.
pub const PRODUCER_MEMORY_BYTES: usize = 256;
/// The estimated additional memory of a producer that uses transactions.
const TRANSACTIONAL_MEMORY_BYTES: usize = 96;

/// Returns how many of the most recent producers a replica remembers regardless of their age, while it has memory.
pub fn base_limit() -> u32 {
    knob!("producers.table-size", PRODUCERS_MAX, [4, 8])
}

impl ProducerTable {
    /// Raises the limit so that the next batch evicts no producer, unless the table has reached its capacity.
    pub fn make_room(&mut self) {
        if self.by_last_offset.len() == self.producers_max as usize && self.free_places() > 0 {
            self.producers_max += 1;
        }
    }

    /// Returns how many more producers fit before a new one must replace an old one.
    pub fn free_places(&self) -> usize {
        knob!("producers.capacity", CAPACITY, [6, 10]).saturating_sub(self.by_last_offset.len())
    }

    /// Returns whether the table has non-transactional producers beyond [`base_limit`].
    pub fn has_grown(&self) -> bool {
        self.by_last_offset.len() > base_limit() as usize
    }

    /// Returns the number of producers without transactions.
    pub fn idempotent_count(&self) -> usize {
        self.by_last_offset.len()
    }

    /// Returns the offset of the last batch of the producer that a new one would replace if memory is short, and the
    /// table is to hold `kept` producers.
    pub fn next_to_evict(&self, kept: usize) -> Option<Offset> {
        let (oldest, _) = self.by_last_offset.first_key_value()?;
        (self.by_last_offset.len() >= kept).then_some(*oldest)
    }

    /// Returns whether the table still knows the producer's sequence.
    pub fn has_producer(&self, id: i64) -> bool {
        self.producers.contains_key(&id)
    }

    /// Forgets the non-transactional producer whose last batch is the oldest, if there are more than `kept` and that batch
    /// begins below `before`. Returns the batch's base offset.
    pub fn forget_oldest(&mut self, before: Offset, kept: usize) -> Option<Offset> {
        if self.by_last_offset.len() <= kept {
            return None;
        }
        let oldest = self.by_last_offset.first_entry().filter(|oldest| *oldest.key() < before)?;
        let (offset, id) = oldest.remove_entry();
        self.producers.remove(&id);
        self.producers_max = (self.by_last_offset.len() as u32).max(base_limit());
        Some(offset)
    }

    /// Estimates the table's memory in constant time.
    pub fn memory_bytes(&self) -> usize {
        self.producers.len() * PRODUCER_MEMORY_BYTES
            + self.transactions.producers.len() * TRANSACTIONAL_MEMORY_BYTES
            + self.transactions.aborted.len() * size_of::<AbortedTransactionRange>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::BatchFacts;
    use crate::producers::{Verdict, read_snapshot_state, snapshot_state};
    use duramen_model::Timestamp;

    fn batch(producer_id: usize, first_sequence: i32) -> BatchFacts {
        BatchFacts {
            producer_id: producer_id as i64,
            epoch: 0,
            first_sequence,
            record_count: 1,
            relative_offset: 0,
            max_timestamp: Timestamp(7),
        }
    }

    fn table_of(producers: usize) -> ProducerTable {
        let mut table = ProducerTable::default();
        for id in 0..producers {
            table.make_room();
            table.apply(&batch(id, 0), Offset(id as u64));
        }
        table
    }

    #[test]
    fn a_table_grows_to_its_capacity_and_then_evicts() {
        let table = table_of(CAPACITY + 1);
        assert_eq!(table.len(), 125_000);
        assert_eq!(table.check(&batch(0, 1)), Verdict::Unknown { producer_id: 0 });
        assert_eq!(table.check(&batch(1, 0)), Verdict::Duplicate { base_offset: Offset(1) });
    }

    #[test]
    fn a_grown_table_keeps_the_first_format_with_its_size_as_the_limit() {
        let mut table = table_of(1200);
        for (before, size) in [(0, 1200), (50, 1150), (1200, 1000)] {
            while table.forget_oldest(Offset(before), 1000).is_some() {}
            let (_, sent) = read_snapshot_state(snapshot_state(Offset(0), &table)).unwrap();
            assert_eq!(sent, table);
            assert_eq!((sent.version(), sent.producers_max, sent.len()), (1, size, size as usize));
        }
    }

    #[test]
    fn a_producer_that_another_leader_let_start_again_has_no_false_duplicates() {
        let mut table = ProducerTable::default();
        for (offset, sequence) in (0..).zip([0, 1, 2, 0]) {
            table.apply(&batch(1, sequence), Offset(offset));
        }
        assert_eq!(table.check(&batch(1, 2)), Verdict::OutOfOrder { expected: 1 });
    }
}
