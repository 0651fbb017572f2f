//! Reads and writes the fields of Kafka messages. Requests that carry records use these types, so that no record is
//! copied. The `kafka-protocol` crate handles the other requests, through [`super::decode`].
//!
//! From some version on, a message is *flexible*: lengths are varints, and each struct ends with tagged fields.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use duramen_metadata::access::Denied;
use kafka_protocol::protocol::StrBytes;

/// The maximum total number of array items in one request. It is high enough to list all partitions of a cluster.
pub(super) const ITEMS_MAX: usize = 32_768;
/// If a partition's records take at most this many bytes, they are copied into the response instead of being kept as
/// separate buffers. Many small buffers would be slow to send, because one system call writes at most 64 buffers.
const COPIED_BYTES_MAX: usize = 2 << 10;

/// An error that closes the connection, because there is no response that the client would understand.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FatalRequestError {
    /// The client sent an invalid request.
    #[error("{0}")]
    Invalid(String),
    /// The node cannot respond at the moment. The request was valid, and the client will retry.
    #[error("{0}")]
    Unavailable(String),
}

impl FatalRequestError {
    /// Creates the error for a request that access control has denied.
    pub fn denied(denied: &Denied) -> Self {
        match denied {
            Denied::NotKnownYet { .. } => Self::Unavailable(denied.to_string()),
            _ => Self::Invalid(denied.to_string()),
        }
    }

    pub(super) fn truncated() -> Self {
        Self::Invalid("a request ends before its last field".into())
    }

    pub(super) fn too_many_items() -> Self {
        Self::Invalid(format!("a request lists more than {ITEMS_MAX} items; request fewer at once"))
    }
}

/// A reader for the fields of a Kafka message. It checks each length against the remaining input before allocating.
#[derive(Debug, Clone)]
pub struct KafkaFieldReader {
    rest: Bytes,
    is_flexible: bool,
    items_left: usize,
}

impl KafkaFieldReader {
    /// Creates a reader over `rest`.
    pub fn new(rest: Bytes, is_flexible: bool) -> Self {
        Self { rest, is_flexible, items_left: ITEMS_MAX }
    }

    /// Returns the unread bytes.
    pub fn rest(&self) -> &Bytes {
        &self.rest
    }

    /// Reads the next `count` bytes.
    pub fn bytes(&mut self, count: usize) -> Result<Bytes, FatalRequestError> {
        if count > self.rest.len() {
            return Err(FatalRequestError::truncated());
        }
        Ok(self.rest.split_to(count))
    }

    /// Reads a fixed number of bytes.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], FatalRequestError> {
        let array = *self.rest.first_chunk::<N>().ok_or_else(FatalRequestError::truncated)?;
        self.rest.advance(N);
        Ok(array)
    }

    pub fn i8(&mut self) -> Result<i8, FatalRequestError> {
        self.array().map(i8::from_be_bytes)
    }

    pub fn i16(&mut self) -> Result<i16, FatalRequestError> {
        self.array().map(i16::from_be_bytes)
    }

    pub fn i32(&mut self) -> Result<i32, FatalRequestError> {
        self.array().map(i32::from_be_bytes)
    }

    pub fn i64(&mut self) -> Result<i64, FatalRequestError> {
        self.array().map(i64::from_be_bytes)
    }

    fn varint(&mut self) -> Result<u32, FatalRequestError> {
        let mut value = 0_u64;
        for shift in (0..35).step_by(7) {
            let [byte] = self.array()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return u32::try_from(value)
                    .map_err(|_| FatalRequestError::Invalid("a varint is too large".into()));
            }
        }
        Err(FatalRequestError::Invalid("a varint is not terminated".into()))
    }

    /// Reads a length prefix: a varint in flexible versions, and otherwise the fixed-width integer that `plain` reads.
    /// Returns `None` for a null field.
    fn length(
        &mut self,
        plain: impl FnOnce(&mut Self) -> Result<i32, FatalRequestError>,
    ) -> Result<Option<usize>, FatalRequestError> {
        if self.is_flexible {
            return Ok((self.varint()? as usize).checked_sub(1));
        }
        match plain(self)? {
            -1 => Ok(None),
            length => {
                let length = usize::try_from(length);
                length
                    .map(Some)
                    .map_err(|_| FatalRequestError::Invalid(format!("invalid length {length:?}")))
            }
        }
    }

    /// Reads a nullable string.
    pub fn text(&mut self) -> Result<Option<StrBytes>, FatalRequestError> {
        let Some(length) = self.length(|reader| reader.i16().map(i32::from))? else {
            return Ok(None);
        };
        let text = StrBytes::from_utf8(self.bytes(length)?);
        text.map(Some).map_err(|_| FatalRequestError::Invalid("a string is not UTF-8".into()))
    }

    /// Reads nullable bytes.
    pub fn blob(&mut self) -> Result<Option<Bytes>, FatalRequestError> {
        let length = self.length(Self::i32)?;
        length.map(|length| self.bytes(length)).transpose()
    }

    /// Reads the length of an array. Null counts as empty.
    pub fn array_len(&mut self) -> Result<usize, FatalRequestError> {
        let count = self.length(Self::i32)?.unwrap_or(0);
        // Every item takes at least one byte, so a valid count cannot exceed the number of remaining bytes.
        if count > self.rest.len() {
            return Err(FatalRequestError::truncated());
        }
        let left = self.items_left.checked_sub(count);
        self.items_left = left.ok_or_else(FatalRequestError::too_many_items)?;
        Ok(count)
    }

    /// Skips the tagged fields at the end of a struct.
    pub fn skip_tagged_fields(&mut self) -> Result<(), FatalRequestError> {
        if self.is_flexible {
            for _ in 0..self.varint()? {
                self.varint()?;
                let length = self.varint()? as usize;
                self.bytes(length)?;
            }
        }
        Ok(())
    }
}

/// A writer for the fields of a Kafka message. To avoid copies, it keeps all but small record data in separate buffers.
#[derive(Debug)]
pub struct KafkaFieldWriter {
    parts: Vec<Bytes>,
    last: BytesMut,
    is_flexible: bool,
}

impl KafkaFieldWriter {
    /// Creates an empty message.
    pub fn new(is_flexible: bool) -> Self {
        Self { parts: Vec::new(), last: BytesMut::with_capacity(128), is_flexible }
    }

    pub fn i16(&mut self, value: i16) {
        self.last.extend_from_slice(&value.to_be_bytes());
    }

    pub fn i32(&mut self, value: i32) {
        self.last.extend_from_slice(&value.to_be_bytes());
    }

    pub fn i64(&mut self, value: i64) {
        self.last.extend_from_slice(&value.to_be_bytes());
    }

    pub fn bytes(&mut self, bytes: &[u8]) {
        self.last.put_slice(bytes);
    }

    fn varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.last.extend_from_slice(&[value as u8 | 0x80]);
            value >>= 7;
        }
        self.last.extend_from_slice(&[value as u8]);
    }

    /// Writes the length prefix of an array or of a bytes field. `None` means null.
    pub fn array_len(&mut self, count: Option<usize>) {
        // The count always fits into an `i32`, because responses are limited to far less than 2 GiB.
        let count = count.map(|count| i32::try_from(count).unwrap_or(i32::MAX));
        if self.is_flexible {
            self.varint(count.map_or(0, |count| count as u32 + 1))
        } else {
            self.last.put_i32(count.unwrap_or(-1))
        }
    }

    /// Writes a nullable string of less than 32 KiB.
    pub fn text(&mut self, text: Option<&str>) {
        match text {
            None if self.is_flexible => self.varint(0),
            None => self.last.put_i16(-1),
            Some(text) => {
                let bytes = &text.as_bytes()[..text.len().min(i16::MAX as usize)];
                if self.is_flexible {
                    self.varint(bytes.len() as u32 + 1)
                } else {
                    self.last.put_i16(bytes.len() as i16)
                }
                self.last.put_slice(bytes);
            }
        }
    }

    /// Writes several buffers as one bytes field.
    pub fn blob(&mut self, pieces: &[Bytes]) {
        let bytes = pieces.iter().map(Bytes::len).sum();
        self.array_len(Some(bytes));
        if bytes <= COPIED_BYTES_MAX {
            pieces.iter().for_each(|piece| self.last.put_slice(piece));
        } else {
            self.parts.push(self.last.split().freeze());
            self.parts.extend_from_slice(pieces);
        }
    }

    /// Ends a struct that has no tagged fields.
    pub fn end_struct(&mut self) {
        if self.is_flexible {
            self.last.extend_from_slice(&[0]);
        }
    }

    /// Ends a struct with one tagged field. Only valid in flexible versions.
    pub fn end_struct_with_tag(&mut self, tag: u32, write: impl FnOnce(&mut Self)) {
        let mut field = Self::new(true);
        write(&mut field);
        let field = field.finish().concat();
        for number in [1, tag, field.len() as u32] {
            self.varint(number);
        }
        self.bytes(&field);
    }

    /// Returns the message in one buffer. It must have no large bytes field.
    pub fn into_buffer(self) -> BytesMut {
        assert!(self.parts.is_empty(), "records are sent from buffers of their own");
        self.last
    }

    /// Returns the message as a list of buffers.
    pub fn finish(mut self) -> Vec<Bytes> {
        if !self.last.is_empty() {
            self.parts.push(self.last.freeze());
        }
        self.parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_back_in_both_forms() {
        for is_flexible in [false, true] {
            let mut writer = KafkaFieldWriter::new(is_flexible);
            writer.array_len(Some(300));
            writer.text(Some("töpic"));
            writer.text(None);
            writer.blob(&[Bytes::from_static(b"one"), Bytes::from(vec![7; 3_000])]);
            writer.blob(&[Bytes::from_static(b"a"), Bytes::from_static(b"few")]);
            writer.i64(-5);
            writer.end_struct();
            let parts = writer.finish();
            assert_eq!(parts.len(), 4, "only the large pieces stay as they are");
            let mut bytes = parts.concat();
            bytes.resize(bytes.len() + 300, 0);
            let mut reader = KafkaFieldReader::new(bytes.into(), is_flexible);
            assert_eq!(reader.array_len(), Ok(300));
            assert_eq!(reader.text().unwrap().as_deref(), Some("töpic"));
            assert_eq!(reader.text(), Ok(None));
            assert_eq!(reader.blob().unwrap().unwrap().len(), 3_003);
            assert_eq!(reader.blob().unwrap().unwrap(), "afew");
            assert_eq!(reader.i64(), Ok(-5));
            reader.skip_tagged_fields().unwrap();
            assert_eq!(reader.rest().len(), 300);
        }
    }

    #[test]
    fn a_length_beyond_the_end_is_an_error_before_anything_is_allocated() {
        let huge = |is_flexible| {
            if is_flexible {
                vec![0xff, 0xff, 0xff, 0xff, 0x0f]
            } else {
                vec![0x7f, 0xff, 0xff, 0xff]
            }
        };
        for is_flexible in [false, true] {
            let reader = KafkaFieldReader::new(huge(is_flexible).into(), is_flexible);
            assert!(reader.clone().array_len().is_err());
            assert!(reader.clone().blob().is_err());
            assert!(reader.clone().text().is_err());
        }
        let many = [&(ITEMS_MAX as i32 + 1).to_be_bytes()[..], &vec![0; ITEMS_MAX + 1]].concat();
        let refused = KafkaFieldReader::new(many.into(), false).array_len().unwrap_err();
        assert!(refused.to_string().contains("fewer at once"), "{refused}");
    }
}
