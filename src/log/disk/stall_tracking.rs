//! A disk that records which of its calls are pending, so that another thread can notice a stall.

use super::{Disk, DiskFile, Map};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::{fmt, io};

/// The maximum number of tracked calls. Further calls go untracked, but are younger than those that fill the slots.
const SLOTS: usize = 1024;
/// The distance between the preferred slots of two threads, which puts them into different cache lines.
const SLOT_STRIDE: usize = 17;
/// The value of a slot without a pending call.
const VACANT: u64 = u64::MAX;

static NEXT_PREFERRED_SLOT: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static PREFERRED_SLOT: usize = NEXT_PREFERRED_SLOT.fetch_add(SLOT_STRIDE, Relaxed) % SLOTS;
}

/// Tracks the disk calls that have not returned yet, in order to detect a stalled disk. It takes no lock, so that reads
/// never wait for writes. Each call ages separately, so a long series of quick calls is not a stall.
///
/// A call's age is measured in *rounds*, the number of periodic stall checks since it began. Disk calls therefore need
/// not read a clock, and a pause of the whole process is not mistaken for a disk stall.
pub struct DiskWriteStallTracker {
    round: AtomicU64,
    /// The round in which each pending call began, or [`VACANT`].
    slots: Box<[AtomicU64]>,
}

impl Default for DiskWriteStallTracker {
    fn default() -> Self {
        let slots = (0..SLOTS).map(|_| AtomicU64::new(VACANT)).collect();
        Self { round: AtomicU64::new(0), slots }
    }
}

impl fmt::Debug for DiskWriteStallTracker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskWriteStallTracker").finish_non_exhaustive()
    }
}

impl DiskWriteStallTracker {
    /// Begins the next round of stall checks. Returns how many whole rounds the oldest call has been pending for.
    pub fn next_round(&self) -> u64 {
        let oldest = self.slots.iter().map(|slot| slot.load(Relaxed)).fold(VACANT, u64::min);
        self.round.fetch_add(1, Relaxed).saturating_sub(oldest)
    }

    fn track_call<T>(&self, call: impl FnOnce() -> T) -> T {
        let _pending = self.begin_call();
        call()
    }

    fn begin_call(&self) -> Option<PendingDiskCallGuard<'_>> {
        let round = self.round.load(Relaxed);
        let (before, from) = self.slots.split_at(PREFERRED_SLOT.with(|slot| *slot));
        let occupy =
            |slot: &&AtomicU64| slot.compare_exchange(VACANT, round, Relaxed, Relaxed).is_ok();
        from.iter().chain(before).find(occupy).map(PendingDiskCallGuard)
    }
}

/// A guard that counts a disk call as pending until that call returns or panics.
struct PendingDiskCallGuard<'a>(&'a AtomicU64);

impl Drop for PendingDiskCallGuard<'_> {
    fn drop(&mut self) {
        self.0.store(VACANT, Relaxed);
    }
}

/// Wraps a disk, a file or a mapping, and tracks its calls in [`DiskWriteStallTracker`] so that stalls are detected.
#[derive(Debug)]
pub struct StallTrackingDisk<T> {
    inner: T,
    pending: Arc<DiskWriteStallTracker>,
}

impl<T> StallTrackingDisk<T> {
    /// Wraps a disk or a file, so that its calls count in `pending`.
    pub fn new(inner: T, pending: &Arc<DiskWriteStallTracker>) -> Self {
        Self { inner, pending: Arc::clone(pending) }
    }
}

impl Disk for StallTrackingDisk<Arc<dyn Disk>> {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.pending.track_call(|| self.inner.create_dir_all(path))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.pending.track_call(|| self.inner.list(directory))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.pending.track_call(|| self.inner.open(path))?;
        Ok(Arc::new(StallTrackingDisk::new(file, &self.pending)))
    }

    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.pending.track_call(|| self.inner.create_new(path))?;
        Ok(Arc::new(StallTrackingDisk::new(file, &self.pending)))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.pending.track_call(|| self.inner.exists(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.pending.track_call(|| self.inner.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.pending.track_call(|| self.inner.remove(path))
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        self.pending.track_call(|| self.inner.sync_dir(directory))
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.pending.track_call(|| self.inner.free_bytes(path))
    }
}

impl DiskFile for StallTrackingDisk<Arc<dyn DiskFile>> {
    fn len(&self) -> io::Result<u64> {
        self.pending.track_call(|| self.inner.len())
    }

    fn read_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<()> {
        self.pending.track_call(|| self.inner.read_at(buffer, position_bytes))
    }

    fn read_cached_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<bool> {
        // This call blocks on file systems that cannot read from the page cache alone.
        self.pending.track_call(|| self.inner.read_cached_at(buffer, position_bytes))
    }

    fn read_direct_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<()> {
        self.pending.track_call(|| self.inner.read_direct_at(buffer, position_bytes))
    }

    fn write_at(&self, parts: &[&[u8]], position_bytes: u64) -> io::Result<()> {
        self.pending.track_call(|| self.inner.write_at(parts, position_bytes))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.pending.track_call(|| self.inner.sync_data())
    }

    fn drop_cache(&self) -> io::Result<()> {
        self.pending.track_call(|| self.inner.drop_cache())
    }

    fn release_cache(&self, range: Range<u64>) {
        self.pending.track_call(|| self.inner.release_cache(range));
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.pending.track_call(|| self.inner.set_len(len_bytes))
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        self.pending.track_call(|| self.inner.allocate(range))
    }

    fn occupied_bytes(&self) -> io::Result<u64> {
        self.pending.track_call(|| self.inner.occupied_bytes())
    }

    fn map(&self, len_bytes: usize) -> io::Result<Box<dyn Map>> {
        let map = self.pending.track_call(|| self.inner.map(len_bytes))?;
        Ok(Box::new(StallTrackingDisk::new(map, &self.pending)))
    }
}

impl Map for StallTrackingDisk<Box<dyn Map>> {
    fn len(&self) -> usize {
        self.inner.len()
    }

    fn load(&self, at: usize, target: &mut [u8]) {
        // A page fault reads from the disk.
        self.pending.track_call(|| self.inner.load(at, target));
    }

    fn store(&self, at: usize, source: &[u8]) {
        self.pending.track_call(|| self.inner.store(at, source));
    }

    fn sync(&self) -> io::Result<()> {
        self.pending.track_call(|| self.inner.sync())
    }

    fn rest(&self) -> io::Result<()> {
        self.inner.rest()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;

    #[test]
    fn a_long_series_of_quick_calls_does_not_age() {
        let pending = DiskWriteStallTracker::default();
        for _ in 0..2 * SLOTS {
            assert_eq!(pending.track_call(|| pending.next_round()), 0);
        }
    }

    #[test]
    fn a_sync_ages_until_it_returns_whatever_other_calls_do() {
        let disk = SimDisk::new();
        let pending = Arc::<DiskWriteStallTracker>::default();
        let inner: Arc<dyn Disk> = Arc::new(disk.clone());
        let watched = StallTrackingDisk::new(inner, &pending);
        watched.create_dir_all(Path::new("/data")).unwrap();
        let stalled = watched.create_new(Path::new("/data/stalled")).unwrap();
        let other = watched.create_new(Path::new("/data/other")).unwrap();
        assert_eq!([pending.next_round(), pending.next_round()], [0, 0]);

        let hold = disk.hold_syncs();
        let syncing = std::thread::spawn(move || stalled.sync_data());
        hold.wait_until_held();
        for age in 0..3 {
            other.write_at(&[b"x"], 0).unwrap();
            assert_eq!(pending.next_round(), age);
        }
        hold.release();
        syncing.join().unwrap().unwrap();
        assert_eq!(pending.next_round(), 0);
    }
}
