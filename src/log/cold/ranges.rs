//! Reads a cold file of batches that is not on a local disk. This module computes byte ranges, and the caller fetches
//! them.

use super::file::{ColdFile, ColdFileLayout, HEADER_BYTES};
use super::table::{self, ColdFileBlockMetadata, ENTRY_BYTES};
use super::{ColdFileReader, corrupt};
use crate::LogError;
use bytes::Bytes;
use duramen_model::{Offset, Timestamp};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The header and the block table of a cold file.
#[derive(Debug)]
pub struct ColdFileBlockIndex {
    path: PathBuf,
    file: ColdFile,
    /// The file's blocks. There is at least one.
    blocks: Vec<ColdFileBlockMetadata>,
}

/// A range of consecutive blocks of a cold file, which are fetched together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColdFileBlockRange {
    /// The byte range of the blocks in the file.
    pub bytes: Range<u64>,
    /// The offsets that the blocks cover.
    pub offsets: Range<Offset>,
    blocks: Range<usize>,
}

impl ColdFileBlockIndex {
    /// The byte range that the header occupies in a cold file.
    pub const HEADER: Range<u64> = 0..HEADER_BYTES as u64;

    /// Decodes the header of a file that is `bytes` long. Returns the file's description and the byte range of its
    /// block table. `name` identifies the file in errors.
    ///
    /// # Errors
    /// [`LogError::Corrupt`].
    pub fn header(
        name: &str,
        header: &[u8],
        bytes: u64,
    ) -> Result<(ColdFile, Range<u64>), LogError> {
        let damaged = |reason| corrupt(Path::new(name), 0, reason);
        let header = header.first_chunk().ok_or_else(|| damaged("the file ends early"))?;
        let file = ColdFile::decode(header).map_err(damaged)?;
        match file.layout {
            _ if file.bytes != bytes => Err(damaged("its length does not match its header")),
            ColdFileLayout::Batches { blocks } => {
                Ok((file, bytes - u64::from(blocks) * ENTRY_BYTES as u64..bytes))
            }
            ColdFileLayout::Rows(_) => Err(damaged("it holds rows, not batches")),
        }
    }

    /// Builds the index of `file` by decoding the bytes of its block table.
    ///
    /// # Errors
    /// [`LogError::Corrupt`].
    pub fn new(name: &str, file: ColdFile, table: &[u8]) -> Result<Self, LogError> {
        let path = PathBuf::from(name);
        let at = file.bytes.saturating_sub(table.len() as u64);
        let blocks = table::decode(&file, table).map_err(|reason| corrupt(&path, at, reason))?;
        if blocks.is_empty() {
            return Err(corrupt(&path, at, "the table is empty"));
        }
        Ok(Self { path, file, blocks })
    }

    /// Returns the offset at which to continue a search for the timestamp `at`. Starting at `from`, this skips the
    /// blocks whose records are all older than `at`.
    pub fn skip_older(&self, at: Timestamp, from: Offset) -> Offset {
        let first = self.blocks.partition_point(|block| block.next <= from);
        let older = self.blocks[first..].iter().take_while(|block| block.newest < at);
        older.last().map_or(from, |block| block.next)
    }

    /// Returns the blocks to fetch in order to read `offset`. The file is divided into sections of `part_bytes`, and
    /// all blocks that begin in the same section are fetched together.
    pub fn part(&self, offset: Offset, part_bytes: u64) -> ColdFileBlockRange {
        let all = &self.blocks;
        let holding = all.partition_point(|block| block.next <= offset).min(all.len() - 1);
        let number = |block: &ColdFileBlockMetadata| block.position_bytes / part_bytes;
        let wanted = number(&all[holding]);
        let first = all.partition_point(|block| number(block) < wanted);
        let end = all.partition_point(|block| number(block) <= wanted);
        let from = first.checked_sub(1).map_or(self.file.base, |before| all[before].next);
        let until = if end == all.len() { self.file.end } else { all[end - 1].next };
        let bytes = all[first].position_bytes..all[end - 1].end_bytes();
        ColdFileBlockRange { bytes, offsets: from..until, blocks: first..end }
    }

    /// Returns a reader over `bytes`, the fetched content of the blocks in `part`. The reader verifies checksums, as it
    /// does for a local file.
    pub fn reader(&self, part: &ColdFileBlockRange, bytes: Bytes) -> ColdFileReader {
        let blocks = self.blocks[part.blocks.clone()].to_vec();
        ColdFileReader::in_memory(self.path.clone(), self.file, blocks, part.bytes.start, bytes)
    }
}

impl ColdFileReader {
    /// Opens a cold file of batches whose whole content is in `bytes`, and verifies its header and block table.
    ///
    /// # Errors
    /// [`LogError::Corrupt`], with `name` as the file.
    pub fn of_bytes(name: &str, bytes: Bytes) -> Result<Self, LogError> {
        let (file, table) = ColdFileBlockIndex::header(name, &bytes, bytes.len() as u64)?;
        let ColdFileBlockIndex { path, blocks, .. } =
            ColdFileBlockIndex::new(name, file, &bytes[table.start as usize..])?;
        Ok(Self::in_memory(path, file, blocks, 0, bytes))
    }
}
