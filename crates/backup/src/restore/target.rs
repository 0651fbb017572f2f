//! The data directory that a restore builds. Everything is written into a staging subdirectory, because the directory
//! itself may be a mount point. The entries are then moved up, with `VERSION` last. No node can start on an incomplete
//! restore, because every release rejects a non-empty directory without `VERSION`.

#![allow(clippy::disallowed_methods, reason = "the edge that owns the new data directory")]

use super::RestoreError;
use duramen_log::disk::{Disk, RealDisk};
use duramen_ops::data_dir::{DataDirError, STANDBY, UNFINISHED, sync_directory};
use duramen_runtime::replicas::files::{CONTROLLER, PARTITIONS};
use duramen_runtime::security::ACCESS_MARKER_FILE;
use duramen_runtime::security::certificates::SAVED_CRL;
use rustix::fs::{Dir, FlockOperation, Mode, OFlags, flock, openat};
use rustix::process::geteuid;
use std::ffi::{CStr, CString};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, fchown};
use std::path::{Path, PathBuf};

pub(super) const LOCK: &str = "LOCK";
const VERSION: &str = "VERSION";
/// The files and directories that are moved out of staging before `VERSION`. All except the marker and the revocation
/// lists must exist.
const MOVED_ENTRIES: [&str; 7] =
    [PARTITIONS, CONTROLLER, ACCESS_MARKER_FILE, SAVED_CRL, "NODE", "replicas.json", "CLUSTER"];
/// The permissions of the restored data directory. Only its owner may access it, because it holds records and the
/// users' credentials.
const OWNER_ONLY_MODE: u32 = 0o700;

/// The locked directory into which a restore writes. Dropping this value before [`TargetDirectory::publish`] removes
/// everything that was written.
#[derive(Debug)]
pub(super) struct TargetDirectory {
    path: PathBuf,
    lock: File,
}

/// Checks that a directory is missing, empty, or holds only the leftovers of an interrupted restore. Changes nothing.
///
/// # Errors
/// [`RestoreError::NotEmpty`], or the directory cannot be read.
pub fn check_target(path: &Path) -> Result<(), RestoreError> {
    check_entries(path, false)
}

/// Checks a directory like [`check_target`], but lets a standby's directory contain its backup.
pub(super) fn check_entries(path: &Path, is_standby: bool) -> Result<(), RestoreError> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(io_error_at(path))?,
    };
    let was_begun = fs::symlink_metadata(path.join(UNFINISHED)).is_ok_and(|it| it.is_dir());
    for entry in entries {
        let name = entry.map_err(io_error_at(path))?.file_name().to_string_lossy().into_owned();
        let is_leftover = was_begun && (name == UNFINISHED || MOVED_ENTRIES.contains(&&*name));
        if !(is_leftover || name == LOCK || name == "lost+found" || is_standby && name == STANDBY) {
            return Err(RestoreError::NotEmpty { path: path.to_owned(), example: name });
        }
    }
    Ok(())
}

impl TargetDirectory {
    /// Creates the directory if it is missing, locks it, and removes the leftovers of an interrupted restore.
    pub fn begin(path: &Path, needed_bytes: u64, is_standby: bool) -> Result<Self, RestoreError> {
        check_entries(path, is_standby)?;
        let path = create_target(path)?;
        let mut options = OpenOptions::new();
        let lock = options.write(true).create(true).truncate(false).open(path.join(LOCK));
        let lock = lock.map_err(io_error_at(&path))?;
        if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Err(RestoreError::InUse { path });
        }
        // Check again, because a node may have claimed the directory before it was locked.
        check_entries(&path, is_standby)?;
        let target = Self { path, lock };
        if !target.staging().exists() {
            create_own(&target.staging()).map_err(io_error_at(&target.path))?;
        }
        target.clear().map_err(io_error_at(&target.path))?;
        let free_bytes = RealDisk.free_bytes(&target.path).map_err(io_error_at(&target.path))?;
        if free_bytes < needed_bytes {
            let path = target.path.clone();
            return Err(RestoreError::NoRoom { path, needed_bytes, free_bytes });
        }
        Ok(target)
    }

    /// Returns the staging directory, in which the data directory is built.
    pub fn staging(&self) -> PathBuf {
        self.path.join(UNFINISHED)
    }

    /// Durably moves the restored files from the staging directory into the data directory.
    pub fn publish(self, after_step: &dyn Fn()) -> Result<(), RestoreError> {
        self.inherit_owner().map_err(io_error_at(&self.path))?;
        let staging = self.staging();
        for name in MOVED_ENTRIES.into_iter().chain([VERSION]) {
            if [ACCESS_MARKER_FILE, SAVED_CRL].contains(&name)
                && !staging.join(name).try_exists().map_err(io_error_at(&staging))?
            {
                continue;
            }
            after_step();
            let moved = fs::rename(staging.join(name), self.path.join(name));
            moved.and_then(|()| sync_directory(&self.path)).map_err(io_error_at(&self.path))?;
        }
        // A failure to remove the staging directory is harmless. It holds only a lock file, and nodes ignore it.
        let _ = fs::remove_dir_all(staging);
        Ok(())
    }

    /// Gives the files that root has restored to the owner of the data directory, who will run the node.
    fn inherit_owner(&self) -> io::Result<()> {
        let directory = fs::metadata(&self.path)?;
        if geteuid().is_root() && directory.uid() != 0 {
            let parent = File::open(&self.path)?;
            for name in [LOCK, UNFINISHED] {
                change_owner(&parent, &CString::new(name)?, &directory)?;
            }
        }
        Ok(())
    }

    /// Removes everything that was written. The empty staging directory is kept, so that no node can start here.
    fn clear(&self) -> io::Result<()> {
        let staged = fs::read_dir(self.staging())?.map(|entry| entry.map(|entry| entry.path()));
        for path in staged.chain(MOVED_ENTRIES.map(|name| Ok(self.path.join(name)))) {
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

impl Drop for TargetDirectory {
    fn drop(&mut self) {
        if matches!(self.path.join(VERSION).try_exists(), Ok(false)) {
            let _ = self.clear(); // else the next run does it
        }
        // Unlock explicitly. Closing the file would not release the lock if a child process that another thread is
        // spawning has briefly inherited the descriptor.
        let _ = flock(&self.lock, FlockOperation::Unlock);
    }
}

/// Gives a tree the owner and group of `model`. It follows no link, because that owner could have planted one.
fn change_owner(parent: &File, name: &CStr, model: &fs::Metadata) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(openat(parent, name, flags, Mode::empty())?);
    if file.metadata()?.is_dir() {
        for entry in Dir::read_from(&file)? {
            let entry = entry?;
            if !matches!(entry.file_name().to_bytes(), b"." | b"..") {
                change_owner(&file, entry.file_name(), model)?;
            }
        }
    }
    match fchown(&file, Some(model.uid()), Some(model.gid())) {
        // A container's root may lack the capability. A node that cannot use the files explains that at its start.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        outcome => outcome,
    }
}

/// Creates the directory if it is missing, and returns its absolute path.
pub(super) fn create_target(path: &Path) -> Result<PathBuf, RestoreError> {
    let path = std::path::absolute(path).map_err(io_error_at(path))?;
    if let Some(parent) = path.parent()
        && !path.exists()
    {
        RealDisk.create_dir_all(parent).map_err(io_error_at(parent))?;
        create_own(&path).map_err(io_error_at(&path))?;
    }
    Ok(path)
}

pub(super) fn create_own(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(OWNER_ONLY_MODE).create(path)?;
    path.parent().map_or(Ok(()), sync_directory)
}

pub(super) fn io_error_at(path: &Path) -> impl Fn(io::Error) -> RestoreError + use<> {
    let path = path.to_owned();
    move |source| DataDirError::at(path.clone(), source).into()
}
