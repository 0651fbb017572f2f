//! The data directory of a *standby*, which keeps a local copy of the newest backup so that it can be restored quickly.
//!
//! The copy is in the `STANDBY` subdirectory, whose presence prevents nodes from starting. *Finishing* the standby
//! restores the backup into the data directory with hard links, which takes almost no time or space.

#![allow(clippy::disallowed_methods, reason = "the edge that owns the new data directory")]

use super::from_backup::build;
use super::target::{LOCK, check_entries, create_own, create_target, io_error_at};
use super::{OnProgress, RestoreError, Restored};
use crate::Manifest;
use duramen_log::disk::{Disk, RealDisk};
use duramen_ops::data_dir::{STANDBY, is_initialised};
use duramen_store::{Location, Store, StoreOptions};
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File, OpenOptions};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::runtime::Handle;

/// The lock file that tells `duramen restore --follow` to exit, so that another process can finish the restore. A lock
/// is used because it is released automatically if that other process dies.
const FINISH: &str = "FINISH";
/// The maximum number of polls while waiting for `duramen restore --follow` to exit.
const POLLS_MAX: u32 = 1500;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A locked data directory that holds a local copy of a backup, ready to be restored.
#[derive(Debug)]
pub struct Standby {
    path: PathBuf,
    /// The store that holds the standby's backup.
    pub store: Store,
    finish_request_file: File,
    _lock: File,
}

fn try_lock(file: &File) -> bool {
    flock(file, FlockOperation::NonBlockingLockExclusive).is_ok()
}

fn lock_with_retries(file: &File) -> bool {
    (0..POLLS_MAX).any(|_| {
        try_lock(file) || {
            std::thread::sleep(POLL_INTERVAL);
            false
        }
    })
}

impl Standby {
    /// Locks a directory for use as a standby. The directory must be missing, empty or already a standby.
    ///
    /// # Errors
    /// [`RestoreError::NotEmpty`], [`RestoreError::InUse`], or the directory cannot be written.
    pub fn follow(path: &Path) -> Result<Self, RestoreError> {
        check_entries(path, true)?;
        let path = create_target(path)?;
        if !path.join(STANDBY).exists() {
            create_own(&path.join(STANDBY)).map_err(io_error_at(&path))?;
        }
        Self::locked(path, |_, lock| try_lock(lock))
    }

    /// Makes the process that downloads backups into this standby exit, and locks the directory for the final restore.
    ///
    /// # Errors
    /// [`RestoreError::NoStandby`], or [`RestoreError::InUse`] if the follower does not exit.
    pub fn stop_following(path: &Path) -> Result<Self, RestoreError> {
        let path = std::path::absolute(path).map_err(io_error_at(path))?;
        let own = path.join(STANDBY);
        let reason = if is_initialised(&path) {
            // The restore is complete, but may have been killed before it removed the `STANDBY` subdirectory.
            let _ = fs::remove_dir_all(own);
            "it is a node's directory already"
        } else if !own.is_dir() {
            "`duramen restore --follow` has not run there"
        } else if RealDisk.list(&own.join("backups")).map_or(true, |names| names.is_empty()) {
            "it has no complete backup yet"
        } else {
            return Self::locked(path, |finish, lock| {
                lock_with_retries(finish) && lock_with_retries(lock)
            });
        };
        Err(RestoreError::NoStandby { path, why: reason })
    }

    fn locked(path: PathBuf, take: fn(&File, &File) -> bool) -> Result<Self, RestoreError> {
        let own = path.join(STANDBY);
        let open = |name| {
            let mut options = OpenOptions::new();
            options
                .write(true)
                .create(true)
                .truncate(false)
                .open(own.join(name))
                .map_err(io_error_at(&own))
        };
        let finish = open(FINISH)?;
        let lock = open(LOCK)?;
        if !take(&finish, &lock) {
            return Err(RestoreError::InUse { path });
        }
        // Check again under the lock, because another process may have completed the restore in the meantime.
        check_entries(&path, true)?;
        let store =
            Store::open(&Location::parse(&own.to_string_lossy())?, &StoreOptions::default())?;
        Ok(Self { path, store, finish_request_file: finish, _lock: lock })
    }

    /// Returns whether another process is waiting to restore from this standby, in which case the caller must exit.
    pub fn is_asked_to_end(&self) -> bool {
        let is_free = try_lock(&self.finish_request_file);
        let _ = flock(&self.finish_request_file, FlockOperation::Unlock);
        !is_free
    }

    /// Returns the free space on the standby's disk.
    pub fn free_bytes(&self) -> u64 {
        // Ignore errors from the file system here, because writes will report them.
        RealDisk.free_bytes(&self.path).unwrap_or(u64::MAX)
    }

    /// Turns the standby into a node's data directory, like [`super::restore`]. `manifest` is the backup that the
    /// standby holds.
    ///
    /// # Errors
    /// [`RestoreError`]. The directory then remains a standby.
    pub fn finish(
        self,
        runtime: &Handle,
        manifest: Manifest,
        scope: super::RestoreScope<'_>,
        on_progress: OnProgress<'_>,
    ) -> Result<Restored, RestoreError> {
        let own = self.path.join(STANDBY);
        let restored =
            build(&self.store, runtime, Some(&*own), manifest, scope, &self.path, on_progress)?;
        fs::remove_dir_all(&own).map_err(io_error_at(&own))?;
        Ok(restored)
    }
}
