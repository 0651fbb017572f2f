//! One segment as readers and the writer share it: files, and how much of them is published.
//!
//! Invariant: the writer fills store and index first and publishes its extent last. A
//! reader loads the extent first, so everything within it is complete.

use super::disk::{Disk, DiskFile};
use super::error::LogError;
use super::frame::{FrameHeader, HEADER_BYTES};
use super::frame_part::ReadPositionCache;
use super::index::{IndexEntry, SegmentIndex, SegmentIndexView};
use super::time_index::TimeIndex;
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

    /// The name of this file for a segment that begins at `base`.
    pub fn name(self, base: Offset) -> String {
        format!("{:020}.{}", base.0, self.extension())
    }

    pub fn path(self, directory: &Path, base: Offset) -> PathBuf {
        directory.join(self.name(base))
    }

    /// Parses a file name; `None` for files that belong to no segment.
    pub fn parse(name: &str) -> Option<(Self, Offset)> {
        let (digits, extension) = name.split_once('.')?;
        if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let part = Self::ALL.into_iter().find(|part| part.extension() == extension)?;
        Some((part, Offset(digits.parse().ok()?)))
    }
}

/// Magic and version of a `.time` file. Version 1 has the same layout, but trusted the
/// timestamps in batch headers: it is rebuilt.
pub(super) const TIME_MAGIC: [u8; 4] = *b"DRtx";
pub(super) const TIME_VERSION: u32 = 2;

/// A segment's data file (`.store`), with its path.
pub(super) type StoreFile = (PathBuf, Arc<dyn DiskFile>);

#[derive(Debug)]
pub(super) struct Segment {
    pub base: Offset,
    pub first_index: RaftIndex,
    pub path: PathBuf,
    pub store: Arc<dyn DiskFile>,
    pub index: SegmentIndex,
    /// The time index. It is loaded on first use, and always present for the active segment.
    times: OnceLock<TimeIndex>,
    /// Set by a reader that found the index pointing at the wrong place.
    pub suspect: AtomicBool,
    /// Set when the time index was rebuilt, and its file must be written.
    pub has_new_times: AtomicBool,
    pub read_ends: ReadPositionCache,
    published: AtomicSegmentExtent,
}

/// An extent that one writer replaces and readers load as a whole, without a lock. The writer fills the half that
/// readers do not use. A reader that races with the writer retries.
#[derive(Debug)]
struct AtomicSegmentExtent {
    turn: AtomicU64,
    halves: [[AtomicU64; 3]; 2],
}

impl AtomicSegmentExtent {
    fn new(extent: SegmentExtent) -> Self {
        let published = Self { turn: AtomicU64::new(0), halves: Default::default() };
        published.store(extent);
        published
    }

    fn load(&self) -> SegmentExtent {
        loop {
            let turn = self.turn.load(Ordering::Acquire);
            // Acquire keeps the second load of `turn` after these loads.
            let half = &self.halves[(turn % 2) as usize];
            let [entries, bytes, next] = half.each_ref().map(|word| word.load(Ordering::Acquire));
            if self.turn.load(Ordering::Acquire) == turn {
                return SegmentExtent { entries, bytes, next: Offset(next) };
            }
        }
    }

    fn store(&self, extent: SegmentExtent) {
        let turn = self.turn.load(Ordering::Relaxed) + 1;
        let words = [extent.entries, extent.bytes, extent.next.0];
        for (word, value) in self.halves[(turn % 2) as usize].iter().zip(words) {
            word.store(value, Ordering::Release);
        }
        self.turn.store(turn, Ordering::Release);
    }
}

/// The written part of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentExtent {
    pub entries: u64,
    pub bytes: u64,
    pub next: Offset,
}

impl Segment {
    pub fn new(
        base: Offset,
        first_index: RaftIndex,
        store: StoreFile,
        index: SegmentIndex,
        times: Option<TimeIndex>,
        extent: SegmentExtent,
    ) -> Self {
        let cell = OnceLock::new();
        if let Some(times) = times {
            cell.get_or_init(|| times);
        }
        Self {
            base,
            first_index,
            path: store.0,
            store: store.1,
            index,
            times: cell,
            suspect: AtomicBool::new(false),
            has_new_times: AtomicBool::new(false),
            read_ends: ReadPositionCache::default(),
            published: AtomicSegmentExtent::new(extent),
        }
    }

    /// Returns how much of the segment is visible to readers: its entry count, size in bytes and next offset.
    pub fn extent(&self) -> SegmentExtent {
        self.published.load()
    }

    /// Publishes a longer extent. Only the writer may do so.
    pub fn publish(&self, extent: SegmentExtent) {
        self.published.store(extent);
    }

    /// The index as published.
    pub fn entries(&self) -> SegmentIndexView<'_> {
        self.index.entries(self.extent().entries)
    }

    /// The last published Raft entry; one below the first when there is none.
    pub fn last_index(&self) -> RaftIndex {
        RaftIndex(self.first_index.0 + self.extent().entries - 1)
    }

    /// The time index, when it is in memory.
    pub fn times(&self) -> Option<&TimeIndex> {
        self.times.get()
    }

    /// Caches a time index that was loaded or rebuilt. If one is already cached, that one is kept.
    pub fn keep_times(&self, times: TimeIndex) -> &TimeIndex {
        self.times.get_or_init(|| times)
    }

    /// Returns the index entry of a frame, without checking it against the store.
    pub fn place(&self, number: u64) -> IndexEntry {
        self.entries().get(number)
    }

    /// Reads the header of the frame at `position_bytes`.
    pub fn header_at(&self, position_bytes: u64) -> Result<FrameHeader, LogError> {
        let mut bytes = [0; HEADER_BYTES];
        if position_bytes + HEADER_BYTES as u64 > self.extent().bytes {
            return Err(self.corrupt(position_bytes, "no frame fits here"));
        }
        self.store
            .read_at(&mut bytes, position_bytes)
            .map_err(|source| self.read_failed(position_bytes, source))?;
        FrameHeader::parse(&bytes).map_err(|fault| self.corrupt(position_bytes, fault))
    }

    /// Finds a frame by walking headers from the segment's start: slow, but independent
    /// of the index. `wanted` accepts the frame, given its number, position and header.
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
        // The published part of a store ends early only if something else truncated the file.
        if source.kind() == io::ErrorKind::UnexpectedEof {
            return self.corrupt(position_bytes, "the file ends early");
        }
        LogError::ReadFailed { file: self.path.display().to_string(), position_bytes, source }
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
