//! The directory of a standby. Its folder `STANDBY` is a store with one backup, and keeps nodes out. Finishing restores
//! that backup beside the folder with links to its files, which takes no time to speak of, and no room.

#![allow(clippy::disallowed_methods, reason = "the edge that owns the new data directory")]

use super::from_backup::build;
use super::target::{LOCK, VERSION, at, check_entries, create_own, create_target};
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

/// Locked by the process that wants to finish. So the request ends with that process, however it ends.
const FINISH: &str = "FINISH";
/// How long that process waits for the follower to end: so many pauses.
const LOOKS_MAX: u32 = 1500;
const PAUSE: Duration = Duration::from_millis(20);

/// A standby's directory, locked.
#[derive(Debug)]
pub struct Standby {
    path: PathBuf,
    /// Holds its backup.
    pub store: Store,
    finish: File,
    _lock: File,
}

fn try_lock(file: &File) -> bool {
    flock(file, FlockOperation::NonBlockingLockExclusive).is_ok()
}

fn waits_for_lock(file: &File) -> bool {
    (0..LOOKS_MAX).any(|_| {
        try_lock(file) || {
            std::thread::sleep(PAUSE);
            false
        }
    })
}

impl Standby {
    /// Takes a directory that is missing, empty or a standby's, to follow backups there.
    ///
    /// # Errors
    /// [`RestoreError::NotEmpty`], [`RestoreError::InUse`], or it cannot be written.
    pub fn follow(path: &Path) -> Result<Self, RestoreError> {
        check_entries(path, true)?;
        let path = create_target(path)?;
        if !path.join(STANDBY).exists() {
            create_own(&path.join(STANDBY)).map_err(at(&path))?;
        }
        Self::locked(path, |_, lock| try_lock(lock))
    }

    /// Takes a standby's directory to finish it, and has its follower end.
    ///
    /// # Errors
    /// [`RestoreError::NoStandby`]; [`RestoreError::InUse`] if the follower does not end.
    pub fn stop_following(path: &Path) -> Result<Self, RestoreError> {
        let path = std::path::absolute(path).map_err(at(path))?;
        let own = path.join(STANDBY);
        let why = if path.join(VERSION).exists() {
            // A kill may have come before this.
            let _ = fs::remove_dir_all(own);
            "it is a node's directory already"
        } else if !own.is_dir() {
            "`duramen restore --follow` has not run there"
        } else if RealDisk.list(&own.join("backups")).map_or(true, |names| names.is_empty()) {
            "it has no whole backup yet"
        } else {
            return Self::locked(path, |finish, lock| {
                waits_for_lock(finish) && waits_for_lock(lock)
            });
        };
        Err(RestoreError::NoStandby { path, why })
    }

    fn locked(path: PathBuf, take: fn(&File, &File) -> bool) -> Result<Self, RestoreError> {
        let own = path.join(STANDBY);
        let open = |name| {
            let mut options = OpenOptions::new();
            options.write(true).create(true).truncate(false).open(own.join(name)).map_err(at(&own))
        };
        let (finish, lock) = (open(FINISH)?, open(LOCK)?);
        if !take(&finish, &lock) {
            return Err(RestoreError::InUse { path });
        }
        // It may have been finished meanwhile.
        check_entries(&path, true)?;
        let store =
            Store::open(&Location::parse(&own.to_string_lossy())?, &StoreOptions::default())?;
        Ok(Self { path, store, finish, _lock: lock })
    }

    /// For the follower: whether another process waits to finish.
    pub fn is_asked_to_end(&self) -> bool {
        let is_free = try_lock(&self.finish);
        let _ = flock(&self.finish, FlockOperation::Unlock);
        !is_free
    }

    /// The free space of its disk.
    pub fn free_bytes(&self) -> u64 {
        // If the file system does not answer, writes report why.
        RealDisk.free_bytes(&self.path).unwrap_or(u64::MAX)
    }

    /// Makes it the directory of a node, as [`super::restore`] does. `manifest`: the backup that it holds.
    ///
    /// # Errors
    /// [`RestoreError`]. It is still a standby then.
    pub fn finish(
        self,
        runtime: &Handle,
        manifest: Manifest,
        chosen: &[TopicName],
        on_progress: OnProgress<'_>,
    ) -> Result<Restored, RestoreError> {
        let own = self.path.join(STANDBY);
        let source = (&self.store, runtime, Some(&*own));
        let restored = build(source, manifest, chosen, &self.path, on_progress)?;
        fs::remove_dir_all(&own).map_err(at(&own))?;
        Ok(restored)
    }
}
