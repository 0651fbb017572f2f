//! Bounds the number of closed segments and cold files that a node keeps open.
//!
//! A file that the cache has closed is reopened by its name. Truncation, a reset or a new replica can give that name to
//! another file, so the cache wraps the node's disk, where it sees every removal.

mod file;
mod queue;

pub(crate) use file::CachedFile;
pub(crate) use queue::{FileSlot, OpenFileQueue};

use super::{Disk, DiskFile};
use duramen_hooks::knob;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, io};

/// Closed segments may use this fraction of the process's limit on open files, and cold files half as many.
const LIMIT_DIVISOR: usize = 8;
/// The maximum number of data and index files of closed segments that stay open. Each index is also mapped, and Linux
/// allows a process 65,530 mappings by default.
const SEGMENT_FILES_MAX: usize = 8192;
/// The maximum number of cold files that stay open. Each keeps its block table in memory, which takes 128 KiB for a
/// 256 MiB file.
const COLD_FILES_MAX: usize = 64;

/// Returns whether the process can spare a descriptor for one more cached file.
type DescriptorCheck = Arc<dyn Fn() -> bool + Send + Sync>;

/// A disk whose logs share one cache of open files.
pub struct FileCachingDisk {
    inner: Arc<dyn Disk>,
    segment_files: Arc<OpenFileQueue>,
    cold_files: Arc<OpenFileQueue>,
    /// For each existing segment file, the flag that is set when the file loses its name.
    removal_flags: Mutex<BTreeMap<PathBuf, Arc<AtomicBool>>>,
}

impl FileCachingDisk {
    /// Wraps `inner` for a process that may open `files_limit` files. The cache grows only while `may_grow` allows it.
    pub fn new(inner: Arc<dyn Disk>, files_limit: usize, may_grow: DescriptorCheck) -> Self {
        let share = files_limit / LIMIT_DIVISOR;
        let segment_files = knob!("log.open-segment-files", share.min(SEGMENT_FILES_MAX), [2, 6]);
        let cold_files = knob!("cold.open-files", (share / 2).min(COLD_FILES_MAX), [1, 3]);
        Self {
            inner,
            segment_files: Arc::new(OpenFileQueue::new(segment_files, Arc::clone(&may_grow))),
            cold_files: Arc::new(OpenFileQueue::new(cold_files, may_grow)),
            removal_flags: Mutex::default(),
        }
    }

    /// Wraps `inner` with a cache of only a few files, which suits a program that reads one file after another.
    pub fn minimal(inner: Arc<dyn Disk>) -> Self {
        Self::new(inner, usize::MAX, Arc::new(|| false))
    }

    fn removal_flag(&self, path: &Path) -> Arc<AtomicBool> {
        self.removal_flags.lock().entry(path.to_owned()).or_default().clone()
    }

    /// Prevents the files that are now at or below `path` from being reopened.
    fn mark_removed(&self, path: &Path) {
        let mut flags = self.removal_flags.lock();
        let mut removed = Vec::new();
        for (name, flag) in flags.range(path.to_owned()..) {
            if !name.starts_with(path) {
                break;
            }
            flag.store(true, Ordering::SeqCst);
            removed.push(name.clone());
        }
        for name in removed {
            flags.remove(&name);
        }
    }
}

/// Returns the queue that the cold files on `disk` share, or a new one if the disk has no cache.
pub(crate) fn cold_file_queue(disk: &dyn Disk) -> Arc<OpenFileQueue> {
    match disk.file_cache() {
        Some(cache) => Arc::clone(&cache.cold_files),
        None => Arc::new(OpenFileQueue::new(COLD_FILES_MAX, Arc::new(|| true))),
    }
}

impl fmt::Debug for FileCachingDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileCachingDisk").field("inner", &self.inner).finish_non_exhaustive()
    }
}

impl Disk for FileCachingDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir_all(path)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.inner.list(directory)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.inner.open(path)
    }

    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.inner.create_new(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.mark_removed(from);
        self.mark_removed(to);
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.mark_removed(path);
        self.inner.remove(path)
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        self.inner.sync_dir(directory)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.inner.free_bytes(path)
    }

    fn file_cache(&self) -> Option<&FileCachingDisk> {
        Some(self)
    }
}
