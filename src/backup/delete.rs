//! Deletes backups. A manifest goes first, and then the files that neither a backup nor a running one needs. So a
//! deletion that is killed leaves only unused files, and the next one removes them.

use super::BackupError;
use super::check::Listing;
use super::error::interrupted;
use super::layout::{LEASES, manifest_key, name_in, names, open, unknown, writer_of};
use bytes::Bytes;
use duramen_store::Store;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How many objects are removed at a time.
const DELETIONS_MAX: usize = 16;
/// How often the search for unused files begins again because backups came or went.
const SEARCHES_MAX: usize = 5;

/// What [`collect`] did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Collected {
    /// Files that were removed.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// Backups that are running, or were killed lately. The files that they need stay.
    pub running: u64,
}

/// The backups beyond the newest `keep` of each cluster, or only those of one cluster. Oldest first.
///
/// # Errors
/// A manifest cannot be read, or the store failed.
pub async fn surplus(
    store: &Store,
    keep: u32,
    cluster_id: Option<&str>,
) -> Result<Vec<String>, BackupError> {
    let (mut seen, mut surplus) = (BTreeMap::<String, u32>::new(), Vec::new());
    for name in names(store).await?.into_iter().rev() {
        let of = match open(store, Some(&name)).await {
            Err(BackupError::Unknown { .. }) => continue,
            opened => opened?.cluster_id,
        };
        if cluster_id.is_none_or(|wanted| wanted == of) {
            let newer = seen.entry(of).or_default();
            surplus.extend((*newer >= keep).then_some(name));
            *newer += 1;
        }
    }
    surplus.reverse();
    Ok(surplus)
}

/// Removes the manifests of these backups, also damaged ones. [`collect`] then removes their files.
///
/// # Errors
/// One of them does not exist, and none was removed. Or the store failed.
pub async fn delete(store: &Store, backups: &[String]) -> Result<(), BackupError> {
    let known = names(store).await?;
    if let Some(name) = backups.iter().find(|name| !known.contains(name)) {
        return Err(unknown(store, name));
    }
    for name in backups {
        store.delete(&manifest_key(name)).await?;
    }
    Ok(())
}

/// Removes the files that no backup needs. A run whose lease is older than `lease` counts as killed.
///
/// # Errors
/// A manifest cannot be read, so nobody knows what it needs, and no file was removed. Or the store failed.
pub async fn collect(store: &Store, lease: Duration) -> Result<Collected, BackupError> {
    // Listed first: whoever wrote one of these had its lease by then.
    let listing = Listing::of(store).await?;
    for _ in 0..SEARCHES_MAX {
        let backups = names(store).await?;
        let (leased, running) = leased(store, &backups, lease).await?;
        // A run that has ended meanwhile has a manifest. One that begins later builds on a backup that is known here.
        if names(store).await? != backups {
            continue;
        }
        let Some(is_needed) = needed(store, &backups, &listing).await? else { continue };
        let unused = listing.0.iter().zip(is_needed).filter(|(object, is_needed)| {
            !is_needed && writer_of(&object.key).is_some_and(|writer| !leased.contains(writer))
        });
        let unused: Vec<_> = unused.map(|(object, _)| object).collect();
        let deleting = stream::iter(&unused).map(|object| store.delete(&object.key));
        deleting.buffer_unordered(DELETIONS_MAX).try_collect::<()>().await?;
        let bytes = unused.iter().map(|object| object.bytes).sum();
        return Ok(Collected { files: unused.len() as u64, bytes, running });
    }
    Err(interrupted("backups are made or deleted all the time, so no unused file was removed"))
}

/// For each listed file, whether one of the backups needs it. `None` if one of them is gone: a run may build on it.
async fn needed(
    store: &Store,
    backups: &[String],
    listing: &Listing,
) -> Result<Option<Vec<bool>>, BackupError> {
    let mut is_needed = vec![false; listing.0.len()];
    for name in backups {
        let manifest = match open(store, Some(name)).await {
            Err(BackupError::Unknown { .. }) => return Ok(None),
            opened => opened?,
        };
        for at in manifest.files().filter_map(|(of, file)| listing.position(&of.key(file))) {
            is_needed[at] = true;
        }
    }
    Ok(Some(is_needed))
}

/// The backups whose files running ones need, and how many run. Removes the leases of the others.
async fn leased(
    store: &Store,
    complete: &[String],
    lease: Duration,
) -> Result<(BTreeSet<String>, u64), BackupError> {
    let (mut leased, mut running) = (BTreeSet::new(), 0);
    if store.list(LEASES).await?.is_empty() {
        return Ok((leased, running));
    }
    // Ages are measured by the store's clock, which need not agree with this machine's.
    let clock = format!("{LEASES}/clock");
    store.put(&clock, Bytes::new()).await?;
    let leases = store.list(LEASES).await?;
    store.delete(&clock).await?;
    let now_ms = leases.iter().map(|object| i128::from(object.modified_ms)).max().unwrap_or(0);
    for object in &leases {
        let Some(name) = name_in(&object.key, LEASES) else { continue };
        let is_over = now_ms - i128::from(object.modified_ms) >= lease.as_millis() as i128;
        if is_over || complete.iter().any(|it| it == name) {
            store.delete(&object.key).await?;
            continue;
        }
        let needs = match store.get(&object.key).await {
            Err(error) if error.is_not_found() => continue,
            read => read?,
        };
        leased.extend(String::from_utf8_lossy(&needs).lines().chain([name]).map(str::to_owned));
        running += 1;
    }
    Ok((leased, running))
}
