//! Deletes backups. The manifest is removed first, followed by the files that no complete or running backup needs. An
//! interrupted deletion therefore leaves only unused files, which the next deletion removes.
//!
//! An object store's listing may be incomplete, which would make needed files look unused. Two checks therefore precede
//! the removal of any file. First, if the index or an unused file refers to a backup that is not listed, that backup is
//! looked up by its key. Second, the listings must include probe objects that were written just before.

use super::check::{BackupDataFileListing, damage_mark_key};
use super::error::interrupted;
use super::layout::{
    DAMAGE_SUFFIX, DELETIONS_MAX, LEASES, MANIFESTS, is_name, listed_names, manifest_key, name_in,
    names, open, unknown_backup_error, writer_of,
};
use super::unfinished::{self, note_key};
use super::{BackupError, index};
use bytes::Bytes;
use duramen_guards::RetryPolicy;
use duramen_hooks::coverage_point;
use duramen_store::{Object, Store, StoreError};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum number of attempts to search for unused files.
const SEARCHES_MAX: u32 = 6;
/// The backoff between attempts to search for unused files.
const SEARCH_RETRIES: RetryPolicy =
    RetryPolicy::doubling(Duration::from_millis(100), Duration::from_secs(2));

/// The result of [`collect`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GarbageCollectionStats {
    /// The number of files that were removed.
    pub files: u64,
    /// The total size of the removed files.
    pub bytes: u64,
    /// The number of backups that are running or were killed recently. The files that they need are kept.
    pub running: u64,
}

/// Removes the manifests of these backups, even if they are damaged. [`collect`] then removes their files.
///
/// # Errors
/// One of the backups does not exist, in which case nothing was removed, or the store failed.
pub async fn delete(store: &Store, backups: &[String]) -> Result<(), BackupError> {
    let known = names(store).await?;
    for name in backups.iter().filter(|name| !known.contains(name)) {
        if !is_name(name) || !store.has(&manifest_key(name)).await? {
            return Err(unknown_backup_error(store, name));
        }
    }
    // Record all known backups in the index first, so that the remaining ones are found even if a listing omits them.
    index::update(store, &known, &[]).await?;
    for name in backups {
        store.delete(&manifest_key(name)).await?;
    }
    Ok(())
}

/// Removes the files that no backup needs. A running backup whose lease is older than `lease` counts as killed.
///
/// # Errors
/// Fails without removing a file if a manifest cannot be read or the listings stay incomplete. Also fails if a request
/// to the store fails.
pub async fn collect(
    store: &Store,
    lease: Duration,
) -> Result<GarbageCollectionStats, BackupError> {
    // List the files before the leases. A backup takes its lease before it writes, so this order finds the lease of
    // every running backup that wrote a listed file.
    let listing = BackupDataFileListing::of(store).await?;
    let mut searches = 0;
    let UnusedBackupFiles { unused, running, present, gone } = loop {
        let doubt = match search(store, &listing, lease).await {
            Ok(found) => break found,
            Err(UnusedFileScanError::Fatal(error)) => return Err(error),
            Err(UnusedFileScanError::MissingFromListing(key)) => {
                StoreError::unlisted(store.name(&key)).into()
            }
            Err(UnusedFileScanError::BackupsChanged) => interrupted(
                "no unused file was removed: the store's listings are incomplete, or backups are \
                 being created or deleted continuously",
            ),
        };
        searches += 1;
        if searches == SEARCHES_MAX {
            return Err(doubt);
        }
        tokio::time::sleep(SEARCH_RETRIES.pause(searches - 1, 0.0)).await;
    };
    index::update(store, &present, &gone).await?;
    coverage_point!("backup.collecting-files", !unused.is_empty());
    let deleting = stream::iter(&unused).map(|object| store.delete(&object.key));
    deleting.buffer_unordered(DELETIONS_MAX).try_collect::<()>().await?;
    let bytes = unused.iter().map(|object| object.bytes).sum();
    Ok(GarbageCollectionStats { files: unused.len() as u64, bytes, running })
}

struct UnusedBackupFiles<'l> {
    unused: Vec<&'l Object>,
    running: u64,
    /// The names of the backups that are complete or running.
    present: Vec<String>,
    /// The names of the backups that no longer exist, although some of their data files may remain.
    gone: Vec<String>,
}

/// The reason why a search for unused backup files failed.
enum UnusedFileScanError {
    /// Backups were created or deleted during the search.
    BackupsChanged,
    /// The object with this key exists, but the object store omitted it from a listing.
    MissingFromListing(String),
    Fatal(BackupError),
}

impl<E: Into<BackupError>> From<E> for UnusedFileScanError {
    fn from(error: E) -> Self {
        Self::Fatal(error.into())
    }
}

async fn search<'l>(
    store: &Store,
    listing: &'l BackupDataFileListing,
    lease: Duration,
) -> Result<UnusedBackupFiles<'l>, UnusedFileScanError> {
    let backups = listed_names(store).await?;
    let progress_notes = unfinished::list_notes(store).await?;
    let RunningAndLeasedBackups { running, leased } = leases(store, &backups, lease).await?;
    // List again to detect backups that ended during the search, which leave a manifest or progress notes. A backup
    // that starts later is safe, because it can only build on the backups that were listed.
    if listed_names(store).await? != backups
        || !unfinished::list_notes(store).await?.keys().eq(progress_notes.keys())
    {
        return Err(UnusedFileScanError::BackupsChanged);
    }
    let failed: Vec<_> =
        progress_notes.into_iter().filter(|(name, _)| !running.contains(name)).collect();
    if !failed.is_empty() {
        for (name, numbers) in failed {
            // All expired leases have been removed by now. If this backup still has a lease, the object store
            // must have omitted it from the listing.
            let lease_key = format!("{LEASES}/{name}");
            if store.has(&lease_key).await? {
                return Err(UnusedFileScanError::MissingFromListing(lease_key));
            }
            unfinished::remove(store, &name, numbers.into_iter()).await?;
            coverage_point!("backup.unfinished-backup-removed");
        }
        // A new backup may have started to build on the failed backups, so search again.
        return Err(UnusedFileScanError::BackupsChanged);
    }
    let is_needed = mark_needed_files(store, &backups, listing)
        .await?
        .ok_or(UnusedFileScanError::BackupsChanged)?;
    let mut unused = Vec::new();
    let mut gone = index::read(store).await?;
    for (object, _) in listing.0.iter().zip(is_needed).filter(|(_, is_needed)| !is_needed) {
        let file_key = object.key.strip_suffix(DAMAGE_SUFFIX).unwrap_or(&object.key);
        if let Some(writer) = writer_of(file_key).filter(|writer| !leased.contains(*writer)) {
            unused.push(object);
            gone.insert(writer.to_owned());
        }
    }
    gone.retain(|name| backups.binary_search(name).is_err() && !running.contains(name));
    for name in &gone {
        // Check the lease first, because a running backup removes its lease last.
        for key in [format!("{LEASES}/{name}"), manifest_key(name), note_key(name, 0)] {
            if store.has(&key).await? {
                return Err(UnusedFileScanError::MissingFromListing(key));
            }
        }
    }
    // Before any file is deleted, check with a probe object that the listing of manifests is complete. The index of
    // backups is not enough, because it may lack backups made by older versions.
    if !unused.is_empty() {
        let (listed, _) = list_with_probe(store, MANIFESTS, "probe").await?;
        if !listed
            .iter()
            .filter_map(|it| name_in(&it.key, MANIFESTS))
            .eq(backups.iter().map(String::as_str))
        {
            return Err(UnusedFileScanError::BackupsChanged);
        }
    }
    let count = running.len() as u64;
    let present = backups.into_iter().chain(running).collect();
    Ok(UnusedBackupFiles { unused, running: count, present, gone: gone.into_iter().collect() })
}

/// Lists `prefix`, and verifies that the listing includes a newly written probe object that sorts after all backups.
/// Returns the listing and the store's current time.
async fn list_with_probe(
    store: &Store,
    prefix: &str,
    name: &str,
) -> Result<(Vec<Object>, i64), UnusedFileScanError> {
    let key = format!("{prefix}/{name}");
    store.put(&key, Bytes::new()).await?;
    let listed = store.list(prefix).await?;
    store.delete(&key).await?;
    match listed.iter().find(|object| object.key == key).map(|object| object.modified_ms) {
        Some(now_ms) => Ok((listed, now_ms)),
        None => Err(UnusedFileScanError::MissingFromListing(key)),
    }
}

/// Returns, for each listed file, whether one of `backups` needs it. Returns `None` if one of these backups has just
/// been deleted. The search must then be repeated, because a running backup may be reusing the deleted backup's files.
async fn mark_needed_files(
    store: &Store,
    backups: &[String],
    listing: &BackupDataFileListing,
) -> Result<Option<Vec<bool>>, BackupError> {
    let mut is_needed = vec![false; listing.0.len()];
    for name in backups {
        let manifest = match open(store, Some(name)).await {
            Err(BackupError::Unknown { .. }) => return Ok(None),
            opened => opened?,
        };
        let keys =
            manifest.files().flat_map(|(of, file)| [of.key(file), damage_mark_key(of, file)]);
        for at in keys.filter_map(|key| listing.position(&key)) {
            is_needed[at] = true;
        }
    }
    Ok(Some(is_needed))
}

#[derive(Default)]
struct RunningAndLeasedBackups {
    running: BTreeSet<String>,
    /// The names of the backups whose files the running backups need.
    leased: BTreeSet<String>,
}

/// Reads the leases of running backups, and removes all other leases.
async fn leases(
    store: &Store,
    complete: &[String],
    lease: Duration,
) -> Result<RunningAndLeasedBackups, UnusedFileScanError> {
    let mut found = RunningAndLeasedBackups::default();
    if store.list(LEASES).await?.is_empty() {
        return Ok(found);
    }
    // Ages are measured by the store's clock, which need not agree with this machine's.
    let (leases, now_ms) = list_with_probe(store, LEASES, "clock").await?;
    for object in &leases {
        let Some(name) = name_in(&object.key, LEASES) else { continue };
        let age_ms = now_ms.saturating_sub(object.modified_ms).max(0);
        if age_ms as u128 >= lease.as_millis() || complete.iter().any(|it| it == name) {
            store.delete(&object.key).await?;
            continue;
        }
        let needs = match store.get(&object.key).await {
            Err(error) if error.is_not_found() => continue,
            read => read?,
        };
        found
            .leased
            .extend(String::from_utf8_lossy(&needs).lines().chain([name]).map(str::to_owned));
        found.running.insert(name.to_owned());
    }
    Ok(found)
}
