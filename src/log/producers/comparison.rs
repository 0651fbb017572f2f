//! Lets the simulation compare the producer tables of different replicas.

use super::ProducerTable;
use super::aborted::AbortedTransactionRange;
use super::table::RecentProducerBatch;
use duramen_model::Offset;

impl ProducerTable {
    /// Returns the offset after the last batch that was applied to the table.
    pub fn applied_end(&self) -> Offset {
        self.applied
    }

    /// Returns whether the tables are equal, except for the parts in which replicas may differ. These are the start
    /// times of open transactions, the aborted transactions below `log_start`, and the batches below
    /// `forgotten_before`, whose producers some replica may have expired.
    pub fn agrees_with(&self, other: &Self, log_start: Offset, forgotten_before: Offset) -> bool {
        self.batches_from(forgotten_before).eq(other.batches_from(forgotten_before))
            && self
                .by_last_offset
                .range(forgotten_before..)
                .eq(other.by_last_offset.range(forgotten_before..))
            && self.transactions.producers == other.transactions.producers
            && self.transactions.idle == other.transactions.idle
            && self.open_without_times().eq(other.open_without_times())
            && self.aborted_from(log_start).eq(other.aborted_from(log_start))
    }

    fn batches_from(&self, start: Offset) -> impl Iterator<Item = (i64, i16, RecentProducerBatch)> {
        let all = self.producers.iter().flat_map(|(id, producer)| {
            producer.recent_batches.iter().map(move |batch| (*id, producer.epoch, *batch))
        });
        all.filter(move |(_, _, batch)| batch.base_offset >= start)
    }

    fn open_without_times(&self) -> impl Iterator<Item = (i64, i16, Offset)> {
        self.transactions.open.iter().map(|open| (open.producer_id, open.epoch, open.first_offset))
    }

    fn aborted_from(&self, start: Offset) -> impl Iterator<Item = &AbortedTransactionRange> {
        self.transactions.aborted.iter().filter(move |range| range.marker >= start)
    }
}
