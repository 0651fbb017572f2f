//! A backup as the source.

use super::catalogue::keeps_records;
use super::node::{NewNode, Origin};
use super::parallel::in_parallel;
use super::{OnProgress, RestoreError, Restored, check_target};
use crate::backup::{self, BackupError, Depth, Manifest};
use crate::cluster::{Catalogue, CatalogueRecord};
use crate::log::cold::ColdReader;
use crate::model::{GroupId, Offset, Term, TopicName, with_causes};
use duramen_store::Store;
use std::collections::BTreeSet;
use std::path::Path;
use tokio::runtime::Handle;

/// Files in memory at a time, of about 16 MiB each.
const FILES_AT_ONCE: usize = 6;

/// Turns retention off in the users' topics of a backup that is about to be restored.
///
/// # Errors
/// [`RestoreError::Catalogue`].
pub fn end_retention(manifest: &mut Manifest) -> Result<(), RestoreError> {
    let (mut catalogue, users) =
        manifest.snapshot().map_err(|reason| RestoreError::Catalogue { reason })?;
    let of_users = catalogue.topics.values_mut().filter(|topic| topic.internal().is_none());
    of_users.for_each(|topic| topic.settings.end_retention());
    manifest.catalogue = CatalogueRecord::Snapshot { catalogue, users, at: Offset(0) }.encode();
    Ok(())
}

/// Builds a node from a backup: from all of it, or from the `chosen` topics. Another thread must drive `runtime`.
///
/// # Errors
/// [`RestoreError`]. Missing objects are found before anything is written.
pub fn restore(
    (store, runtime): (&Store, &Handle),
    mut manifest: Manifest,
    chosen: &[TopicName],
    path: &Path,
    on_progress: OnProgress<'_>,
) -> Result<Restored, RestoreError> {
    check_target(path)?;
    let (mut catalogue, users) =
        manifest.snapshot().map_err(|reason| RestoreError::Catalogue { reason })?;
    if let Some(name) = chosen.iter().find(|name| !catalogue.topics.contains_key(*name)) {
        return Err(RestoreError::Unknown { what: "topic", name: name.to_string() });
    }
    let kept = catalogue.topics.iter().filter(|(name, topic)| keeps_records(name, topic, chosen));
    let kept: BTreeSet<_> = kept.map(|(_, topic)| topic.id).collect();
    manifest.partitions.retain(|partition| kept.contains(&partition.topic));
    let faults = runtime.block_on(backup::check(store, &manifest, Depth::Sizes, &mut |_| {}))?;
    if let Some(fault) = faults.into_iter().next() {
        return Err(fault.into());
    }
    fix_tiered_starts(&mut catalogue, &manifest);
    let (bytes, settings_access) = (manifest.bytes(), manifest.settings_access);
    let origin = Origin {
        catalogue: &catalogue,
        users: &users,
        chosen,
        term: Term(0),
        bytes,
        settings_access,
    };
    let node = NewNode::begin(path, origin, on_progress)?;
    let mut files = Vec::new();
    for partition in &manifest.partitions {
        let replica = node.replica(GroupId::partition_of(partition.topic, partition.partition));
        replica.cover(partition.start..partition.end);
        let needed = partition.files.iter().filter(|file| file.end > replica.offsets().start);
        files.extend(needed.map(|file| (replica, partition, file)));
    }
    in_parallel(FILES_AT_ONCE, files.len(), &|number| {
        let (replica, partition, stored) = files[number];
        let bytes = runtime.block_on(backup::load(store, partition, stored))?;
        let damaged = |reason| {
            RestoreError::from(BackupError::Damaged {
                object: store.name(&partition.key(stored)),
                reason,
            })
        };
        let reader = ColdReader::of_bytes(&stored.name, bytes.clone())
            .map_err(|error| damaged(with_causes(&error)))?;
        let file = reader.file();
        if file.name() != stored.name || (file.base, file.end) != (stored.base, stored.end) {
            return Err(damaged("the manifest describes another file".into()));
        }
        replica.put(file, &bytes)?;
        node.advance(file.bytes);
        Ok(())
    })?;
    node.finish()
}

/// Without this, a node that has no store would take the offsets before the first record for those of objects.
fn fix_tiered_starts(catalogue: &mut Catalogue, manifest: &Manifest) {
    for topic in catalogue.topics.values_mut().filter(|topic| topic.settings.is_tiered()) {
        for stored in manifest.partitions.iter().filter(|stored| stored.topic == topic.id) {
            if let Some(placement) = topic.partitions.get_mut(stored.partition as usize) {
                placement.start = placement.start.max(stored.start);
            }
        }
    }
}
