//! Computes the layout of a cold file of fixed-length rows, and builds batches from the rows. Does no I/O.

use super::file::HEADER_BYTES;
use crate::Chunk;
use crate::batch::{BatchBuilder, BatchLimits};
use bytes::{Buf, Bytes};
use duramen_model::{Offset, Timestamp};
use std::ops::Range;

/// The size of the trailer after a block's rows, which holds the file's newest timestamp so far and a checksum.
pub(super) const TRAILER_BYTES: usize = 12;
const TIMESTAMP_BYTES: usize = 8;
/// The maximum size of the rows in a block, and thus also of one value.
const BLOCK_BYTES_MAX: u64 = 1 << 30;
/// The target size of the batches that a read builds from rows. It is far below the size limits of any code that
/// decodes or stores those batches.
const BATCH_BYTES: usize = 64 << 10;
/// The maximum number of bytes that a row adds to a read besides its value: a batch header and the fields of a record.
const OVERHEAD_BYTES_MAX: usize = 61 + 26;
/// Kafka's value for "no leader epoch". Batches built from rows use it, because clients would validate any other value
/// against the leader's epoch history.
const NO_EPOCH: u32 = u32::MAX;

/// The layout of the fixed-length rows in one cold file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FixedLengthRowLayout {
    pub record_bytes: u32,
    /// The number of rows in each block but the last.
    pub per_block: u32,
    /// Whether the timestamps are log append times.
    pub has_append_time: bool,
}

impl FixedLengthRowLayout {
    pub fn row_bytes(&self) -> u64 {
        TIMESTAMP_BYTES as u64 + u64::from(self.record_bytes)
    }

    pub fn block_bytes(&self) -> u64 {
        u64::from(self.per_block) * self.row_bytes() + TRAILER_BYTES as u64
    }

    /// Returns the size in bytes of a cold file with `records` rows, or `None` if the layout is invalid.
    pub fn file_bytes(&self, records: u64) -> Option<u64> {
        let rows_bytes = u64::from(self.per_block).checked_mul(self.row_bytes())?;
        (1..=BLOCK_BYTES_MAX).contains(&rows_bytes).then_some(())?;
        let trailers = self.blocks(records).checked_mul(TRAILER_BYTES as u64)?;
        records
            .checked_mul(self.row_bytes())?
            .checked_add(trailers)?
            .checked_add(HEADER_BYTES as u64)
    }

    /// Returns the number of blocks that hold the first `records` rows.
    pub fn blocks(&self, records: u64) -> u64 {
        records.div_ceil(u64::from(self.per_block))
    }

    pub fn position_bytes(&self, block: u64) -> u64 {
        HEADER_BYTES as u64 + block * self.block_bytes()
    }

    /// Builds batches from the rows at `wanted` in `blocks`, which must already be verified. The first row has the
    /// offset `from` and is always included. Further rows are included while they fit into `max_bytes`.
    pub fn to_chunk(
        self,
        blocks: &[u8],
        wanted: Range<usize>,
        from: Offset,
        max_bytes: usize,
    ) -> Chunk {
        let rows = blocks.chunks(self.block_bytes() as usize).flat_map(|block| {
            block[..block.len() - TRAILER_BYTES].chunks_exact(self.row_bytes() as usize)
        });
        let most = i32::MAX as usize;
        let limits = BatchLimits {
            batch_bytes_max: most,
            record_bytes_max: most,
            decompressed_bytes_max: most,
        };
        let mut builder = BatchBuilder::new().with_limits(limits);
        let mut built = Vec::new();
        let mut next = from;
        let mut first = Timestamp(0);
        let mut finish = |builder: &mut BatchBuilder, first| {
            let Some(mut batch) = builder.finish() else { return };
            if self.has_append_time {
                batch = batch.with_append_time(first);
            }
            let base = next;
            next = base.plus(u64::from(batch.record_count()));
            built.push(batch.stamped(base, NO_EPOCH).into_bytes());
        };
        let mut closed_bytes = 0;
        for mut row in rows.take(wanted.end).skip(wanted.start) {
            let timestamp = Timestamp(row.get_i64());
            // With log append time, all records of a batch must share one timestamp. Otherwise, a record's distance
            // from the batch's first timestamp must fit into 64 bits.
            let fits = if self.has_append_time {
                timestamp == first
            } else {
                timestamp.0.checked_sub(first.0).is_some()
            };
            if !builder.is_empty() {
                let open_bytes = builder.estimated_bytes();
                if closed_bytes + open_bytes + row.len() + OVERHEAD_BYTES_MAX > max_bytes {
                    break;
                }
                if !fits || open_bytes + row.len() > BATCH_BYTES {
                    closed_bytes += open_bytes;
                    finish(&mut builder, first);
                }
            }
            if builder.is_empty() {
                first = timestamp;
            }
            builder.push_parts(None, Some(row), [], timestamp).expect("a read is below 2 GiB");
        }
        finish(&mut builder, first);
        let batches = match built.as_slice() {
            [only] => only.clone(),
            several => Bytes::from(several.concat()),
        };
        Chunk { batches, base: from, next, records: next.0 - from.0 }
    }
}

/// Computes the checksum of a block's rows and timestamp. The checksum also covers the offset of the first row, so an
/// intact block at the wrong position fails verification.
pub(super) fn checksum(first: Offset, covered: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&first.0.to_be_bytes()), covered)
}

/// Verifies a block, and returns the newest timestamp and the checksum from its trailer. Returns `None` if the block is
/// damaged.
pub(super) fn check(first: Offset, block: &[u8]) -> Option<(Timestamp, u32)> {
    let mut trailer = &block[block.len() - TRAILER_BYTES..];
    let newest = Timestamp(trailer.get_i64());
    let crc = trailer.get_u32();
    (checksum(first, &block[..block.len() - 4]) == crc).then_some((newest, crc))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch;

    #[test]
    fn a_read_keeps_to_its_limit_although_batches_are_larger_than_rows() {
        const ROWS: u32 = 30_000;
        let mut block: Vec<u8> = Vec::new();
        for time in 0..i64::from(ROWS) {
            block.extend(time.to_be_bytes().into_iter().chain(*b"x"));
        }
        block.extend([0; TRAILER_BYTES]);
        for has_append_time in [false, true] {
            let rows = FixedLengthRowLayout { record_bytes: 1, per_block: ROWS, has_append_time };
            let chunk = rows.to_chunk(&block, 0..ROWS as usize, Offset(0), 200_000);
            assert!((199_000..=200_000).contains(&chunk.batches.len()), "{}", chunk.batches.len());
            let mut next = Offset(0);
            for (header, bytes) in batch::batches(&chunk.batches).map(Result::unwrap) {
                assert!(header.base_offset == next && bytes.len() < 65 << 10);
                next = header.next_offset();
            }
            assert_eq!(next, chunk.next);
        }
    }
}
