//! Reports which parts each record of a batch has, so that a topic's constraints can be checked. Nothing is allocated
//! per record.

use super::cursor::{RecordCursor, RecordFieldPositions};
use super::{BatchError, BatchLimits, HEADER_BYTES, ValidBatches, batches, verify_crc};
use crate::{Record, Timestamp};
use bytes::Bytes;

/// A summary of a record: whether it has a key and headers, and the length of its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordShape {
    /// Whether the record has a non-null key.
    pub has_key: bool,
    /// Whether the record has any headers.
    pub has_headers: bool,
    /// The length of the record's value, or `None` for a null value.
    pub value_bytes: Option<usize>,
}

impl RecordShape {
    /// Returns the shape of a decoded record.
    pub fn of(record: &Record) -> Self {
        Self {
            has_key: record.key.is_some(),
            has_headers: !record.headers.is_empty(),
            value_bytes: record.value.as_deref().map(<[u8]>::len),
        }
    }

    fn of_span(span: &RecordFieldPositions) -> Self {
        Self {
            has_key: span.key.is_some(),
            has_headers: span.header_count > 0,
            value_bytes: span.value.as_ref().map(ExactSizeIterator::len),
        }
    }
}

/// Calls `take` with the shape, timestamp and length of each record. The batches need not have been validated, and the
/// record size limit is not enforced.
///
/// # Errors
/// Fails if a batch is corrupt, or if the batches together decompress to more than the limit.
pub fn each_shape(
    bytes: &Bytes,
    limits: &BatchLimits,
    take: &mut dyn FnMut(RecordShape, Timestamp, usize),
) -> Result<(), BatchError> {
    let mut bytes_left = limits.decompressed_bytes_max;
    for batch in batches(bytes) {
        let (header, batch) = batch?;
        verify_crc(&batch)?;
        let plain = header.compression()?.decompress(&batch.slice(HEADER_BYTES..), bytes_left)?;
        bytes_left = bytes_left.saturating_sub(plain.len());
        let mut cursor = RecordCursor::new(&header, usize::MAX);
        while !cursor.is_done() {
            let length = cursor.stated_length(&plain).unwrap_or(0);
            let span = cursor.next(&plain)?;
            take(RecordShape::of_span(&span), span.timestamp, length);
        }
    }
    Ok(())
}

impl ValidBatches {
    /// Returns the shape of the first record that `accepts` rejects, or `None` if it accepts all records.
    ///
    /// # Errors
    /// Fails if a batch exceeds `limits`.
    pub fn find_misshapen(
        &self,
        limits: &BatchLimits,
        accepts: &dyn Fn(RecordShape) -> bool,
    ) -> Result<Option<RecordShape>, BatchError> {
        for (header, batch) in self.batches() {
            let packed = batch.slice(HEADER_BYTES..);
            let plain = header.compression()?.decompress(&packed, limits.decompressed_bytes_max)?;
            let mut cursor = RecordCursor::new(&header, limits.record_bytes_max);
            while !cursor.is_done() {
                let shape = RecordShape::of_span(&cursor.next(&plain)?);
                if !accepts(shape) {
                    return Ok(Some(shape));
                }
            }
        }
        Ok(None)
    }
}
