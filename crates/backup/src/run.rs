//! The steps that backups of duramen and of Kafka have in common: finding an earlier backup to build on, taking a
//! lease, and writing the manifest last.

use super::base::ReusableEarlierBackups;
use super::error::failed;
use super::layout::{manifest_key, names, new_name};
use super::lease::{BackupLease, CLEANUP_TIMEOUT, now_ms};
use super::unfinished::{self, StoredPartitions, UploadCheckpointWriter};
use super::{BackupError, Manifest, Partition, ProgressReporter, index};
use bytes::Bytes;
use duramen_api::pacing::ByteRateLimiter;
use duramen_store::{READ_BYTES_MAX, Store};
use std::sync::Arc;
use tokio::time::timeout;

/// The maximum number of partitions that are copied concurrently. Each holds up to two files in memory.
pub(super) const COPIES_MAX: usize = 4;

/// The options that backups of duramen and of Kafka have in common.
#[derive(Debug, Clone, Default)]
pub struct BackupRunOptions {
    /// The files whose contents the backup verifies.
    pub read_back: ReadBack,
    /// The series that the backup belongs to, or `None` for the unnamed series.
    pub series: Option<String>,
    /// Limits the rate at which records are read from the cluster.
    pub limiter: Arc<ByteRateLimiter>,
    /// Whether to fail if the store holds no backup, although the cluster remembers one at its URL.
    pub expects_earlier_backups: bool,
    /// Whether the backup may hold a record without one that was acknowledged before it, so that no producer waits.
    pub accepts_any_order: bool,
}

/// Selects the files of a backup that are read from the store to verify their contents.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ReadBack {
    /// The reused files that an earlier verification has marked as damaged.
    #[default]
    Marked,
    /// The marked files, and a random sample of the other reused files.
    Sample,
    /// The marked files, and the reused files whose daily turn comes within `seconds` from the Unix time `from`.
    InTurn {
        /// In seconds.
        from: u64,
        /// A day or more selects all reused files.
        seconds: u64,
    },
    /// All reused files.
    Reused,
    /// All files, including the new ones.
    All,
}

/// Describes where a backup is written. The tasks that copy its partitions all share this value.
#[derive(Clone, Copy)]
pub(super) struct BackupDestination<'a> {
    pub store: &'a Store,
    pub name: &'a str,
    pub progress: &'a ProgressReporter,
    pub notes: &'a Arc<UploadCheckpointWriter>,
    pub is_full: bool,
    pub options: &'a BackupRunOptions,
}

impl BackupDestination<'_> {
    pub fn manifest(
        self,
        cluster_id: String,
        taken_ms: i64,
        mut partitions: Vec<Partition>,
        catalogue: Bytes,
    ) -> Manifest {
        partitions.sort_unstable_by_key(|it| (it.topic, it.partition));
        let files = partitions.iter().flat_map(|partition| &partition.files);
        Manifest {
            name: self.name.into(),
            cluster_id,
            taken_ms,
            version: env!("CARGO_PKG_VERSION").into(),
            added_bytes: files.filter(|file| file.backup == self.name).map(|file| file.bytes).sum(),
            settings_access: None,
            retention_age_ms: None,
            series: self.options.series.clone(),
            selection: None,
            partitions,
            catalogue,
        }
    }
}

/// Runs a backup while holding a lease that protects its files from deletion. `copy` copies the records, and is given
/// the partitions that the store already has. `on_published` is called as soon as the manifest is stored.
pub(super) async fn run_with_lease<T>(
    store: &Store,
    cluster_id: &str,
    is_full: bool,
    options: &BackupRunOptions,
    progress: &ProgressReporter,
    copy: impl AsyncFnOnce(
        BackupDestination<'_>,
        StoredPartitions,
    ) -> Result<(Manifest, T), BackupError>,
    on_published: impl AsyncFnOnce(&Manifest, T),
) -> Result<Manifest, BackupError> {
    store.create().await?;
    let mut known = names(store).await?;
    // The name must also sort after the running backups, whose machines' clocks may be ahead of this one.
    let last_begun = index::read(store).await?.pop_last();
    let name = new_name(now_ms(), known.last().max(last_begun.as_ref()).map(String::as_str));
    let mut base =
        Box::pin(ReusableEarlierBackups::find(store, &known, cluster_id, is_full, progress))
            .await?;
    let lease = BackupLease::acquire(store, &name, base.writers()).await?;
    let notes = Arc::new(UploadCheckpointWriter::new(store, &name, cluster_id, is_full));
    let to = BackupDestination { store, name: &name, progress, notes: &notes, is_full, options };
    known.push(name.clone());
    let copying = async {
        index::update(store, &known, &[]).await?;
        let stored =
            base.take_complete_partitions(store, options.read_back, &notes, progress).await?;
        let copied = copy(to, stored).await?;
        // Add this backup to the index again, in case a concurrent update has overwritten its entry.
        index::update(store, std::slice::from_ref(&name), &[]).await?;
        lease.confirm().await?;
        Ok(copied)
    };
    let copied = lease.renew_during(Box::pin(copying)).await;
    let (manifest, source) = match copied {
        Ok(copied) => copied,
        Err(error) => {
            let _ = timeout(CLEANUP_TIMEOUT, notes.write(true)).await;
            lease.release().await;
            return Err(error);
        }
    };
    if let Err(error) = lease.renew_during(Box::pin(publish(store, &manifest))).await {
        // Keep the lease, because the write of the manifest may still take effect despite the error.
        let _ = timeout(CLEANUP_TIMEOUT, notes.write(true)).await;
        return Err(error);
    }
    on_published(&manifest, source).await;
    // Errors are ignored, because the next garbage collection removes leftover progress notes.
    let _ = timeout(CLEANUP_TIMEOUT, notes.remove()).await;
    if let Some(it) = base.failed {
        let _ = timeout(CLEANUP_TIMEOUT, unfinished::remove(store, &it.name, 0..it.notes)).await;
    }
    lease.release().await;
    Ok(manifest)
}

async fn publish(store: &Store, manifest: &Manifest) -> Result<(), BackupError> {
    let bytes = manifest.encode();
    Manifest::decode(&bytes)
        .map_err(|reason| failed(format!("the manifest is wrong: {reason:?}")))?;
    if bytes.len() as u64 > READ_BYTES_MAX {
        return Err(failed("the backup has too many files: its manifest could not be read again"));
    }
    Ok(store.put(&manifest_key(&manifest.name), bytes).await?)
}
