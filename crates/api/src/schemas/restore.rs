//! The request that brings the schemas of restored topics into a running cluster, and the ids that it reserves.

use super::{Config, Registry, RegistryEdit, StoredSchema};
use duramen_model::schema::Level;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The path to which a [`RestoreRequest`] is posted.
pub const RESTORE_PATH: &str = "/v1/schemas/restore";

/// A reservation is stored as an empty configuration whose name has this prefix. No subject can have such a name, and
/// every release keeps such a record, so reservations need no new cluster protocol.
const RESERVATION_PREFIX: &str = ":.reserved:";

/// A request to add the versions of a backup to the registry, keeping their ids. It is safe to retry.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// The id of the cluster from which the backup was taken.
    pub cluster_id: String,
    /// Whether the backup was taken from the cluster that receives the request.
    pub is_same_cluster: bool,
    /// The highest id that the backup's registry had allocated.
    pub last_id: u32,
    /// Whether to only report what would happen, without storing anything.
    pub is_dry_run: bool,
    /// The versions, ordered so that each comes after the versions that it references.
    pub versions: Vec<BackupVersion>,
}

/// A version of a subject in a backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BackupVersion {
    /// The subject in the backup, which is the name that references use.
    pub subject: String,
    /// The subject in the target cluster.
    pub new_subject: String,
    /// The version number in the backup.
    pub number: i32,
    /// The id of the version's schema.
    pub id: u32,
    /// Whether the version is soft-deleted in the backup.
    pub is_deleted: bool,
    /// Whether restored records use this schema id. If a required version has a conflict, nothing is stored.
    pub is_required: bool,
    /// The subject's own compatibility level.
    pub level: Option<Level>,
    /// The version's schema.
    pub schema: StoredSchema,
}

/// The result of a [`RestoreRequest`]. It leaves out the ids that already have the backup's schema.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreResponse {
    /// The ids that the registry did not have and can accept.
    pub new_ids: BTreeSet<u32>,
    /// The ids that the registry cannot accept, each with the reason.
    pub conflicts: BTreeMap<u32, String>,
}

impl RegistryEdit {
    /// Returns an edit that records that the schema id allocator skips `ids`, because they belong to another cluster.
    /// Without that record, a later restore could not tell them from ids whose schemas were deleted permanently.
    pub fn reservation(cluster_id: &str, ids: &RangeInclusive<u32>) -> Self {
        let name = format!("{RESERVATION_PREFIX}{cluster_id}:{}-{}", ids.start(), ids.end());
        Self::Config(name.into(), Some(Config::default()))
    }
}

impl Registry {
    /// Returns the ids that were skipped for the schemas of another cluster.
    pub fn reservations(&self, cluster_id: &str) -> Vec<RangeInclusive<u32>> {
        let prefix = format!("{RESERVATION_PREFIX}{cluster_id}:");
        let parse = |name: &str| {
            let (first, last) = name.strip_prefix(&prefix)?.split_once('-')?;
            Some(first.parse().ok()?..=last.parse().ok()?)
        };
        self.configured_names().filter_map(parse).collect()
    }
}
