//! Stages the files of partitions that are being restored into a running cluster, until a replica starts on them.
//!
//! Each partition has a directory in `restoring/`. A file is named `NAME.part` while it is uploaded, and `NAME.upload`
//! once it is verified and synced. `seal` turns the files into a replica directory, and writes the hard state last.
//! The catalogue assigns the replica's id only after that. `adopt` then writes this id into the hard state and the
//! directory's marker file, and moves the directory into place.

use super::RestoreError;
use super::replica::{RestoredReplicaBuilder, write_vote};
use super::target::io_error_at;
use crate::log::cold::{ColdFile, ColdFileReader};
use crate::log::disk::Disk;
use crate::log::{LogError, SpaceAccount, stable};
use crate::raft::{HARD_STATE_FILE, HARD_STATE_MAGIC, HARD_STATE_VERSION, HardState};
use crate::replicas::files::{self, ReplicaIdentityFile};
use duramen_metadata::cluster::{Catalogue, Placement};
use duramen_model::{GroupId, NodeId, Offset, ReplicaId, Term, TopicId, TopicName};
use duramen_ops::data_dir::remove_empty;
use duramen_ops::settings::Settings;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

const DIRECTORY: &str = "restoring";
const PART: &str = ".part";
const UPLOAD: &str = ".upload";
/// The disk space that uploads leave free beyond the log's reserve, so that a restore fails before producers do.
const SPARE_BYTES: u64 = 48 << 20;

/// The backup files that restores have uploaded to this node. All methods block unless documented otherwise.
#[derive(Debug)]
pub(crate) struct RestoreStagingArea {
    disk: Arc<dyn Disk>,
    space: Arc<SpaceAccount>,
    root: PathBuf,
    free_bytes_min: u64,
    /// Held while files are created, renamed or removed.
    directory_lock: Mutex<()>,
    may_have_any: AtomicBool,
}

/// The locked upload directory of one partition.
pub(crate) struct LockedPartitionUploadDir<'u> {
    uploads: &'u RestoreStagingArea,
    group: GroupId,
    directory: PathBuf,
    _directory_guard: MutexGuard<'u, ()>,
}

/// An error that prevented an upload from being stored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UploadError {
    #[error("{0}")]
    Invalid(&'static str),
    #[error("the file must be sent again from its start: {0}")]
    ResendRequired(String),
    #[error(
        "the node's disk has {0} bytes free, and needs them for appends: free some space on it"
    )]
    DiskFull(u64),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Replica(#[from] RestoreError),
}

fn is_file_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.';
    name.len() < 100 && ColdFile::is_name(name) && name.bytes().all(is_plain)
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
    fn disk(&self) -> &dyn Disk {
        &*self.uploads.disk
    }

    fn path(&self, name: &str, ending: &str) -> PathBuf {
        self.directory.join(format!("{name}{ending}"))
    }

    fn is_sealed(&self) -> io::Result<bool> {
        self.disk().exists(&self.directory.join(HARD_STATE_FILE))
    }

    /// Appends bytes to a file that is being uploaded. A write at position 0 restarts the file's upload.
    pub fn write(&self, name: &str, position_bytes: u64, bytes: &[u8]) -> Result<(), UploadError> {
        let disk = self.disk();
        let path = self.path(name, PART);
        if !is_file_name(name) {
            return Err(UploadError::Invalid("that is not the name of a cold file"));
        }
        if self.is_sealed()? {
            return Err(UploadError::ResendRequired("the partition has all its files".into()));
        }
        disk.create_dir_all(&self.directory)?;
        let claim = self.uploads.space.claim_above(bytes.len() as u64, self.uploads.free_bytes_min);
        let _claim = claim.map_err(|error| match error {
            LogError::DiskFull { free_bytes, .. } => UploadError::DiskFull(free_bytes),
            other => UploadError::Io(io::Error::other(other)),
        })?;
        let file = if disk.exists(&path)? { disk.open(&path)? } else { disk.create_new(&path)? };
        if position_bytes == 0 {
            file.set_len(0)?;
        } else if file.len()? != position_bytes {
            return Err(UploadError::ResendRequired("an earlier part is missing".into()));
        }
        Ok(file.write_at(&[bytes], position_bytes)?)
    }

    /// Verifies and syncs a file whose parts have all arrived, and marks it as complete.
    pub fn complete(&self, name: &str) -> Result<(), UploadError> {
        let disk = self.disk();
        let path = self.path(name, PART);
        let checked =
            ColdFileReader::open(disk, &path, None).and_then(|it| it.verify().map(|()| it));
        let reader = checked.map_err(|error| UploadError::ResendRequired(error.to_string()))?;
        if reader.file().name() != name {
            return Err(UploadError::Invalid("the name is that of another file"));
        }
        if let Err(error) = disk.open(&path)?.sync_data() {
            // Force a new upload. Retrying the failed sync could report success although the data never reached the
            // disk.
            disk.remove(&path)?;
            return Err(error.into());
        }
        Ok(disk.rename(&path, &self.path(name, UPLOAD))?)
    }

    /// Turns the uploaded files in `names` into a replica directory that covers `offsets`. If some files have not been
    /// uploaded yet, returns their names instead.
    pub fn seal(
        &self,
        topic: &TopicName,
        names: &[String],
        offsets: Range<Offset>,
        term: Term,
    ) -> Result<Vec<String>, UploadError> {
        if self.is_sealed()? {
            // The directory is already sealed, but its term may be outdated. The partition's term rises if it was
            // restored on another node in the meantime, and that replica was lost.
            if let Some(vote) =
                read_hard_state(self.disk(), &self.directory)?.filter(|vote| vote.term < term)
            {
                write_vote(self.disk(), &self.directory, ReplicaId::FIRST, term, vote.commit)
                    .map_err(RestoreError::from)?;
            }
            // Sync again, because the node may have been killed before the earlier call synced the directory.
            return Ok(self.disk().sync_dir(&self.directory).map(|()| Vec::new())?);
        }
        if !names.iter().all(|name| is_file_name(name)) {
            return Err(UploadError::Invalid("that is not the name of a cold file"));
        }
        let present = self.reset_to_uploads(&names.iter().map(String::as_str).collect())?;
        let missing: Vec<_> = names.iter().filter(|it| !present.contains(*it)).cloned().collect();
        if !missing.is_empty() {
            return Ok(missing);
        }
        let described = |name: &String| {
            let reader = ColdFileReader::open(self.disk(), &self.path(name, UPLOAD), None);
            reader.map(|reader| *reader.file()).map_err(RestoreError::from)
        };
        let mut cold: Vec<ColdFile> = names.iter().map(described).collect::<Result<_, _>>()?;
        cold.retain(|file| file.end > offsets.start);
        let is_ordered = cold.is_sorted_by(|one, next| one.end <= next.base)
            && cold.last().is_none_or(|last| last.end <= offsets.end)
            && [offsets.start.0, offsets.end.0, i64::MAX as u64].is_sorted();
        if !is_ordered {
            return Err(UploadError::Invalid("the files do not fit the partition's offsets"));
        }
        self.write_replica(topic, &cold, offsets, term)?;
        Ok(Vec::new())
    }

    /// Rolls back an interrupted call of `seal`, and removes unwanted files. Returns the names of the files that are
    /// present.
    fn reset_to_uploads(&self, wanted: &BTreeSet<&str>) -> io::Result<BTreeSet<String>> {
        let disk = self.disk();
        let mut present = BTreeSet::new();
        for found in files::names(disk, &self.directory)? {
            let path = self.directory.join(&found);
            let name = found.trim_end_matches(UPLOAD);
            if !wanted.contains(name) {
                disk.remove(&path)?;
                continue;
            }
            if name == found {
                disk.rename(&path, &self.path(name, UPLOAD))?;
            }
            present.insert(name.to_owned());
        }
        Ok(present)
    }

    fn write_replica(
        &self,
        topic: &TopicName,
        cold: &[ColdFile],
        offsets: Range<Offset>,
        term: Term,
    ) -> Result<(), RestoreError> {
        let disk = Arc::clone(&self.uploads.disk);
        let replica = RestoredReplicaBuilder::without_id(
            disk,
            self.directory.clone(),
            self.group,
            topic,
            offsets.start,
        )?;
        replica.extend_offsets(offsets);
        for file in cold {
            let from = self.path(&file.name(), UPLOAD);
            let to = replica.path_of(file);
            self.disk().rename(&from, &to).map_err(io_error_at(&to))?;
            replica.add_to_list(file);
        }
        replica.finish(term, &[])
    }

    /// Moves the sealed directory to `target`, as the directory of replica `me`. This is idempotent. If there is no
    /// sealed directory, `target` is left without a marker file, like a replica that has lost its files.
    pub fn adopt(&self, me: ReplicaId, target: &Path) -> io::Result<()> {
        let disk = self.disk();
        let mark = ReplicaIdentityFile::new(self.group, me);
        let parent = target.parent().unwrap_or(target);
        if ReplicaIdentityFile::read(disk, target)? != Some(mark) {
            files::wipe(disk, target)?;
            remove_empty(target);
            let Some(vote) = read_hard_state(self.disk(), &self.directory)? else { return Ok(()) };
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
pub(crate) fn read_hard_state(disk: &dyn Disk, directory: &Path) -> io::Result<Option<HardState>> {
    let path = directory.join(HARD_STATE_FILE);
    match stable::read(disk, &path, HARD_STATE_MAGIC, HARD_STATE_VERSION) {
        Ok((version, bytes)) => Ok(HardState::decode(version, ReplicaId::FIRST, &bytes).ok()),
        Err(LogError::FileMissing { .. } | LogError::FileDamaged { .. }) => Ok(None),
        Err(error) => Err(io::Error::other(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::disk::RealDisk;
    use duramen_metadata::cluster::{Replica, ReplicaState};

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
        let group = GroupId::partition_of(TopicId(7), 0);
        let topic = TopicName::new("orders").unwrap();
        uploads.lock_partition(group).seal(&topic, &[], Offset(0)..Offset(0), Term(1_005)).unwrap();
        let id = ReplicaId::new(NodeId(2), 9);
        for (term, stays) in [(5, true), (1_005, false)] {
            let replicas = vec![Replica { id, state: ReplicaState::Member }];
            let placement =
                Placement { replicas, founders: vec![id], term: Term(term), start: Offset(0) };
            assert_eq!(uploads.is_needed("7-0", &placement, NodeId(1)).unwrap(), stays);
        }
    }

    #[test]
    fn a_partition_that_is_sealed_again_takes_a_raised_term() {
        let directory = tempfile::tempdir().unwrap();
        let settings = Settings { data_dir: directory.path().into(), ..Settings::default() };
        let uploads = uploads(&settings);
        let partition = uploads.lock_partition(GroupId::LOG);
        let topic = TopicName::new("orders").unwrap();
        for (asked, stored) in [(5, 5), (1_005, 1_005), (5, 1_005)] {
            partition.seal(&topic, &[], Offset(0)..Offset(0), Term(asked)).unwrap();
            let sealed = read_hard_state(&RealDisk, &partition.directory).unwrap().unwrap();
            assert_eq!(sealed.term, Term(stored));
        }
    }
}
