//! Reads one cold file. No byte is returned before the checksum of its block has been verified.

use super::file::{ColdFile, ColdFileLayout, HEADER_BYTES, VERSION};
use super::rows::{self, FixedLengthRowLayout};
use super::table::{self, ColdFileBlockMetadata, ENTRY_BYTES};
use super::{corrupt, read_failed};
use crate::batch::{self, BatchHeader};
use crate::buffer::PooledReadBuffer;
use crate::disk::{Disk, DiskFile};
use crate::{Chunk, LogError, ReadMode, ReadOutcome};
use bytes::Bytes;
use duramen_model::{Offset, Timestamp};
use std::io::Read;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The number of bytes per read when a whole file is scanned.
pub(super) const STEP_BYTES: usize = 256 << 10;
/// The maximum number of bytes that one read returns, unless its first batch is larger.
const READ_BYTES_MAX: usize = 64 << 20;
const DAMAGED: &str = "the checksum of the block does not match";

/// An open cold file, with its block table in memory.
#[derive(Debug)]
pub struct ColdFileReader {
    path: PathBuf,
    source: ColdFileByteSource,
    file: ColdFile,
    /// The metadata of each block of record batches. Empty if the file stores fixed-length rows instead of batches.
    blocks: Vec<ColdFileBlockMetadata>,
}

#[derive(Debug)]
enum ColdFileByteSource {
    Disk(Arc<dyn DiskFile>),
    /// A part of the file that is held in memory: its starting position in the file, and its bytes.
    Memory(u64, Bytes),
}

impl ColdFileReader {
    /// Creates a reader for some `blocks` of a cold file that are already in memory. `bytes` holds the file's content
    /// starting at `position_bytes`.
    pub(super) fn in_memory(
        path: PathBuf,
        file: ColdFile,
        blocks: Vec<ColdFileBlockMetadata>,
        position_bytes: u64,
        bytes: Bytes,
    ) -> Self {
        Self { path, source: ColdFileByteSource::Memory(position_bytes, bytes), file, blocks }
    }

    /// Opens a cold file, and verifies its header and block table. If the expected description `listed` is given, the
    /// header must match it. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`LogError::FileMissing`], [`LogError::Corrupt`], [`LogError::UnknownVersion`], [`LogError::ReadFailed`].
    pub fn open(disk: &dyn Disk, path: &Path, listed: Option<&ColdFile>) -> Result<Self, LogError> {
        let handle = disk.open(path).map_err(|source| read_failed(path, 0, source))?;
        Self::of_handle(handle, path, listed)
    }

    /// As [`ColdFileReader::open`], for a file that is open already.
    pub(crate) fn of_handle(
        handle: Arc<dyn DiskFile>,
        path: &Path,
        listed: Option<&ColdFile>,
    ) -> Result<Self, LogError> {
        let failed = |source| read_failed(path, 0, source);
        let mut header = [0; HEADER_BYTES];
        handle.read_at(&mut header, 0).map_err(failed)?;
        if let Ok(found) = ColdFile::version(&header)
            && found > VERSION
        {
            let file = path.display().to_string();
            let supported = VERSION.into();
            return Err(LogError::UnknownVersion { file, found: found.into(), supported });
        }
        let file = ColdFile::decode(&header).map_err(|reason| corrupt(path, 0, reason))?;
        if listed.is_some_and(|listed| *listed != file) {
            return Err(corrupt(path, 0, "it is not the file that the list names"));
        }
        let length = handle.len().map_err(failed)?;
        if length != file.bytes {
            let reason = format!("it has {length} bytes, its header says {}", file.bytes);
            return Err(corrupt(path, length.min(file.bytes), reason));
        }
        let mut blocks = Vec::new();
        if let ColdFileLayout::Batches { blocks: count } = file.layout {
            let mut table = vec![0; count as usize * ENTRY_BYTES];
            let at = length - table.len() as u64;
            handle.read_at(&mut table, at).map_err(|source| read_failed(path, at, source))?;
            blocks = table::decode(&file, &table).map_err(|reason| corrupt(path, at, reason))?;
        }
        Ok(Self { path: path.to_owned(), source: ColdFileByteSource::Disk(handle), file, blocks })
    }

    /// Returns the metadata from the cold file's header, such as its offset range and size.
    pub fn file(&self) -> &ColdFile {
        &self.file
    }

    /// Reads whole batches that end after `from` and at or before `until`. Returns `None` if the file has no record at
    /// or after `from`. Returns an empty chunk if a gap in the offsets extends from `from` to `until`.
    ///
    /// # Errors
    /// - [`LogError::Corrupt`] if the first block to read is damaged. Damage in a later block only shortens the result.
    /// - [`LogError::ReadFailed`] for an I/O error.
    pub fn read(
        &self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
        mode: ReadMode,
    ) -> Result<Option<ReadOutcome>, LogError> {
        let read = |max_bytes: usize| match self.file.layout {
            ColdFileLayout::Batches { .. } => self.read_batches(from, until, max_bytes, mode),
            ColdFileLayout::Rows(rows) => self.read_rows(rows, from, until, max_bytes, mode),
        };
        match read(max_bytes.min(READ_BYTES_MAX)) {
            // The bad sector may lie in a later block, so retry with only the first one.
            Err(LogError::ReadFailed { .. }) if max_bytes > 0 => read(0),
            outcome => outcome,
        }
    }

    /// Verifies every block and batch, and checks that the content as a whole matches the header. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`LogError::Corrupt`], [`LogError::ReadFailed`].
    pub fn verify(&self) -> Result<(), LogError> {
        let adds_up = match self.file.layout {
            ColdFileLayout::Batches { .. } => self.count_records()? == self.file.records,
            ColdFileLayout::Rows(rows) => {
                let mut all = 0;
                for block in 0..rows.blocks(self.file.records) {
                    all = crc32c::crc32c_append(all, &self.trailer(rows, block)?.1.to_be_bytes());
                }
                all == self.file.content_crc
            }
        };
        adds_up
            .then_some(())
            .ok_or_else(|| corrupt(&self.path, 0, "its blocks belong to another file"))
    }

    /// Returns the offset at which to continue a search for the timestamp `at`. Starting at `from`, this skips the
    /// blocks whose records are all older than `at`. May wait for disk I/O.
    pub(super) fn skip_older(&self, at: Timestamp, from: Offset) -> Result<Offset, LogError> {
        let ColdFileLayout::Rows(rows) = self.file.layout else {
            let first = self.blocks.partition_point(|block| block.next <= from);
            let older = self.blocks[first..].iter().take_while(|block| block.newest < at);
            return Ok(older.last().map_or(from, |block| block.next));
        };
        let mut low = 0;
        let mut high = rows.blocks(self.file.records);
        while low < high {
            let middle = low.midpoint(high);
            if self.trailer(rows, middle)?.0 < at {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(self.first_row(rows, low).min(self.file.end).max(from))
    }

    /// Reads the bytes in `range` without verifying them. Returns `None` if the read would block and `mode` forbids
    /// that.
    pub(super) fn read_unverified(
        &self,
        range: Range<u64>,
        mode: ReadMode,
    ) -> Result<Option<PooledReadBuffer>, LogError> {
        let mut bytes = PooledReadBuffer::take((range.end - range.start) as usize);
        let is_read = match (&self.source, mode) {
            (ColdFileByteSource::Disk(file), ReadMode::Cached) => {
                file.read_cached_at(&mut bytes, range.start)
            }
            (ColdFileByteSource::Disk(file), _) => {
                file.read_at(&mut bytes, range.start).map(|()| true)
            }
            (ColdFileByteSource::Memory(at, held), _) => {
                let mut rest = held.get((range.start - at) as usize..).unwrap_or_default();
                rest.read_exact(&mut bytes).map(|()| true)
            }
        };
        let is_read = is_read.map_err(|source| read_failed(&self.path, range.start, source))?;
        Ok(is_read.then_some(bytes))
    }

    fn read_batches(
        &self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
        mode: ReadMode,
    ) -> Result<Option<ReadOutcome>, LogError> {
        let blocks = &self.blocks[self.blocks.partition_point(|block| block.next <= from)..];
        let Some(start) = blocks.first().map(|block| block.position_bytes) else { return Ok(None) };
        let more = blocks.windows(2).take_while(|pair| {
            pair[0].next < until && pair[1].end_bytes() - start <= max_bytes as u64
        });
        let blocks = &blocks[..=more.count()];
        let Some(bytes) =
            self.read_unverified(start..blocks[blocks.len() - 1].end_bytes(), mode)?
        else {
            return Ok(Some(ReadOutcome::NeedsBlocking));
        };
        let within = |block: &ColdFileBlockMetadata| {
            (block.position_bytes - start) as usize..(block.end_bytes() - start) as usize
        };
        let intact =
            blocks.iter().take_while(|block| crc32c::crc32c(&bytes[within(block)]) == block.crc);
        let end = intact.last().map(|block| within(block).end);
        let end = end.ok_or_else(|| corrupt(&self.path, start, DAMAGED))?;
        let mut shown = 0..0;
        let mut base = None;
        let mut next = from;
        let mut records = 0;
        while shown.end < end {
            let header = self.header(&bytes[shown.end..end], start + shown.end as u64)?;
            let after = shown.end + header.length_bytes;
            if base.is_none() && header.next_offset() <= from {
                shown = after..after;
                continue;
            }
            if base.is_none() && header.next_offset() > until {
                return Ok(Some(hole(from, header.base_offset.min(until))));
            }
            if base.is_some() && (header.next_offset() > until || after - shown.start > max_bytes) {
                break;
            }
            if base.is_some() && header.base_offset < next {
                return Err(corrupt(&self.path, start + shown.end as u64, "batches overlap"));
            }
            shown.end = after;
            next = header.next_offset();
            base = base.or(Some(header.base_offset));
            records += u64::from(header.record_count);
        }
        let base = base.ok_or_else(|| corrupt(&self.path, start, "the block ends early"))?;
        Ok(Some(ReadOutcome::Chunk(Chunk { batches: bytes.share(shown), base, next, records })))
    }

    /// Parses the header of the batch at the start of `bytes`, which must hold the whole batch.
    fn header(&self, bytes: &[u8], position_bytes: u64) -> Result<BatchHeader, LogError> {
        let header = BatchHeader::parse(bytes).ok().filter(|header| {
            header.length_bytes <= bytes.len() && header.next_offset() <= self.file.end
        });
        header.ok_or_else(|| corrupt(&self.path, position_bytes, "a batch does not fit its block"))
    }

    fn count_records(&self) -> Result<u64, LogError> {
        let mut records = 0;
        let mut next = Offset(0);
        for block in &self.blocks {
            let damaged = |reason: &dyn ToString| {
                corrupt(&self.path, block.position_bytes, reason.to_string())
            };
            let bytes =
                self.read_unverified(block.position_bytes..block.end_bytes(), ReadMode::Blocking)?;
            let mut rest = bytes.as_deref().unwrap_or_default();
            if crc32c::crc32c(rest) != block.crc {
                return Err(damaged(&DAMAGED));
            }
            while !rest.is_empty() {
                let header = batch::verify_crc(rest).map_err(|error| damaged(&error))?;
                if header.base_offset < next || header.next_offset() <= self.file.base {
                    return Err(damaged(&"batches overlap"));
                }
                rest = &rest[header.length_bytes..];
                next = header.next_offset();
                records += u64::from(header.record_count);
            }
            if next != block.next {
                return Err(damaged(&"the block does not end where the table says"));
            }
        }
        Ok(records)
    }

    fn read_rows(
        &self,
        rows: FixedLengthRowLayout,
        from: Offset,
        until: Offset,
        max_bytes: usize,
        mode: ReadMode,
    ) -> Result<Option<ReadOutcome>, LogError> {
        let first = from.max(self.file.base);
        if first >= self.file.end {
            return Ok(None);
        }
        if first >= until {
            return Ok(Some(hole(from, until)));
        }
        let row = first.0 - self.file.base.0;
        let per_block = u64::from(rows.per_block);
        let count =
            (max_bytes as u64 / rows.row_bytes()).clamp(1, until.min(self.file.end).0 - first.0);
        let block = row / per_block;
        let range = self.range_of(rows, block..rows.blocks(row + count));
        let Some(bytes) = self.read_unverified(range.clone(), mode)? else {
            return Ok(Some(ReadOutcome::NeedsBlocking));
        };
        let intact_bytes: usize = (block..)
            .zip(bytes.chunks(rows.block_bytes() as usize))
            .take_while(|(block, bytes)| rows::check(self.first_row(rows, *block), bytes).is_some())
            .map(|(_, bytes)| bytes.len())
            .sum();
        if intact_bytes == 0 {
            return Err(corrupt(&self.path, range.start, DAMAGED));
        }
        let skipped = (row % per_block) as usize;
        let wanted = skipped..skipped + count as usize;
        let chunk = rows.to_chunk(&bytes[..intact_bytes], wanted, first, max_bytes);
        Ok(Some(ReadOutcome::Chunk(chunk)))
    }

    fn first_row(&self, rows: FixedLengthRowLayout, block: u64) -> Offset {
        self.file.base.plus(block * u64::from(rows.per_block))
    }

    fn range_of(&self, rows: FixedLengthRowLayout, blocks: Range<u64>) -> Range<u64> {
        rows.position_bytes(blocks.start)..rows.position_bytes(blocks.end).min(self.file.bytes)
    }

    /// Reads and verifies a block of rows, and returns the fields of its trailer: the newest timestamp in this or any
    /// earlier block, and the block's checksum.
    fn trailer(
        &self,
        rows: FixedLengthRowLayout,
        block: u64,
    ) -> Result<(Timestamp, u32), LogError> {
        let range = self.range_of(rows, block..block + 1);
        let bytes = self.read_unverified(range.clone(), ReadMode::Blocking)?;
        let checked = bytes.and_then(|bytes| rows::check(self.first_row(rows, block), &bytes));
        checked.ok_or_else(|| corrupt(&self.path, range.start, DAMAGED))
    }
}

/// Returns the outcome of a read that finds no record in `[from, next)`.
pub(super) fn hole(from: Offset, next: Offset) -> ReadOutcome {
    if next > from {
        ReadOutcome::Chunk(Chunk { batches: Bytes::new(), base: next, next, records: 0 })
    } else {
        ReadOutcome::AtEnd
    }
}
