//! Chooses the backups that `--keep` deletes. A backup is surplus once enough newer backups replace it.
//!
//! Only backups of the same cluster and series replace each other. A copy of Kafka replaces only the topics that its run
//! selected. The order of backups is that of their names, so no clock takes part in the choice. Nothing replaces the
//! last backup before a recovery in place, because it may hold the only copy of the lost records.

use super::check::find_unusable_files;
use super::error::failed;
use super::kafka::{TopicSelection, copied_topics};
use super::{BackupError, Manifest, ReadBack, names, open};
use duramen_model::TopicName;
use duramen_store::Store;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the backups to delete so that each series keeps its newest `keep` backups, oldest first. If `peer` is given,
/// only the cluster and series of that backup are considered.
///
/// # Errors
/// A manifest cannot be read, or the store failed. Also fails if the newest replacement of a surplus backup has a
/// missing or damaged file, because the older backups may then be the only restorable ones.
pub async fn surplus_backups(
    store: &Store,
    keep: u32,
    peer: Option<&Manifest>,
) -> Result<Vec<String>, BackupError> {
    let mut kept_by_series = BTreeMap::<_, Vec<BackupScope>>::new();
    let mut recoveries_by_series = BTreeMap::new();
    let mut surplus = Vec::new();
    let mut relied_on = BTreeSet::<String>::new();
    for name in names(store).await?.into_iter().rev() {
        let manifest = match open(store, Some(&name)).await {
            Err(BackupError::Unknown { .. }) => continue,
            opened => opened?,
        };
        let series = series_of(&manifest);
        if peer.is_some_and(|peer| series_of(peer) != series) {
            continue;
        }
        let recoveries = manifest.snapshot().map_err(failed)?.recoveries.count;
        let of_successor = recoveries_by_series.insert(series.clone(), recoveries);
        let precedes_recovery = of_successor.is_some_and(|count| count > recoveries);
        let kept = kept_by_series.entry(series).or_default();
        let scope =
            BackupScope { name, topics: copied_topics(&manifest), selection: manifest.selection };
        match scope.replacements(kept, keep as usize) {
            Some(replacements) if !precedes_recovery => {
                relied_on.extend(replacements);
                surplus.push(scope.name);
            }
            _ => kept.push(scope),
        }
    }
    for name in relied_on {
        let manifest = match open(store, Some(&name)).await {
            // A concurrent command has deleted the replacement, so the choice is out of date.
            Err(BackupError::Unknown { .. }) => return Ok(Vec::new()),
            opened => opened?,
        };
        let mut faults = find_unusable_files(store, &manifest.partitions, ReadBack::Marked).await?;
        if let Some((_, fault)) = faults.pop() {
            return Err(fault);
        }
    }
    surplus.reverse();
    Ok(surplus)
}

fn series_of(manifest: &Manifest) -> (String, Option<String>) {
    (manifest.cluster_id.clone(), manifest.series.clone())
}

/// The topics that a backup covers.
struct BackupScope {
    name: String,
    /// The topics that were copied from Kafka. Empty in a backup of duramen, which always covers all topics.
    topics: BTreeSet<TopicName>,
    selection: Option<TopicSelection>,
}

impl BackupScope {
    /// Returns whether this backup has the topic, or lacks it only because Kafka no longer had it.
    fn covers(&self, topic: &TopicName) -> bool {
        self.topics.contains(topic)
            || self.selection.as_ref().is_some_and(|selection| selection.selects(topic.as_str()))
    }

    /// Returns the names of the newest backups that together replace this one, or `None` if any part of it has fewer
    /// than `keep` replacements. `newer` is sorted newest first.
    fn replacements(&self, newer: &[Self], keep: usize) -> Option<BTreeSet<String>> {
        if newer.len() < keep {
            return None;
        }
        let mut newest = BTreeSet::from([newer.first()?.name.clone()]);
        for topic in &self.topics {
            let covering: Vec<_> = newer.iter().filter(|backup| backup.covers(topic)).collect();
            if covering.len() < keep {
                return None;
            }
            newest.insert(covering.first()?.name.clone());
        }
        Some(newest)
    }
}
