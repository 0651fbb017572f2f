//! Checks of the commands that need only the store: verifying, pruning, collecting garbage and following.

use crate::plan::pick;
use crate::story;
use duramen::testing::Chance;
use duramen_backup::{
    self as backup, BackupError, LatestBackupDownloader, ProgressReporter, VerifyDepth,
};
use duramen_store::Store;
use std::collections::BTreeSet;
use std::time::Duration;

/// The folder of all backups' data files.
pub const DATA: &str = "data";
const INTACT: &str = "a backup stays intact";

async fn problems(
    store: &Store,
    name: &str,
    depth: VerifyDepth,
) -> Result<Vec<BackupError>, BackupError> {
    let manifest = backup::open(store, Some(name)).await?;
    backup::check(store, &manifest, depth, &mut |_| {}).await
}

/// Checks that a backup has all its files, unless the store is unavailable.
pub async fn verify(store: &Store, name: &str, depth: VerifyDepth) {
    match problems(store, name, depth).await.map(|mut problems| problems.pop()) {
        Ok(None) | Err(BackupError::Store(_)) => {}
        Ok(Some(error)) | Err(error) => story::broken(INTACT, format!("{name}: {error}")),
    }
}

/// Lets a standby catch up. It must then hold an intact copy of the newest backup.
pub async fn update_standby(
    downloader: &mut LatestBackupDownloader,
    source: &Store,
    standby: &Store,
) {
    if downloader.catch_up(source, &|| u64::MAX, &ProgressReporter::default()).await.is_ok()
        && let Ok(names) = backup::names(source).await
        && downloader.local_manifest().map(|manifest| &manifest.name) < names.last()
    {
        story::broken("a standby has the newest backup", format!("{names:?}"));
    }
    if let Some(manifest) = downloader.local_manifest() {
        verify(standby, &manifest.name, VerifyDepth::Sizes).await;
    }
}

/// Checks the choice of backups that `--keep` would delete.
pub async fn check_surplus(store: &Store, chance: &mut Chance) {
    let keep = pick(chance, &[1, 2, 3]);
    let mut expected = backup::names(store).await.unwrap();
    expected.truncate(expected.len().saturating_sub(keep));
    match backup::surplus_backups(store, keep as u32, None).await {
        Ok(surplus) if surplus == expected => {}
        found => story::broken("pruning keeps the newest backups", format!("{found:?} for {keep}")),
    }
}

/// Collects garbage while no backup is running. Exactly the files that a manifest lists must remain.
pub async fn collect_all_garbage(store: &Store) {
    backup::collect(store, Duration::ZERO).await.unwrap();
    let mut needed = BTreeSet::new();
    for name in backup::names(store).await.unwrap() {
        let manifest = backup::open(store, Some(&name)).await.unwrap();
        needed.extend(manifest.files().map(|(partition, file)| partition.key(file)));
    }
    let stored: BTreeSet<_> =
        store.list(DATA).await.unwrap().into_iter().map(|file| file.key).collect();
    if let Some(key) = needed.difference(&stored).next() {
        story::broken(INTACT, format!("{key} is missing"));
    }
    if let Some(key) = stored.difference(&needed).next() {
        story::broken("unused files of backups are removed", key);
    }
}

/// Damages a file of the newest backup, expects verification to report that, and puts the file back.
pub async fn check_damage_is_found(store: &Store, chance: &mut Chance) {
    let Ok(manifest) = backup::open(store, None).await else { return };
    let files: Vec<_> = manifest.files().collect();
    if files.is_empty() {
        return;
    }
    let (partition, file) = pick(chance, &files);
    let key = partition.key(file);
    let Ok(original) = store.get(&key).await else { return };
    let mut flipped = original.to_vec();
    flipped[chance.below(file.bytes) as usize] ^= 1;
    let damages = [
        (Some(flipped.into()), VerifyDepth::Contents),
        (Some(original.slice(1..)), VerifyDepth::Sizes),
        (None, VerifyDepth::Sizes),
    ];
    for (content, depth) in damages {
        match content {
            Some(content) => store.put(&key, content).await.unwrap(),
            None => store.delete(&key).await.unwrap(),
        }
        if problems(store, &manifest.name, depth).await.unwrap().is_empty() {
            story::broken("verification finds a damaged backup", format!("{key}, {depth:?}"));
        }
    }
    store.put(&key, original).await.unwrap();
}
