//! Builds a new node's data directory from a backup.

use super::catalogue::keeps_records;
use super::gap::OffsetGap;
use super::node::{ClusterMetadataToRestore, DataDirBuilder};
use super::parallel::{WAITING_THREADS, in_parallel};
use super::replica::RestoredReplicaBuilder;
use super::{OnProgress, RestoreError, Restored, check_target};
use crate::kafka::KafkaBackupKind;
use crate::{self as backup, BackupError, Manifest, StoredFile, VerifyDepth};
use duramen_log::cold::{ColdFile, ColdFileReader};
use duramen_log::disk::RealDisk;
use duramen_metadata::cluster::{Catalogue, CatalogueRecord};
use duramen_model::{
    AUDIT_TOPIC, Clock, GroupId, Offset, SystemClock, Term, TopicName, with_causes,
};
use duramen_store::Store;
use std::collections::BTreeSet;
use std::path::Path;
use tokio::runtime::Handle;

/// The maximum number of files in memory at a time. Each has about 16 MiB.
const FILES_AT_ONCE: usize = 6;

/// Disables retention for the user topics of a backup that is about to be restored.
///
/// # Errors
/// [`RestoreError::Catalogue`].
pub fn end_retention(manifest: &mut Manifest) -> Result<(), RestoreError> {
    let mut catalogue = manifest.snapshot().map_err(|reason| RestoreError::Catalogue { reason })?;
    catalogue.topics.update_all(|_, topic| {
        if topic.internal().is_none() {
            topic.settings.end_retention();
        }
    });
    manifest.catalogue = CatalogueRecord::Snapshot { catalogue, at: Offset(0) }.encode();
    Ok(())
}

/// Changes a manifest so that the cluster that is restored from it has access control off.
///
/// # Errors
/// The backup's catalogue cannot be read.
pub fn end_access_control(manifest: &mut Manifest) -> Result<(), RestoreError> {
    let mut catalogue = manifest.snapshot().map_err(|reason| RestoreError::Catalogue { reason })?;
    let access = std::sync::Arc::make_mut(&mut catalogue.access);
    (access.is_on, access.needs_policy) = (false, false);
    manifest.settings_access = Some(crate::SettingsAccess::Off);
    manifest.catalogue = CatalogueRecord::Snapshot { catalogue, at: Offset(0) }.encode();
    Ok(())
}

/// What to restore from a backup, and how.
#[derive(Debug, Clone, Copy)]
pub struct RestoreScope<'s> {
    /// The topics to restore. An empty list selects all topics.
    pub topics: &'s [TopicName],
    /// The offsets that each partition leaves unused.
    pub offset_gap: OffsetGap,
}

/// Builds a node's data directory from a backup. This function blocks, so another thread must drive `runtime`.
///
/// # Errors
/// [`RestoreError`]. If the backup lacks an object, this is detected before anything is written.
pub fn restore(
    (store, runtime): (&Store, &Handle),
    manifest: Manifest,
    scope: RestoreScope<'_>,
    path: &Path,
    on_progress: OnProgress<'_>,
) -> Result<Restored, RestoreError> {
    check_target(path)?;
    build(store, runtime, None, manifest, scope, path, on_progress)
}

/// Builds a data directory like [`restore`]. If the backup is a standby's local copy, `standby` is the directory of
/// that copy, whose files are then hard-linked instead of copied.
pub(super) fn build(
    store: &Store,
    runtime: &Handle,
    standby: Option<&Path>,
    mut manifest: Manifest,
    RestoreScope { topics: chosen, offset_gap }: RestoreScope<'_>,
    path: &Path,
    on_progress: OnProgress<'_>,
) -> Result<Restored, RestoreError> {
    let mut catalogue = manifest.snapshot().map_err(|reason| RestoreError::Catalogue { reason })?;
    if let Some(name) = chosen.iter().find(|name| !catalogue.topics.contains_key(*name)) {
        return Err(RestoreError::Unknown { what: "topic", name: name.to_string() });
    }
    let mut chosen = chosen.to_vec();
    if chosen.is_empty() && KafkaBackupKind::of(&manifest).is_some() {
        // Skip a Kafka topic with the name of the audit topic, which the node would mistake for its own audit log.
        chosen.extend(catalogue.topics.keys().filter(|name| name.as_str() != AUDIT_TOPIC).cloned());
    }
    let chosen = chosen.as_slice();
    let kept = catalogue.topics.iter().filter(|(name, topic)| keeps_records(name, topic, chosen));
    let kept: BTreeSet<_> = kept.map(|(_, topic)| topic.id).collect();
    manifest.partitions.retain(|partition| kept.contains(&partition.topic));
    let faults =
        runtime.block_on(backup::check(store, &manifest, VerifyDepth::Sizes, &mut |_| {}))?;
    if let Some(fault) = faults.into_iter().next() {
        return Err(fault.into());
    }
    fix_tiered_starts(&mut catalogue, &manifest);
    let bytes = manifest.bytes();
    let settings_access = manifest.settings_access;
    let origin = ClusterMetadataToRestore {
        catalogue: &catalogue,
        selected_topics: chosen,
        term: Term(0),
        bytes,
        settings_access,
    };
    let node = DataDirBuilder::begin(path, standby.is_some(), origin, on_progress)?;
    let mut files = Vec::new();
    for partition in &manifest.partitions {
        let replica = node.replica(GroupId::partition_of(partition.topic, partition.partition));
        replica.extend_offsets(partition.start..partition.end);
        let needed = partition.files.iter().filter(|file| file.end > replica.offsets().start);
        files.extend(needed.map(|file| (replica, partition, file)));
    }
    in_parallel(FILES_AT_ONCE, files.len(), &|number| {
        let (replica, partition, stored) = files[number];
        let key = partition.key(stored);
        // Fall back to copying, because some file systems do not support hard links.
        if !standby.is_some_and(|root| link(replica, &root.join(&key), stored)) {
            let bytes = runtime.block_on(backup::load(store, partition, stored))?;
            let damaged = |reason| BackupError::Damaged { object: store.name(&key), reason };
            let reader = ColdFileReader::of_bytes(&stored.name, bytes.clone())
                .map_err(|error| damaged(with_causes(&error)))?;
            if !describes(stored, reader.file()) {
                return Err(damaged("the manifest describes another file".into()).into());
            }
            replica.put(reader.file(), &bytes)?;
        }
        node.advance(stored.bytes);
        Ok(())
    })?;
    // Clients never see the offsets of internal topics.
    let of_users = node.catalogue.partitions().filter(|(.., topic, _)| topic.internal().is_none());
    let replicas: Vec<_> = of_users.map(|(group, ..)| node.replica(group)).collect();
    let now = SystemClock::new().wall();
    in_parallel(WAITING_THREADS, replicas.len(), &|number| {
        let end = offset_gap.after(replicas[number].offsets().end);
        replicas[number].skip_to(end, node.term, now)
    })?;
    node.finish()
}

fn describes(stored: &StoredFile, file: &ColdFile) -> bool {
    file.name() == stored.name && (file.base, file.end) == (stored.base, stored.end)
}

/// Hard-links a standby's cold file into the replica, and returns whether that succeeded. The file was already verified
/// and synced when the standby downloaded it.
fn link(replica: &RestoredReplicaBuilder, from: &Path, stored: &StoredFile) -> bool {
    let file = ColdFileReader::open(&RealDisk, from, None).map(|reader| *reader.file());
    let is_linked = |file: &ColdFile| {
        describes(stored, file) && std::fs::hard_link(from, replica.path_of(file)).is_ok()
    };
    file.ok().filter(is_linked).map(|file| replica.add_to_list(&file)).is_some()
}

/// Advances the start offsets of tiered topics to their first restored record. Otherwise a node without a store would
/// assume that the earlier offsets are in the object store.
fn fix_tiered_starts(catalogue: &mut Catalogue, manifest: &Manifest) {
    for stored in &manifest.partitions {
        let is_tiered =
            catalogue.topics.by_id(stored.topic).is_some_and(|(_, it)| it.settings.is_tiered());
        let group = duramen_model::GroupId::partition_of(stored.topic, stored.partition);
        if is_tiered && let Some(mut placement) = catalogue.topics.placement_mut(group) {
            placement.start = placement.start.max(stored.start);
        }
    }
}
