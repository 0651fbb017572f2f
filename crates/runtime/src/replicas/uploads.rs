//! Holds the files of partitions that are being restored into a running cluster, until a replica starts on them.
//!
//! Each partition has a directory in `restoring/`, which `backup/restore/uploads.rs` fills and seals with a hard state.
//! The catalogue assigns the replica's id only after that. `adopt` then writes this id into the hard state and the
//! directory's marker file, and moves the directory into place.

use super::files::{self, ReplicaIdentityFile};
use duramen_log::disk::Disk;
use duramen_log::{LogError, SpaceAccount, SpaceClaim, stable};
use duramen_metadata::cluster::{Catalogue, Placement};
use duramen_model::{GroupId, NodeId, RaftIndex, ReplicaId, Term, TopicId};
use duramen_ops::data_dir::remove_empty;
use duramen_ops::settings::Settings;
use duramen_raft::{HARD_STATE_FILE, HARD_STATE_MAGIC, HARD_STATE_VERSION, HardState, Membership};
use parking_lot::{Mutex, MutexGuard};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

const DIRECTORY: &str = "restoring";
/// The disk space that uploads leave free beyond the log's reserve, so that a restore fails before producers do.
const SPARE_BYTES: u64 = 48 << 20;

/// The backup files that restores have uploaded to this node. All methods block unless documented otherwise.
#[derive(Debug)]
pub struct RestoreStagingArea {
    disk: Arc<dyn Disk>,
    space: Arc<SpaceAccount>,
    root: PathBuf,
    free_bytes_min: u64,
    /// Held while files are created, renamed or removed.
    directory_lock: Mutex<()>,
    may_have_any: AtomicBool,
}

/// The locked upload directory of one partition.
pub struct LockedPartitionUploadDir<'u> {
    uploads: &'u RestoreStagingArea,
    pub group: GroupId,
    pub directory: PathBuf,
    _directory_guard: MutexGuard<'u, ()>,
}

impl RestoreStagingArea {
    /// Creates the handle to the node's staging area for uploaded backup files. Does not block.
    pub fn new(disk: Arc<dyn Disk>, space: Arc<SpaceAccount>, settings: &Settings) -> Self {
        let root = settings.data_dir.join(DIRECTORY);
        let free_bytes_min = settings.log.reserve_free_bytes.bytes().saturating_add(SPARE_BYTES);
        Self {
            disk,
            space,
            root,
            free_bytes_min,
            directory_lock: Mutex::new(()),
            may_have_any: true.into(),
        }
    }

    /// Locks a partition's upload directory. Check in the catalogue that the restore is still running only after taking
    /// this lock. Otherwise a file could be written after `sweep` has removed the directory.
    pub fn lock_partition(&self, group: GroupId) -> LockedPartitionUploadDir<'_> {
        let (topic, partition) = group.partition().unwrap_or((TopicId(0), 0));
        self.lock_directory(group, self.root.join(format!("{}-{partition}", topic.0)))
    }

    /// Like `lock_partition`, for a replica that was built in another directory.
    pub fn lock_directory(
        &self,
        group: GroupId,
        directory: PathBuf,
    ) -> LockedPartitionUploadDir<'_> {
        let _directory_guard = self.directory_lock.lock();
        self.may_have_any.store(true, Relaxed);
        LockedPartitionUploadDir { uploads: self, group, directory, _directory_guard }
    }

    /// Returns whether there may be upload directories for `sweep` to remove. Does not block.
    pub fn may_have_any(&self) -> bool {
        self.may_have_any.load(Relaxed)
    }

    /// Removes the upload directories that are no longer needed, because the restore has ended or another node has
    /// restored the partition.
    pub fn sweep(&self, catalogue: &Catalogue, me: NodeId) -> io::Result<()> {
        let _directory_guard = self.directory_lock.lock();
        let mut is_any_kept = false;
        for name in files::entries(&self.root)? {
            let numbers =
                name.split_once('-').and_then(|(a, b)| a.parse().ok().zip(b.parse().ok()));
            let Some((topic, partition)): Option<(u32, usize)> = numbers else { continue };
            let hidden = catalogue.restoring().find(|(_, it, _)| it.id.0 == topic);
            let placement = hidden.and_then(|(_, it, _)| it.partitions.get(partition));
            let is_needed = match placement {
                Some(placement) => self.is_needed(&name, placement, me)?,
                None => false,
            };
            if is_needed || topic > catalogue.last_topic {
                is_any_kept = true;
                continue;
            }
            files::wipe(&*self.disk, &self.root.join(&name))?;
            remove_empty(&self.root.join(name));
        }
        self.may_have_any.store(is_any_kept, Relaxed);
        Ok(())
    }

    /// Returns whether a replica on this node may still start from the upload directory `name`.
    fn is_needed(&self, name: &str, placement: &Placement, me: NodeId) -> io::Result<bool> {
        if !placement.is_filled() || placement.founders.iter().any(|founder| founder.node() == me) {
            return Ok(true);
        }
        // A higher term shows that `placement` is outdated: the partition has lost its replicas since, and is being
        // restored again on this node.
        let sealed = read_hard_state(&*self.disk, &self.root.join(name))?;
        Ok(sealed.is_some_and(|sealed| sealed.term > placement.term))
    }
}

impl LockedPartitionUploadDir<'_> {
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.uploads.disk
    }

    pub fn claim_space(&self, bytes: u64) -> Result<SpaceClaim, LogError> {
        self.uploads.space.claim_above(bytes, self.uploads.free_bytes_min)
    }

    /// Moves the sealed directory to `target`, as the directory of replica `me`. This is idempotent. If there is no
    /// sealed directory, `target` is left without a marker file, like a replica that has lost its files.
    pub fn adopt(&self, me: ReplicaId, target: &Path) -> io::Result<()> {
        let disk = &*self.uploads.disk;
        let mark = ReplicaIdentityFile::new(self.group, me);
        let parent = target.parent().unwrap_or(target);
        if ReplicaIdentityFile::read(disk, target)? != Some(mark) {
            files::wipe(disk, target)?;
            remove_empty(target);
            let Some(vote) = read_hard_state(disk, &self.directory)? else { return Ok(()) };
            write_vote(disk, &self.directory, me, vote.term, vote.commit)
                .map_err(io::Error::other)?;
            mark.write(disk, &self.directory)?;
            disk.create_dir_all(parent)?;
            disk.rename(&self.directory, target)?;
        }
        disk.sync_dir(parent)?;
        // Also sync the directory that the replica was moved out of. Otherwise the old name could reappear after a
        // power cut, and `sweep` would delete the replica's files through it.
        let root = self.directory.parent().unwrap_or(&self.uploads.root);
        if disk.exists(root)? { disk.sync_dir(root) } else { Ok(()) }
    }
}

/// Reads the hard state in a directory, or returns `None` if it is missing or damaged.
pub fn read_hard_state(disk: &dyn Disk, directory: &Path) -> io::Result<Option<HardState>> {
    let path = directory.join(HARD_STATE_FILE);
    match stable::read(disk, &path, HARD_STATE_MAGIC, HARD_STATE_VERSION) {
        Ok((version, bytes)) => Ok(HardState::decode(version, ReplicaId::FIRST, &bytes).ok()),
        Err(LogError::FileMissing { .. } | LogError::FileDamaged { .. }) => Ok(None),
        Err(error) => Err(io::Error::other(error)),
    }
}

/// Writes the hard state of a Raft group's only voter.
pub fn write_vote(
    disk: &dyn Disk,
    directory: &Path,
    me: ReplicaId,
    term: Term,
    commit: RaftIndex,
) -> Result<(), LogError> {
    let vote = HardState { term, commit, ..HardState::bootstrap(Membership::lone(me)) };
    let path = directory.join(HARD_STATE_FILE);
    stable::write(disk, &path, HARD_STATE_MAGIC, HARD_STATE_VERSION, &vote.encode())
}

/// Gives a log that was written outside a Raft group, as by the library, the hard state of its only voter. Peers may
/// join while that log is still being recovered, and it would then count as one that has lost its vote.
pub(super) fn add_missing_vote(disk: &dyn Disk, directory: &Path, me: ReplicaId) -> io::Result<()> {
    let names = files::names(disk, directory)?;
    if names.is_empty() || names.iter().any(|name| name == HARD_STATE_FILE) {
        return Ok(());
    }
    write_vote(disk, directory, me, Term(0), RaftIndex(0)).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_log::disk::RealDisk;
    use duramen_metadata::cluster::{Replica, ReplicaState};
    use duramen_model::Offset;

    fn uploads(settings: &Settings) -> RestoreStagingArea {
        let space = SpaceAccount::new(Arc::new(RealDisk), &settings.data_dir, 0);
        RestoreStagingArea::new(Arc::new(RealDisk), Arc::new(space), settings)
    }

    #[test]
    fn uploads_stay_while_the_catalogue_is_older_than_their_topic() {
        let directory = tempfile::tempdir().unwrap();
        let settings = Settings { data_dir: directory.path().into(), ..Settings::default() };
        let uploads = uploads(&settings);
        let upload = uploads.root.join("7-0");
        RealDisk.create_dir_all(&upload).unwrap();
        RealDisk.create_new(&upload.join("file.upload")).unwrap();
        for (last_topic, stays) in [(6, true), (7, false)] {
            uploads.sweep(&Catalogue { last_topic, ..Catalogue::default() }, NodeId(1)).unwrap();
            assert_eq!(upload.join("file.upload").exists(), stays);
        }
    }

    #[test]
    fn a_sealed_upload_stays_while_the_catalogue_shows_an_earlier_attempt() {
        let directory = tempfile::tempdir().unwrap();
        let settings = Settings { data_dir: directory.path().into(), ..Settings::default() };
        let uploads = uploads(&settings);
        let upload = uploads.root.join("7-0");
        RealDisk.create_dir_all(&upload).unwrap();
        write_vote(&RealDisk, &upload, ReplicaId::FIRST, Term(1_005), RaftIndex(0)).unwrap();
        let id = ReplicaId::new(NodeId(2), 9);
        for (term, stays) in [(5, true), (1_005, false)] {
            let replicas = vec![Replica { id, state: ReplicaState::Member }];
            let placement =
                Placement { replicas, founders: vec![id], term: Term(term), start: Offset(0) };
            assert_eq!(uploads.is_needed("7-0", &placement, NodeId(1)).unwrap(), stays);
        }
    }
}
