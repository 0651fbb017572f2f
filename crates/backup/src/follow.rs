//! Keeps a copy of one cluster's newest backup in a local store. The copy's manifest is written after its files, and
//! the previous backup is removed only after that. The newest local manifest therefore always describes a complete
//! backup.

use super::error::failed;
use super::layout::{DATA, DELETIONS_MAX, listed_names, manifest_key, names, open};
use super::run::COPIES_MAX;
use super::{BackupError, Manifest, ProgressReporter, load};
use duramen_metadata::cluster::PROTOCOL;
use duramen_model::escape::one_line;
use duramen_store::Store;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;

/// Maintains a local copy of the newest backup in a remote store.
#[derive(Debug)]
pub struct LatestBackupDownloader {
    local: Store,
    local_manifest: Option<Manifest>,
    /// The id of the cluster whose backups are downloaded, or `None` until one has been chosen.
    cluster_id: Option<String>,
    /// Backups that were skipped because they belong to other clusters or cannot be read.
    skipped_backups: BTreeSet<String>,
    other_clusters: BTreeSet<String>,
    /// The index of the next file to verify.
    next_file_to_verify: usize,
}

impl LatestBackupDownloader {
    /// Opens the local store, and resumes from the backup that it contains.
    ///
    /// # Errors
    /// Fails if the local manifest cannot be read.
    pub async fn open(local: Store) -> Result<Self, BackupError> {
        let local_manifest = match listed_names(&local).await?.last() {
            Some(name) => Some(open(&local, Some(name)).await?),
            None => None,
        };
        let cluster_id =
            local_manifest.as_ref().map(|local_manifest| local_manifest.cluster_id.clone());
        let (passed, other_clusters) = Default::default();
        Ok(Self {
            local,
            local_manifest,
            cluster_id,
            skipped_backups: passed,
            other_clusters,
            next_file_to_verify: 0,
        })
    }

    /// Returns the manifest of the complete backup in the local store, if there is one.
    pub fn local_manifest(&self) -> Option<&Manifest> {
        self.local_manifest.as_ref()
    }

    /// Restricts downloads to the cluster that `backup` belongs to. Without this call, the first backup that is copied
    /// determines the cluster.
    ///
    /// # Errors
    /// Fails if the local copy belongs to another cluster.
    pub fn choose(&mut self, backup: &Manifest) -> Result<(), BackupError> {
        let own = self.cluster_id.get_or_insert_with(|| backup.cluster_id.clone());
        if *own == backup.cluster_id {
            return Ok(());
        }
        Err(failed(format!(
            "the standby holds the cluster {own}, and {} belongs to another one: use an empty \
             directory",
            backup.name
        )))
    }

    /// Copies the newest backup, and returns whether it was a new one. `free_bytes` returns the free space on the local
    /// disk.
    ///
    /// # Errors
    /// [`BackupError`]. The local copy is unchanged, and the next call reuses the files that were already downloaded.
    pub async fn catch_up(
        &mut self,
        remote: &Store,
        free_bytes: &dyn Fn() -> u64,
        progress: &ProgressReporter,
    ) -> Result<bool, BackupError> {
        let Some(next) = self.newest(remote, progress).await? else { return Ok(false) };
        if next.snapshot().map_err(failed)?.protocol > PROTOCOL {
            return Err(BackupError::Newer { object: remote.name(&manifest_key(&next.name)) });
        }
        let present = self.keep_only(Some(&next)).await?;
        let missing: Vec<_> =
            next.files().filter(|(of, it)| !present.contains(&of.key(it))).collect();
        let needed_bytes = missing.iter().map(|it| it.1.bytes).sum();
        let free_bytes = free_bytes();
        if free_bytes < needed_bytes {
            return Err(BackupError::NoRoom { needed_bytes, free_bytes });
        }
        progress.set(0, needed_bytes);
        let local = &self.local;
        let copies = stream::iter(missing).map(|(of, file)| async move {
            local.put(&of.key(file), load(remote, of, file).await?).await?;
            progress.advance(file.bytes);
            Ok::<_, BackupError>(())
        });
        copies.buffer_unordered(COPIES_MAX).try_collect::<()>().await?;
        self.local.put(&manifest_key(&next.name), next.encode()).await?;
        self.cluster_id = Some(next.cluster_id.clone());
        self.local_manifest = Some(next);
        // If removing the previous backup's files fails, the next call retries the removal.
        if let Err(error) = self.keep_only(None).await {
            progress.add_warning(format!(
                "files of the earlier backup could not be removed yet: {error}"
            ));
        }
        Ok(true)
    }

    /// Verifies the next file of the local copy, and downloads it again if it is damaged or missing. Returns the
    /// problem that was repaired, if any.
    ///
    /// # Errors
    /// Fails if the file is damaged or missing and cannot be downloaded again. The next call retries the same file.
    pub async fn verify_next(
        &mut self,
        remote: &Store,
    ) -> Result<Option<BackupError>, BackupError> {
        let Some(local_manifest) = &self.local_manifest else { return Ok(None) };
        let place = self.next_file_to_verify % local_manifest.files().count().max(1);
        let Some((of, file)) = local_manifest.files().nth(place) else { return Ok(None) };
        let fault = load(&self.local, of, file).await.err();
        if fault.is_some() {
            self.local.put(&of.key(file), load(remote, of, file).await?).await?;
        }
        self.next_file_to_verify = place + 1;
        Ok(fault)
    }

    /// Returns the cluster's newest backup, if it is newer than the local copy.
    async fn newest(
        &mut self,
        remote: &Store,
        progress: &ProgressReporter,
    ) -> Result<Option<Manifest>, BackupError> {
        let mut names = names(remote).await?;
        if names.is_empty() {
            return Err(BackupError::NoBackup { place: remote.name("") });
        }
        self.skipped_backups.retain(|name| names.binary_search(name).is_ok());
        let local_manifest =
            self.local_manifest.as_ref().map(|local_manifest| &local_manifest.name);
        names.retain(|name| Some(name) > local_manifest && !self.skipped_backups.contains(name));
        for name in names.into_iter().rev() {
            match open(remote, Some(&name)).await {
                Ok(it) if self.cluster_id.as_ref().is_none_or(|own| *own == it.cluster_id) => {
                    return Ok(Some(it));
                }
                Ok(other) if self.other_clusters.insert(other.cluster_id.clone()) => {
                    let cluster = one_line(&other.cluster_id);
                    progress.add_warning(format!(
                        "the backups of the other cluster {cluster} are not followed"
                    ));
                }
                Ok(_) | Err(BackupError::Unknown { .. }) => {}
                Err(error @ BackupError::Damaged { .. }) => progress.add_warning(error.to_string()),
                Err(error) => return Err(error),
            }
            self.skipped_backups.insert(name);
        }
        Ok(None)
    }

    /// Removes everything that neither the local copy nor the next backup needs. Returns the keys of the remaining
    /// files.
    async fn keep_only(&self, next: Option<&Manifest>) -> Result<BTreeSet<String>, BackupError> {
        // Remove all manifests except the current one. This includes a newer manifest that was stored although its
        // write reported an error, since its files are about to be deleted.
        for name in listed_names(&self.local).await? {
            if self.local_manifest.as_ref().is_none_or(|local_manifest| local_manifest.name != name)
            {
                self.local.delete(&manifest_key(&name)).await?;
            }
        }
        let files = self.local_manifest.iter().chain(next).flat_map(Manifest::files);
        let needed: BTreeSet<_> = files.map(|(of, file)| of.key(file)).collect();
        let keys = self.local.list(DATA).await?.into_iter().map(|object| object.key);
        let (present, unused): (BTreeSet<_>, _) = keys.partition(|key| needed.contains(key));
        let deleting = stream::iter(&unused).map(|key| self.local.delete(key));
        deleting.buffer_unordered(DELETIONS_MAX).try_collect::<()>().await?;
        Ok(present)
    }
}
