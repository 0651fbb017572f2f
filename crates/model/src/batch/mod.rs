//! Kafka record batches, version 2: the only format of records, on the wire and on disk.
//!
//! This module performs no I/O. Raw bytes enter the log only as [`ValidBatches`], which is the place to start reading.
//! Such values come from [`validate`] (a client's batches, kept as sent), [`receive`] (a leader's batches) or
//! [`BatchBuilder`] (batches built here from records). A header is never trusted until it has been compared with the
//! content, and no untrusted length causes an allocation until it has been checked.
//!
//! ```text
//!  0 base offset i64 | 8 batch length i32 | 12 leader epoch i32 | 16 magic i8 | 17 crc u32
//! 21 attributes i16 | 23 last offset delta i32 | 27 base timestamp i64 | 35 max timestamp i64
//! 43 producer id i64 | 51 producer epoch i16 | 53 base sequence i32 | 57 record count i32
//! 61 records, compressed as a whole when the attributes say so
//! ```
//!
//! The CRC-32C covers everything from byte 21 on, so that base offset and leader epoch
//! can be stamped without computing it again.

mod builder;
mod compression;
mod cursor;
mod error;
mod header;
mod imported;
mod portable;
mod producer;
mod records;
mod shape;
mod sieve;
mod transaction;
mod valid;
mod varint;

pub use builder::BatchBuilder;
pub use compression::{Compression, UnknownCompressionName};
pub use error::BatchError;
pub use header::{BatchHeader, Batches, batches, stamp, verify_crc};
pub use imported::imported;
pub use producer::{BatchFacts, Producers, producers_of, sequence_after};
pub use records::{Records, records};
pub use shape::{RecordShape, each_shape};
pub use sieve::{DecompressedBatch, RawRecord};
pub use transaction::{BatchKind, Marker, OpenTransaction, ProducerBatch, producer_batches};
pub use valid::validate_transactional;
pub use valid::{ValidBatches, receive, validate};

/// The size of a batch header, which precedes the first record.
pub const HEADER_BYTES: usize = 61;

/// The number of leading bytes that a batch's CRC does not cover. They include the CRC itself, and the base offset and
/// leader epoch, which the log sets when it appends the batch.
pub const PREFIX_BYTES: usize = 21;

/// The maximum number of headers in a record. The limit bounds memory use, because a header that takes only two bytes
/// in a batch needs many times that once it is decoded.
pub const HEADERS_MAX: usize = 65_536;
const TOO_MANY_HEADERS: &str = "it has more than 65536 headers";

/// The size limits of batches. They are checked before any memory of that size is allocated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchLimits {
    /// The maximum size of a batch as it is sent and stored, including its header. Default: 16 MiB.
    pub batch_bytes_max: usize,
    /// The maximum size of a record, including its framing, key and headers. Default: 8 MiB.
    pub record_bytes_max: usize,
    /// The maximum total decompressed size of the batches in one [`validate`] call. For [`records`], which holds one
    /// batch at a time, the limit applies to each batch. Default: four times the maximum batch size.
    pub decompressed_bytes_max: usize,
}

impl BatchLimits {
    /// Generous limits for reading batches that a node has already stored. Their sizes were checked against the node's
    /// lower, configured limits when they were appended.
    pub const STORED: Self = Self {
        batch_bytes_max: 1 << 30,
        record_bytes_max: 1 << 30,
        decompressed_bytes_max: 1 << 30,
    };
}

impl Default for BatchLimits {
    fn default() -> Self {
        const MIB: usize = 1024 * 1024;
        Self {
            batch_bytes_max: 16 * MIB,
            record_bytes_max: 8 * MIB,
            decompressed_bytes_max: 64 * MIB,
        }
    }
}

#[cfg(test)]
mod tests;
