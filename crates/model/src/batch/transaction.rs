//! Batches of transactions, and the markers that end them.
//!
//! A marker is Kafka's control batch with one uncompressed record. Its key is a version (i16, 0) and the outcome
//! (i16: 0 abort, 1 commit). Its value is a version (i16, 0) and the transaction's number (i32). The number occupies
//! the field in which Kafka stores the coordinator's epoch.

use super::header::{CONTROL_BIT, TRANSACTIONAL_BIT, seal};
use super::{BatchFacts, BatchHeader, HEADER_BYTES, ValidBatches, batches};
use crate::{Offset, Timestamp};
use bytes::{Bytes, BytesMut};

/// The template of a marker's record, with the outcome "abort" and the transaction number 0. Lengths are zigzag
/// varints.
const RECORD: [u8; 17] = [32, 0, 0, 0, 8, 0, 0, 0, 0, 12, 0, 0, 0, 0, 0, 0, 0];
const OUTCOME_AT: usize = 8;
const NUMBER_AT: usize = 12;

/// A transaction marker: the control batch that commits or aborts a transaction in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marker {
    /// The producer's id; 0 or more.
    pub producer_id: i64,
    /// The producer's epoch. After this marker, batches of earlier epochs are rejected.
    pub epoch: i16,
    /// The transaction's number, which increases with each transaction of the producer. It ranges from 1 to the largest
    /// `i32`.
    pub number: u32,
    /// Whether the transaction commits. If not, it aborts.
    pub is_commit: bool,
}

/// A transaction that has records in a partition, and no marker yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenTransaction {
    /// The producer's id.
    pub producer_id: i64,
    /// The producer epoch of the transaction's batches.
    pub epoch: i16,
    /// The offset of the transaction's first record. Consumers with `read_committed` stop before it.
    pub first_offset: Offset,
    /// The time at which the replica first saw the transaction. Record timestamps are not used for this, because
    /// producers can set them to any value.
    pub since: Timestamp,
}

/// The role of a producer's batch in transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchKind {
    /// Records outside any transaction.
    Plain,
    /// Records of a transaction.
    Transactional,
    /// A [`Marker`]. Its `BatchFacts` have the sequence number 0.
    Marker {
        /// The transaction's number.
        number: u32,
        /// Whether the transaction commits. If not, it aborts.
        is_commit: bool,
    },
}

/// The metadata of a batch or transaction marker that a partition needs to track the state of its producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerBatch {
    /// The batch's producer, sequence number and relative offset.
    pub facts: BatchFacts,
    /// The batch's role in transactions.
    pub kind: BatchKind,
}

impl Marker {
    /// Encodes the marker as a batch with base offset 0. Returns `None` if a field is out of range.
    pub fn to_batch(self, now: Timestamp) -> Option<ValidBatches> {
        if self.producer_id < 0 || self.epoch < 0 || !is_number(self.number) {
            return None;
        }
        let header = BatchHeader {
            base_offset: Offset(0),
            length_bytes: HEADER_BYTES + RECORD.len(),
            leader_epoch: 0,
            crc: 0, // `seal` computes the CRC below.
            attributes: TRANSACTIONAL_BIT | CONTROL_BIT,
            last_offset_delta: 0,
            base_timestamp: now,
            max_timestamp: now,
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            base_sequence: -1,
            record_count: 1,
        };
        let mut head = [0; HEADER_BYTES];
        let mut record = RECORD;
        header.write(&mut head);
        record[OUTCOME_AT] = u8::from(self.is_commit);
        record[NUMBER_AT..NUMBER_AT + 4].copy_from_slice(&self.number.to_be_bytes());
        let mut batch = BytesMut::with_capacity(header.length_bytes);
        batch.extend_from_slice(&head);
        batch.extend_from_slice(&record);
        seal(&mut batch);
        Some(ValidBatches::of_built(batch.freeze(), &header))
    }

    /// Parses a complete batch as a marker. Returns `None` unless the batch is exactly as [`Marker::to_batch`] writes
    /// it.
    pub fn of(header: &BatchHeader, batch: &[u8]) -> Option<Self> {
        let mut record: [u8; RECORD.len()] = batch.get(HEADER_BYTES..)?.try_into().ok()?;
        let number = u32::from_be_bytes(*record[NUMBER_AT..].first_chunk()?);
        let outcome = std::mem::take(&mut record[OUTCOME_AT]);
        record[NUMBER_AT..NUMBER_AT + 4].fill(0);
        let BatchHeader { producer_id, producer_epoch: epoch, .. } = *header;
        let is_marker = header.attributes == TRANSACTIONAL_BIT | CONTROL_BIT
            && (header.record_count, header.base_sequence) == (1, -1)
            && record == RECORD
            && outcome <= 1
            && producer_id >= 0
            && epoch >= 0
            && is_number(number);
        is_marker.then_some(Self { producer_id, epoch, number, is_commit: outcome == 1 })
    }
}

const fn is_number(number: u32) -> bool {
    number >= 1 && number <= i32::MAX as u32
}

impl ProducerBatch {
    fn of(header: &BatchHeader, batch: &[u8], relative_offset: u64) -> Option<Self> {
        if !header.is_control() {
            let kind =
                if header.is_transactional() { BatchKind::Transactional } else { BatchKind::Plain };
            return BatchFacts::of(header, relative_offset).map(|facts| Self { facts, kind });
        }
        let Marker { number, is_commit, .. } = Marker::of(header, batch)?;
        let facts = BatchFacts::of(&BatchHeader { base_sequence: 0, ..*header }, relative_offset)?;
        Some(Self { facts, kind: BatchKind::Marker { number, is_commit } })
    }
}

/// Like [`super::producers_of`], but includes markers and reports the kind of each batch.
pub fn producer_batches(checked: &Bytes) -> impl Iterator<Item = ProducerBatch> + use<> {
    let mut passed = 0;
    batches(checked).map_while(Result::ok).filter_map(move |(header, batch)| {
        let found = ProducerBatch::of(&header, &batch, passed);
        passed += u64::from(header.record_count);
        found
    })
}
