//! Decodes batches into records.

use super::cursor::{RecordCursor, RecordFieldPositions, header};
use super::{BatchError, BatchHeader, BatchLimits, Batches, HEADER_BYTES, batches};
use crate::{Header, Offset, Payload, Record};
use bytes::Bytes;

/// Returns an iterator over the records of consecutive batches, with their offsets, which may have gaps. The iterator
/// stops after the first error. It does not check CRCs; see [`super::verify_crc`].
///
/// Keys, values and header values are slices of `bytes`, or of a decompressed copy, and keep it alive.
pub fn records(bytes: Bytes, limits: BatchLimits) -> Records {
    Records { batches: batches(&bytes), open: None, limits, failed: false }
}

/// An iterator over the records of consecutive batches, created by [`records`].
#[derive(Debug)]
pub struct Records {
    batches: Batches,
    open: Option<BatchBeingRead>,
    limits: BatchLimits,
    failed: bool,
}

#[derive(Debug)]
struct BatchBeingRead {
    header: BatchHeader,
    /// The decompressed records.
    records: Bytes,
    cursor: RecordCursor,
}

impl Iterator for Records {
    type Item = Result<(Offset, Record), BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        let item = self.advance().transpose();
        self.failed = matches!(item, Some(Err(_)));
        item
    }
}

impl Records {
    fn advance(&mut self) -> Result<Option<(Offset, Record)>, BatchError> {
        loop {
            if let Some(open) = &mut self.open {
                if !open.cursor.is_done() {
                    return open.next().map(Some);
                }
                open.cursor.finish(&open.records)?;
            }
            match self.batches.next() {
                None => return Ok(None),
                Some(batch) => {
                    let (header, batch) = batch?;
                    self.open = Some(BatchBeingRead::new(header, &batch, &self.limits)?);
                }
            }
        }
    }
}

impl BatchBeingRead {
    fn new(header: BatchHeader, batch: &Bytes, limits: &BatchLimits) -> Result<Self, BatchError> {
        let packed = batch.slice(HEADER_BYTES..);
        let records = header.compression()?.decompress(&packed, limits.decompressed_bytes_max)?;
        let cursor = RecordCursor::new(&header, limits.record_bytes_max);
        Ok(Self { header, records, cursor })
    }

    fn next(&mut self) -> Result<(Offset, Record), BatchError> {
        let number = self.cursor.number();
        let span = self.cursor.next(&self.records)?;
        let headers = self
            .headers(&span)
            .map_err(|problem| BatchError::MalformedRecord { record: number, problem })?;
        let timestamp = if self.header.is_log_append_time() {
            self.header.max_timestamp
        } else {
            span.timestamp
        };
        let payload = |range| Payload(self.records.slice(range));
        let key = span.key.map(payload);
        let value = span.value.map(payload);
        let offset = self.header.base_offset.plus(u64::from(span.offset_delta));
        Ok((offset, Record { key, value, headers, timestamp }))
    }

    fn headers(&self, span: &RecordFieldPositions) -> Result<Vec<Header>, &'static str> {
        let mut headers = Vec::with_capacity(span.header_count); // The parser validated the count.
        let mut at = span.headers_at;
        for _ in 0..span.header_count {
            let (key, value) = header(&self.records, &mut at)?;
            let key = std::str::from_utf8(&self.records[key]).map_err(|_| "not UTF-8")?;
            let value = value.map(|range| Payload(self.records.slice(range)));
            headers.push(Header { key: key.to_owned(), value });
        }
        Ok(headers)
    }
}
