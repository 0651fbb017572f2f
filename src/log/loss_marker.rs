//! The empty file that marks a replica's log as one that may lack entries which it has acknowledged.
//!
//! That is so at the durability levels below `fsync`, and after recovery has cut an unreadable end off the log. Without
//! the marker, a leader's proof of such a loss means that the disk was rolled back. Several restarts may pass before
//! the proof arrives, so the explanation has to be on disk. All functions here block.

use super::commit_log::{sync_failed, write_failed};
use super::disk::Disk;
use super::error::{LogError, is_full};
use std::path::Path;

const NAME: &str = "lossy";

/// Returns whether a log's directory has the marker.
pub fn exists(disk: &dyn Disk, directory: &Path) -> Result<bool, LogError> {
    let path = directory.join(NAME);
    disk.exists(&path).map_err(|source| write_failed("look-up", &path, source))
}

/// Creates the marker durably. It is skipped if the disk has no room even for an empty file, because a log has to open
/// before it can free space.
pub fn create(disk: &dyn Disk, directory: &Path) -> Result<(), LogError> {
    let path = directory.join(NAME);
    if !exists(disk, directory)? {
        match disk.create_new(&path) {
            Ok(_) => {}
            Err(error) if is_full(&error) => return Ok(()),
            Err(error) => return Err(write_failed("creation", &path, error)),
        }
    }
    // An existing marker may come from a process that was killed before this sync.
    disk.sync_dir(directory).map_err(|source| sync_failed(directory, source))
}

/// Removes the marker. If that fails, or a power cut undoes it, the removal is repeated after the next restart.
pub fn remove(disk: &dyn Disk, directory: &Path) {
    let _ = disk.remove(&directory.join(NAME));
}
