//! Gathers records into a batch.

use super::header::{TRANSACTIONAL_BIT, seal};
use super::{
    BatchError, BatchHeader, BatchLimits, Compression, HEADER_BYTES, HEADERS_MAX, TOO_MANY_HEADERS,
    ValidBatches, sequence_after, varint,
};
use crate::{Offset, Record, Timestamp};
use bytes::{BufMut, Bytes, BytesMut};

/// A reusable builder of record batches, which can combine records from several requests. It encodes each record
/// directly into the batch's buffer, without an allocation per record.
#[derive(Debug)]
pub struct BatchBuilder {
    /// Space for the header, followed by the records so far. Empty until the first record is added.
    buffer: BytesMut,
    record_count: u32,
    base_timestamp: Timestamp,
    max_timestamp: Timestamp,
    compression: Compression,
    limits: BatchLimits,
    producer: Option<BatchProducerState>,
    is_transactional: bool,
}

/// The id and epoch of an idempotent producer, and the sequence number of the next batch's first record.
#[derive(Debug, Clone, Copy)]
struct BatchProducerState {
    id: i64,
    epoch: i16,
    sequence: i32,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        Self::new()
    }
}

impl BatchBuilder {
    /// Creates an empty builder without compression and with the default limits.
    pub fn new() -> Self {
        Self {
            buffer: BytesMut::new(),
            record_count: 0,
            base_timestamp: Timestamp::default(),
            max_timestamp: Timestamp::default(),
            compression: Compression::None,
            limits: BatchLimits::default(),
            producer: None,
            is_transactional: false,
        }
    }

    /// Sets the compression codec, starting with the next [`BatchBuilder::finish`]. A batch is compressed only if that
    /// makes it smaller.
    #[must_use]
    pub fn with_compression(self, compression: Compression) -> Self {
        Self { compression, ..self }
    }

    /// Sets the idempotent producer of the batches, starting with the next [`BatchBuilder::finish`]. Sequence numbers
    /// start at `first_sequence` and continue from batch to batch.
    ///
    /// # Panics
    /// Panics if an argument is negative, because negative values mean "no producer".
    #[must_use]
    pub fn with_producer(self, id: i64, epoch: i16, first_sequence: i32) -> Self {
        assert!(id >= 0 && epoch >= 0 && first_sequence >= 0, "negative producer field");
        Self { producer: Some(BatchProducerState { id, epoch, sequence: first_sequence }), ..self }
    }

    /// Marks the batches as part of their producer's transaction, starting with the next [`BatchBuilder::finish`].
    ///
    /// # Panics
    /// Panics if no producer has been set.
    #[must_use]
    pub fn transactional(self) -> Self {
        assert!(self.producer.is_some(), "a transaction needs a producer");
        Self { is_transactional: true, ..self }
    }

    /// Sets the size limits for records and batches.
    #[must_use]
    pub fn with_limits(self, limits: BatchLimits) -> Self {
        Self { limits, ..self }
    }

    /// Adds a record. See [`BatchBuilder::push_parts`].
    ///
    /// # Errors
    /// Returns the same errors as [`BatchBuilder::push_parts`].
    pub fn push(&mut self, record: &Record) -> Result<(), BatchError> {
        let headers =
            record.headers.iter().map(|header| (header.key.as_str(), header.value.as_deref()));
        self.push_parts(record.key.as_deref(), record.value.as_deref(), headers, record.timestamp)
    }

    /// Adds a record from its parts. The headers are iterated twice, first to measure them and then to write them.
    ///
    /// # Errors
    /// Nothing is added in case of an error.
    ///
    /// - [`BatchError::RecordTooLarge`]: the record can never be added.
    /// - [`BatchError::Full`]: the batch has no space left, or the record's timestamp is too far from the first. The
    ///   record can be added after [`BatchBuilder::finish`].
    /// - [`BatchError::MalformedRecord`]: the record has more than [`HEADERS_MAX`] headers.
    pub fn push_parts<'h, H>(
        &mut self,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: H,
        timestamp: Timestamp,
    ) -> Result<(), BatchError>
    where
        H: IntoIterator<Item = (&'h str, Option<&'h [u8]>)>,
        H::IntoIter: Clone,
    {
        let headers = headers.into_iter();
        let base = if self.is_empty() { timestamp } else { self.base_timestamp };
        let delta = timestamp.0.checked_sub(base.0).ok_or(BatchError::Full)?;
        let offset_delta = i64::from(self.record_count);

        let (header_count, headers_bytes) = headers.clone().fold((0i64, 0), |(count, bytes), h| {
            (count + 1, bytes + nullable_bytes(Some(h.0.as_bytes())) + nullable_bytes(h.1))
        });
        let body_bytes = 1
            + varint::len(delta)
            + varint::len(offset_delta)
            + nullable_bytes(key)
            + nullable_bytes(value)
            + varint::len(header_count)
            + headers_bytes;
        if header_count > HEADERS_MAX as i64 {
            let record = self.record_count;
            let problem = TOO_MANY_HEADERS;
            return Err(BatchError::MalformedRecord { record, problem });
        }
        self.reserve_record(body_bytes)?;

        let start = self.buffer.len();
        varint::write(&mut self.buffer, body_bytes as i64);
        let body_start = self.buffer.len();
        self.buffer.put_u8(0);
        varint::write(&mut self.buffer, delta);
        varint::write(&mut self.buffer, offset_delta);
        put_nullable(&mut self.buffer, key);
        put_nullable(&mut self.buffer, value);
        varint::write(&mut self.buffer, header_count);
        for (key, value) in headers {
            put_nullable(&mut self.buffer, Some(key.as_bytes()));
            put_nullable(&mut self.buffer, value);
        }
        assert_eq!(self.buffer.len(), body_start + body_bytes, "wrong record size");
        assert!(start >= HEADER_BYTES);

        self.max_timestamp =
            if self.is_empty() { timestamp } else { self.max_timestamp.max(timestamp) };
        self.base_timestamp = base;
        self.record_count += 1;
        Ok(())
    }

    /// Returns the number of records in the current batch.
    pub fn len(&self) -> usize {
        self.record_count as usize
    }

    /// Returns `true` if the current batch has no records.
    pub fn is_empty(&self) -> bool {
        self.record_count == 0
    }

    /// Returns the size that the batch would have if it were finished now, before compression.
    pub fn estimated_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the current batch with base offset 0, and starts a new batch. Returns `None` if no record was added.
    pub fn finish(&mut self) -> Option<ValidBatches> {
        if self.is_empty() {
            return None;
        }
        let plain = self.buffer.split();
        let (compression, mut batch) = self.compressed(plain);
        let nobody = BatchProducerState { id: -1, epoch: -1, sequence: -1 };
        let BatchProducerState { id, epoch, sequence } = self.producer.unwrap_or(nobody);
        if let Some(producer) = &mut self.producer {
            producer.sequence = sequence_after(sequence, self.record_count);
        }
        let flags = if self.is_transactional { TRANSACTIONAL_BIT } else { 0 };
        let header = BatchHeader {
            base_offset: Offset(0),
            length_bytes: batch.len(),
            leader_epoch: 0,
            crc: 0, // `seal` computes the CRC below.
            attributes: u16::from(compression.id()) | flags,
            last_offset_delta: self.record_count - 1,
            base_timestamp: self.base_timestamp,
            max_timestamp: self.max_timestamp,
            producer_id: id,
            producer_epoch: epoch,
            base_sequence: sequence,
            record_count: self.record_count,
        };
        header.write(batch.first_chunk_mut().expect("room was left for the header"));
        seal(&mut batch);
        self.record_count = 0;
        Some(ValidBatches::of_built(Bytes::from(batch), &header))
    }

    /// Checks the limits, and reserves space for a record of `body_bytes` and its length prefix. For the first record,
    /// also reserves space for the batch header.
    fn reserve_record(&mut self, body_bytes: usize) -> Result<(), BatchError> {
        let record_bytes_max = self.limits.record_bytes_max;
        let bytes_max = self.limits.batch_bytes_max.min(self.limits.decompressed_bytes_max);
        let needed = varint::len(body_bytes as i64) + body_bytes;
        if body_bytes > record_bytes_max || needed > bytes_max.saturating_sub(HEADER_BYTES) {
            let record_bytes_max = record_bytes_max.min(bytes_max.saturating_sub(HEADER_BYTES));
            return Err(BatchError::RecordTooLarge { record_bytes: body_bytes, record_bytes_max });
        }
        let used = self.buffer.len().max(HEADER_BYTES);
        if used + needed > bytes_max {
            return Err(BatchError::Full);
        }
        if self.buffer.is_empty() {
            self.buffer.reserve(HEADER_BYTES + needed);
            self.buffer.put_bytes(0, HEADER_BYTES);
        }
        self.buffer.reserve(needed);
        Ok(())
    }

    /// Returns the batch with compressed records if that is smaller, and otherwise the uncompressed batch, together
    /// with the codec used. Compression therefore never pushes a batch over its size limit.
    fn compressed(&self, plain: BytesMut) -> (Compression, BytesMut) {
        if self.compression == Compression::None {
            return (Compression::None, plain);
        }
        match self.compression.compress(&plain[HEADER_BYTES..]) {
            Ok(packed) if packed.len() < plain.len() - HEADER_BYTES => {
                let mut batch = BytesMut::with_capacity(HEADER_BYTES + packed.len());
                batch.put_bytes(0, HEADER_BYTES);
                batch.put_slice(&packed);
                (self.compression, batch)
            }
            Ok(_) | Err(_) => (Compression::None, plain),
        }
    }
}

fn nullable_bytes(part: Option<&[u8]>) -> usize {
    part.map_or(1, |bytes| varint::len(bytes.len() as i64) + bytes.len())
}

fn put_nullable(target: &mut BytesMut, part: Option<&[u8]>) {
    match part {
        None => varint::write(target, -1),
        Some(bytes) => {
            varint::write(target, bytes.len() as i64);
            target.put_slice(bytes);
        }
    }
}
