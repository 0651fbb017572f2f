//! The errors of parsing, validating and building record batches.

use super::Compression;
use crate::Disposition;

/// The reason why bytes are not a valid batch, or why a record does not fit into a batch.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The input is truncated: it ends in the middle of a batch.
    #[error("batch is cut off: {have_bytes} bytes of {needed_bytes}")]
    Truncated {
        /// The bytes needed.
        needed_bytes: usize,
        /// The bytes present.
        have_bytes: usize,
    },
    /// The batch uses another message format. Magic 0 and 1 predate Kafka 0.11.
    #[error("batch has magic {magic}; only version 2 is supported")]
    UnsupportedMagic {
        /// The version byte found.
        magic: i8,
    },
    /// A header field has an impossible value.
    #[error("batch header is damaged: {field} is {value}")]
    BadHeader {
        /// The human-readable name of the field.
        field: &'static str,
        /// The field's value.
        value: i64,
    },
    /// The content does not match the sender's checksum.
    #[error("batch checksum mismatch: header says {stored:#010x}, content has {computed:#010x}")]
    ChecksumMismatch {
        /// The checksum in the header.
        stored: u32,
        /// The checksum computed from the content.
        computed: u32,
    },
    /// The batch contains no records.
    #[error("batch holds no record")]
    Empty,
    /// The header's record count does not match the batch's content.
    #[error("batch says it holds {stated} records, but {found} are there")]
    CountMismatch {
        /// The record count in the header.
        stated: u32,
        /// The count derived from the last offset delta, or from parsing the records.
        found: u32,
    },
    /// The batch exceeds [`super::BatchLimits::batch_bytes_max`].
    #[error(
        "batch of {batch_bytes} bytes exceeds the limit of {batch_bytes_max}; send smaller ones"
    )]
    BatchTooLarge {
        /// The size of the batch, including its header.
        batch_bytes: usize,
        /// The maximum size of a batch, in bytes.
        batch_bytes_max: usize,
    },
    /// A record exceeds [`super::BatchLimits::record_bytes_max`].
    #[error("record of {record_bytes} bytes exceeds the limit of {record_bytes_max}")]
    RecordTooLarge {
        /// The size of the record, including its framing.
        record_bytes: usize,
        /// The maximum size of a record, in bytes.
        record_bytes_max: usize,
    },
    /// The decompressed data exceeds [`super::BatchLimits::decompressed_bytes_max`].
    #[error("batch decompresses to more than {decompressed_bytes_max} bytes")]
    DecompressedTooLarge {
        /// The limit for this batch. Batches that are validated together share one limit, so this is what the earlier
        /// batches have left over.
        decompressed_bytes_max: usize,
    },
    /// A snappy block, which can only be decompressed as a whole, is larger than the limit.
    #[error(
        "batch has a block of snappy that decompresses to more than {block_bytes_max} bytes; send \
         smaller batches, or smaller blocks in xerial's framing"
    )]
    SnappyBlockTooLarge {
        /// The limit, which is the maximum record size plus 64 KiB.
        block_bytes_max: usize,
    },
    /// The compression codec is not defined in format version 2.
    #[error("batch has unknown compression {id}; known: 0 none, 1 gzip, 2 snappy, 3 lz4, 4 zstd")]
    UnknownCompression {
        /// The codec's id, taken from bits 0 to 2 of the batch's attributes.
        id: u8,
    },
    /// A control, transactional or otherwise special batch, which clients may not append.
    #[error("batch has attributes {attributes:#06x}; only the compression bits may be set")]
    UnsupportedAttributes {
        /// All 16 attribute bits of the batch.
        attributes: u16,
    },
    /// The compressed records are corrupt.
    #[error("batch does not decompress as {compression}")]
    Undecompressable {
        /// The codec named in the batch's attributes.
        compression: Compression,
    },
    /// A record's framing is wrong.
    #[error("record {record} of the batch is malformed: {problem}")]
    MalformedRecord {
        /// The zero-based index of the record in its batch.
        record: u32,
        /// A description of the problem.
        problem: &'static str,
    },
    /// The current batch has no room for this record. Finish the batch, and then push the record again.
    #[error("batch is full; finish it and push the record again")]
    Full,
}

impl BatchError {
    /// Returns how the error must be handled. It is always reported to the caller, because the batches are the caller's
    /// input. For a corrupt batch read from disk, the log reports an error of its own.
    pub const fn disposition(&self) -> Disposition {
        match self {
            Self::Truncated { .. }
            | Self::UnsupportedMagic { .. }
            | Self::BadHeader { .. }
            | Self::ChecksumMismatch { .. }
            | Self::Empty
            | Self::CountMismatch { .. }
            | Self::BatchTooLarge { .. }
            | Self::RecordTooLarge { .. }
            | Self::DecompressedTooLarge { .. }
            | Self::SnappyBlockTooLarge { .. }
            | Self::UnknownCompression { .. }
            | Self::UnsupportedAttributes { .. }
            | Self::Undecompressable { .. }
            | Self::MalformedRecord { .. }
            | Self::Full => Disposition::TellCaller,
        }
    }
}
