//! The disk as the log sees it: a trait, so that recovery can be tested against disks that lose or tear
//! writes, flip bits, fill up and stall. The real one is [`RealDisk`], the simulated one [`SimDisk`].
//!
//! Contract:
//! 1. What was written is durable only after `sync_data` of that file returned `Ok`.
//! 2. A created, renamed or removed name is durable only after `sync_dir` of its directory.
//! 3. After a failed `sync_data` the content of the file on disk is unknown. Callers never retry.
//! 4. A file is never shortened below what a live mapping of it may touch.
//!
//! One conformance suite, in `tests`, checks both implementations.

mod cache;
#[cfg(target_os = "linux")]
mod direct;
mod inodes;
mod page_cache;
mod patient;
mod real;
pub mod sim;
mod stall_tracking;
mod write_behind;

pub use cache::FileCachingDisk;
pub(crate) use cache::{CachedFile, FileSlot, OpenFileQueue, cold_file_queue};
pub use inodes::is_out_of_inodes;
pub use patient::PatientDisk;
pub use real::RealDisk;
#[cfg(test)]
pub(crate) use real::write_all;
pub use sim::SimDisk;
pub use stall_tracking::{DiskWriteStallTracker, StallTrackingDisk};

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// A file system. All methods block, so they must not be called from an actor's message handler.
pub trait Disk: Send + Sync + fmt::Debug + 'static {
    /// Durably creates a directory and its parents. Succeeds if the directory already exists.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Returns the sorted names of the files in a directory, excluding subdirectories.
    fn list(&self, directory: &Path) -> io::Result<Vec<String>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Creates a file that must not exist yet.
    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Returns whether `path` exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Renames within a file system, replacing the target.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file's name. Open handles and mappings stay usable.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes file creations, renames and removals in `directory` durable, if the file system supports that.
    fn sync_dir(&self, directory: &Path) -> io::Result<()>;
    /// Returns the bytes available to this process on the file system of `path`, or `u64::MAX` if that is unknown.
    /// A file system that has run out of inodes has 0 bytes available.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;
    /// Returns the cache of open files that the logs on this disk share. Without one, a log keeps all segments open.
    fn file_cache(&self) -> Option<&FileCachingDisk> {
        None
    }
}

/// An open file. Shared between one writer and many readers.
pub trait DiskFile: Send + Sync + fmt::Debug + 'static {
    /// The length of the file in bytes.
    fn len(&self) -> io::Result<u64>;
    /// True when the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Fills `buffer` with the bytes at `position_bytes`. Fails with `UnexpectedEof` if the file is too short.
    fn read_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<()>;
    /// Reads from the page cache only, and never waits for the device. Returns `Ok(false)` if the data is not cached or
    /// the file is too short. The caller should then call [`DiskFile::read_at`] on a thread that may block.
    fn read_cached_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<bool>;
    /// Like [`DiskFile::read_at`], but bypasses the page cache if the file system allows it. No other thread may use
    /// this handle during the call.
    fn read_direct_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<()> {
        self.read_at(buffer, position_bytes)
    }
    /// Writes all parts, one after another, from `position_bytes`, growing the file as needed.
    /// The implementation retries short and interrupted writes.
    fn write_at(&self, parts: &[&[u8]], position_bytes: u64) -> io::Result<()>;
    /// Makes all that was written durable (fdatasync).
    fn sync_data(&self) -> io::Result<()>;
    /// Drops the file's clean pages from the page cache, so that later reads show what the disk holds. After a failed
    /// sync, data that was readable from the cache may then turn out to be missing.
    fn drop_cache(&self) -> io::Result<()>;
    /// Hints that a range will not be read soon, so that its memory in the page cache can be reused. Changes no data.
    fn release_cache(&self, _range: Range<u64>) {}
    /// Shortens or lengthens the file.
    fn set_len(&self, len_bytes: u64) -> io::Result<()>;
    /// Allocates disk blocks for a range, and extends the file if it is shorter (`posix_fallocate`). On a copy-on-write
    /// file system, writing to those blocks may still run out of space.
    fn allocate(&self, range: Range<u64>) -> io::Result<()>;
    /// Returns the disk space that the file occupies. That is less than its length if it is sparse or compressed.
    fn occupied_bytes(&self) -> io::Result<u64> {
        self.len()
    }
    /// Maps the first `len_bytes` bytes into memory for reading and writing. The file must be at least that long.
    fn map(&self, len_bytes: usize) -> io::Result<Box<dyn Map>>;
}

/// A shared memory mapping of the beginning of a file, for one writer and many readers. An access outside the mapping
/// is a bug in the caller, and panics.
pub trait Map: Send + Sync + fmt::Debug + 'static {
    /// The mapped length in bytes.
    fn len(&self) -> usize;
    /// True when nothing is mapped.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// Fills `target` with the mapped bytes that start at byte position `at`.
    fn load(&self, at: usize, target: &mut [u8]);
    /// Copies `source` into the mapping at position `at`. Readers must not read that range until the writer has
    /// published it.
    ///
    /// On a full copy-on-write file system this call kills the process with SIGBUS, so the log writes with
    /// [`DiskFile::write_at`] instead.
    fn store(&self, at: usize, source: &[u8]);
    /// Makes the writes to the mapping durable (msync).
    fn sync(&self) -> io::Result<()>;
    /// Releases the mapping's pages from the process's memory. No written data is lost, and the next access loads the
    /// pages again.
    fn rest(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
