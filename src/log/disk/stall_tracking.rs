//! A disk that records which of its writes and syncs are pending, so that another thread can notice a stall.

use super::{Disk, DiskFile, Map};
use parking_lot::Mutex;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// Tracks the disk calls of the write path that have not returned yet, in order to detect a stalled disk.
///
/// A call's age is measured in *rounds*, the number of periodic stall checks since it began. Disk calls therefore need
/// not read a clock, and a pause of the whole process is not mistaken for a disk stall.
#[derive(Debug, Default)]
pub(crate) struct DiskWriteStallTracker(Mutex<PendingDiskCalls>);

#[derive(Debug, Default)]
struct PendingDiskCalls {
    current: u64,
    /// The round of stall checks in which each pending call began. Each thread has at most one pending call.
    start_rounds: Vec<u64>,
}

impl DiskWriteStallTracker {
    /// Begins the next round of stall checks. Returns how many whole rounds the oldest call has been pending for.
    pub(crate) fn next_round(&self) -> u64 {
        let mut rounds = self.0.lock();
        let age = rounds.start_rounds.iter().min().map_or(0, |oldest| rounds.current - oldest);
        rounds.current += 1;
        age
    }

    fn track_call<T>(&self, call: impl FnOnce() -> T) -> T {
        let _pending = PendingDiskCallGuard::begin(self);
        call()
    }
}

/// A guard that counts a disk write or sync as pending until that call returns or panics.
struct PendingDiskCallGuard<'a> {
    writes: &'a DiskWriteStallTracker,
    round: u64,
}

impl<'a> PendingDiskCallGuard<'a> {
    fn begin(writes: &'a DiskWriteStallTracker) -> Self {
        let mut rounds = writes.0.lock();
        let round = rounds.current;
        rounds.start_rounds.push(round);
        Self { writes, round }
    }
}

impl Drop for PendingDiskCallGuard<'_> {
    fn drop(&mut self) {
        let mut rounds = self.writes.0.lock();
        if let Some(index) = rounds.start_rounds.iter().position(|round| *round == self.round) {
            rounds.start_rounds.swap_remove(index);
        }
    }
}

/// Wraps a disk, a file or a mapping, and tracks its mutating calls in [`DiskWriteStallTracker`] so that stalls are detected.
#[derive(Debug)]
pub(crate) struct StallTrackingDisk<T> {
    inner: T,
    pending: Arc<DiskWriteStallTracker>,
}

impl<T> StallTrackingDisk<T> {
    pub(crate) fn new(inner: T, pending: &Arc<DiskWriteStallTracker>) -> Self {
        Self { inner, pending: Arc::clone(pending) }
    }
}

impl Disk for StallTrackingDisk<Arc<dyn Disk>> {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.pending.track_call(|| self.inner.create_dir_all(path))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.inner.list(directory)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(StallTrackingDisk::new(self.inner.open(path)?, &self.pending)))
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
        // This call writes nothing, but is tracked because an append may begin with it. On a stalled network file
        // system, it is then the first call to hang.
        self.pending.track_call(|| self.inner.free_bytes(path))
    }
}

impl DiskFile for StallTrackingDisk<Arc<dyn DiskFile>> {
    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn read_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<()> {
        self.inner.read_at(buffer, position_bytes)
    }

    fn read_cached_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<bool> {
        self.inner.read_cached_at(buffer, position_bytes)
    }

    fn read_direct_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<()> {
        self.inner.read_direct_at(buffer, position_bytes)
    }

    fn write_at(&self, parts: &[&[u8]], position_bytes: u64) -> io::Result<()> {
        self.pending.track_call(|| self.inner.write_at(parts, position_bytes))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.pending.track_call(|| self.inner.sync_data())
    }

    fn drop_cache(&self) -> io::Result<()> {
        self.inner.drop_cache()
    }

    fn release_cache(&self, range: Range<u64>) {
        self.inner.release_cache(range);
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.pending.track_call(|| self.inner.set_len(len_bytes))
    }

    fn allocate(&self, len_bytes: u64) -> io::Result<()> {
        self.pending.track_call(|| self.inner.allocate(len_bytes))
    }

    fn map(&self, len_bytes: usize) -> io::Result<Box<dyn Map>> {
        Ok(Box::new(StallTrackingDisk::new(self.inner.map(len_bytes)?, &self.pending)))
    }
}

impl Map for StallTrackingDisk<Box<dyn Map>> {
    fn len(&self) -> usize {
        self.inner.len()
    }

    fn load(&self, at: usize, target: &mut [u8]) {
        self.inner.load(at, target);
    }

    fn store(&self, at: usize, source: &[u8]) {
        self.inner.store(at, source);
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
    use crate::log::disk::SimDisk;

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
