//! Parses the framing of uncompressed records. Validation and decoding use the same parser, so that every accepted
//! record can be read.

use super::{BatchError, BatchHeader, HEADERS_MAX, TOO_MANY_HEADERS, varint};
use crate::Timestamp;
use std::ops::Range;

/// The size of the smallest record: one byte each for the length, attributes, two deltas, key, value and header count.
const RECORD_BYTES_MIN: usize = 7;

/// The byte positions of a record's key, value and headers within its batch.
#[derive(Debug)]
pub(super) struct RecordFieldPositions {
    /// The record's offset relative to the batch's base offset.
    pub(super) offset_delta: u32,
    pub(super) timestamp: Timestamp,
    pub(super) key: Option<Range<usize>>,
    pub(super) value: Option<Range<usize>>,
    /// The byte position of the record's first header.
    pub(super) headers_at: usize,
    pub(super) header_count: usize,
}

/// A cursor that parses the records of one batch in order.
#[derive(Debug, Clone)]
pub(super) struct RecordCursor {
    position: usize,
    /// The index of the next record.
    record: u32,
    record_count: u32,
    /// The lowest offset delta that the next record may have.
    next_delta: u32,
    last_delta: u32,
    base_timestamp: Timestamp,
    /// The latest timestamp among the records parsed so far.
    newest: Timestamp,
    record_bytes_max: usize,
}

impl RecordCursor {
    /// Creates a cursor at the first record of the batch. The cursor requires offsets to increase and to stay within
    /// the header's offset range. Gaps are therefore possible only if the header declares fewer records than offsets,
    /// as it does after compaction.
    pub(super) fn new(header: &BatchHeader, record_bytes_max: usize) -> Self {
        Self {
            position: 0,
            record: 0,
            record_count: header.record_count,
            next_delta: 0,
            last_delta: header.last_offset_delta,
            base_timestamp: header.base_timestamp,
            newest: Timestamp(i64::MIN),
            record_bytes_max,
        }
    }

    /// Returns whether the cursor has parsed as many records as the batch header declares.
    pub(super) fn is_done(&self) -> bool {
        self.record == self.record_count
    }

    /// Returns the latest timestamp among the records parsed so far.
    pub(super) fn newest(&self) -> Timestamp {
        self.newest
    }

    /// Returns the index of the next record in its batch.
    pub(super) fn number(&self) -> u32 {
        self.record
    }

    /// Returns whether [`RecordCursor::next`] can run without more input. This is the case if `records` holds the whole
    /// next record, or enough of it to show that its length is invalid.
    pub(super) fn has_next_record(&self, records: &[u8]) -> bool {
        let mut at = self.position;
        if self.is_done() || records.len() - at < RECORD_BYTES_MIN {
            return false;
        }
        let Some(length) = varint::read_i32(records, &mut at) else { return true };
        usize::try_from(length)
            .map_or(true, |length| length <= records.len() - at || length > self.record_bytes_max)
    }

    /// Returns the value of the next record's length prefix. The record size limit applies to this length.
    pub(super) fn stated_length(&self, records: &[u8]) -> Option<usize> {
        let mut at = self.position;
        usize::try_from(varint::read_i32(records, &mut at)?).ok()
    }

    /// Resets the position to 0, for a caller that drops the bytes parsed so far. Returns the number of those bytes.
    pub(super) fn discard_parsed(&mut self) -> usize {
        std::mem::take(&mut self.position)
    }

    /// Parses and fully validates the next record of `records`.
    pub(super) fn next(&mut self, records: &[u8]) -> Result<RecordFieldPositions, BatchError> {
        assert!(!self.is_done(), "next() was called after the last record");
        let malformed = |problem| BatchError::MalformedRecord { record: self.record, problem };
        if records.len() - self.position < RECORD_BYTES_MIN {
            return Err(BatchError::CountMismatch {
                stated: self.record_count,
                found: self.record,
            });
        }
        let mut at = self.position;
        let length = varint::read_i32(records, &mut at).ok_or(malformed("no length"))?;
        let length = usize::try_from(length).map_err(|_| malformed("negative length"))?;
        if length > self.record_bytes_max {
            let record_bytes_max = self.record_bytes_max;
            return Err(BatchError::RecordTooLarge { record_bytes: length, record_bytes_max });
        }
        if length > records.len() - at {
            return Err(malformed("longer than the batch"));
        }
        let end = at + length;
        let span = self.parse_body(&records[..end], at).map_err(malformed)?;
        self.position = end;
        self.record += 1;
        self.next_delta = span.offset_delta + 1;
        self.newest = self.newest.max(span.timestamp);
        Ok(span)
    }

    /// Checks that nothing follows the last record.
    pub(super) fn finish(&self, records: &[u8]) -> Result<(), BatchError> {
        if self.position == records.len() {
            return Ok(());
        }
        let problem = "more bytes follow than the header has records";
        Err(BatchError::MalformedRecord { record: self.record, problem })
    }

    /// Parses the record whose body is `bytes[at..]`.
    fn parse_body(
        &self,
        bytes: &[u8],
        mut at: usize,
    ) -> Result<RecordFieldPositions, &'static str> {
        at += 1; // The attributes of a record are unused.
        let delta = varint::read_i64(bytes, &mut at).ok_or("bad timestamp delta")?;
        let timestamp = self.base_timestamp.0.checked_add(delta).ok_or("timestamp out of range")?;
        let delta = varint::read_i32(bytes, &mut at).ok_or("bad offset delta")?;
        // Each remaining record needs an offset of its own, which bounds this record's offset delta.
        let highest = self.last_delta.checked_sub(self.record_count - self.record - 1);
        let offset_delta = u32::try_from(delta)
            .ok()
            .filter(|&delta| delta >= self.next_delta && Some(delta) <= highest)
            .ok_or("its offset does not follow the one before")?;
        let key = nullable(bytes, &mut at).ok_or("bad key length")?;
        let value = nullable(bytes, &mut at).ok_or("bad value length")?;
        let header_count = varint::read_i32(bytes, &mut at).ok_or("bad header count")?;
        let header_count = usize::try_from(header_count).map_err(|_| "negative header count")?;
        if header_count > HEADERS_MAX {
            return Err(TOO_MANY_HEADERS);
        }
        let headers_at = at;
        for _ in 0..header_count {
            let (key, _) = header(bytes, &mut at)?;
            std::str::from_utf8(&bytes[key]).map_err(|_| "header key is not UTF-8")?;
        }
        if at != bytes.len() {
            return Err("its fields are shorter than its length");
        }
        let timestamp = Timestamp(timestamp);
        Ok(RecordFieldPositions { offset_delta, timestamp, key, value, headers_at, header_count })
    }
}

/// Returns the positions of a header's key and value, and advances `at` to the next header.
pub(super) fn header(
    bytes: &[u8],
    at: &mut usize,
) -> Result<(Range<usize>, Option<Range<usize>>), &'static str> {
    let key = nullable(bytes, at).ok_or("bad header key length")?.ok_or("header without key")?;
    let value = nullable(bytes, at).ok_or("bad header value length")?;
    Ok((key, value))
}

/// Parses a length-prefixed field, where a length of -1 means null. Returns the outer `None` if the field is malformed.
#[inline]
fn nullable(bytes: &[u8], at: &mut usize) -> Option<Option<Range<usize>>> {
    let length = varint::read_i32(bytes, at)?;
    if length == -1 {
        return Some(None);
    }
    let length = usize::try_from(length).ok()?;
    if length > bytes.len() - *at {
        return None;
    }
    let start = *at;
    *at += length;
    Some(Some(start..*at))
}
