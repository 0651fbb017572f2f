//! The marker file that records which replica a directory belongs to. If the marker file is missing, the replica's
//! stored Raft vote counts as lost too, so the replica must never vote again under the same id.

use duramen_log::disk::Disk;
use duramen_model::{GroupId, ReplicaId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// The subdirectory of the data directory that holds the catalogue's log.
pub const CONTROLLER: &str = "controller";
/// The subdirectory that holds the topics' logs, each in `TOPIC/NUMBER`.
pub const PARTITIONS: &str = "partitions";

const MARKER_FILE: &str = "replica";
const NEW_MARKER_FILE: &str = "replica.new";
/// The name that the marker file gets when its replica is removed from this node. The file stays under this name until
/// `replicas.json` has recorded the removal.
const DROPPED_MARKER_FILE: &str = "replica.dropped";
const MARKER_BYTES_MAX: u64 = 4096;

/// The content of a marker file, which names the replica that a directory belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaIdentityFile {
    /// The Raft group's id, as returned by [`GroupId::raw`].
    group: u64,
    replica: ReplicaId,
}

impl ReplicaIdentityFile {
    pub fn new(group: GroupId, replica: ReplicaId) -> Self {
        Self { group: group.raw(), replica }
    }

    /// Reads a directory's marker file, or returns `None` if it is missing or cannot be parsed. Blocks on disk I/O.
    pub fn read(disk: &dyn Disk, directory: &Path) -> io::Result<Option<Self>> {
        Self::read_file(disk, &directory.join(MARKER_FILE))
    }

    /// Returns whether `drop_files` has begun to remove this replica from the directory. Blocks on disk I/O.
    pub fn is_dropped(self, disk: &dyn Disk, directory: &Path) -> bool {
        Self::read_file(disk, &directory.join(DROPPED_MARKER_FILE))
            .is_ok_and(|mark| mark == Some(self))
    }

    /// Returns whether `from` exists and belongs to no other replica. Fails if a move from there to `to` would follow a
    /// symbolic link. Blocks on disk I/O.
    pub(super) fn may_move(
        self,
        disk: &dyn Disk,
        data_dir: &Path,
        from: &Path,
        to: &Path,
    ) -> io::Result<bool> {
        reject_symlinks(data_dir, from)?;
        reject_symlinks(data_dir, to)?;
        Ok(disk.exists(from)? && Self::read(disk, from)?.is_none_or(|mark| mark == self))
    }

    fn read_file(disk: &dyn Disk, path: &Path) -> io::Result<Option<Self>> {
        if !disk.exists(path)? {
            return Ok(None);
        }
        let file = disk.open(path)?;
        let mut bytes = vec![0; file.len()?.min(MARKER_BYTES_MAX) as usize];
        file.read_at(&mut bytes, 0)?;
        Ok(serde_json::from_slice(&bytes).ok())
    }

    /// Writes the marker file into a directory, creating the directory if it is missing. The write is atomic, and
    /// durable when this returns. Blocks on disk I/O.
    pub fn write(self, disk: &dyn Disk, directory: &Path) -> io::Result<()> {
        disk.create_dir_all(directory)?;
        let new = directory.join(NEW_MARKER_FILE);
        if disk.exists(&new)? {
            disk.remove(&new)?;
        }
        let file = disk.create_new(&new)?;
        let bytes = serde_json::to_vec(&self).expect("two numbers");
        file.write_at(&[&bytes], 0)?;
        file.sync_data()?;
        disk.rename(&new, &directory.join(MARKER_FILE))?;
        disk.sync_dir(directory)
    }
}

/// Fails if the path from the data directory to a replica's directory contains a symbolic link. Through such a link,
/// the node could read, write or delete files outside its data directory. Blocks on disk I/O.
pub(crate) fn reject_symlinks(data_dir: &Path, directory: &Path) -> io::Result<()> {
    let inside = directory.ancestors().take_while(|path| path.starts_with(data_dir));
    for path in inside.filter(|path| *path != data_dir) {
        match std::fs::symlink_metadata(path) {
            Ok(found) if found.is_symlink() => {
                return Err(io::Error::other(format!(
                    "{} is a symbolic link, and a node opens nothing outside of its data directory: \
                     move what it points to here, or mount it",
                    path.display()
                )));
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Makes moves of directories durable, each given as its source and target. The targets are synced first, so that a
/// power cut leaves the files in at least one place. Blocks on disk I/O.
pub(super) fn sync_moves<'p>(
    disk: &dyn Disk,
    moves: impl IntoIterator<Item = (&'p Path, &'p Path)>,
) -> io::Result<()> {
    let (sources, targets): (BTreeSet<_>, BTreeSet<_>) =
        moves.into_iter().map(|(from, to)| (from.parent(), to.parent())).unzip();
    for parent in targets.into_iter().chain(sources).flatten() {
        if disk.exists(parent)? {
            disk.sync_dir(parent)?;
        }
    }
    Ok(())
}

/// Returns the file names in a directory, or an empty list if the directory is missing.
pub fn names(disk: &dyn Disk, directory: &Path) -> io::Result<Vec<String>> {
    match disk.list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed,
    }
}

/// Like [`names`], but includes directories, which [`Disk::list`] omits.
pub(crate) fn entries(directory: &Path) -> io::Result<BTreeSet<String>> {
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        entries => entries?,
    };
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Durably creates an empty file, unless it exists. Blocks on disk I/O.
pub fn create_empty(disk: &dyn Disk, directory: &Path, name: &str) -> io::Result<()> {
    let path = directory.join(name);
    if !disk.exists(&path)? {
        disk.create_new(&path)?.sync_data()?;
    }
    disk.sync_dir(directory)
}

/// Removes the files of a replica that has left this node, except for its marker file. The marker file is renamed
/// first, so that startup can distinguish an interrupted removal from lost files. Blocks on disk I/O.
pub(crate) fn drop_files(disk: &dyn Disk, directory: &Path) -> io::Result<()> {
    let mut names = names(disk, directory)?;
    if names.iter().any(|name| name == MARKER_FILE) {
        disk.rename(&directory.join(MARKER_FILE), &directory.join(DROPPED_MARKER_FILE))?;
    }
    names.retain(|name| name != MARKER_FILE && name != DROPPED_MARKER_FILE);
    if names.is_empty() {
        return Ok(());
    }
    // Sync the directory even if an earlier attempt renamed the marker file, because the rename may not be durable yet.
    disk.sync_dir(directory)?;
    for name in names {
        disk.remove(&directory.join(name))?;
    }
    disk.sync_dir(directory)
}

/// Removes all files in `directory`, starting with the marker file. The directory must not belong to a replica that
/// `replicas.json` lists. Blocks on disk I/O.
pub(crate) fn wipe(disk: &dyn Disk, directory: &Path) -> io::Result<()> {
    let mut names = names(disk, directory)?;
    if names.is_empty() {
        return Ok(());
    }
    names.sort_by_key(|name| name != MARKER_FILE);
    if names[0] == MARKER_FILE {
        disk.remove(&directory.join(names.remove(0)))?;
        disk.sync_dir(directory)?;
    }
    for name in names {
        disk.remove(&directory.join(name))?;
    }
    disk.sync_dir(directory)
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_log::disk::SimDisk;
    use duramen_model::NodeId;

    #[test]
    fn a_mark_is_read_back_until_the_directory_is_wiped() {
        let disk = SimDisk::new();
        let directory = Path::new("/d/partitions/orders/0");
        assert_eq!(ReplicaIdentityFile::read(&disk, directory).unwrap(), None);
        let mark = ReplicaIdentityFile::new(GroupId::LOG, ReplicaId::new(NodeId(3), 9));
        for _ in 0..2 {
            mark.write(&disk, directory).unwrap();
            assert_eq!(ReplicaIdentityFile::read(&disk, directory).unwrap(), Some(mark));
        }
        disk.create_new(&directory.join("a.store")).unwrap();
        wipe(&disk, directory).unwrap();
        assert_eq!(ReplicaIdentityFile::read(&disk, directory).unwrap(), None);
        assert_eq!(names(&disk, directory).unwrap(), Vec::<String>::new());
        wipe(&disk, directory).unwrap();
    }
}
