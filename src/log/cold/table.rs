//! The block index at the end of a cold file that holds record batches. It gives each block's location and summarises
//! its records.

use super::file::{ColdFile, HEADER_BYTES};
use bytes::{Buf, BufMut};
use duramen_model::{Offset, Timestamp};

pub(super) const ENTRY_BYTES: usize = 24;

/// The description of one block, which is a sequence of whole batches that share a checksum.
#[derive(Debug, Clone, Copy)]
pub(super) struct ColdFileBlockMetadata {
    /// The offset after the block's last record.
    pub next: Offset,
    pub newest: Timestamp,
    /// The block's byte position in the file. It is not persisted, because it follows from the earlier blocks' sizes.
    pub position_bytes: u64,
    pub bytes: u32,
    pub crc: u32,
}

impl ColdFileBlockMetadata {
    pub fn end_bytes(&self) -> u64 {
        self.position_bytes + u64::from(self.bytes)
    }
}

pub(super) fn encode(blocks: &[ColdFileBlockMetadata]) -> Vec<u8> {
    let mut table = Vec::with_capacity(blocks.len() * ENTRY_BYTES);
    for block in blocks {
        table.put_u64(block.next.0);
        table.put_i64(block.newest.0);
        table.put_u32(block.bytes);
        table.put_u32(block.crc);
    }
    table
}

/// Decodes the block table of `file`. Checks that the blocks are in ascending order of offsets, and that they exactly
/// fill the space between the header and the table.
pub(super) fn decode(
    file: &ColdFile,
    table: &[u8],
) -> Result<Vec<ColdFileBlockMetadata>, &'static str> {
    if crc32c::crc32c(table) != file.content_crc {
        return Err("the checksum of the table does not match");
    }
    let mut blocks = Vec::with_capacity(table.len() / ENTRY_BYTES);
    let mut position_bytes = HEADER_BYTES as u64;
    let mut before = file.base;
    for mut entry in table.chunks_exact(ENTRY_BYTES) {
        let next = Offset(entry.get_u64());
        let newest = Timestamp(entry.get_i64());
        let block = ColdFileBlockMetadata {
            next,
            newest,
            position_bytes,
            bytes: entry.get_u32(),
            crc: entry.get_u32(),
        };
        if next <= before || next > file.end || block.bytes == 0 || block.end_bytes() > file.bytes {
            return Err("the table has an impossible block");
        }
        position_bytes = block.end_bytes();
        before = next;
        blocks.push(block);
    }
    if position_bytes + table.len() as u64 != file.bytes {
        return Err("the blocks do not fill the file");
    }
    Ok(blocks)
}
