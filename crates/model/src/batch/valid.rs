//! Validated batches, which are the only way for raw bytes to enter the log.

use super::compression::{DecompressedRecords, too_large};
use super::cursor::RecordCursor;
use super::header::{seal, set_append_time, set_max_timestamp};
use super::portable::is_portable;
use super::{
    BatchError, BatchFacts, BatchHeader, BatchLimits, HEADER_BYTES, Marker, ProducerBatch, batches,
    producer_batches, producers_of, stamp, verify_crc,
};
use crate::{Offset, Timestamp};
use bytes::{Bytes, BytesMut};
use std::fmt;
use std::io::Read;
use std::ops::Range;

/// The number of bytes that are decompressed at a time.
const PART_BYTES: u64 = 64 << 10;
/// The number of bytes by which a snappy block may exceed the maximum record size.
const BLOCK_BYTES_MORE: usize = 64 << 10;

/// One or more complete, validated record batches. The `Debug` output omits the records' contents.
#[derive(Clone, PartialEq, Eq)]
pub struct ValidBatches {
    bytes: Bytes,
    batch_count: u32,
    record_count: u32,
    max_timestamp: Timestamp,
    /// Whether any batch is from an idempotent producer. The flag is cached to avoid scanning the batches.
    has_producers: bool,
    /// Whether any batch is transactional or a transaction marker.
    has_transactions: bool,
}

/// Validates a client's batches, and keeps them as they were sent, with two exceptions. A wrong maximum timestamp is
/// corrected, as Kafka's brokers do, because time-based retention relies on it. Records that Kafka's consumers could not
/// decompress are compressed again with the same codec, which changes the size of their batch.
///
/// For each batch, this checks the magic, the lengths and the CRC. It checks that there is at least one record, that
/// the record count matches the header, that offsets are dense, and that each record's size and framing are valid. Only
/// the compression bits may be set in the attributes. Compressed batches are decompressed for these checks, up to the
/// limit, and the result is discarded.
///
/// # Errors
/// Returns the first defect found, in which case no batch is accepted.
///
/// # Cost
/// Validation computes one CRC and parses the framing once. It allocates only to decompress, or to correct a timestamp
/// in shared bytes. Large compressed batches may take milliseconds.
pub fn validate(bytes: Bytes, limits: &BatchLimits) -> Result<ValidBatches, BatchError> {
    validate_as(bytes, limits, false)
}

/// Like [`validate`], but every batch must have the transactional bit. Markers are rejected here too.
///
/// # Errors
/// Returns the first defect found.
pub fn validate_transactional(
    bytes: Bytes,
    limits: &BatchLimits,
) -> Result<ValidBatches, BatchError> {
    validate_as(bytes, limits, true)
}

fn validate_as(
    bytes: Bytes,
    limits: &BatchLimits,
    is_transactional: bool,
) -> Result<ValidBatches, BatchError> {
    let mut decompressed_bytes_left = limits.decompressed_bytes_max;
    let mut at = 0;
    let mut wrong = Vec::new();
    let mut unportable = Vec::new();
    let mut valid = check_each_batch(bytes, |header, batch| {
        check_whole(header, batch, limits)?;
        if header.is_log_append_time()
            || header.is_control()
            || header.is_transactional() != is_transactional
        {
            return Err(BatchError::UnsupportedAttributes { attributes: header.attributes });
        }
        let bytes_left_before = decompressed_bytes_left;
        let newest = check_records(header, batch, limits, &mut decompressed_bytes_left)?;
        let plain_bytes = bytes_left_before - decompressed_bytes_left;
        if !is_portable(header.compression()?, &batch[HEADER_BYTES..], plain_bytes) {
            unportable.push(at..at + batch.len());
        }
        if newest != header.max_timestamp {
            wrong.push((at..at + batch.len(), newest));
        }
        at += batch.len();
        Ok(newest)
    })?;
    if !wrong.is_empty() {
        let mut bytes = BytesMut::from(valid.bytes);
        for (range, newest) in wrong {
            set_max_timestamp(&mut bytes[range], newest);
        }
        valid.bytes = bytes.freeze();
    }
    if !unportable.is_empty() {
        valid.bytes = recompress(&valid.bytes, unportable, limits)?;
    }
    Ok(valid)
}

/// Returns a copy of `bytes` in which the batches at `ranges` are compressed again.
fn recompress(
    bytes: &Bytes,
    ranges: Vec<Range<usize>>,
    limits: &BatchLimits,
) -> Result<Bytes, BatchError> {
    let BatchLimits { batch_bytes_max, decompressed_bytes_max, .. } = *limits;
    let mut target: Vec<u8> = Vec::with_capacity(bytes.len());
    let mut copied = 0;
    for Range { start, end } in ranges {
        let mut header = BatchHeader::parse(&bytes[start..end])?;
        let packed = bytes.slice(start + HEADER_BYTES..end);
        let packed = header.compression()?.recompress(&packed, decompressed_bytes_max)?;
        let batch_bytes = HEADER_BYTES + packed.len();
        if batch_bytes > batch_bytes_max {
            return Err(BatchError::BatchTooLarge { batch_bytes, batch_bytes_max });
        }
        header.length_bytes = batch_bytes;
        let mut encoded_header = [0; HEADER_BYTES];
        header.write(&mut encoded_header);
        target.extend_from_slice(&bytes[copied..start]);
        let batch_start = target.len();
        target.extend_from_slice(&encoded_header);
        target.extend_from_slice(&packed);
        seal(&mut target[batch_start..]);
        copied = end;
    }
    target.extend_from_slice(&bytes[copied..]);
    Ok(target.into())
}

/// Checks the batches that a follower receives from its leader for damage in transit. The leader has already validated
/// them, so only lengths, counts and checksums are verified. Records are neither parsed nor decompressed.
///
/// # Errors
/// Returns the first defect found, in which case no batch is accepted.
///
/// # Cost
/// Computes one CRC per batch, and allocates nothing.
pub fn receive(bytes: Bytes, limits: &BatchLimits) -> Result<ValidBatches, BatchError> {
    check_each_batch(bytes, |header, batch| {
        check_whole(header, batch, limits).map(|()| header.newest())
    })
}

/// Splits `bytes` into batches, runs `check` on each, and counts the batches and records. `check` must return the
/// latest timestamp in the batch.
fn check_each_batch(
    bytes: Bytes,
    mut check: impl FnMut(&BatchHeader, &Bytes) -> Result<Timestamp, BatchError>,
) -> Result<ValidBatches, BatchError> {
    let mut batch_count = 0u32;
    let mut record_count = 0u32;
    let mut max_timestamp = Timestamp(i64::MIN);
    let mut has_producers = false;
    let mut has_transactions = false;
    for batch in batches(&bytes) {
        let (header, batch) = batch?;
        max_timestamp = max_timestamp.max(check(&header, &batch)?);
        batch_count += 1;
        record_count = record_count
            .checked_add(header.record_count)
            .ok_or(BatchError::CountMismatch { stated: header.record_count, found: u32::MAX })?;
        has_producers |= header.has_producer();
        has_transactions |= header.is_transactional();
    }
    if batch_count == 0 {
        return Err(BatchError::Empty);
    }
    Ok(ValidBatches {
        bytes,
        batch_count,
        record_count,
        max_timestamp,
        has_producers,
        has_transactions,
    })
}

impl ValidBatches {
    /// Wraps a batch without validating it. Use this only for batches that this crate has built itself.
    pub(super) fn of_built(bytes: Bytes, header: &BatchHeader) -> Self {
        let BatchHeader { record_count, max_timestamp, .. } = *header;
        let has_producers = header.has_producer();
        let has_transactions = header.is_transactional();
        Self { bytes, batch_count: 1, record_count, max_timestamp, has_producers, has_transactions }
    }

    /// Returns the bytes of all batches, concatenated.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the raw bytes of the batches, giving up the type's guarantee that they are valid.
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// The size of all batches with their headers.
    pub fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the number of batches.
    pub fn batch_count(&self) -> u32 {
        self.batch_count
    }

    /// Returns the total number of records, which is at least one.
    pub fn record_count(&self) -> u32 {
        self.record_count
    }

    /// The latest timestamp of all records.
    pub fn max_timestamp(&self) -> Timestamp {
        self.max_timestamp
    }

    /// Returns each batch with its header, in order.
    pub fn batches(&self) -> impl Iterator<Item = (BatchHeader, Bytes)> + use<> {
        batches(&self.bytes).map(|batch| batch.expect("the batches were split before"))
    }

    /// Returns the producer metadata of each batch from an idempotent producer, in order. If there is no such batch,
    /// nothing is scanned.
    pub fn producers(&self) -> impl Iterator<Item = BatchFacts> + use<> {
        self.has_producers.then(|| producers_of(&self.bytes)).into_iter().flatten()
    }

    /// Like `producers`, but includes markers and reports the kind of each batch.
    pub fn producer_batches(&self) -> impl Iterator<Item = ProducerBatch> + use<> {
        let has_any = self.has_producers || self.has_transactions;
        has_any.then(|| producer_batches(&self.bytes)).into_iter().flatten()
    }

    /// Returns whether any batch is transactional or a transaction marker.
    pub fn has_transactions(&self) -> bool {
        self.has_transactions
    }

    /// Assigns consecutive offsets from `base` on, and sets the leader epoch of every batch. The bytes are modified in
    /// place, or copied if they are shared.
    #[must_use]
    pub fn stamped(self, base: Offset, epoch: u32) -> Self {
        let mut bytes = BytesMut::from(self.bytes);
        let mut next = base;
        let mut at = 0;
        while at < bytes.len() {
            stamp(&mut bytes[at..], next, epoch);
            let header = BatchHeader::parse(&bytes[at..]).expect("the batches were parsed before");
            next = header.next_offset();
            at += header.length_bytes;
        }
        assert_eq!(next, base.plus(u64::from(self.record_count)), "offsets are dense");
        Self { bytes: bytes.freeze(), ..self }
    }

    /// Gives all records the time of their append, as Kafka's `LogAppendTime` does. Works in place, or on a copy if
    /// the bytes are shared.
    pub fn with_append_time(self, now: Timestamp) -> Self {
        let mut bytes = BytesMut::from(self.bytes);
        let mut at = 0;
        while at < bytes.len() {
            let header = BatchHeader::parse(&bytes[at..]).expect("the batches were parsed before");
            set_append_time(&mut bytes[at..at + header.length_bytes], now);
            at += header.length_bytes;
        }
        Self { bytes: bytes.freeze(), max_timestamp: now, ..self }
    }

    /// Concatenates the batches of several requests. A single element is returned without a copy. Returns `None` if
    /// `all` is empty, or if it has more than 2^32 - 1 records.
    pub fn join(all: Vec<Self>) -> Option<Self> {
        if all.len() <= 1 {
            return all.into_iter().next();
        }
        let mut bytes = BytesMut::with_capacity(all.iter().map(Self::len_bytes).sum());
        let mut batch_count = 0u32;
        let mut record_count = 0u32;
        let mut max_timestamp = Timestamp(i64::MIN);
        let mut has_producers = false;
        let mut has_transactions = false;
        for one in &all {
            bytes.extend_from_slice(&one.bytes);
            batch_count = batch_count.checked_add(one.batch_count)?;
            record_count = record_count.checked_add(one.record_count)?;
            max_timestamp = max_timestamp.max(one.max_timestamp);
            has_producers |= one.has_producers;
            has_transactions |= one.has_transactions;
        }
        let bytes = bytes.freeze();
        Some(Self {
            bytes,
            batch_count,
            record_count,
            max_timestamp,
            has_producers,
            has_transactions,
        })
    }
}

impl fmt::Debug for ValidBatches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ValidBatches")
            .field("len_bytes", &self.bytes.len())
            .field("batch_count", &self.batch_count)
            .field("record_count", &self.record_count)
            .field("max_timestamp", &self.max_timestamp)
            .finish()
    }
}

/// Runs the checks of a batch that do not require parsing its records.
fn check_whole(
    header: &BatchHeader,
    batch: &Bytes,
    limits: &BatchLimits,
) -> Result<(), BatchError> {
    if header.length_bytes > limits.batch_bytes_max {
        let batch_bytes_max = limits.batch_bytes_max;
        return Err(BatchError::BatchTooLarge {
            batch_bytes: header.length_bytes,
            batch_bytes_max,
        });
    }
    verify_crc(batch)?;
    let fits_its_bits = if header.is_control() {
        Marker::of(header, batch).is_some()
    } else {
        header.has_producer() || !header.is_transactional()
    };
    if header.has_special_attributes() || !fits_its_bits {
        // Unknown codec ids (5 to 7) do not cause this error. `header.compression()` rejects them below.
        return Err(BatchError::UnsupportedAttributes { attributes: header.attributes });
    }
    header.compression()?;
    if header.record_count == 0 {
        return Err(BatchError::Empty);
    }
    // The delta was read from an `i32`, so adding 1 cannot overflow.
    let spanned = header.last_offset_delta + 1;
    if header.record_count != spanned {
        return Err(BatchError::CountMismatch { stated: header.record_count, found: spanned });
    }
    Ok(())
}

/// Checks the producer's fields and all records. Returns the records' latest timestamp.
fn check_records(
    header: &BatchHeader,
    batch: &Bytes,
    limits: &BatchLimits,
    decompressed_bytes_left: &mut usize,
) -> Result<Timestamp, BatchError> {
    if header.producer_id >= 0 && !header.has_producer() {
        let (field, value) = match header.producer_epoch {
            epoch @ ..0 => ("the producer's epoch", i64::from(epoch)),
            _ => ("the producer's sequence", i64::from(header.base_sequence)),
        };
        return Err(BatchError::BadHeader { field, value });
    }
    let packed = batch.slice(HEADER_BYTES..);
    let mut cursor = RecordCursor::new(header, limits.record_bytes_max);
    let compression = header.compression()?;
    let block_bytes_max = limits.record_bytes_max.saturating_add(BLOCK_BYTES_MORE);
    match compression.open(&packed, *decompressed_bytes_left, block_bytes_max)? {
        DecompressedRecords::Whole(records) => {
            *decompressed_bytes_left -= records.len();
            while !cursor.is_done() {
                cursor.next(&records)?;
            }
            cursor.finish(&records)?;
        }
        DecompressedRecords::Parts(decoder) => {
            let damaged = |error| compression.damaged(error);
            check_parts(decoder, &mut cursor, decompressed_bytes_left, damaged)?;
        }
    }
    Ok(cursor.newest())
}

/// Validates records while they are being decompressed. At most one record and one chunk are buffered, so that a
/// decompression bomb cannot exhaust memory.
fn check_parts(
    mut decoder: impl Read,
    cursor: &mut RecordCursor,
    decompressed_bytes_left: &mut usize,
    damaged: impl Fn(std::io::Error) -> BatchError,
) -> Result<(), BatchError> {
    let mut held = Vec::new();
    let bytes_max = *decompressed_bytes_left;
    loop {
        let read = decoder.by_ref().take(PART_BYTES).read_to_end(&mut held).map_err(&damaged)?;
        *decompressed_bytes_left =
            decompressed_bytes_left.checked_sub(read).ok_or(too_large(bytes_max))?;
        let is_end = read == 0;
        while cursor.has_next_record(&held) || (is_end && !cursor.is_done()) {
            cursor.next(&held)?;
        }
        held.drain(..cursor.discard_parsed());
        if is_end || (cursor.is_done() && !held.is_empty()) {
            return cursor.finish(&held);
        }
    }
}
