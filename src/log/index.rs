//! The index of a segment, which locates the frame of each Raft entry. Index entry `i` describes the segment's `i`-th
//! Raft entry with a `u32` offset relative to the segment's base, and a `u64` position in the data file.
//!
//! Entries are read through a memory mapping, but written with `pwrite`, a few at a time. Writing through the mapping
//! could raise SIGBUS on a full disk, because a copy-on-write file system needs new blocks even for reserved space.
//!
//! The index is only a hint. Each lookup verifies the frame that it finds, and a bad index is rebuilt from the data
//! file.

use super::disk::{DiskFile, Map};
use super::options::INDEX_ENTRY_BYTES;
use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// One index entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct IndexEntry {
    /// The frame's base offset, relative to the base offset of its segment.
    pub relative_offset: u32,
    /// The position at which the frame begins in the segment's data file.
    pub position_bytes: u64,
}

impl IndexEntry {
    pub fn encode(self) -> [u8; INDEX_ENTRY_BYTES] {
        let mut bytes = [0; INDEX_ENTRY_BYTES];
        bytes[..4].copy_from_slice(&self.relative_offset.to_be_bytes());
        bytes[4..].copy_from_slice(&self.position_bytes.to_be_bytes());
        bytes
    }

    /// Reads an entry from its 12 bytes.
    pub fn decode(bytes: &[u8]) -> Self {
        Self {
            relative_offset: u32::from_be_bytes(bytes[..4].try_into().expect("4 of 12 bytes")),
            position_bytes: u64::from_be_bytes(bytes[4..12].try_into().expect("8 of 12 bytes")),
        }
    }
}

/// New index entries are buffered in memory until they cross a multiple of this size in the index file. Most small
/// appends thus skip the index write. The buffered entries belong to a partly written block, so writing them later
/// needs no new disk block.
const BUFFERED_BYTES_MAX: u64 = 512;
pub(super) const BUFFERED_ENTRIES_MAX: usize = BUFFERED_BYTES_MAX as usize / INDEX_ENTRY_BYTES;

/// Returns whether the entries from number `first` up to `end` need not be written yet.
fn may_stay_buffered(first: u64, end: u64) -> bool {
    let [first_bytes, end_bytes] = [first, end].map(|number| number * INDEX_ENTRY_BYTES as u64);
    end_bytes <= first_bytes.next_multiple_of(BUFFERED_BYTES_MAX)
}

/// The newest index entries, which are not in the index file yet. Losing them in a crash is harmless, because recovery
/// rebuilds all index entries after the checkpoint.
#[derive(Debug, Clone, Default)]
struct BufferedIndexEntries {
    first: u64,
    bytes: Vec<u8>,
}

/// A segment's index file. It has a single writer, and readers access only the entries that the writer has published.
pub(super) struct SegmentIndex {
    pub path: PathBuf,
    file: Arc<dyn DiskFile>,
    map: ArcSwap<Box<dyn Map>>,
    /// The index entries that are not in the index file yet. The lock is never held during disk I/O.
    buffered: Mutex<BufferedIndexEntries>,
    /// The position in the index of the first buffered entry. All earlier entries that readers can see are in the file.
    written: AtomicU64,
    /// Whether sealing may shrink the index file. It is false after the segment was truncated, because readers from
    /// before the truncation may still access the mapping beyond the new end.
    may_trim: bool,
}

impl fmt::Debug for SegmentIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SegmentIndex({})", self.path.display())
    }
}

impl SegmentIndex {
    /// Opens an index file without extending it, because a log must be able to open on a full disk.
    pub fn open(path: PathBuf, file: Arc<dyn DiskFile>) -> io::Result<Self> {
        let map = ArcSwap::from_pointee(map_or_fall_back(&file, file.len()?));
        let buffered = Mutex::default();
        let written = AtomicU64::new(u64::MAX);
        Ok(Self { path, file, map, buffered, written, may_trim: true })
    }

    /// Opens the index of a sealed segment again after the cache has closed it. The file is not shrunk, because the
    /// segment may once have been truncated.
    pub fn open_sealed(path: PathBuf, file: Arc<dyn DiskFile>) -> io::Result<Self> {
        Ok(Self { may_trim: false, ..Self::open(path, file)? })
    }

    /// Reopens the index for a truncated segment. The file is not shrunk, because earlier readers may still read beyond
    /// the new end.
    pub fn reopened(&self) -> io::Result<Self> {
        let buffered = Mutex::new(self.buffered.lock().clone());
        let written = self.written().into();
        Ok(Self {
            buffered,
            written,
            may_trim: false,
            ..Self::open(self.path.clone(), self.file.clone())?
        })
    }

    /// Ensures that the file is long enough for `entries` index entries, and at least doubles it if it must grow. Disk
    /// blocks are allocated only when entries are written. Current readers keep their old mapping.
    fn reserve(&self, entries: u64) -> io::Result<()> {
        let capacity = self.capacity();
        if entries <= capacity {
            return Ok(());
        }
        let grown = entries.max(capacity * 2) * INDEX_ENTRY_BYTES as u64;
        self.file.set_len(grown)?;
        self.map.store(Arc::new(map_or_fall_back(&self.file, grown)));
        Ok(())
    }

    /// Adds entries from number `first` on, replacing any existing ones. They may be buffered until
    /// [`SegmentIndex::flush`].
    pub fn append(&self, first: u64, entries: impl Iterator<Item = IndexEntry>) -> io::Result<()> {
        const ENTRY: u64 = INDEX_ENTRY_BYTES as u64;
        let mut buffered = self.buffered.lock();
        if buffered.bytes.is_empty() || first < buffered.first {
            buffered.first = first;
        }
        let kept_bytes = (first - buffered.first) * ENTRY;
        buffered.bytes.truncate(kept_bytes as usize);
        entries.for_each(|entry| buffered.bytes.extend_from_slice(&entry.encode()));
        let from = buffered.first;
        let end = from + buffered.bytes.len() as u64 / ENTRY;
        self.written.store(buffered.first, Ordering::Release);
        drop(buffered);
        let added = self
            .reserve(end)
            .and_then(|()| if may_stay_buffered(from, end) { Ok(()) } else { self.flush() });
        added.inspect_err(|_| self.buffered.lock().bytes.truncate(kept_bytes as usize))
    }

    /// Returns whether [`SegmentIndex::append`] would add `count` entries without any I/O.
    pub fn can_buffer(&self, first: u64, count: usize) -> bool {
        let end = first + count as u64;
        may_stay_buffered(self.written().min(first), end) && end <= self.capacity()
    }

    fn capacity(&self) -> u64 {
        (self.map.load().len() / INDEX_ENTRY_BYTES) as u64
    }

    /// Writes the buffered entries. If that fails, they stay buffered.
    pub fn flush(&self) -> io::Result<()> {
        let BufferedIndexEntries { first, bytes } = self.buffered.lock().clone();
        if !bytes.is_empty() {
            self.file.write_at(&[&bytes], first * INDEX_ENTRY_BYTES as u64)?;
        }
        self.written.store(u64::MAX, Ordering::Release);
        *self.buffered.lock() = BufferedIndexEntries::default();
        Ok(())
    }

    /// Returns the position in the index before which all entries that readers can see are in the index file.
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// Returns an entry from the buffer, if it is there.
    fn buffered_entry(&self, number: u64) -> Option<IndexEntry> {
        let buffered = self.buffered.lock();
        let at = number.checked_sub(buffered.first)? as usize * INDEX_ENTRY_BYTES;
        buffered.bytes.get(at..at + INDEX_ENTRY_BYTES).map(IndexEntry::decode)
    }

    /// Writes `entries` to the index file, starting at entry number `first`.
    pub fn write(&self, first: u64, entries: impl Iterator<Item = IndexEntry>) -> io::Result<()> {
        let mut bytes = Vec::with_capacity(entries.size_hint().0 * INDEX_ENTRY_BYTES);
        entries.for_each(|entry| bytes.extend_from_slice(&entry.encode()));
        self.reserve(first + (bytes.len() / INDEX_ENTRY_BYTES) as u64)?;
        self.file.write_at(&[&bytes], first * INDEX_ENTRY_BYTES as u64)
    }

    /// Returns a view for looking up the first `count` index entries.
    pub fn entries(&self, count: u64) -> SegmentIndexView<'_> {
        SegmentIndexView { index: self, written: self.written(), map: self.map.load(), count }
    }

    /// Makes the entries in the file durable, so that recovery may begin after them.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Releases the memory of the memory-mapped index file until the index is next used.
    pub fn release_memory(&self) -> io::Result<()> {
        self.map.load().rest()
    }

    /// Flushes the index, and shrinks its file to `count` entries. If readers may still access later entries, the file
    /// keeps its size until the log is next opened.
    pub fn trim(&self, count: u64) -> io::Result<()> {
        self.flush()?;
        if self.may_trim {
            self.file.set_len(count * INDEX_ENTRY_BYTES as u64)?;
        }
        Ok(())
    }

    /// Like [`SegmentIndex::trim`], but also syncs the file.
    pub fn seal(&self, count: u64) -> io::Result<()> {
        self.trim(count)?;
        self.sync()
    }
}

/// Maps the first `len_bytes` of the file, or returns a substitute that uses ordinary reads. Mapping fails on some
/// network and shared file systems, and when the process has too many mappings.
fn map_or_fall_back(file: &Arc<dyn DiskFile>, len_bytes: u64) -> Box<dyn Map> {
    let unmapped =
        || Box::new(UnmappedIndexFile { file: file.clone(), len_bytes: len_bytes as usize });
    file.map(len_bytes as usize).unwrap_or_else(|_| unmapped())
}

/// The fallback of [`map_or_fall_back`], which reads the file instead of mapping it.
#[derive(Debug)]
struct UnmappedIndexFile {
    file: Arc<dyn DiskFile>,
    len_bytes: usize,
}

impl Map for UnmappedIndexFile {
    fn len(&self) -> usize {
        self.len_bytes
    }

    /// Fills `target` with zeros if the read fails. That is safe, because every index entry is checked against the
    /// frame that it points to.
    fn load(&self, at: usize, target: &mut [u8]) {
        if self.file.read_at(target, at as u64).is_err() {
            target.fill(0);
        }
    }

    fn store(&self, _: usize, _: &[u8]) {
        unreachable!("an index is written with `pwrite`");
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

/// A reader's view of an index.
pub(super) struct SegmentIndexView<'i> {
    index: &'i SegmentIndex,
    written: u64,
    map: Guard<Arc<Box<dyn Map>>>,
    count: u64,
}

impl SegmentIndexView<'_> {
    /// Returns the index entry `number`, which must be below the view's entry count. Returns a zeroed entry if the file
    /// is too short, which happens when a full disk prevented rebuilding it.
    pub fn get(&self, number: u64) -> IndexEntry {
        assert!(number < self.count, "entry {number} of {}", self.count);
        if let Some(entry) =
            (number >= self.written).then(|| self.index.buffered_entry(number)).flatten()
        {
            return entry;
        }
        let at = number as usize * INDEX_ENTRY_BYTES;
        let mut bytes = [0; INDEX_ENTRY_BYTES];
        if at + INDEX_ENTRY_BYTES <= self.map.len() {
            self.map.load(at, &mut bytes);
        }
        IndexEntry::decode(&bytes)
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the number of the entry that holds the record at the offset `relative` to the segment's base.
    pub fn entry_containing(&self, relative: u32) -> Option<u64> {
        let above =
            partition_point(0, self.count, |entry| self.get(entry).relative_offset <= relative);
        above.checked_sub(1)
    }

    /// Returns how many consecutive frames from entry `first` on fit into `bytes_max`, up to a count of `count_max`. `end`
    /// is the position at which the segment's last frame ends.
    pub fn fit(&self, first: u64, count_max: u64, bytes_max: u64, end: u64) -> u64 {
        let limit = self.get(first).position_bytes.saturating_add(bytes_max);
        let high = first.saturating_add(count_max).min(self.count);
        partition_point(first, high, |number| self.end_of(number, end) <= limit) - first
    }

    /// Returns the byte position in the segment at which the frame of index entry `number` ends. This is the start of
    /// the next frame, or `end` for the last entry.
    pub fn end_of(&self, number: u64, end: u64) -> u64 {
        match number + 1 {
            next if next < self.count => self.get(next).position_bytes,
            _ => end,
        }
    }

    /// Returns the exclusive end of the range of entries to read from entry `first` on. The range always includes
    /// `first`, and extends while the frames begin below the offset `until_relative` and fit into `bytes_max`.
    pub fn read_end(&self, first: u64, until_relative: u64, bytes_max: u64, end: u64) -> u64 {
        let limit = self.get(first).position_bytes.saturating_add(bytes_max);
        let fits = |number: u64| {
            u64::from(self.get(number).relative_offset) < until_relative
                && self.end_of(number, end) <= limit
        };
        // A read is short compared to the segment, so use exponential search instead of bisecting all entries.
        let mut low = first + 1;
        let mut stride = 1;
        while low + stride <= self.count && fits(low + stride - 1) {
            low += stride;
            stride *= 2;
        }
        partition_point(low, (low + stride).min(self.count), fits)
    }
}

/// Finds by binary search the first number in `[low, high)` for which `below` is false, or `high` if there is none.
pub(super) fn partition_point(mut low: u64, mut high: u64, below: impl Fn(u64) -> bool) -> u64 {
    while low < high {
        let middle = low + (high - low) / 2;
        if below(middle) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, RealDisk};

    #[test]
    fn entries_are_read_alike_before_and_after_they_reach_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("index");
        let mut index =
            SegmentIndex::open(path.clone(), RealDisk.create_new(&path).unwrap()).unwrap();
        let mut chance = duramen_model::Chance::new(7);
        let mut expected = Vec::new();
        let mut writes = 0;
        for position_bytes in 0..2_000 {
            if chance.below(50) == 0 {
                expected.truncate(expected.len().saturating_sub(chance.below(60) as usize));
                index = index.reopened().unwrap();
            }
            let entry = |relative| IndexEntry { relative_offset: relative, position_bytes };
            let new = (0..=chance.below(3) as u32).map(entry);
            index.append(expected.len() as u64, new.clone()).unwrap();
            expected.extend(new);
            writes += u32::from(index.written() == u64::MAX);
            let entries = index.entries(expected.len() as u64);
            assert!((0..entries.count()).map(|at| entries.get(at)).eq(expected.iter().copied()));
        }
        assert!((50..200).contains(&writes), "{writes} writes");
        index.flush().unwrap();
        let expected: Vec<u8> = expected.iter().flat_map(|entry| entry.encode()).collect();
        let mut found = vec![0; expected.len()];
        index.file.read_at(&mut found, 0).unwrap();
        assert!(found == expected);
    }
}
