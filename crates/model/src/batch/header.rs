//! Reads and writes the header of a batch. This module never looks at the records.

use super::{BatchError, Compression, HEADER_BYTES, PREFIX_BYTES};
use crate::{Offset, Timestamp};
use bytes::Bytes;

/// The only supported format version.
const MAGIC: i8 = 2;
/// The bytes that the length field does not count: the base offset and the length field itself.
const LENGTH_BASE_BYTES: usize = 12;
const COMPRESSION_BITS: u16 = 0b111;
const LOG_APPEND_TIME_BIT: u16 = 0b1000;
pub(super) const TRANSACTIONAL_BIT: u16 = 0b1_0000;
pub(super) const CONTROL_BIT: u16 = 0b10_0000;

/// The header of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchHeader {
    /// The offset of the batch's first record.
    pub base_offset: Offset,
    /// The size of the batch, header included.
    pub length_bytes: usize,
    /// The low 31 bits of the Raft term in which the batch was appended. The node overwrites the value that the client
    /// sent.
    pub leader_epoch: u32,
    /// CRC-32C of all bytes from the attributes on.
    pub crc: u32,
    /// Compression and flags; see [`BatchHeader::compression`].
    pub attributes: u16,
    /// The last record's offset, relative to `base_offset`.
    pub last_offset_delta: u32,
    /// The timestamp that the records' timestamp deltas are relative to.
    pub base_timestamp: Timestamp,
    /// The latest timestamp in the batch, as its header states it; see [`BatchHeader::newest`].
    pub max_timestamp: Timestamp,
    /// The id of the idempotent producer, or -1 if there is none.
    pub producer_id: i64,
    /// The producer's epoch, or -1.
    pub producer_epoch: i16,
    /// The sequence number of the first record, or -1.
    pub base_sequence: i32,
    /// The number of records in the batch.
    pub record_count: u32,
}

impl BatchHeader {
    /// Parses the header at the start of `bytes`. The batch's records need not be present, so the returned
    /// `length_bytes` may exceed the length of the slice.
    ///
    /// # Errors
    /// Fails if there are fewer than [`HEADER_BYTES`] bytes, if the magic is not 2, or if a length, count or offset is
    /// impossible.
    pub fn parse(bytes: &[u8]) -> Result<Self, BatchError> {
        let Some(header) = bytes.first_chunk::<HEADER_BYTES>() else {
            let have_bytes = bytes.len();
            return Err(BatchError::Truncated { needed_bytes: HEADER_BYTES, have_bytes });
        };
        let magic = header[16] as i8;
        if magic != MAGIC {
            return Err(BatchError::UnsupportedMagic { magic });
        }
        let length = non_negative("the length", i32_at(header, 8))? as usize + LENGTH_BASE_BYTES;
        if length < HEADER_BYTES {
            return Err(BatchError::BadHeader { field: "the length", value: length as i64 });
        }
        let base = i64_at(header, 0);
        if base < 0 {
            return Err(BatchError::BadHeader { field: "the base offset", value: base });
        }
        Ok(Self {
            base_offset: Offset(base as u64),
            length_bytes: length,
            leader_epoch: i32_at(header, 12) as u32,
            crc: i32_at(header, 17) as u32,
            attributes: i16_at(header, 21) as u16,
            last_offset_delta: non_negative("the last offset delta", i32_at(header, 23))?,
            base_timestamp: Timestamp(i64_at(header, 27)),
            max_timestamp: Timestamp(i64_at(header, 35)),
            producer_id: i64_at(header, 43),
            producer_epoch: i16_at(header, 51),
            base_sequence: i32_at(header, 53),
            record_count: non_negative("the record count", i32_at(header, 57))?,
        })
    }

    /// Returns the compression codec of the records.
    ///
    /// # Errors
    /// Returns [`BatchError::UnknownCompression`] if the attributes name an undefined codec.
    pub fn compression(&self) -> Result<Compression, BatchError> {
        Compression::from_id((self.attributes & COMPRESSION_BITS) as u8)
    }

    /// Returns the offset after the batch's last record.
    pub const fn next_offset(&self) -> Offset {
        self.base_offset.plus(self.last_offset_delta as u64 + 1)
    }

    /// Returns the latest timestamp according to the header. Falls back to the base timestamp if the maximum timestamp
    /// is lower, because some clients never set the maximum, and older releases stored their batches uncorrected.
    pub fn newest(&self) -> Timestamp {
        if self.is_log_append_time() {
            return self.max_timestamp;
        }
        self.max_timestamp.max(self.base_timestamp)
    }

    /// Returns whether the header has an idempotent producer's id, epoch and sequence number.
    pub(super) const fn has_producer(&self) -> bool {
        self.producer_id >= 0 && self.producer_epoch >= 0 && self.base_sequence >= 0
    }

    /// Returns whether the batch uses Kafka's `LogAppendTime`, in which case `max_timestamp` applies to all records.
    pub(super) const fn is_log_append_time(&self) -> bool {
        self.attributes & LOG_APPEND_TIME_BIT != 0
    }

    /// Returns whether the batch is part of a transaction. Commit and abort markers count as transactional too.
    pub const fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL_BIT != 0
    }

    /// Returns `true` for a marker, which ends a transaction. A marker occupies one offset, but readers do not see it
    /// as a record.
    pub const fn is_control(&self) -> bool {
        self.attributes & CONTROL_BIT != 0
    }

    /// Returns whether the attributes include the delete horizon bit or an undefined bit. No stored batch has those
    /// bits.
    pub(super) const fn has_special_attributes(&self) -> bool {
        self.attributes
            & !(COMPRESSION_BITS | LOG_APPEND_TIME_BIT | TRANSACTIONAL_BIT | CONTROL_BIT)
            != 0
    }

    /// Writes all header fields to `target`. The CRC also covers the records, so call [`seal`] on the complete batch
    /// afterwards to set it.
    pub(super) fn write(&self, target: &mut [u8; HEADER_BYTES]) {
        let length = self.length_bytes - LENGTH_BASE_BYTES;
        let length = u32::try_from(length).expect("limits keep batches far below 2 GiB");
        target[0..8].copy_from_slice(&self.base_offset.0.to_be_bytes());
        target[8..12].copy_from_slice(&length.to_be_bytes());
        target[12..16].copy_from_slice(&self.leader_epoch.to_be_bytes());
        target[16] = MAGIC as u8;
        target[17..21].copy_from_slice(&self.crc.to_be_bytes());
        target[21..23].copy_from_slice(&self.attributes.to_be_bytes());
        target[23..27].copy_from_slice(&self.last_offset_delta.to_be_bytes());
        target[27..35].copy_from_slice(&self.base_timestamp.0.to_be_bytes());
        target[35..43].copy_from_slice(&self.max_timestamp.0.to_be_bytes());
        target[43..51].copy_from_slice(&self.producer_id.to_be_bytes());
        target[51..53].copy_from_slice(&self.producer_epoch.to_be_bytes());
        target[53..57].copy_from_slice(&self.base_sequence.to_be_bytes());
        target[57..61].copy_from_slice(&self.record_count.to_be_bytes());
    }
}

/// Sets the base offset and the leader epoch of the batch that begins at `prefix[0]`. The batch's CRC covers neither
/// field, so it stays valid.
///
/// # Panics
/// Panics if `prefix` is shorter than 16 bytes.
pub fn stamp(prefix: &mut [u8], base: Offset, epoch: u32) {
    prefix[0..8].copy_from_slice(&base.0.to_be_bytes());
    prefix[12..16].copy_from_slice(&epoch.to_be_bytes());
}

/// Sets the maximum timestamp of a complete batch, and recomputes its CRC.
pub(super) fn set_max_timestamp(batch: &mut [u8], newest: Timestamp) {
    batch[35..43].copy_from_slice(&newest.0.to_be_bytes());
    seal(batch);
}

/// Marks a complete batch as `LogAppendTime` with the timestamp `now`. Only the header changes.
pub(super) fn set_append_time(batch: &mut [u8], now: Timestamp) {
    batch[22] |= LOG_APPEND_TIME_BIT as u8;
    set_max_timestamp(batch, now);
}

/// Verifies the CRC of the first batch in `batch`, for data that was read from disk or received over the network. Bytes
/// after that batch are ignored.
///
/// # Errors
/// Returns the errors of [`BatchHeader::parse`], [`BatchError::Truncated`] if the batch is incomplete, or
/// [`BatchError::ChecksumMismatch`].
pub fn verify_crc(batch: &[u8]) -> Result<BatchHeader, BatchError> {
    let header = BatchHeader::parse(batch)?;
    let Some(covered) = batch.get(PREFIX_BYTES..header.length_bytes) else {
        return Err(truncated(&header, batch.len()));
    };
    let computed = crc32c::crc32c(covered);
    if computed != header.crc {
        return Err(BatchError::ChecksumMismatch { stored: header.crc, computed });
    }
    Ok(header)
}

/// Writes the CRC of a whole batch into its header.
pub(super) fn seal(batch: &mut [u8]) {
    let crc = crc32c::crc32c(&batch[PREFIX_BYTES..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
}

/// Returns an iterator that splits `bytes` into batches, reading only their headers. The iterator stops after the first
/// error.
pub fn batches(bytes: &Bytes) -> Batches {
    Batches { rest: bytes.clone() }
}

/// An iterator over consecutive batches, created by [`batches`].
#[derive(Debug, Clone)]
pub struct Batches {
    rest: Bytes,
}

impl Iterator for Batches {
    type Item = Result<(BatchHeader, Bytes), BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let header = match BatchHeader::parse(&self.rest) {
            Ok(header) if header.length_bytes <= self.rest.len() => header,
            Ok(header) => {
                let error = truncated(&header, self.rest.len());
                self.rest.clear();
                return Some(Err(error));
            }
            Err(error) => {
                self.rest.clear();
                return Some(Err(error));
            }
        };
        Some(Ok((header, self.rest.split_to(header.length_bytes))))
    }
}

fn truncated(header: &BatchHeader, have_bytes: usize) -> BatchError {
    BatchError::Truncated { needed_bytes: header.length_bytes, have_bytes }
}

fn non_negative(field: &'static str, value: i32) -> Result<u32, BatchError> {
    u32::try_from(value).map_err(|_| BatchError::BadHeader { field, value: i64::from(value) })
}

fn i16_at(header: &[u8; HEADER_BYTES], at: usize) -> i16 {
    i16::from_be_bytes(header[at..at + 2].try_into().expect("two bytes"))
}

fn i32_at(header: &[u8; HEADER_BYTES], at: usize) -> i32 {
    i32::from_be_bytes(header[at..at + 4].try_into().expect("four bytes"))
}

fn i64_at(header: &[u8; HEADER_BYTES], at: usize) -> i64 {
    i64::from_be_bytes(header[at..at + 8].try_into().expect("eight bytes"))
}
