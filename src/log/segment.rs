//! The state of a segment that the writer shares with readers: its files, and its *extent*, the part that readers may
//! access.
//!
//! Invariant: the writer adds to the data file or its tail, and to the index, before it publishes a new extent.
//! A reader loads the extent first, so everything within that extent is complete.

use super::disk::{CachedFile, Disk, DiskFile};
use super::entry::ReadMode;
use super::error::LogError;
use super::frame::{FrameHeader, HEADER_BYTES};
use super::frame_part::ReadPositionCache;
use super::index::SegmentIndex;
use super::tail::SegmentTail;
use super::time_index::TimeIndex;
use duramen_hooks::coverage_point;
use duramen_model::{Offset, RaftIndex};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// The kinds of file that make up a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SegmentFileKind {
    Store,
    Index,
    Time,
}

impl SegmentFileKind {
    pub const ALL: [Self; 3] = [Self::Index, Self::Time, Self::Store];

    fn extension(self) -> &'static str {
        match self {
            Self::Store => "store",
            Self::Index => "index",
            Self::Time => "time",
        }
    }

    /// Returns the name of this kind of file for the segment whose base offset is `base`.
    pub fn name(self, base: Offset) -> String {
        format!("{:020}.{}", base.0, self.extension())
    }

    pub fn path(self, directory: &Path, base: Offset) -> PathBuf {
        directory.join(self.name(base))
    }

    /// Parses a file name into the file's kind and its segment's base offset. Returns `None` for any other file.
    pub fn parse(name: &str) -> Option<(Self, Offset)> {
        let (digits, extension) = name.split_once('.')?;
        if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let part = Self::ALL.into_iter().find(|part| part.extension() == extension)?;
        Some((part, Offset(digits.parse().ok()?)))
    }
}

/// The magic number of a time index (`.time`) file.
pub(super) const TIME_MAGIC: [u8; 4] = *b"DRtx";
/// The format version of time index files. Files of version 1 have the same layout, but are rebuilt, because they were
/// computed from the unreliable maximum timestamps in batch headers.
pub(super) const TIME_VERSION: u32 = 2;

/// A segment's data file (`.store`), with its path.
pub(super) type StoreFile = (PathBuf, Arc<dyn DiskFile>);

#[derive(Debug)]
pub(super) struct Segment {
    pub base: Offset,
    pub first_index: RaftIndex,
    pub path: PathBuf,
    pub store: CachedFile<Arc<dyn DiskFile>>,
    /// The frames that follow those in the data file. Only the active segment has any.
    pub tail: SegmentTail,
    pub index: CachedFile<SegmentIndex>,
    /// The time index. It is loaded on first use, and always present for the active segment.
    time_index: OnceLock<TimeIndex>,
    /// Whether a reader has found a wrong position in the index. If so, the next checkpoint rebuilds the index.
    pub is_index_suspect: AtomicBool,
    /// Whether the time index was rebuilt in memory and has not been saved to its file yet.
    pub has_unsaved_time_index: AtomicBool,
    /// Whether a roll has trimmed the segment's files, and no checkpoint has synced them yet.
    pub has_unsynced_seal: AtomicBool,
    pub read_ends: ReadPositionCache,
    published: AtomicSegmentEndPosition,
}

/// A `SegmentEndPosition` that one writer updates and readers load atomically, without a lock. It is double-buffered: the
/// writer fills the unused element of `halves` and then increments `sequence`. A reader retries if `sequence` has changed.
#[derive(Debug)]
struct AtomicSegmentEndPosition {
    sequence: AtomicU64,
    halves: [[AtomicU64; 3]; 2],
}

impl AtomicSegmentEndPosition {
    fn new(extent: SegmentEndPosition) -> Self {
        let published = Self { sequence: AtomicU64::new(0), halves: Default::default() };
        published.store(extent);
        published
    }

    fn load(&self) -> SegmentEndPosition {
        loop {
            let sequence = self.sequence.load(Ordering::Acquire);
            // Acquire keeps the second load of `sequence` after these loads.
            let half = &self.halves[(sequence % 2) as usize];
            let [entries, bytes, next] = half.each_ref().map(|word| word.load(Ordering::Acquire));
            if self.sequence.load(Ordering::Acquire) == sequence {
                return SegmentEndPosition { entries, bytes, next: Offset(next) };
            }
        }
    }

    fn store(&self, extent: SegmentEndPosition) {
        let sequence = self.sequence.load(Ordering::Relaxed) + 1;
        let words = [extent.entries, extent.bytes, extent.next.0];
        for (word, value) in self.halves[(sequence % 2) as usize].iter().zip(words) {
            word.store(value, Ordering::Release);
        }
        self.sequence.store(sequence, Ordering::Release);
    }
}

/// The amount that has been written to a segment: its entry count, its size in bytes and its next offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentEndPosition {
    pub entries: u64,
    pub bytes: u64,
    pub next: Offset,
}

impl Segment {
    pub fn new(
        disk: &dyn Disk,
        base: Offset,
        first_index: RaftIndex,
        store: StoreFile,
        index: SegmentIndex,
        times: Option<TimeIndex>,
        extent: SegmentEndPosition,
    ) -> Self {
        let cell = OnceLock::new();
        if let Some(times) = times {
            cell.get_or_init(|| times);
        }
        Self {
            base,
            first_index,
            path: store.0.clone(),
            store: CachedFile::new(disk, store.0, store.1),
            tail: SegmentTail::default(),
            index: CachedFile::new(disk, index.path.clone(), index),
            time_index: cell,
            is_index_suspect: AtomicBool::new(false),
            has_unsaved_time_index: AtomicBool::new(false),
            has_unsynced_seal: AtomicBool::new(false),
            read_ends: ReadPositionCache::default(),
            published: AtomicSegmentEndPosition::new(extent),
        }
    }

    /// Returns how much of the segment is visible to readers: its entry count, size in bytes and next offset.
    pub fn extent(&self) -> SegmentEndPosition {
        self.published.load()
    }

    /// Returns the part of the extent that is in the data file.
    pub fn written_extent(&self) -> SegmentEndPosition {
        // In the other order, the extent could include frames of a tail that has begun in between.
        let extent = self.extent();
        self.tail.start().unwrap_or(extent)
    }

    /// Makes newly appended entries visible to readers. Only the log's writer may call this.
    pub fn publish(&self, extent: SegmentEndPosition) {
        self.published.store(extent);
    }

    /// Lets the disk's cache close the files of this segment, which must be sealed. Blocks.
    pub fn allow_closing(&self) {
        self.store.allow_closing();
        // An index that a full disk has kept from flushing stays open, because closing it would lose entries.
        if self.index.peek().is_some_and(|index| index.written() == u64::MAX) {
            self.index.allow_closing();
        }
    }

    /// Returns the data file, and reopens it first if necessary, which blocks.
    pub fn open_store(&self) -> io::Result<Arc<dyn DiskFile>> {
        let store = self.store.get_or_open(|_, file| {
            coverage_point!("log.segment-reopened");
            Ok(file)
        })?;
        Ok(Arc::clone(&*store))
    }

    /// Returns the index, and reopens it first if necessary, which blocks.
    pub fn open_index(&self) -> io::Result<Arc<SegmentIndex>> {
        self.index.get_or_open(|path, file| SegmentIndex::open_sealed(path.to_owned(), file))
    }

    /// Returns the index for a read. Returns `None` if it is closed and `mode` forbids blocking, or if its file is lost
    /// or unreadable, in which case the caller can still walk the frames.
    pub fn index_for(&self, mode: ReadMode) -> Result<Option<Arc<SegmentIndex>>, LogError> {
        if mode == ReadMode::Cached {
            return Ok(self.index.get());
        }
        match self.open_index().map_err(|source| self.read_failed(0, source)) {
            Err(error) if error.is_stale_read() || error.is_out_of_files() => Err(error),
            opened => Ok(opened.ok()),
        }
    }

    /// Fills `buffer` with the segment's bytes. Blocks on disk I/O.
    pub fn read_at(&self, buffer: &mut [u8], position_bytes: u64) -> Result<(), LogError> {
        self.fill(buffer, position_bytes, ReadMode::Blocking).map(drop)
    }

    /// Fills `buffer` with the segment's bytes. Returns `Ok(false)` if the read would block and `mode` forbids that.
    pub fn fill(&self, buffer: &mut [u8], position: u64, mode: ReadMode) -> Result<bool, LogError> {
        let written = self.tail.read(buffer, position);
        let read = match mode {
            _ if written.is_empty() => Ok(true),
            ReadMode::Blocking => {
                self.open_store().and_then(|store| store.read_at(written, position)).map(|()| true)
            }
            ReadMode::Cached => {
                self.store.get().map_or(Ok(false), |store| store.read_cached_at(written, position))
            }
        };
        read.map_err(|source| self.read_failed(position, source))
    }

    /// Returns the index of the last Raft entry visible to readers, or `first_index - 1` if the segment is empty.
    pub fn last_index(&self) -> RaftIndex {
        RaftIndex(self.first_index.0 + self.extent().entries - 1)
    }

    /// Returns the time index, or `None` if it has not been loaded into memory.
    pub fn time_index(&self) -> Option<&TimeIndex> {
        self.time_index.get()
    }

    /// Caches a time index that was loaded or rebuilt. If one is already cached, that one is kept.
    pub fn cache_time_index(&self, times: TimeIndex) -> &TimeIndex {
        self.time_index.get_or_init(|| times)
    }

    /// Returns the position of an entry's frame according to the index, or 0 if the index is unreadable. The caller
    /// must check the frame that it finds there. Blocks on disk I/O.
    pub fn position_hint(&self, entry: RaftIndex) -> Result<u64, LogError> {
        let Some(index) = self.index_for(ReadMode::Blocking)? else { return Ok(0) };
        Ok(index.entries(self.extent().entries).get(entry.0 - self.first_index.0).position_bytes)
    }

    /// Reads the header of the frame at `position_bytes`.
    pub fn header_at(&self, position_bytes: u64) -> Result<FrameHeader, LogError> {
        let mut bytes = [0; HEADER_BYTES];
        if position_bytes + HEADER_BYTES as u64 > self.extent().bytes {
            return Err(self.corrupt(position_bytes, "no frame fits here"));
        }
        self.read_at(&mut bytes, position_bytes)?;
        FrameHeader::parse(&bytes).map_err(|fault| self.corrupt(position_bytes, fault))
    }

    /// Returns the number, position and header of the first frame for which `wanted` returns true. Reads every frame
    /// header from the beginning of the segment, which is slow but works even if the index is wrong.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] at the first frame that does not follow the one before.
    pub fn walk(
        &self,
        mut wanted: impl FnMut(u64, u64, &FrameHeader) -> bool,
    ) -> Result<Option<(u64, u64, FrameHeader)>, LogError> {
        let extent = self.extent();
        let mut position = 0;
        let mut next = self.base;
        for number in 0..extent.entries {
            let header = self.header_at(position)?;
            let follows = header.index.0 == self.first_index.0 + number && header.base == next;
            if !follows || header.frame_bytes > extent.bytes - position {
                return Err(self.corrupt(position, "the frame is out of sequence"));
            }
            if wanted(number, position, &header) {
                return Ok(Some((number, position, header)));
            }
            position += header.frame_bytes;
            next = header.next_offset();
        }
        Ok(None)
    }

    pub fn corrupt(&self, position_bytes: u64, reason: impl ToString) -> LogError {
        let file = self.path.display().to_string();
        LogError::Corrupt { file, position_bytes, reason: reason.to_string() }
    }

    pub fn read_failed(&self, position_bytes: u64, source: io::Error) -> LogError {
        // Readers stay within the published extent, so an early end of file means that the file was truncated.
        if source.kind() == io::ErrorKind::UnexpectedEof {
            return self.corrupt(position_bytes, "the file ends early");
        }
        let file = self.path.display().to_string();
        if source.kind() == io::ErrorKind::NotFound {
            return LogError::FileMissing { file };
        }
        LogError::ReadFailed { file, position_bytes, source }
    }

    /// Removes the segment's files. Open handles can still read them.
    pub fn remove_files(disk: &dyn Disk, directory: &Path, base: Offset) -> io::Result<()> {
        for part in SegmentFileKind::ALL {
            let path = part.path(directory, base);
            if disk.exists(&path)? {
                disk.remove(&path)?;
            }
        }
        Ok(())
    }
}
