//! Adds the schemas of restored topics to the cluster's registry.
//!
//! Records refer to their schema by id, and in another cluster the same id may refer to a different schema. A dry run
//! shows which of the backup's ids are missing from the cluster or assigned to other schemas. If there are such ids,
//! the restore scans the backup's records to see whether any record uses one.

use super::calls::TargetNodeConnection;
use super::records::visit_records;
use super::{ClusterRestoreRun, partitions_of};
use crate::error::{failed, interrupted};
use crate::run::COPIES_MAX;
use crate::{BackupError, Manifest};
use duramen_api::schemas::{
    BackedUpSubjectVersion, RESTORE_PATH, RegistryState, RestoreRequest, RestoreResponse, SERVICE,
};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::Catalogue;
use duramen_model::escape::one_line;
use duramen_model::{Offset, Record};
use duramen_schemas::schema_id;
use duramen_services::schemas::edit_of;
use duramen_store::Store;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::time::Instant;

/// The total size of schemas at which a restore request is full.
const REQUEST_BYTES: usize = 256 << 10;
/// The number of schema versions at which a restore request is full.
const REQUEST_VERSIONS: usize = 500;
/// The maximum number of conflicts that are listed in an error or in warnings.
const LISTED_CONFLICTS_MAX: usize = 10;
/// The suffixes that form a topic's subject names from the topic name.
const SUBJECT_SUFFIXES: [&str; 2] = ["-key", "-value"];

/// The schema ids up to this one are kept for `duramen schema import` after a move from Kafka.
const IMPORTED_IDS_MAX: u32 = 1_000_000;

/// A subject and a version number in the backup.
type VersionKey = (Arc<str>, i32);

/// The contents of the schema registry, as saved in a backup.
pub(super) struct BackedUpSchemaRegistry {
    registry: RegistryState,
    cluster_id: String,
}

/// The schemas that the restore adds to the cluster's registry. The selection is kept across retries, so that the
/// backup's records are scanned for schema ids only once.
pub(super) struct SchemasToRestore {
    is_same_cluster: bool,
    versions: Vec<VersionKey>,
    /// The schema ids that restored records use and that the cluster lacks.
    required_ids: BTreeSet<u32>,
}

impl BackedUpSchemaRegistry {
    /// Reads the schema registry from a backup. Returns `None` if the backup has no schemas.
    pub async fn read(
        store: &Store,
        manifest: &Manifest,
        catalogue: &Catalogue,
    ) -> Result<Option<Self>, BackupError> {
        let mut registry = RegistryState::default();
        let topics = catalogue.topics.values().filter(|topic| topic.internal() == Some(SERVICE));
        for partition in topics.flat_map(|topic| partitions_of(manifest, topic)) {
            for file in &partition.files {
                let apply = |record: Record| {
                    let key = record.key.unwrap_or_default();
                    if let Some(edit) = edit_of(&key.0, record.value.as_ref().map(|it| &it.0[..])) {
                        registry.apply(edit);
                    }
                };
                visit_records(store, partition, file, partition.start, apply).await?;
            }
        }
        let has_schemas = registry.all_ids().next().is_some();
        Ok(has_schemas.then(|| Self { registry, cluster_id: manifest.cluster_id.clone() }))
    }

    /// Returns a subject version that uses the schema id, preferring a version that is not deleted.
    fn version_with(&self, id: u32) -> Option<VersionKey> {
        let is_deleted = |(subject, number): &(&Arc<str>, i32)| {
            self.registry.version(subject, *number).is_none_or(|version| version.deleted)
        };
        let (subject, number) = self.registry.uses(id).min_by_key(is_deleted)?;
        Some((Arc::clone(subject), number))
    }

    /// Takes schema versions from `left` to fill one restore request, and adds the versions that they reference. The
    /// latest version of each subject is added too, because a later request could not restore it once the subject
    /// exists.
    fn next_request(&self, left: &mut impl Iterator<Item = VersionKey>) -> Vec<VersionKey> {
        let mut ordered = Vec::new();
        let mut seen = BTreeSet::new();
        let mut latest_versions = Vec::new();
        let mut bytes = 0;
        loop {
            let has_room = bytes < REQUEST_BYTES && ordered.len() < REQUEST_VERSIONS;
            let root = match latest_versions.pop() {
                None if has_room => left.next(),
                latest => latest,
            };
            let Some(root) = root else { return ordered };
            let mut stack: Vec<(VersionKey, bool)> = vec![(root, false)];
            while let Some((key, is_ready)) = stack.pop() {
                let version = self.registry.version(&key.0, key.1);
                let Some(schema) = version.and_then(|it| self.registry.schema(it.id)) else {
                    continue;
                };
                if is_ready {
                    bytes += schema.bytes();
                    ordered.push(key);
                } else if seen.insert(key.clone()) {
                    let latest = self.registry.versions(&key.0).rfind(|(_, it)| !it.deleted);
                    latest_versions.extend(latest.map(|(number, _)| (Arc::clone(&key.0), number)));
                    stack.push((key, true));
                    for reference in &schema.definition.references {
                        stack.push(((reference.subject.as_str().into(), reference.version), false));
                    }
                }
            }
        }
    }
}

impl ClusterRestoreRun<'_> {
    /// Adds the topics' schemas to the registry. Fails without changing anything if a schema id in the restored records
    /// belongs to a different schema in this cluster.
    pub(super) async fn restore_schemas(&mut self) -> Result<(), BackupError> {
        if self.is_of_kafka && self.target.restores_schemas {
            return reserve_ids_for_import(self.nodes.current_node()?).await;
        }
        let Some(backup) = self.schemas else { return Ok(()) };
        if self.schema_selection.is_none() {
            self.schema_selection = Some(self.select_schemas(backup).await?);
        }
        let Some(selection) = &self.schema_selection else { return Ok(()) };
        let response = self.send_schemas(backup, selection, false).await?.ok_or_else(too_old)?;
        check_conflicts(&response, &selection.required_ids)?;
        for (id, reason) in response.conflicts.iter().take(LISTED_CONFLICTS_MAX) {
            let reason = one_line(reason);
            self.progress
                .add_warning(format!("schema {id}, which no record needs, is left out: {reason}"));
        }
        self.restored_schemas += response.new_ids.len();
        Ok(())
    }

    async fn select_schemas(
        &self,
        backup: &BackedUpSchemaRegistry,
    ) -> Result<SchemasToRestore, BackupError> {
        let is_same_cluster = cluster_id(self.nodes.current_node()?).await? == backup.cluster_id;
        let nothing =
            || SchemasToRestore { is_same_cluster, versions: Vec::new(), required_ids: [].into() };
        let versions = backup.registry.all_ids().filter_map(|id| backup.version_with(id)).collect();
        let all = SchemasToRestore { versions, ..nothing() };
        let Some(survey) = self.send_schemas(backup, &all, true).await? else {
            if self.ids_in_records(backup, &backup.registry.all_ids().collect()).await?.is_empty() {
                return Ok(nothing());
            }
            // Skipping the schemas is safe in the cluster that was backed up, where an id cannot mean another schema.
            if is_same_cluster {
                let note = "the nodes are too old to restore schemas, so any that were deleted remain \
                     deleted";
                self.progress.add_warning(note.into());
                return Ok(nothing());
            }
            return Err(too_old());
        };
        let doubtful_ids = survey.new_ids.iter().chain(survey.conflicts.keys()).copied().collect();
        let required_ids = self.ids_in_records(backup, &doubtful_ids).await?;
        check_conflicts(&survey, &required_ids)?;
        // A renamed topic needs subjects under its new name, because permissions and `--encode` depend on the subject
        // names.
        let is_renamed = self.topics.iter().any(|topic| topic.from != topic.name);
        if is_same_cluster && required_ids.is_empty() && !is_renamed {
            return Ok(nothing());
        }
        let mut versions = Vec::new();
        let mut ids = BTreeSet::new();
        for subject in self.subject_names().into_keys() {
            for (number, version) in backup.registry.versions(&subject) {
                versions.push((subject.as_str().into(), number));
                ids.insert(version.id);
            }
        }
        // Add the other schemas that the records use. Their subjects need not be named after the topic, for example
        // with Confluent's RecordNameStrategy.
        versions.extend(required_ids.difference(&ids).filter_map(|id| backup.version_with(*id)));
        Ok(SchemasToRestore { is_same_cluster, versions, required_ids })
    }

    /// Maps the topics' subjects in the backup to their names in the cluster. Permissions are based on these names.
    fn subject_names(&self) -> BTreeMap<String, String> {
        let mut names = BTreeMap::new();
        for topic in &self.topics {
            for suffix in SUBJECT_SUFFIXES {
                names.insert(format!("{}{suffix}", topic.from), format!("{}{suffix}", topic.name));
            }
        }
        names
    }

    /// Returns the subset of `ids` that occurs in a key or value of the restored topics.
    async fn ids_in_records(
        &self,
        backup: &BackedUpSchemaRegistry,
        ids: &BTreeSet<u32>,
    ) -> Result<BTreeSet<u32>, BackupError> {
        let mut files = Vec::new();
        for topic in &self.topics {
            let has_subjects = SUBJECT_SUFFIXES.map(|suffix| {
                backup.registry.versions(&format!("{}{suffix}", topic.from)).next().is_some()
            });
            for (partition, placement) in topic.partitions.iter().zip(&topic.old.partitions) {
                let start: Offset = partition.start.max(placement.start);
                files.extend(
                    partition.files.iter().map(|file| (partition, file, start, has_subjects)),
                );
            }
        }
        self.progress.set(0, files.iter().map(|(_, file, ..)| file.bytes).sum());
        let searches =
            stream::iter(files).map(|(partition, file, start, has_subjects)| async move {
                let mut found = BTreeSet::new();
                let search = |record: Record| {
                    for (part, has_subject) in
                        [record.key, record.value].into_iter().zip(has_subjects)
                    {
                        let id = part.and_then(|part| schema_id_in(&part.0, has_subject));
                        found.extend(id.filter(|id| ids.contains(id)));
                    }
                };
                visit_records(self.store, partition, file, start, search).await?;
                self.progress.advance(file.bytes);
                self.last_progress_at.set(Instant::now());
                Ok::<_, BackupError>(found)
            });
        let mut searches = searches.buffer_unordered(COPIES_MAX);
        let mut found = BTreeSet::new();
        while found.len() < ids.len()
            && let Some(in_file) = searches.next().await
        {
            found.extend(in_file?);
        }
        self.progress.set(0, 0);
        Ok(found)
    }

    /// Sends the selected schemas to the target cluster's schema registry, and returns the merged responses. Returns
    /// `None` if the registry's leader does not support restoring schemas.
    async fn send_schemas(
        &self,
        backup: &BackedUpSchemaRegistry,
        selection: &SchemasToRestore,
        is_dry_run: bool,
    ) -> Result<Option<RestoreResponse>, BackupError> {
        let registry = &backup.registry;
        let names = self.subject_names();
        let describe = |(subject, number): VersionKey| {
            let version = registry.version(&subject, number)?;
            Some(BackedUpSubjectVersion {
                subject: subject.to_string(),
                new_subject: names.get(&*subject).cloned().unwrap_or_else(|| subject.to_string()),
                number,
                id: version.id,
                is_deleted: version.deleted,
                is_required: selection.required_ids.contains(&version.id),
                level: registry.config(&subject).level,
                schema: registry.schema(version.id)?.clone(),
            })
        };
        let mut left = selection.versions.iter().cloned();
        let mut total = RestoreResponse::default();
        loop {
            let keys = backup.next_request(&mut left);
            if keys.is_empty() {
                return Ok(Some(total));
            }
            let request = RestoreRequest {
                cluster_id: backup.cluster_id.clone(),
                is_same_cluster: selection.is_same_cluster,
                last_id: registry.counter().last_id,
                is_dry_run,
                versions: keys.into_iter().filter_map(describe).collect(),
            };
            let sent =
                call_registry(self.nodes.current_node()?, "POST", RESTORE_PATH, json!(request));
            let Some(response): Option<RestoreResponse> = sent.await? else {
                return Ok(None);
            };
            self.last_progress_at.set(Instant::now());
            total.new_ids.extend(response.new_ids);
            total.conflicts.extend(response.conflicts);
        }
    }
}

/// Returns the schema id at the start of a record's key or value, if any. A number written by Kafka's `LongSerializer`
/// can look like a schema id, so data of exactly eight bytes is ignored unless the topic has a schema subject for it.
fn schema_id_in(part: &[u8], has_subject: bool) -> Option<u32> {
    if part.len() == size_of::<i64>() && !has_subject {
        return None;
    }
    schema_id(part)
}

async fn cluster_id(node: &TargetNodeConnection) -> Result<String, BackupError> {
    let metadata = node.call_client(async |mut client| client.nodes().await).await?;
    if metadata.cluster_id.is_empty() {
        return Err(interrupted("the node does not know its cluster yet"));
    }
    Ok(metadata.cluster_id)
}

/// Keeps the registry from giving a new schema an id that records from Kafka may contain.
async fn reserve_ids_for_import(node: &TargetNodeConnection) -> Result<(), BackupError> {
    let mode: Option<Value> = call_registry(node, "GET", "/mode", Value::Null).await?;
    let target = format!("/mode?force=true&reserveIds={IMPORTED_IDS_MAX}");
    let set = call_registry::<Value>(node, "PUT", &target, mode.ok_or_else(too_old)?).await?;
    set.map(drop).ok_or_else(too_old)
}

/// Sends a request to the schema registry. Returns `None` if the registry does not know the path.
async fn call_registry<T: serde::de::DeserializeOwned>(
    node: &TargetNodeConnection,
    method: &str,
    target: &str,
    body: Value,
) -> Result<Option<T>, BackupError> {
    let body = if body.is_null() { String::new() } else { body.to_string() }.into();
    let request = pb::SchemaRequest { method: method.into(), target: target.into(), body };
    let response = node.call_client(async |client| client.schemas(request).await).await?;
    let reason = || {
        let error: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        format!("the registry says: {}", error["message"].as_str().unwrap_or("nothing"))
    };
    match response.status {
        200 => serde_json::from_slice(&response.body).map(Some).map_err(failed),
        404 => Ok(None),
        500.. => Err(interrupted(reason())),
        _ => Err(BackupError::Schemas { reason: reason() }),
    }
}

fn check_conflicts(response: &RestoreResponse, ids: &BTreeSet<u32>) -> Result<(), BackupError> {
    let conflicts =
        response.conflicts.iter().filter(|(id, _)| ids.contains(id)).take(LISTED_CONFLICTS_MAX);
    let lines: Vec<_> = conflicts
        .map(|(id, reason)| format!("records have the schema id {id}, but {reason}"))
        .collect();
    if lines.is_empty() { Ok(()) } else { Err(BackupError::Schemas { reason: lines.join("\n") }) }
}

fn too_old() -> BackupError {
    BackupError::Schemas { reason: "the nodes are too old for that, and need an upgrade".into() }
}
