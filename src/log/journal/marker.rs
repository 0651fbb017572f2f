//! The empty file `NEEDS_JOURNAL`, which exists while the journal may hold the only copy of some entries. It reveals that
//! the journal was deleted as a whole. All functions here block.

use crate::LogError;
use crate::commit_log::write_failed;
use crate::disk::Disk;
use crate::journal::list::JournalFileList;
use std::path::Path;

const NAME: &str = "NEEDS_JOURNAL";

/// Creates the marker, unless it exists. It becomes durable with the next write of the list, which must exist already.
pub(super) fn create(disk: &dyn Disk, data_dir: &Path) -> Result<(), LogError> {
    let path = data_dir.join(NAME);
    let create = |exists| if exists { Ok(()) } else { disk.create_new(&path).map(drop) };
    disk.exists(&path).and_then(create).map_err(|source| write_failed("creation", &path, source))
}

/// Returns whether the directory has the marker.
pub fn exists(disk: &dyn Disk, data_dir: &Path) -> bool {
    disk.exists(&data_dir.join(NAME)).unwrap_or(false)
}

/// Removes the marker. If that fails, it stays until the journal is next empty.
pub fn remove(disk: &dyn Disk, data_dir: &Path) {
    let _ = disk.remove(&data_dir.join(NAME)).and_then(|()| disk.sync_dir(data_dir));
}

/// Checks that the journal was not deleted while logs needed it.
///
/// # Errors
/// [`LogError::FileDamaged`] if it was.
pub fn check(disk: &dyn Disk, data_dir: &Path) -> Result<(), LogError> {
    let list = JournalFileList::path(data_dir);
    let exists = |path: &Path| disk.exists(path).map_err(|it| write_failed("look-up", path, it));
    if !exists(&data_dir.join(NAME))? || exists(&list)? {
        return Ok(());
    }
    let reason = "it was deleted after an unclean stop, so the newest records may be missing";
    Err(LogError::FileDamaged { file: list.display().to_string(), reason: reason.into() })
}
