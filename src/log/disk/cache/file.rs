//! A file of a segment, which the cache may close once the segment is no longer written.

use super::queue::{FileSlot, OpenFileQueue};
use crate::disk::{Disk, DiskFile};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A file that stays open until [`CachedFile::allow_closing`], or forever if its disk has no cache. `T` is the open
/// file, with anything that is built from it.
#[derive(Debug)]
pub(crate) struct CachedFile<T> {
    pub path: PathBuf,
    slot: Arc<FileSlot<T>>,
    cache: Option<CacheMembership>,
}

#[derive(Debug)]
struct CacheMembership {
    disk: Arc<dyn Disk>,
    queue: Arc<OpenFileQueue>,
    is_removed: Arc<AtomicBool>,
}

impl<T: Send + Sync + 'static> CachedFile<T> {
    pub fn new(disk: &dyn Disk, path: PathBuf, file: T) -> Self {
        let cache = disk.file_cache().map(|cache| CacheMembership {
            disk: Arc::clone(&cache.inner),
            queue: Arc::clone(&cache.segment_files),
            is_removed: cache.removal_flag(&path),
        });
        Self { path, slot: FileSlot::new(Some(file)), cache }
    }

    /// Hands the file over to the cache. Must be called at most once, and blocks.
    pub fn allow_closing(&self) {
        if let Some(cache) = &self.cache {
            cache.queue.push(&self.slot);
        }
    }

    /// Returns the file if it is open. Never blocks.
    pub fn get(&self) -> Option<Arc<T>> {
        self.slot.get()
    }

    /// Like [`CachedFile::get`], but does not count as a use of the file.
    pub fn peek(&self) -> Option<Arc<T>> {
        self.slot.peek()
    }

    /// Returns the file. If it is closed, reopens it and passes it through `prepare`, which blocks.
    ///
    /// # Errors
    /// [`io::ErrorKind::StaleNetworkFileHandle`] if the node has removed the file, and the errors of the disk.
    pub fn get_or_open(
        &self,
        prepare: impl FnOnce(&Path, Arc<dyn DiskFile>) -> io::Result<T>,
    ) -> io::Result<Arc<T>> {
        if let Some(file) = self.get() {
            return Ok(file);
        }
        let cache = self.cache.as_ref().expect("only a cache closes files");
        let opened = cache.disk.open(&self.path);
        // The flag is set before the name is removed. If it is still clear, the name has led to the original file.
        if cache.is_removed.load(Ordering::SeqCst) {
            let kind = io::ErrorKind::StaleNetworkFileHandle;
            return Err(io::Error::new(kind, "the segment was removed during the read"));
        }
        Ok(cache.queue.fill(&self.slot, prepare(&self.path, opened?)?))
    }
}
