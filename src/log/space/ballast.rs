//! The ballast is a placeholder file that occupies disk space, which the node can reclaim when the disk is full. The
//! free-space reserve alone is not enough, because other programs do not respect it.
//!
//! The file shrinks in small steps, and only when a write needs the space. Otherwise a program that keeps filling the
//! disk would take all of that space.

use crate::LogError;
use crate::commit_log::write_failed;
use crate::disk::{Disk, DiskFile};
use crate::error::is_full;
use duramen_hooks::coverage_point;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::Chance;
use parking_lot::Mutex;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) const NAME: &str = "BALLAST";
/// The number of bytes by which the ballast file shrinks at a time.
pub(super) const STEP_BYTES: u64 = 512 << 10;
/// The size of the file's end that is allocated step by step. It limits the number of calls for a very large ballast.
const STEPWISE_BYTES_MAX: u64 = 256 << 20;

#[derive(Debug)]
pub(super) struct BallastFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    target_bytes: u64,
    /// The length of the file. It changes only while `resizing` is held.
    bytes: AtomicU64,
    resizing: Mutex<()>,
}

impl BallastFile {
    /// Reads the size of the ballast file. A file that is missing, unreadable or sparse counts as empty. Blocks.
    pub fn open(disk: Arc<dyn Disk>, directory: &Path, target_bytes: u64) -> Self {
        let path = directory.join(NAME);
        let bytes = match disk.exists(&path) {
            Ok(true) => disk.open(&path).and_then(|file| reclaimable_bytes(&*file)).unwrap_or(0),
            Ok(false) | Err(_) => 0,
        };
        Self { disk, path, target_bytes, bytes: AtomicU64::new(bytes), resizing: Mutex::new(()) }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Acquire)
    }

    pub fn is_whole(&self) -> bool {
        self.bytes() == self.target_bytes
    }

    pub fn missing_bytes(&self) -> u64 {
        self.target_bytes.saturating_sub(self.bytes())
    }

    /// Frees space for a write that found the disk full, by shrinking the ballast file one step but not below
    /// `kept_bytes`. Returns whether the write is worth retrying. Blocks on disk I/O.
    ///
    /// `before_bytes` is the ballast's size when the write began. If the file has shrunk since, it is left alone, so
    /// that concurrent failures free only one step.
    pub fn shrink(&self, before_bytes: u64, kept_bytes: u64) -> bool {
        let _resizing = self.resizing.lock();
        let bytes = self.bytes();
        if bytes < before_bytes {
            return true;
        }
        if bytes <= kept_bytes {
            return false;
        }
        let rest_bytes = bytes.saturating_sub(STEP_BYTES).max(kept_bytes);
        // Errors are ignored here, because the caller reports its own disk-full error.
        let Ok(file) = self.disk.open(&self.path) else { return false };
        if file.set_len(rest_bytes).is_err() {
            return false;
        }
        self.bytes.store(rest_bytes, Ordering::Release);
        coverage_point!("space.ballast-shrunk");
        // Sync, because some file systems reuse freed blocks only once the truncation is durable. An error is ignored,
        // since the caller's retry shows whether the space is available.
        let _ = file.sync_data();
        true
    }

    /// Resizes the ballast file to `target_bytes`, or removes the file if `target_bytes` is 0. Does nothing if the disk
    /// is full. Blocks on disk I/O.
    pub fn restore(&self) -> Result<(), LogError> {
        let _resizing = self.resizing.lock();
        match self.resize() {
            Ok(()) => self.bytes.store(self.target_bytes, Ordering::Release),
            Err(error) if is_full(&error) => {}
            Err(error) => return Err(write_failed("write", &self.path, error)),
        }
        Ok(())
    }

    fn resize(&self) -> io::Result<()> {
        let exists = self.disk.exists(&self.path)?;
        if self.target_bytes == 0 {
            return if exists { self.disk.remove(&self.path) } else { Ok(()) };
        }
        let file =
            if exists { self.disk.open(&self.path)? } else { self.disk.create_new(&self.path)? };
        if self.bytes() > self.target_bytes {
            return file.set_len(self.target_bytes);
        }
        // The old length is restored after a failure, because some of the blocks may have been allocated.
        self.grow(&*file).or_else(|error| file.set_len(self.bytes()).and(Err(error)))
    }

    fn grow(&self, file: &dyn DiskFile) -> io::Result<()> {
        // A sparse file is longer than what counts of it.
        file.set_len(self.bytes())?;
        // btrfs frees an extent only as a whole, so each step gets its own.
        let mut end = self.bytes().max(self.target_bytes.saturating_sub(STEPWISE_BYTES_MAX));
        while end < self.target_bytes {
            end = (end + STEP_BYTES).min(self.target_bytes);
            file.allocate(0..end)?;
        }
        fill_if_sparse(file, self.bytes()..self.target_bytes)?;
        file.sync_data()?;
        match self.path.parent() {
            Some(directory) if !is_injected(InjectedBug::DirectoryNotSynced) => {
                self.disk.sync_dir(directory)
            }
            _ => Ok(()),
        }
    }
}

/// Returns the file's length, or 0 if most of the file occupies no space.
fn reclaimable_bytes(file: &dyn DiskFile) -> io::Result<u64> {
    let len_bytes = file.len()?;
    Ok(if file.occupied_bytes()? < len_bytes / 2 { 0 } else { len_bytes })
}

/// Writes incompressible bytes to `range`, the end of the file, if allocating it took no space. On ZFS, `fallocate`
/// only checks that there is room.
pub(super) fn fill_if_sparse(file: &dyn DiskFile, range: Range<u64>) -> io::Result<()> {
    if file.occupied_bytes()? >= range.end {
        return Ok(());
    }
    let mut random = Chance::new(range.start);
    for start in range.clone().step_by(STEP_BYTES as usize) {
        let count = (range.end - start).min(STEP_BYTES) as usize;
        let words = std::iter::repeat_with(|| random.next_u64().to_le_bytes());
        let noise: Vec<u8> = words.flatten().take(count).collect();
        file.write_at(&[&noise], start)?;
    }
    Ok(())
}
