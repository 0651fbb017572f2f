//! Writes one cold file under a temporary name. The file is removed on drop unless it has been added to the replica's
//! list of cold files.

use super::file::{ColdFile, ColdFileLayout, EXTENSION, HEADER_BYTES};
use super::rows::{self, FixedLengthRowLayout};
use super::table::{self, ColdFileBlockMetadata};
use super::{ColdFileStore, SYNC_BYTES, write_error};
use crate::LogError;
use crate::batch::BatchHeader;
use crate::disk::{Disk, DiskFile};
use crate::space::SpaceAccount;
use bytes::BufMut;
use duramen_hooks::knob;
use duramen_model::{Offset, Timestamp};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) const TEMPORARY: &str = ".tmp";
/// The target size of a block of batches in a cold file. Once a block reaches this size, the writer starts a new one.
pub(super) const BLOCK_BYTES: u64 = 64 << 10;
/// The maximum total size of the rows in a block, unless a single row is larger. Blocks are small because reading one
/// row requires verifying its whole block.
const ROW_BLOCK_BYTES: u64 = 4 << 10;
/// The number of bytes that are buffered for one write.
const WRITE_BYTES: usize = 256 << 10;

/// A counter that makes temporary names unique, so that a cancelled compaction run cannot remove the file of its
/// successor.
static NEXT_FILE_ID: AtomicU64 = AtomicU64::new(0);

/// The limits on file size and disk usage that apply while a cold file is written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ColdWriterLimits {
    /// The maximum file size. Small files get smaller blocks.
    pub file_bytes_max: u64,
    pub reserve_free_bytes: u64,
}

/// A file under a temporary name, which is removed on drop.
#[derive(Debug)]
pub(super) struct TemporaryColdFile {
    disk: Arc<dyn Disk>,
    pub path: PathBuf,
}

impl Drop for TemporaryColdFile {
    fn drop(&mut self) {
        let _ = super::remove(self.disk.as_ref(), &self.path); // the next start removes a leftover
    }
}

/// A complete, synced cold file that has not been added to the replica's list yet.
#[derive(Debug)]
pub(crate) struct FinishedColdFile {
    pub file: ColdFile,
    pub(super) temporary: TemporaryColdFile,
}

/// The writer of a cold file. It accepts either record batches or rows (fixed-length records), in offset order.
pub(crate) struct ColdFileWriter {
    temporary: TemporaryColdFile,
    /// The open file, which is created by the first write.
    handle: Option<Arc<dyn DiskFile>>,
    limits: ColdWriterLimits,
    space: Arc<SpaceAccount>,
    base: Offset,
    /// The offset after the last record.
    next: Offset,
    records: u64,
    newest: Timestamp,
    /// The write buffer. It holds completed blocks up to `block_at`, followed by the block that is being filled.
    pending: Vec<u8>,
    block_at: usize,
    block_newest: Timestamp,
    written_bytes: u64,
    synced_bytes: u64,
    blocks: Vec<ColdFileBlockMetadata>,
    rows: Option<FixedLengthRowLayout>,
    rows_crc: u32,
}

impl ColdFileWriter {
    /// Starts a file that covers the offsets from `base` on. Does not touch the disk.
    pub fn new(store: &ColdFileStore, base: Offset, limits: ColdWriterLimits) -> Self {
        let ColdFileStore { disk, directory, space, .. } = store;
        let number = NEXT_FILE_ID.fetch_add(1, Ordering::Relaxed);
        let path = directory.join(format!("{:020}-{number}{EXTENSION}{TEMPORARY}", base.0));
        Self {
            temporary: TemporaryColdFile { disk: Arc::clone(disk), path },
            handle: None,
            limits,
            space: Arc::clone(space),
            base,
            next: base,
            records: 0,
            newest: Timestamp(i64::MIN),
            pending: Vec::new(),
            block_at: 0,
            block_newest: Timestamp(i64::MIN),
            written_bytes: HEADER_BYTES as u64,
            synced_bytes: 0,
            blocks: Vec::new(),
            rows: None,
            rows_crc: 0,
        }
    }

    /// Returns the current size of the file, including buffered bytes.
    pub fn bytes(&self) -> u64 {
        self.written_bytes + self.pending.len() as u64
    }

    /// Appends a complete record batch to the file. `header` must be that batch's parsed header.
    pub fn push_batch(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<(), LogError> {
        assert!(self.rows.is_none() && header.next_offset() > self.next, "batches ascend");
        self.pending.extend_from_slice(batch);
        self.next = header.next_offset();
        self.records += u64::from(header.record_count);
        self.block_newest = self.block_newest.max(header.newest());
        let block_bytes_max = knob!("cold.block-bytes", BLOCK_BYTES, [128, 2 << 10]);
        if (self.pending.len() - self.block_at) as u64 >= self.block_bytes(block_bytes_max) {
            self.close_block();
        }
        self.write_if_due()
    }

    /// Returns whether the file holds rows (fixed-length records) instead of record batches.
    pub fn has_rows(&self) -> bool {
        self.rows.is_some()
    }

    /// Returns whether a row with this offset and this kind of timestamp can be appended next.
    pub fn takes_row(&self, offset: Offset, has_append_time: bool) -> bool {
        let is_alike = |rows: FixedLengthRowLayout| rows.has_append_time == has_append_time;
        offset == self.next && self.rows.map_or(self.records == 0, is_alike)
    }

    /// Adds a row to the write buffer. Check [`ColdFileWriter::takes_row`] before, and call
    /// [`ColdFileWriter::write_if_due`] afterwards.
    pub fn push_row(&mut self, timestamp: Timestamp, value: &[u8], has_append_time: bool) {
        let rows = self.rows.unwrap_or_else(|| {
            let single_row = FixedLengthRowLayout {
                record_bytes: value.len() as u32,
                per_block: 1,
                has_append_time,
            };
            let per_block = self.block_bytes(ROW_BLOCK_BYTES) / single_row.row_bytes();
            FixedLengthRowLayout { per_block: per_block.max(1) as u32, ..single_row }
        });
        assert_eq!(value.len(), rows.record_bytes as usize, "rows have one length");
        self.rows = Some(rows);
        self.pending.put_i64(timestamp.0);
        self.pending.extend_from_slice(value);
        self.next = self.next.plus(1);
        self.records += 1;
        self.block_newest = self.block_newest.max(timestamp);
        if self.records.is_multiple_of(u64::from(rows.per_block)) {
            self.close_block();
        }
    }

    /// Writes the completed blocks from the buffer to the file, if they total at least `WRITE_BYTES`.
    pub fn write_if_due(&mut self) -> Result<(), LogError> {
        if self.block_at < WRITE_BYTES { Ok(()) } else { self.write_closed() }
    }

    /// Completes and syncs the file, which covers the offsets up to `end`. Returns `None` if no record was added.
    pub fn finish(
        mut self,
        end: Offset,
        now: Timestamp,
    ) -> Result<Option<FinishedColdFile>, LogError> {
        if self.records == 0 {
            return Ok(None);
        }
        self.close_block();
        let (layout, content_crc) = match self.rows {
            Some(rows) => (ColdFileLayout::Rows(rows), self.rows_crc),
            None => {
                let table = table::encode(&self.blocks);
                self.pending.extend_from_slice(&table);
                (
                    ColdFileLayout::Batches { blocks: self.blocks.len() as u32 },
                    crc32c::crc32c(&table),
                )
            }
        };
        // Kafka's clients write -1 for "no timestamp". If no record has a timestamp, use the current time, so that
        // retention measures the file's age from now.
        let newest = if self.newest < Timestamp(0) { now } else { self.newest };
        let base = self.base;
        let records = self.records;
        let bytes = self.bytes();
        let file = ColdFile { base, end, newest, records, bytes, layout, content_crc };
        let header = file.encode();
        assert_eq!(header.first_chunk().map(ColdFile::decode), Some(Ok(file)), "it reads back");
        self.block_at = self.pending.len();
        self.write_closed()?;
        let handle = self.handle.as_ref().expect("the blocks were written");
        let TemporaryColdFile { disk, path } = &self.temporary;
        let synced = handle.write_at(&[&header], 0).and_then(|()| handle.sync_data());
        synced.map_err(|source| write_error(disk.as_ref(), path, bytes, source))?;
        Ok(Some(FinishedColdFile { file, temporary: self.temporary }))
    }

    fn block_bytes(&self, most: u64) -> u64 {
        most.min(self.limits.file_bytes_max / 8)
    }

    fn close_block(&mut self) {
        let bytes = self.pending.len() - self.block_at;
        if bytes == 0 {
            return;
        }
        self.newest = self.newest.max(self.block_newest);
        match self.rows {
            Some(rows) => {
                let first = Offset(self.next.0 - bytes as u64 / rows.row_bytes());
                self.pending.put_i64(self.newest.0);
                let crc = rows::checksum(first, &self.pending[self.block_at..]);
                self.pending.put_u32(crc);
                self.rows_crc = crc32c::crc32c_append(self.rows_crc, &crc.to_be_bytes());
            }
            None => self.blocks.push(ColdFileBlockMetadata {
                next: self.next,
                newest: self.block_newest,
                position_bytes: self.written_bytes + self.block_at as u64,
                bytes: u32::try_from(bytes).expect("a batch is below 2 GiB"),
                crc: crc32c::crc32c(&self.pending[self.block_at..]),
            }),
        }
        self.block_at = self.pending.len();
        self.block_newest = Timestamp(i64::MIN);
    }

    fn write_closed(&mut self) -> Result<(), LogError> {
        let TemporaryColdFile { disk, path } = &self.temporary;
        let disk = disk.as_ref();
        let bytes = self.block_at as u64;
        let _claim = self.space.claim_above(bytes, self.limits.reserve_free_bytes)?;
        let failed = |source| write_error(disk, path, bytes, source);
        let handle = match &self.handle {
            Some(handle) => handle,
            None => &*self.handle.insert(disk.create_new(path).map_err(failed)?),
        };
        handle.write_at(&[&self.pending[..self.block_at]], self.written_bytes).map_err(failed)?;
        self.written_bytes += bytes;
        if self.written_bytes - self.synced_bytes >= SYNC_BYTES {
            handle.sync_data().map_err(failed)?;
            self.synced_bytes = self.written_bytes;
        }
        self.pending.drain(..self.block_at);
        self.block_at = 0;
        Ok(())
    }
}
