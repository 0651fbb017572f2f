//! The data directory of a standby. Its `STANDBY` subdirectory is a store that holds one backup, and prevents nodes
//! from starting there. Finishing restores that backup next to the subdirectory using hard links, which takes almost no
//! time or space.

#![allow(clippy::disallowed_methods, reason = "the edge that owns the new data directory")]

use super::from_backup::build;
use super::target::{LOCK, VERSION, check_entries, create_own, create_target, io_error_at};
use super::{OnProgress, RestoreError, Restored};
use crate::backup::Manifest;
use crate::log::disk::{Disk, RealDisk};
use duramen_model::TopicName;
use duramen_ops::data_dir::STANDBY;
use duramen_store::{Location, Store, StoreOptions};
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File, OpenOptions};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::runtime::Handle;

/// The file that a process locks to ask the standby's follower to exit, so that the restore can be finished. Because
/// the request is a lock, it disappears with that process, however the process exits.
const FINISH: &str = "FINISH";
/// The maximum number of times that the process that finishes a standby polls for the follower's exit.
const LOOKS_MAX: u32 = 1500;
const PAUSE: Duration = Duration::from_millis(20);

/// A standby's directory, locked.
#[derive(Debug)]
pub struct Standby {
    path: PathBuf,
    /// The store that holds the standby's backup.
    pub store: Store,
    finish: File,
    _lock: File,
}

fn try_lock(file: &File) -> bool {
    flock(file, FlockOperation::NonBlockingLockExclusive).is_ok()
}

fn lock_with_retries(file: &File) -> bool {
    (0..LOOKS_MAX).any(|_| {
        try_lock(file) || {
            std::thread::sleep(PAUSE);
            false
        }
    })
}

impl Standby {
    /// Claims a directory for following backups. It must be missing, empty or already a standby's.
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

    /// Claims a standby's directory in order to finish it, and makes its follower exit.
    ///
    /// # Errors
    /// [`RestoreError::NoStandby`], or [`RestoreError::InUse`] if the follower does not exit.
    pub fn stop_following(path: &Path) -> Result<Self, RestoreError> {
        let path = std::path::absolute(path).map_err(io_error_at(path))?;
        let own = path.join(STANDBY);
        let why = if path.join(VERSION).exists() {
            // An earlier run may have been killed before it removed this subdirectory.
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
        Err(RestoreError::NoStandby { path, why })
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
        // Check again, because the standby may have been finished in the meantime.
        check_entries(&path, true)?;
        let store =
            Store::open(&Location::parse(&own.to_string_lossy())?, &StoreOptions::default())?;
        Ok(Self { path, store, finish, _lock: lock })
    }

    /// Returns whether another process is waiting to finish the standby, in which case the follower must exit.
    pub fn is_asked_to_end(&self) -> bool {
        let is_free = try_lock(&self.finish);
        let _ = flock(&self.finish, FlockOperation::Unlock);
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
        chosen: &[TopicName],
        on_progress: OnProgress<'_>,
    ) -> Result<Restored, RestoreError> {
        let own = self.path.join(STANDBY);
        let restored =
            build(&self.store, runtime, Some(&*own), manifest, chosen, &self.path, on_progress)?;
        fs::remove_dir_all(&own).map_err(io_error_at(&own))?;
        Ok(restored)
    }
}
