//! Finds backups of other clusters under the same URL. A node that has lost its disk bootstraps a new cluster, whose
//! scheduled backups then become the newest ones in the store.

use super::{BackupError, Manifest, names, open};
use duramen_store::Store;
use futures_util::{StreamExt, stream};

/// The maximum number of manifests that are read concurrently.
const READS_MAX: usize = 8;

/// The newest backup of a cluster.
#[derive(Debug)]
#[allow(missing_docs, reason = "each is what the manifest has under the same name")]
pub struct LatestClusterBackup {
    pub cluster_id: String,
    pub name: String,
    pub taken_ms: i64,
    pub records: u64,
}

/// Loads the manifest of a cluster's newest backup.
///
/// # Errors
/// The cluster has no backup, a manifest that may be its newest cannot be read, or the store failed.
pub async fn open_newest_of(store: &Store, cluster_id: &str) -> Result<Manifest, BackupError> {
    for name in names(store).await?.iter().rev() {
        match open(store, Some(name)).await {
            Ok(manifest) if manifest.cluster_id == cluster_id => return Ok(manifest),
            Ok(_) | Err(BackupError::Unknown { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Err(BackupError::NoBackup { place: format!("{} of the cluster {cluster_id}", store.name("")) })
}

/// Returns the newest backup of each cluster other than that of `chosen`, newest first. If an error may have left the
/// list incomplete, that error is returned too.
pub async fn other_clusters(
    store: &Store,
    chosen: &Manifest,
) -> (Vec<LatestClusterBackup>, Option<BackupError>) {
    let mut others = Vec::<LatestClusterBackup>::new();
    let mut fault = None;
    let names = match names(store).await {
        Ok(names) => names,
        Err(error) => return (others, Some(error)),
    };
    let names = stream::iter(names.iter().rev().filter(|name| **name != chosen.name));
    let mut manifests = names.map(|name| open(store, Some(name))).buffered(READS_MAX);
    while let Some(opened) = manifests.next().await {
        match opened {
            Ok(manifest) => {
                let records = manifest.records();
                let Manifest { cluster_id, name, taken_ms, .. } = manifest;
                if cluster_id != chosen.cluster_id
                    && others.iter().all(|it| it.cluster_id != cluster_id)
                {
                    others.push(LatestClusterBackup { cluster_id, name, taken_ms, records });
                }
            }
            // The backup was deleted after it was listed.
            Err(BackupError::Unknown { .. }) => {}
            Err(error) if error.is_of_store() => return (others, Some(error)),
            Err(error) => fault = fault.or(Some(error)),
        }
    }
    (others, fault)
}
