//! The header of a cold file. The header also determines the file's name, and serves as the file's entry in the
//! replica's list of cold files.

use super::rows::FixedLengthRowLayout;
use super::table::ENTRY_BYTES;
use bytes::{Buf, BufMut};
use duramen_model::{Offset, Timestamp};

pub(super) const HEADER_BYTES: usize = 64;
pub(super) const MAGIC: [u8; 4] = *b"DCLD";
pub(super) const VERSION: u16 = 1;
pub(super) const EXTENSION: &str = ".cold";
/// The maximum offset or length. Both must fit into Kafka's signed integers.
pub(super) const NUMBER_MAX: u64 = i64::MAX as u64;

/// The metadata of a cold file, as stored in its header. Two files with equal metadata have the same bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ColdFile {
    /// The first offset that the file covers. There need not be a record at this offset.
    pub base: Offset,
    /// The offset after the last one that the file covers.
    pub end: Offset,
    /// The newest record timestamp, or the time of writing if no record has a timestamp.
    pub newest: Timestamp,
    /// The number of records in the file.
    pub records: u64,
    /// The length of the file.
    pub bytes: u64,
    pub(super) layout: ColdFileLayout,
    /// The CRC-32C that identifies the content. In a file of batches it covers the block table, and in a file of rows
    /// it covers the checksums of all blocks.
    pub(super) content_crc: u32,
}

/// The layout of the data after the header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ColdFileLayout {
    /// Blocks of record batches, followed by a table that describes each block.
    Batches { blocks: u32 },
    /// Blocks of fixed-length rows.
    Rows(FixedLengthRowLayout),
}

impl ColdFile {
    /// Returns the file's name, which consists of its offsets, its newest timestamp and a checksum of all its bytes.
    pub fn name(&self) -> String {
        let crc = crc32c::crc32c(&self.encode()[..HEADER_BYTES - 4]);
        format!("{:020}-{:020}-{}-{crc:08x}{EXTENSION}", self.base.0, self.end.0, self.newest.0)
    }

    /// Returns whether `name` is the name of a complete cold file.
    pub fn is_name(name: &str) -> bool {
        name.ends_with(EXTENSION)
    }

    /// Returns the length of each record value in a file of fixed-length rows, or `None` for a file of record batches.
    pub fn record_bytes(&self) -> Option<u32> {
        match self.layout {
            ColdFileLayout::Batches { .. } => None,
            ColdFileLayout::Rows(rows) => Some(rows.record_bytes),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let (kind, record_bytes, count) = match self.layout {
            ColdFileLayout::Batches { blocks } => (0, 0, blocks),
            ColdFileLayout::Rows(rows) => {
                (1 + u16::from(rows.has_append_time), rows.record_bytes, rows.per_block)
            }
        };
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.put_slice(&MAGIC);
        bytes.put_u16(VERSION);
        bytes.put_u16(kind);
        for number in [self.base.0, self.end.0, self.newest.0 as u64, self.records, self.bytes] {
            bytes.put_u64(number);
        }
        for number in [record_bytes, count, self.content_crc] {
            bytes.put_u32(number);
        }
        bytes.put_u32(crc32c::crc32c(&bytes));
        bytes
    }

    /// Checks a header's magic number and checksum, and returns its version.
    pub(super) fn version(header: &[u8; HEADER_BYTES]) -> Result<u16, &'static str> {
        let (covered, crc) = header.split_at(HEADER_BYTES - 4);
        if header[..4] != MAGIC {
            return Err("it is not a cold file");
        }
        if crc32c::crc32c(covered).to_be_bytes() != crc {
            return Err("the checksum of the header does not match");
        }
        Ok(u16::from_be_bytes([header[4], header[5]]))
    }

    /// Decodes and validates a header. If this succeeds, every byte position computed from the header lies within the
    /// file length that the header states.
    pub(super) fn decode(header: &[u8; HEADER_BYTES]) -> Result<Self, &'static str> {
        if Self::version(header)? != VERSION {
            return Err("a cold file has an unknown version");
        }
        let mut rest = &header[6..];
        let kind = rest.get_u16();
        let [base, end, newest, records, bytes] = [(); 5].map(|()| rest.get_u64());
        let [record_bytes, count, content_crc] = [(); 3].map(|()| rest.get_u32());
        if base >= end || end.max(bytes) > NUMBER_MAX || !(1..=end - base).contains(&records) {
            return Err("the header has impossible offsets");
        }
        let rows =
            FixedLengthRowLayout { record_bytes, per_block: count, has_append_time: kind == 2 };
        let table_bytes = u64::from(count) * ENTRY_BYTES as u64;
        let layout = match kind {
            0 if record_bytes == 0 && count > 0 && HEADER_BYTES as u64 + table_bytes < bytes => {
                ColdFileLayout::Batches { blocks: count }
            }
            1 | 2 if records == end - base && rows.file_bytes(records) == Some(bytes) => {
                ColdFileLayout::Rows(rows)
            }
            _ => return Err("the header has an impossible layout"),
        };
        let base = Offset(base);
        let end = Offset(end);
        let newest = Timestamp(newest as i64);
        Ok(Self { base, end, newest, records, bytes, layout, content_crc })
    }
}
