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
pub struct BackupFollower {
    local: Store,
    held: Option<Manifest>,
    /// The cluster to follow, once it has been chosen.
    cluster_id: Option<String>,
    /// Backups that were skipped because they belong to other clusters or cannot be read.
    passed: BTreeSet<String>,
    other_clusters: BTreeSet<String>,
    /// The index of the next file to verify.
    verified: usize,
}

impl BackupFollower {
    /// Opens the local store, and resumes from the backup that it contains.
    ///
    /// # Errors
    /// The local manifest cannot be read.
    pub async fn open(local: Store) -> Result<Self, BackupError> {
        let held = match listed_names(&local).await?.last() {
            Some(name) => Some(open(&local, Some(name)).await?),
            None => None,
        };
        let cluster_id = held.as_ref().map(|held| held.cluster_id.clone());
        let (passed, other_clusters) = Default::default();
        Ok(Self { local, held, cluster_id, passed, other_clusters, verified: 0 })
    }

    /// Returns the manifest of the complete backup in the local store, if there is one.
    pub fn local_manifest(&self) -> Option<&Manifest> {
        self.held.as_ref()
    }

    /// Follows the cluster that this backup belongs to. Without this call, the first backup that is copied determines
    /// the cluster.
    ///
    /// # Errors
    /// The local copy belongs to another cluster.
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
        meter: &ProgressReporter,
    ) -> Result<bool, BackupError> {
        let Some(next) = self.newest(remote, meter).await? else { return Ok(false) };
        if next.snapshot().map_err(failed)?.0.protocol > PROTOCOL {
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
        meter.set(0, needed_bytes);
        let local = &self.local;
        let copies = stream::iter(missing).map(|(of, file)| async move {
            local.put(&of.key(file), load(remote, of, file).await?).await?;
            meter.advance(file.bytes);
            Ok::<_, BackupError>(())
        });
        copies.buffer_unordered(COPIES_MAX).try_collect::<()>().await?;
        self.local.put(&manifest_key(&next.name), next.encode()).await?;
        self.cluster_id = Some(next.cluster_id.clone());
        self.held = Some(next);
        // If removing the previous backup's files fails, the next call retries the removal.
        if let Err(error) = self.keep_only(None).await {
            meter.add_warning(format!(
                "files of the earlier backup could not be removed yet: {error}"
            ));
        }
        Ok(true)
    }

    /// Verifies the next file of the local copy, and downloads it again if it is damaged or missing. Returns the
    /// problem that was repaired, if any.
    ///
    /// # Errors
    /// The file is bad and cannot be downloaded again. The next call retries the same file.
    pub async fn verify_next(
        &mut self,
        remote: &Store,
    ) -> Result<Option<BackupError>, BackupError> {
        let Some(held) = &self.held else { return Ok(None) };
        let place = self.verified % held.files().count().max(1);
        let Some((of, file)) = held.files().nth(place) else { return Ok(None) };
        let fault = load(&self.local, of, file).await.err();
        if fault.is_some() {
            self.local.put(&of.key(file), load(remote, of, file).await?).await?;
        }
        self.verified = place + 1;
        Ok(fault)
    }

    /// Returns the cluster's newest backup, if it is newer than the local copy.
    async fn newest(
        &mut self,
        remote: &Store,
        meter: &ProgressReporter,
    ) -> Result<Option<Manifest>, BackupError> {
        let mut names = names(remote).await?;
        if names.is_empty() {
            return Err(BackupError::NoBackup { place: remote.name("") });
        }
        self.passed.retain(|name| names.binary_search(name).is_ok());
        let held = self.held.as_ref().map(|held| &held.name);
        names.retain(|name| Some(name) > held && !self.passed.contains(name));
        for name in names.into_iter().rev() {
            match open(remote, Some(&name)).await {
                Ok(it) if self.cluster_id.as_ref().is_none_or(|own| *own == it.cluster_id) => {
                    return Ok(Some(it));
                }
                Ok(other) if self.other_clusters.insert(other.cluster_id.clone()) => {
                    let cluster = one_line(&other.cluster_id);
                    meter.add_warning(format!(
                        "the backups of the other cluster {cluster} are not followed"
                    ));
                }
                Ok(_) | Err(BackupError::Unknown { .. }) => {}
                Err(error @ BackupError::Damaged { .. }) => meter.add_warning(error.to_string()),
                Err(error) => return Err(error),
            }
            self.passed.insert(name);
        }
        Ok(None)
    }

    /// Removes everything that neither the local copy nor the next backup needs. Returns the keys of the remaining
    /// files.
    async fn keep_only(&self, next: Option<&Manifest>) -> Result<BTreeSet<String>, BackupError> {
        // Remove all manifests except the current one. This includes a newer manifest that was stored although its
        // write reported an error, since its files are about to be deleted.
        for name in listed_names(&self.local).await? {
            if self.held.as_ref().is_none_or(|held| held.name != name) {
                self.local.delete(&manifest_key(&name)).await?;
            }
        }
        let files = self.held.iter().chain(next).flat_map(Manifest::files);
        let needed: BTreeSet<_> = files.map(|(of, file)| of.key(file)).collect();
        let keys = self.local.list(DATA).await?.into_iter().map(|object| object.key);
        let (present, unused): (BTreeSet<_>, _) = keys.partition(|key| needed.contains(key));
        let deleting = stream::iter(&unused).map(|key| self.local.delete(key));
        deleting.buffer_unordered(DELETIONS_MAX).try_collect::<()>().await?;
        Ok(present)
    }
}
