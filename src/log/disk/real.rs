//! The `Disk` implementation for the real file system. On macOS it syncs with `F_FULLFSYNC` where that is supported,
//! because a plain `fsync` leaves the data in the drive's cache.

use super::write_behind::WriteBackTracker;
use super::{Disk, DiskFile, Map, inodes, page_cache};
use duramen_model::{offers_no_directory_sync, sync_all, sync_data};
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, OFlags};
use rustix::io::Errno;
use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

/// The maximum number of buffers that one `pwritev` accepts (`IOV_MAX`).
const PARTS_MAX: usize = 1024;
/// The number of zeros per write when space must be allocated by writing, because `fallocate` is unavailable.
const ZEROS_BYTES: usize = 64 * 1024;
/// The unit of `st_blocks`, regardless of the file system.
const STAT_BLOCK_BYTES: u64 = 512;

#[allow(clippy::cast_possible_wrap, reason = "a flag, in the type of the system call")]
const NO_LINKS: i32 = OFlags::NOFOLLOW.bits() as i32;

/// The `Disk` that uses the operating system's file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let sync_name = || self.sync_dir(parent.unwrap_or(Path::new(".")));
        if path.is_dir() {
            // If the directory is empty, an earlier process may have been killed between creating it and syncing its
            // parent, so sync now. A non-empty directory is durable, because files are added only after that sync.
            // A permission error on the parent is ignored, because it means that someone else created the directory.
            let is_empty = fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
            return match is_empty.then(sync_name) {
                Some(Err(error)) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
                _ => Ok(()),
            };
        }
        if let Some(parent) = parent {
            self.create_dir_all(parent)?;
        }
        match fs::create_dir(path) {
            Ok(()) => sync_name(),
            // Another thread or process has just created the directory, and may not have synced its parent yet.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {
                sync_name()
            }
            Err(error) => Err(error),
        }
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if !entry.file_type()?.is_dir() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    #[allow(clippy::disallowed_methods, reason = "the real disk is the edge to the file system")]
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        // Do not follow a symbolic link, or another file could be truncated and overwritten.
        let file = OpenOptions::new().read(true).write(true).custom_flags(NO_LINKS).open(path)?;
        Ok(Arc::new(RealFile::of(file)))
    }

    #[allow(clippy::disallowed_methods, reason = "the real disk is the edge to the file system")]
    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(path)?;
        Ok(Arc::new(RealFile::of(file)))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    #[allow(clippy::disallowed_methods, reason = "the real disk is the edge to the file system")]
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    #[allow(clippy::disallowed_methods, reason = "the real disk is the edge to the file system")]
    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    #[allow(clippy::disallowed_methods, reason = "the real disk is the edge to the file system")]
    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        match sync_all(&File::open(directory)?) {
            Err(error) if offers_no_directory_sync(&error) => Ok(()),
            outcome => outcome,
        }
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let status = rustix::fs::statvfs(path)?;
        if inodes::shows_shortage(&status, path) {
            return Ok(0);
        }
        // The file system reports no size, as an unlimited tmpfs or FUSE without `statfs` does. Only a failed write
        // shows that it is full.
        if status.f_blocks == 0 {
            return Ok(u64::MAX);
        }
        // `bavail`, not `bfree`: blocks reserved for root are not available to us.
        Ok(status.f_bavail.saturating_mul(status.f_frsize))
    }
}

#[derive(Debug)]
struct RealFile {
    file: File,
    write_back: Mutex<WriteBackTracker>,
}

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, position_bytes)
    }

    fn read_cached_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<bool> {
        match read_cached(buffer, position_bytes, |rest, position| {
            page_cache::read_cached(&self.file, rest, position)
        }) {
            // The kernel or file system (tmpfs, some FUSE and network file systems) does not support `RWF_NOWAIT`.
            // Fall back to an ordinary read, because reporting a cache miss every time would be slower.
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => match self.read_at(buffer, position_bytes) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
                outcome => outcome.map(|()| true),
            },
            outcome => Ok(outcome?),
        }
    }

    fn read_direct_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<()> {
        page_cache::read_direct(&self.file, buffer, position_bytes)
    }

    fn write_at(&self, parts: &[&[u8]], position_bytes: u64) -> io::Result<()> {
        write_all(parts, position_bytes, |parts, position| {
            Ok(rustix::io::pwritev(&self.file, parts, position)?)
        })?;
        let bytes: u64 = parts.iter().map(|part| part.len() as u64).sum();
        let step = self.write_back.lock().wrote(position_bytes..position_bytes + bytes);
        if let Some(step) = step {
            page_cache::write_back(&self.file, step);
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        *self.write_back.lock() = WriteBackTracker::default();
        sync_data(&self.file)
    }

    fn drop_cache(&self) -> io::Result<()> {
        page_cache::evict(&self.file)
    }

    fn release_cache(&self, range: Range<u64>) {
        page_cache::release(&self.file, range);
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.file.set_len(len_bytes)
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        if range.is_empty() {
            return Ok(()); // The kernel refuses an empty range.
        }
        // Outside Linux, `fallocate` would also truncate a file that extends beyond the range.
        if !cfg!(target_os = "linux") {
            return self.allocate_by_writing(range.end);
        }
        let len_bytes = range.end - range.start;
        loop {
            match rustix::fs::fallocate(&self.file, FallocateFlags::empty(), range.start, len_bytes)
            {
                Ok(()) => return Ok(()),
                Err(Errno::INTR) => {}
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => return self.allocate_by_writing(range.end),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn occupied_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.blocks().saturating_mul(STAT_BLOCK_BYTES))
    }

    fn map(&self, len_bytes: usize) -> io::Result<Box<dyn Map>> {
        // Reject a mapping that is longer than the file, because accessing a page past the file's end raises SIGBUS.
        if self.len()? < len_bytes as u64 {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "map is longer than the file"));
        }
        let map = memmap2::MmapOptions::new().len(len_bytes).map_raw(&self.file)?;
        Ok(Box::new(RealMemoryMap { map }))
    }
}

impl RealFile {
    fn of(file: File) -> Self {
        Self { file, write_back: Mutex::default() }
    }

    /// Writes zeros after the current end, as `posix_fallocate` does where blocks cannot be reserved (some network
    /// file systems).
    fn allocate_by_writing(&self, len_bytes: u64) -> io::Result<()> {
        let zeros = [0; ZEROS_BYTES];
        let mut end = self.len()?;
        while end < len_bytes {
            let count = (len_bytes - end).min(ZEROS_BYTES as u64);
            self.write_at(&[&zeros[..count as usize]], end)?;
            end += count;
        }
        Ok(())
    }
}

/// Fills `buffer` with calls of `read`, which may return fewer bytes than requested.
/// Returns `Ok(false)` if the caller must fall back to a blocking read.
fn read_cached(
    buffer: &mut [u8],
    position_bytes: u64,
    mut read: impl FnMut(&mut [u8], u64) -> Result<usize, Errno>,
) -> Result<bool, Errno> {
    let mut filled = 0;
    while filled < buffer.len() {
        match read(&mut buffer[filled..], position_bytes + filled as u64) {
            // Treat a read of 0 bytes as a cache miss, because Linux 5.9 and 5.10 also return 0 at a page that starts
            // a read-ahead (preadv2(2), BUGS). The caller's blocking read then detects a real end of file.
            Ok(0) | Err(Errno::AGAIN) => return Ok(false),
            Ok(count) => filled += count,
            Err(Errno::INTR) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

/// Writes all parts with calls of `write`, which may write fewer bytes than requested.
pub(crate) fn write_all(
    parts: &[&[u8]],
    mut position_bytes: u64,
    mut write: impl FnMut(&[IoSlice<'_>], u64) -> io::Result<usize>,
) -> io::Result<()> {
    for chunk in parts.chunks(PARTS_MAX) {
        let mut slices: Vec<IoSlice<'_>> = chunk.iter().map(|part| IoSlice::new(part)).collect();
        let mut rest = &mut slices[..];
        // Skip leading empty parts, because a write of 0 bytes would be mistaken for a full device.
        IoSlice::advance_slices(&mut rest, 0);
        while !rest.is_empty() {
            match write(rest, position_bytes) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    position_bytes += count as u64;
                    IoSlice::advance_slices(&mut rest, count);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

#[derive(Debug)]
struct RealMemoryMap {
    map: memmap2::MmapRaw,
}

impl RealMemoryMap {
    /// Returns the bytes `[at, at + count)`.
    ///
    /// They are atomics because one thread stores while others load. A reader of an unpublished range gets meaningless
    /// bytes, but no undefined behaviour.
    fn bytes(&self, at: usize, count: usize) -> &[AtomicU8] {
        let end = at.checked_add(count).expect("a range within memory");
        assert!(end <= self.map.len(), "[{at}, {end}) is outside the map of {}", self.map.len());
        // SAFETY: the range was checked to lie in the mapping, which is readable, writable and
        // lives as long as `self`. `AtomicU8` has the layout of `u8`. All access of this process
        // goes through these atomics; the mapping is never handed out in another form. The file
        // is not shortened below a live mapping (contract 4 of `Disk`), so no page of it is gone.
        unsafe { std::slice::from_raw_parts(self.map.as_ptr().add(at).cast::<AtomicU8>(), count) }
    }
}

impl Map for RealMemoryMap {
    fn len(&self) -> usize {
        self.map.len()
    }

    fn load(&self, at: usize, target: &mut [u8]) {
        let mapped = self.bytes(at, target.len());
        for (byte, mapped) in target.iter_mut().zip(mapped) {
            *byte = mapped.load(Ordering::Relaxed);
        }
    }

    fn store(&self, at: usize, source: &[u8]) {
        for (byte, mapped) in source.iter().zip(self.bytes(at, source.len())) {
            mapped.store(*byte, Ordering::Relaxed);
        }
    }

    fn sync(&self) -> io::Result<()> {
        self.map.flush()
    }

    fn rest(&self) -> io::Result<()> {
        // SAFETY: the mapping is shared and backed by a file. What was stored is in the page cache, and the
        // next access to the same address loads it from there, also a concurrent access by another thread.
        unsafe { self.map.unchecked_advise(memmap2::UncheckedAdvice::DontNeed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `write_all` against a fake device, and returns the result and the bytes written. The device's first writes
    /// return the results in `results`, and later writes succeed in full.
    fn write_to(parts: &[&[u8]], results: Vec<io::Result<usize>>) -> (io::Result<()>, Vec<u8>) {
        let mut device = Vec::new();
        let mut results = results.into_iter();
        let result = write_all(parts, 100, |slices, position| {
            assert_eq!(position, 100 + device.len() as u64, "goes on where it stopped");
            assert!(slices.len() <= PARTS_MAX);
            let all: Vec<u8> = slices.iter().flat_map(|slice| slice.to_vec()).collect();
            let count = results.next().unwrap_or(Ok(all.len()))?.min(all.len());
            device.extend_from_slice(&all[..count]);
            Ok(count)
        });
        (result, device)
    }

    #[test]
    fn a_short_write_goes_on_in_the_middle_of_a_part() {
        let (result, device) = write_to(&[b"abc", b"", b"defg", b"h"], vec![Ok(1), Ok(4), Ok(1)]);
        result.unwrap();
        assert_eq!(device, b"abcdefgh");
    }

    #[test]
    fn an_interrupted_write_is_tried_again_and_other_errors_are_returned() {
        let interrupted = || Err(io::ErrorKind::Interrupted.into());
        let (result, device) = write_to(&[b"abc"], vec![interrupted(), Ok(2), interrupted()]);
        result.unwrap();
        assert_eq!(device, b"abc");
        let full = Err(io::Error::from(Errno::NOSPC));
        let (result, device) = write_to(&[b"abc"], vec![Ok(2), full]);
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(device, b"ab");
    }

    #[test]
    fn a_cached_read_that_gives_nothing_is_left_to_the_read_that_may_wait() {
        let stored = b"a sound record";
        for given in [0, 5] {
            let mut buffer = [0; 14];
            let outcome = read_cached(&mut buffer, 0, |rest, position| {
                let count = if position < given { given as usize } else { 0 };
                rest[..count].copy_from_slice(&stored[..count]);
                Ok(count)
            });
            assert_eq!(outcome, Ok(false), "after {given} bytes");
        }
    }

    #[test]
    fn a_device_that_takes_nothing_ends_the_loop() {
        let (result, _) = write_to(&[b"abc"], vec![Ok(0)]);
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::WriteZero);
        let (result, _) = write_to(&[b"", b""], vec![Ok(0)]);
        result.expect("nothing to write is nothing to fail");
    }

    #[test]
    fn more_parts_than_one_call_takes_are_written_in_order() {
        let bytes: Vec<u8> = (0..3000u32).map(|n| n as u8).collect();
        let parts: Vec<&[u8]> = bytes.chunks(1).collect();
        let (result, device) = write_to(&parts, vec![Ok(1000), Ok(7)]);
        result.unwrap();
        assert_eq!(device, bytes);
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "only the system knows which pages are in memory")]
    fn a_map_at_rest_holds_what_was_stored_and_no_page() {
        let file = RealFile::of(tempfile::tempfile().unwrap());
        file.allocate(0..3 * 4096).unwrap();
        let map = memmap2::MmapOptions::new().len(3 * 4096).map_raw(&file.file).unwrap();
        let map = RealMemoryMap { map };
        let resident_kib = || {
            let from = format!("{:x}-", map.map.as_ptr() as usize);
            let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
            let lines = maps.lines().skip_while(|line| !line.starts_with(&from));
            let rss = lines.filter_map(|line| line.strip_prefix("Rss:")).next().unwrap();
            rss.trim().trim_end_matches(" kB").parse::<u64>().unwrap()
        };
        map.store(4090, b"kept by the file");
        assert!(resident_kib() > 0, "what was just written is in memory");
        map.rest().unwrap();
        assert_eq!(resident_kib(), 0);
        let mut found = [0; 16];
        map.load(4090, &mut found);
        assert_eq!(&found, b"kept by the file");
    }

    #[test]
    fn zeros_are_written_where_blocks_cannot_be_reserved() {
        let file = RealFile::of(tempfile::tempfile().unwrap());
        file.write_at(&[b"kept"], 0).unwrap();
        let len_bytes = 2 * ZEROS_BYTES as u64 + 5;
        file.allocate_by_writing(len_bytes).unwrap();
        assert_eq!(file.len().unwrap(), len_bytes);
        let mut head = [1; 6];
        file.read_at(&mut head, 0).unwrap();
        assert_eq!(&head, b"kept\0\0");
    }
}
