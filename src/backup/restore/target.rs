//! The directory that is being built. All is written into a subdirectory, and then moved up, `VERSION` last. Nodes of
//! every release reject a directory that has other entries but no `VERSION`. The directory itself may be a mount point.

#![allow(clippy::disallowed_methods, reason = "the edge that owns the new data directory")]

use super::RestoreError;
use crate::log::disk::{Disk, RealDisk};
use crate::replicas::files::{CONTROLLER, PARTITIONS};
use crate::security::MARK;
use duramen_ops::data_dir::{DataDirError, STANDBY, UNFINISHED, sync_directory};
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

pub(super) const LOCK: &str = "LOCK";
pub(super) const VERSION: &str = "VERSION";
/// What is moved before `VERSION`. Only the mark of access control may be missing.
const PARTS: [&str; 6] = [PARTITIONS, CONTROLLER, MARK, "NODE", "replicas.json", "CLUSTER"];
/// Records and users' keys are for the node's user alone.
const OWN_MODE: u32 = 0o700;

/// A locked directory without data. Dropped before [`Target::publish`], it frees the space again.
#[derive(Debug)]
pub(super) struct Target {
    path: PathBuf,
    lock: File,
}

/// Checks that a directory is missing, empty, or holds only what an interrupted run has left. Changes nothing.
///
/// # Errors
/// [`RestoreError::NotEmpty`], or it cannot be read.
pub fn check_target(path: &Path) -> Result<(), RestoreError> {
    check_entries(path, false)
}

/// As [`check_target`]. A standby's directory also has its backup.
pub(super) fn check_entries(path: &Path, is_standby: bool) -> Result<(), RestoreError> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(at(path))?,
    };
    let was_begun = fs::symlink_metadata(path.join(UNFINISHED)).is_ok_and(|it| it.is_dir());
    for entry in entries {
        let name = entry.map_err(at(path))?.file_name().to_string_lossy().into_owned();
        let is_leftover = was_begun && (name == UNFINISHED || PARTS.contains(&&*name));
        if !(is_leftover || name == LOCK || name == "lost+found" || is_standby && name == STANDBY) {
            return Err(RestoreError::NotEmpty { path: path.to_owned(), example: name });
        }
    }
    Ok(())
}

impl Target {
    /// Creates the directory if it is missing, locks it, and removes what an interrupted run has left.
    pub fn begin(path: &Path, needed_bytes: u64, is_standby: bool) -> Result<Self, RestoreError> {
        check_entries(path, is_standby)?;
        let path = create_target(path)?;
        let mut options = OpenOptions::new();
        let lock = options.write(true).create(true).truncate(false).open(path.join(LOCK));
        let lock = lock.map_err(at(&path))?;
        if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Err(RestoreError::InUse { path });
        }
        // A node may have taken the directory before the lock.
        check_entries(&path, is_standby)?;
        let target = Self { path, lock };
        if !target.staging().exists() {
            create_own(&target.staging()).map_err(at(&target.path))?;
        }
        target.clear().map_err(at(&target.path))?;
        let free_bytes = RealDisk.free_bytes(&target.path).map_err(at(&target.path))?;
        if free_bytes < needed_bytes {
            let path = target.path.clone();
            return Err(RestoreError::NoRoom { path, needed_bytes, free_bytes });
        }
        Ok(target)
    }

    /// Where the data directory is built.
    pub fn staging(&self) -> PathBuf {
        self.path.join(UNFINISHED)
    }

    /// Moves the finished parts into place, durably.
    pub fn publish(self, after_step: &dyn Fn()) -> Result<(), RestoreError> {
        let staging = self.staging();
        for name in PARTS.into_iter().chain([VERSION]) {
            if name == MARK && !staging.join(name).try_exists().map_err(at(&staging))? {
                continue;
            }
            after_step();
            let moved = fs::rename(staging.join(name), self.path.join(name));
            moved.and_then(|()| sync_directory(&self.path)).map_err(at(&self.path))?;
        }
        // It holds only its own lock file, and nodes ignore it.
        let _ = fs::remove_dir_all(staging);
        Ok(())
    }

    /// Leaves the staging directory itself, which keeps nodes out.
    fn clear(&self) -> io::Result<()> {
        let staged = fs::read_dir(self.staging())?.map(|entry| entry.map(|entry| entry.path()));
        for path in staged.chain(PARTS.map(|name| Ok(self.path.join(name)))) {
            let path = path?;
            match fs::symlink_metadata(&path) {
                Ok(found) if found.is_dir() => fs::remove_dir_all(path)?,
                Ok(_) => fs::remove_file(path)?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        if matches!(self.path.join(VERSION).try_exists(), Ok(false)) {
            let _ = self.clear(); // else the next run does it
        }
        // Closing is not enough while another thread starts a child process.
        let _ = flock(&self.lock, FlockOperation::Unlock);
    }
}

/// Creates the directory if it is missing, and returns its absolute path.
pub(super) fn create_target(path: &Path) -> Result<PathBuf, RestoreError> {
    let path = std::path::absolute(path).map_err(at(path))?;
    if let Some(parent) = path.parent().filter(|_| !path.exists()) {
        RealDisk.create_dir_all(parent).map_err(at(parent))?;
        create_own(&path).map_err(at(&path))?;
    }
    Ok(path)
}

pub(super) fn create_own(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(OWN_MODE).create(path)?;
    path.parent().map_or(Ok(()), sync_directory)
}

pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> RestoreError + use<> {
    let path = path.to_owned();
    move |source| DataDirError::at(path.clone(), source).into()
}
