//! Receives the files of a partition that is being restored into a running cluster.
//!
//! A file is named `NAME.part` while it is uploaded, and `NAME.upload` once it is verified and synced. `seal` turns the
//! files into a replica directory, and writes the hard state last. [`duramen_runtime::replicas::uploads`] holds the directory.

use super::RestoreError;
use super::replica::RestoredReplicaBuilder;
use super::target::io_error_at;
use duramen_log::LogError;
use duramen_log::cold::{ColdFile, ColdFileReader};
use duramen_log::disk::Disk;
use duramen_model::{Clock, GroupId, Offset, ReplicaId, SystemClock, Term, TopicName};
use duramen_raft::HARD_STATE_FILE;
use duramen_runtime::replicas::files;
use duramen_runtime::replicas::uploads::{
    LockedPartitionUploadDir, RestoreStagingArea, read_hard_state, write_vote,
};
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

const PART: &str = ".part";
const UPLOAD: &str = ".upload";

/// One partition's upload, which holds the lock on its directory. All methods block.
pub(crate) struct PartitionUpload<'u> {
    locked: LockedPartitionUploadDir<'u>,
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

impl<'u> PartitionUpload<'u> {
    pub fn lock(uploads: &'u RestoreStagingArea, group: GroupId) -> Self {
        Self { locked: uploads.lock_partition(group) }
    }

    fn disk(&self) -> &dyn Disk {
        &**self.locked.disk()
    }

    fn path(&self, name: &str, ending: &str) -> PathBuf {
        self.locked.directory.join(format!("{name}{ending}"))
    }

    fn is_sealed(&self) -> io::Result<bool> {
        self.disk().exists(&self.locked.directory.join(HARD_STATE_FILE))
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
        disk.create_dir_all(&self.locked.directory)?;
        let claim = self.locked.claim_space(bytes.len() as u64);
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

    /// Turns the uploaded files in `names` into a replica directory that covers `offsets`, and leaves the last `gap` of
    /// them unused. If some files have not been uploaded yet, returns their names instead.
    pub fn seal(
        &self,
        topic: &TopicName,
        names: &[String],
        offsets: Range<Offset>,
        gap: u64,
        term: Term,
    ) -> Result<Vec<String>, UploadError> {
        if self.is_sealed()? {
            // The directory is already sealed, but its term may be outdated. The partition's term rises if it was
            // restored on another node in the meantime, and that replica was lost.
            if let Some(vote) = read_hard_state(self.disk(), &self.locked.directory)?
                .filter(|vote| vote.term < term)
            {
                write_vote(
                    self.disk(),
                    &self.locked.directory,
                    ReplicaId::FIRST,
                    term,
                    vote.commit,
                )
                .map_err(RestoreError::from)?;
            }
            // Sync again, because the node may have been killed before the earlier call synced the directory.
            return Ok(self.disk().sync_dir(&self.locked.directory).map(|()| Vec::new())?);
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
        let restored_end = offsets.end.0.saturating_sub(gap);
        let is_ordered = cold.is_sorted_by(|one, next| one.end <= next.base)
            && cold.last().is_none_or(|last| last.end.0 <= restored_end)
            && [offsets.start.0, restored_end, offsets.end.0, i64::MAX as u64].is_sorted();
        if !is_ordered {
            return Err(UploadError::Invalid("the files do not fit the partition's offsets"));
        }
        self.write_replica(topic, &cold, offsets, gap, term)?;
        Ok(Vec::new())
    }

    /// Rolls back an interrupted call of `seal`, and removes unwanted files. Returns the names of the files that are
    /// present.
    fn reset_to_uploads(&self, wanted: &BTreeSet<&str>) -> io::Result<BTreeSet<String>> {
        let disk = self.disk();
        let mut present = BTreeSet::new();
        for found in files::names(disk, &self.locked.directory)? {
            let path = self.locked.directory.join(&found);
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
        gap: u64,
        term: Term,
    ) -> Result<(), RestoreError> {
        let disk = Arc::clone(self.locked.disk());
        let replica = RestoredReplicaBuilder::without_id(
            disk,
            self.locked.directory.clone(),
            self.locked.group,
            topic,
            offsets.start,
        )?;
        replica.extend_offsets(offsets.start..Offset(offsets.end.0.saturating_sub(gap)));
        for file in cold {
            let from = self.path(&file.name(), UPLOAD);
            let to = replica.path_of(file);
            self.disk().rename(&from, &to).map_err(io_error_at(&to))?;
            replica.add_to_list(file);
        }
        replica.skip_to(offsets.end, term, SystemClock::new().wall())?;
        replica.finish(term, &[])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_log::SpaceAccount;
    use duramen_log::disk::RealDisk;
    use duramen_ops::settings::Settings;

    #[test]
    fn a_partition_that_is_sealed_again_takes_a_raised_term() {
        let directory = tempfile::tempdir().unwrap();
        let settings = Settings { data_dir: directory.path().into(), ..Settings::default() };
        let space = SpaceAccount::new(Arc::new(RealDisk), &settings.data_dir, 0);
        let uploads = RestoreStagingArea::new(Arc::new(RealDisk), Arc::new(space), &settings);
        let partition = PartitionUpload::lock(&uploads, GroupId::LOG);
        let topic = TopicName::new("orders").unwrap();
        for (asked, stored) in [(5, 5), (1_005, 1_005), (5, 1_005)] {
            partition.seal(&topic, &[], Offset(0)..Offset(0), 0, Term(asked)).unwrap();
            let sealed = read_hard_state(&RealDisk, &partition.locked.directory).unwrap().unwrap();
            assert_eq!(sealed.term, Term(stored));
        }
    }
}
