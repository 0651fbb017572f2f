//! Tracks which input lines of `duramen produce` have been acknowledged. This module does no I/O.
//!
//! The unit of tracking is a run: the batches that hold a range of consecutive input lines.
//!
//! Invariant: the totals cover a prefix of the input in which every line is acknowledged. After a failure, the user can
//! therefore resume at the first line after that prefix.

use super::encode::{EncodedInputChunk, LargestInputLine};
use duramen_client::{ClientError, Delivered};
use duramen_model::{Durability, Offset};

/// Statistics on the records that were acknowledged, from the start of the input up to the first unacknowledged one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProduceTotals {
    /// The number of consecutively acknowledged records.
    pub records: u64,
    /// The number of input bytes that the acknowledged records were read from.
    pub input_bytes: u64,
    /// The number of the input line on which the last acknowledged record ends.
    pub last_line: u64,
    /// The offset of the first acknowledged record, or `None` if there is none yet.
    pub first: Option<Offset>,
    /// The offset of the last acknowledged record, within its partition.
    pub last: Option<Offset>,
    /// The partition of the last acknowledged record.
    pub partition: Option<u32>,
    /// Whether the records are in several partitions, in which case `first` and `last` do not form a range.
    pub is_spread: bool,
    /// The weakest durability with which any of the records was acknowledged.
    pub durability: Option<Durability>,
}

/// The record count and line numbers of batches that were sent together, kept until their outcome is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InFlightInputChunk {
    records: u64,
    input_bytes: u64,
    largest: LargestInputLine,
    last_line: u64,
}

#[derive(Debug, Default)]
pub struct ProduceAckTracker {
    totals: ProduceTotals,
    /// The number of records that have no response yet, or whose outcome is unknown.
    unresolved_records: u64,
    /// The number of records that were stored although earlier input lines failed. They are not included in the totals.
    records_stored_after_failure: u64,
    failure: Option<FailedInputChunk>,
}

/// The error of the first group of batches that could not be stored.
#[derive(Debug)]
pub struct FailedInputChunk {
    pub error: ClientError,
    /// Whether records from later input lines were stored despite this failure.
    pub is_overtaken: bool,
    /// The largest input line in the failed batches.
    pub largest: LargestInputLine,
}

impl ProduceAckTracker {
    /// Returns the totals of the records that were acknowledged without a gap from the start of the input.
    pub fn totals(&self) -> ProduceTotals {
        self.totals
    }

    /// Returns the number of records that may be stored but are missing from the totals. Either their outcome is
    /// unknown, or they were stored after an earlier input line had failed.
    pub fn unconfirmed_records(&self) -> u64 {
        self.unresolved_records + self.records_stored_after_failure
    }

    /// Returns whether any batch has failed, after which nothing more may be sent. Returns false again once
    /// [`Self::take_failure`] has taken the failure.
    pub fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Takes the first failure. A second call returns `None`.
    pub fn take_failure(&mut self) -> Option<FailedInputChunk> {
        let is_overtaken = self.records_stored_after_failure > 0;
        self.failure.take().map(|failed| FailedInputChunk { is_overtaken, ..failed })
    }

    /// Records that the batches in `encoded` are being sent. Calls must be made in input order.
    pub fn record_sent(&mut self, encoded: &EncodedInputChunk) -> InFlightInputChunk {
        self.unresolved_records += encoded.records;
        let EncodedInputChunk { records, input_bytes, largest, last_line, .. } = *encoded;
        InFlightInputChunk { records, input_bytes, largest, last_line }
    }

    /// Records the outcome of batches that were sent together. Outcomes must be recorded in the order of sending.
    /// Returns the batches' numbers of records and bytes if they and all earlier batches were acknowledged.
    pub fn record_outcome(
        &mut self,
        sent: InFlightInputChunk,
        outcomes: Vec<Result<Delivered, ClientError>>,
    ) -> Option<(u64, u64)> {
        let is_stored = outcomes.iter().any(Result::is_ok);
        let delivered: Result<Vec<Delivered>, ClientError> = outcomes.into_iter().collect();
        let delivered = match delivered {
            Ok(delivered) => delivered,
            Err(error) => {
                // The records stop counting as unconfirmed only if it is certain that none of them was stored. If some
                // partitions stored their batch, the user must check which input lines arrived.
                if error.is_definite() && !is_stored {
                    self.unresolved_records -= sent.records;
                }
                let largest = sent.largest;
                self.failure.get_or_insert(FailedInputChunk {
                    error,
                    is_overtaken: false,
                    largest,
                });
                return None;
            }
        };
        self.unresolved_records -= sent.records;
        if self.failure.is_some() {
            self.records_stored_after_failure += sent.records;
            return None;
        }
        let totals = &mut self.totals;
        totals.records += sent.records;
        totals.input_bytes += sent.input_bytes;
        totals.last_line = sent.last_line;
        for Delivered { ack, partition } in delivered {
            totals.is_spread |= totals.partition.is_some_and(|known| known != partition);
            totals.partition = Some(partition);
            totals.first = totals.first.or(Some(ack.base_offset));
            totals.last = Some(Offset(ack.base_offset.0 + sent.records.saturating_sub(1)));
            let weakest = totals.durability.map_or(ack.durability, |w| w.min(ack.durability));
            totals.durability = Some(weakest);
        }
        Some((sent.records, sent.input_bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use duramen_client::Ack;
    use duramen_model::Timestamp;
    use std::time::Duration;

    fn batch(records: u64) -> EncodedInputChunk {
        let batches = vec![(None, Bytes::from_static(b"batch"))];
        let largest = LargestInputLine { line: records, bytes: 10 };
        EncodedInputChunk {
            batches,
            records,
            input_bytes: records * 10,
            largest,
            last_line: records,
        }
    }

    fn stored(base: u64, durability: Durability) -> Result<Delivered, ClientError> {
        stored_in(0, base, durability)
    }

    fn stored_in(
        partition: u32,
        base: u64,
        durability: Durability,
    ) -> Result<Delivered, ClientError> {
        let ack = Ack {
            correlation_id: 0,
            base_offset: Offset(base),
            record_count: 0,
            timestamp: Timestamp(0),
            durability,
        };
        Ok(Delivered { partition, ack })
    }

    fn failed(definite: bool) -> Result<Delivered, ClientError> {
        Err(ClientError::Deadline { after: Duration::ZERO, definite, source: None })
    }

    #[test]
    fn acknowledged_batches_add_up_to_the_line_to_resume_behind() {
        let mut ledger = ProduceAckTracker::default();
        let first = ledger.record_sent(&batch(5));
        let second = ledger.record_sent(&batch(3));
        assert_eq!(
            ledger.record_outcome(first, vec![stored(100, Durability::Fsync)]),
            Some((5, 50))
        );
        assert_eq!((ledger.totals().records, ledger.unconfirmed_records()), (5, 3));
        ledger.record_outcome(second, vec![stored(105, Durability::Os)]);
        let totals = ledger.totals();
        assert_eq!((totals.records, totals.input_bytes), (8, 80));
        assert_eq!((totals.first, totals.last), (Some(Offset(100)), Some(Offset(107))));
        assert_eq!(totals.durability, Some(Durability::Os), "the weakest");
        assert!(ledger.take_failure().is_none() && ledger.unconfirmed_records() == 0);
    }

    #[test]
    fn offsets_of_several_partitions_are_not_reported_as_those_of_one() {
        let mut ledger = ProduceAckTracker::default();
        let sent: Vec<InFlightInputChunk> =
            [1, 1, 1].map(|records| ledger.record_sent(&batch(records))).into();
        ledger.record_outcome(sent[0], vec![stored_in(1, 0, Durability::Fsync)]);
        ledger.record_outcome(sent[1], vec![stored_in(1, 1, Durability::Fsync)]);
        assert!(!ledger.totals().is_spread);
        ledger.record_outcome(sent[2], vec![stored_in(2, 0, Durability::Fsync)]);
        assert!(ledger.totals().is_spread);
    }

    #[test]
    fn nothing_counts_after_a_failed_batch_and_what_may_be_stored_is_reported() {
        let mut ledger = ProduceAckTracker::default();
        let sent: Vec<InFlightInputChunk> =
            [1, 2, 4].map(|records| ledger.record_sent(&batch(records))).into();
        ledger.record_outcome(sent[0], vec![failed(true)]);
        ledger.record_outcome(sent[1], vec![failed(false)]);
        assert!(ledger.has_failed());
        assert_eq!(ledger.record_outcome(sent[2], vec![stored(0, Durability::Fsync)]), None);
        assert_eq!((ledger.totals().records, ledger.unconfirmed_records()), (0, 6));
        let failed = ledger.take_failure().unwrap();
        assert!(failed.error.is_definite() && failed.is_overtaken, "the first one is why");
        assert_eq!(failed.largest.line, 1);
    }

    #[test]
    fn a_run_counts_only_when_all_of_its_batches_are_stored() {
        let mut ledger = ProduceAckTracker::default();
        let first = ledger.record_sent(&batch(5));
        let second = ledger.record_sent(&batch(3));
        let stored = |partition| stored_in(partition, 0, Durability::Fsync);
        assert_eq!(ledger.record_outcome(first, vec![stored(0), stored(1)]), Some((5, 50)));
        assert!(ledger.totals().is_spread);
        assert_eq!(ledger.record_outcome(second, vec![stored(0), failed(true)]), None);
        assert_eq!((ledger.totals().records, ledger.unconfirmed_records()), (5, 3));
    }
}
