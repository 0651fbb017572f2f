//! Inspects the keys of a stored batch, and rebuilds the batch without some of its records. Compaction and record
//! deletion use this module. Nothing is allocated per record, and the retained contents are copied byte for byte.

use super::cursor;
use super::header::seal;
use super::{BatchError, BatchHeader, HEADER_BYTES, sequence_after, varint};
use crate::{Offset, Timestamp};
use bytes::{Bytes, BytesMut};
use std::ops::Range;

/// A generous limit on the decompressed size of a stored batch. The configured limit is not used here, because it may
/// have been lowered after the batch was validated and appended.
const DECOMPRESSED_BYTES_MAX: usize = 1 << 30;

/// A stored batch with its records decompressed.
pub struct DecompressedBatch {
    header: BatchHeader,
    records: Bytes,
}

/// One record of a [`DecompressedBatch`], borrowed from the batch's bytes.
pub struct RawRecord<'b> {
    /// The record's offset.
    pub offset: Offset,
    /// The record's timestamp as readers see it.
    pub timestamp: Timestamp,
    /// The record's key.
    pub key: Option<&'b [u8]>,
    /// The record's value, or `None` for a tombstone.
    pub value: Option<&'b [u8]>,
    /// Whether the record has any headers.
    pub has_headers: bool,
    /// The whole encoded record, including its length prefix.
    bytes: &'b [u8],
    /// The suffix of `bytes` that holds the key, the value and the headers.
    content: &'b [u8],
    /// The position of the record's headers within the batch's records.
    headers: Range<usize>,
}

impl DecompressedBatch {
    /// Decompresses `batch`, which `header` was parsed from. Uncompressed records are not copied.
    ///
    /// # Errors
    /// Fails if the records cannot be decompressed.
    pub fn new(header: &BatchHeader, batch: &Bytes) -> Result<Self, BatchError> {
        let packed = batch.slice(HEADER_BYTES..);
        let records = header.compression()?.decompress(&packed, DECOMPRESSED_BYTES_MAX)?;
        Ok(Self { header: *header, records })
    }

    /// Returns whether the batch uses Kafka's `LogAppendTime` instead of the producer's timestamps.
    pub fn has_append_time(&self) -> bool {
        self.header.is_log_append_time()
    }

    /// Calls `take` for each record, in order.
    ///
    /// # Errors
    /// Returns [`BatchError::MalformedRecord`] if a record cannot be parsed.
    pub fn each(&self, take: &mut dyn FnMut(&RawRecord<'_>)) -> Result<(), BatchError> {
        let mut at = 0;
        for record in 0..self.header.record_count {
            let problem = "its fields do not fit the batch";
            let found = self.parse(at).ok_or(BatchError::MalformedRecord { record, problem })?;
            at += found.bytes.len();
            take(&found);
        }
        Ok(())
    }

    /// Replaces the content of `target` with a batch of the records that `keeps` accepts, and returns their number. If
    /// `keeps` accepts none or all of them, `target` does not hold a valid batch, and the caller should drop or copy
    /// the original.
    ///
    /// The batch keeps its base offset, base timestamp, codec, flags and producer, and ends at its last record.
    ///
    /// # Errors
    /// Returns the same errors as [`DecompressedBatch::each`].
    pub fn rebuild(
        &self,
        keeps: &mut dyn FnMut(&RawRecord<'_>) -> bool,
        target: &mut Vec<u8>,
    ) -> Result<u32, BatchError> {
        let mut header =
            BatchHeader { record_count: 0, max_timestamp: Timestamp(i64::MIN), ..self.header };
        target.clear();
        target.resize(HEADER_BYTES, 0);
        self.each(&mut |record| {
            if keeps(record) {
                target.extend_from_slice(record.bytes);
                header.record_count += 1;
                header.last_offset_delta = (record.offset.0 - header.base_offset.0) as u32;
                header.max_timestamp = header.max_timestamp.max(record.timestamp);
            }
        })?;
        if header.record_count == 0 || header.record_count == self.header.record_count {
            return Ok(header.record_count);
        }
        pack(header, target)?;
        Ok(header.record_count)
    }

    /// Returns a new batch with the records from offset `from` on, or `None` if there are none. The new batch begins at
    /// its first record, and keeps the codec, flags and producer. Each record keeps its offset, timestamp and sequence
    /// number.
    ///
    /// # Errors
    /// Returns the same errors as [`DecompressedBatch::each`].
    pub fn starting_at(&self, from: Offset) -> Result<Option<Bytes>, BatchError> {
        let mut header =
            BatchHeader { record_count: 0, max_timestamp: Timestamp(i64::MIN), ..self.header };
        let mut target = BytesMut::zeroed(HEADER_BYTES);
        let mut start = BytesMut::new();
        self.each(&mut |record| {
            if record.offset < from {
                return;
            }
            if header.record_count == 0 {
                header.base_offset = record.offset;
                header.base_timestamp = record.timestamp;
            }
            header.record_count += 1;
            header.last_offset_delta = record.offset.0.saturating_sub(header.base_offset.0) as u32;
            header.max_timestamp = header.max_timestamp.max(record.timestamp);
            start.clear();
            start.extend_from_slice(&[0]);
            varint::write(&mut start, record.timestamp.0.wrapping_sub(header.base_timestamp.0));
            varint::write(&mut start, header.last_offset_delta.into());
            varint::write(&mut target, (start.len() + record.content.len()) as i64);
            target.extend_from_slice(&start);
            target.extend_from_slice(record.content);
        })?;
        if header.record_count == 0 {
            return Ok(None);
        }
        if header.has_producer() {
            let skipped = (header.base_offset.0 - self.header.base_offset.0) as u32;
            header.base_sequence = sequence_after(header.base_sequence, skipped);
        }
        let mut target = Vec::from(target);
        pack(header, &mut target)?;
        Ok(Some(target.into()))
    }

    /// Returns a copy of the batch in which `?` replaces each byte of a header key that is not valid UTF-8.
    ///
    /// # Errors
    /// Returns the same errors as [`DecompressedBatch::each`].
    pub fn with_masked_header_keys(&self) -> Result<Bytes, BatchError> {
        let mut target = vec![0; HEADER_BYTES];
        target.extend_from_slice(&self.records);
        self.each(&mut |record| {
            let mut at = record.headers.start;
            while let Ok((key, _)) = cursor::header(&self.records[..record.headers.end], &mut at) {
                let mut position = HEADER_BYTES + key.start;
                for chunk in self.records[key].utf8_chunks() {
                    let invalid_at = position + chunk.valid().len();
                    position = invalid_at + chunk.invalid().len();
                    target[invalid_at..position].fill(b'?');
                }
            }
        })?;
        pack(self.header, &mut target)?;
        Ok(target.into())
    }

    fn parse(&self, start: usize) -> Option<RawRecord<'_>> {
        let mut at = start;
        let length = usize::try_from(varint::read_i32(&self.records, &mut at)?).ok()?;
        let bytes = self.records.get(..at + length)?;
        at += 1; // The attributes of a record are unused.
        let created =
            self.header.base_timestamp.0.checked_add(varint::read_i64(bytes, &mut at)?)?;
        let delta = u32::try_from(varint::read_i32(bytes, &mut at)?).ok()?;
        let content = bytes.get(at..)?;
        let mut nullable = || match varint::read_i32(bytes, &mut at)? {
            -1 => Some(None),
            length => {
                let part = bytes.get(at..at + usize::try_from(length).ok()?)?;
                at += part.len();
                Some(Some(part))
            }
        };
        let key = nullable()?;
        let value = nullable()?;
        (delta <= self.header.last_offset_delta).then_some(RawRecord {
            offset: self.header.base_offset.plus(u64::from(delta)),
            timestamp: if self.has_append_time() {
                self.header.max_timestamp
            } else {
                Timestamp(created)
            },
            key,
            value,
            has_headers: varint::read_i32(bytes, &mut at)? != 0,
            headers: at..bytes.len(),
            bytes: &bytes[start..],
            content,
        })
    }
}

/// Turns `target` into a finished batch. On entry it must hold space for the header, followed by the records.
fn pack(mut header: BatchHeader, target: &mut Vec<u8>) -> Result<(), BatchError> {
    let compression = header.compression()?;
    if compression != super::Compression::None {
        let packed = compression.compress(&target[HEADER_BYTES..]);
        let packed = packed.map_err(|error| compression.damaged(error))?;
        target.truncate(HEADER_BYTES);
        target.extend_from_slice(&packed);
    }
    header.length_bytes = target.len();
    header.write(target.first_chunk_mut().expect("room was left for the header"));
    seal(target);
    Ok(())
}
