//! Finds the base of an incremental backup: the cluster's newest backup, and the files that a later backup uploaded
//! before it failed.

use super::check::find_unusable_files;
use super::layout::{manifest_key, open};
use super::unfinished::{
    self, NewlyUploadedPartitionFiles, StoredPartitions, UnfinishedBackup, UploadCheckpointWriter,
    note_key,
};
use super::{BackupError, Manifest, Partition, ProgressReporter, ReadBack, index};
use duramen_hooks::coverage_point;
use duramen_store::Store;
use std::collections::BTreeSet;

/// The maximum number of recent backups that are examined to find one of the same cluster.
pub(super) const EARLIER_MAX: usize = 100;

pub(super) struct ReusableEarlierBackups {
    earlier: Option<Manifest>,
    pub failed: Option<UnfinishedBackup>,
}

impl ReusableEarlierBackups {
    /// Finds the backups whose files a new backup can reuse. `complete` lists the store's complete backups, oldest
    /// first. If `is_full` is set, only the files of a failed full backup are reused.
    pub async fn find(
        store: &Store,
        complete: &[String],
        cluster_id: &str,
        is_full: bool,
        progress: &ProgressReporter,
    ) -> Result<Self, BackupError> {
        let mut base = Self { earlier: None, failed: None };
        for name in complete.iter().rev().take(if is_full { 0 } else { EARLIER_MAX }) {
            match open(store, Some(name)).await {
                Ok(manifest) if manifest.cluster_id == cluster_id => {
                    base.earlier = Some(manifest);
                    break;
                }
                Ok(_) | Err(BackupError::Unknown { .. }) => {}
                Err(error) if error.is_of_store() => return Err(error),
                Err(error) => progress.add_warning(error.to_string()),
            }
        }
        let mut others = index::read(store).await?;
        others.extend(unfinished::list_notes(store).await?.into_keys());
        let since = base.earlier.as_ref().map(|earlier| &earlier.name);
        others.retain(|name| Some(name) > since && complete.binary_search(name).is_err());
        for name in others.iter().rev().take(EARLIER_MAX) {
            let read = UnfinishedBackup::read(store, name, |note| {
                note.cluster_id == cluster_id && (note.is_full || !is_full)
            });
            base.failed = read.await?;
            if base.failed.is_some() {
                break;
            }
        }
        Ok(base)
    }

    /// Returns the names of the backups that wrote the reusable files. The new backup's lease must protect these files
    /// from deletion.
    pub fn writers(&self) -> BTreeSet<&str> {
        let earlier = self.earlier.iter().flat_map(|it| &it.partitions);
        let all = earlier.chain(self.failed.iter().flat_map(|it| it.partitions.values()));
        all.flat_map(|it| &it.files).map(|file| file.backup.as_str()).collect()
    }

    /// Returns the partitions of earlier backups that the new backup can reuse, because no file is missing or found
    /// damaged. Those that a failed backup uploaded are also recorded in `notes`, the new backup's upload progress.
    /// The caller must hold the new backup's lease.
    pub async fn take_complete_partitions(
        &mut self,
        store: &Store,
        read_back: ReadBack,
        notes: &UploadCheckpointWriter,
        progress: &ProgressReporter,
    ) -> Result<StoredPartitions, BackupError> {
        // Guard against a concurrent deletion, which removes manifests and progress notes before it checks for leases.
        // If the base's manifest or notes still exist now, any deletion will see our lease and keep the files.
        let mut partitions: Vec<Partition> = Vec::new();
        if let Some(earlier) = self.earlier.take()
            && store.has(&manifest_key(&earlier.name)).await?
        {
            partitions = earlier.partitions;
        }
        let of_earlier = partitions.len();
        if let Some(failed) = &mut self.failed
            && store.has(&note_key(&failed.name, 0)).await?
        {
            progress.add_warning(format!(
                "the backup reuses the files that the unfinished backup {} stored",
                failed.name
            ));
            coverage_point!("backup.unfinished-backup-resumed");
            partitions.extend(std::mem::take(&mut failed.partitions).into_values());
        }
        let mut faults =
            find_unusable_files(store, &partitions, read_back).await?.into_iter().peekable();
        let mut stored = StoredPartitions::new();
        for (number, partition) in partitions.into_iter().enumerate() {
            if let Some((_, error)) = faults.next_if(|(of, _)| *of == number) {
                while faults.next_if(|(of, _)| *of == number).is_some() {}
                progress
                    .add_warning(format!("a partition is copied again in full, because {error}"));
                continue;
            }
            if number >= of_earlier {
                notes.add(NewlyUploadedPartitionFiles { kept: 0, partition: partition.clone() });
            }
            stored.insert((partition.topic, partition.partition), partition);
        }
        Ok(stored)
    }
}
