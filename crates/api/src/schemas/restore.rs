//! The request that brings the schemas of restored topics into a running cluster, and the ids that it reserves.

use super::{RegistryConfig, RegistryEdit, RegistryState, StoredSchema};
use duramen_model::schema::CompatibilityLevel;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The path to which a [`RestoreRequest`] is posted.
pub const RESTORE_PATH: &str = "/v1/schemas/restore";

/// The name prefix of the records that reserve a range of schema ids. A reservation is stored as an empty subject
/// configuration, under a name that no real subject can have. Every release preserves such a record, so reservations
/// need no new cluster protocol version.
const RESERVATION_PREFIX: &str = ":.reserved:";

/// A request to add the subject versions from a backup to the registry, keeping their schema ids. It is safe to retry.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// The id of the cluster from which the backup was taken.
    pub cluster_id: String,
    /// Whether the backup was taken from the cluster that receives the request.
    pub is_same_cluster: bool,
    /// The highest schema id that the backed-up registry had allocated.
    pub last_id: u32,
    /// Whether to only report what would happen, without storing anything.
    pub is_dry_run: bool,
    /// The versions, ordered so that each comes after the versions that it references.
    pub versions: Vec<BackedUpSubjectVersion>,
}

/// A version of a subject in a backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BackedUpSubjectVersion {
    /// The subject's name in the backup. References in the backup's schemas use this name.
    pub subject: String,
    /// The name under which the subject is restored in the target cluster.
    pub new_subject: String,
    /// The version number in the backup.
    pub number: i32,
    /// The id of the version's schema.
    pub id: u32,
    /// Whether the version is soft-deleted in the backup.
    pub is_deleted: bool,
    /// Whether restored records use this version's schema id. If they do and the id conflicts with the registry, no
    /// part of the request is stored.
    pub is_required: bool,
    /// The compatibility level configured for this subject, or `None` if it has no level of its own.
    pub level: Option<CompatibilityLevel>,
    /// The version's schema.
    pub schema: StoredSchema,
}

/// The result of a [`RestoreRequest`]. A schema id is not listed if the registry already has the same schema under it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreResponse {
    /// The backup's schema ids that are new to the target registry, and that it can accept.
    pub new_ids: BTreeSet<u32>,
    /// The backup's schema ids that the target registry cannot accept, each with the reason.
    pub conflicts: BTreeMap<u32, String>,
}

impl RegistryEdit {
    /// Returns an edit that reserves the schema ids `ids` for the schemas of another cluster. The reservation lets a
    /// later restore distinguish these unused ids from ids whose schemas were deleted permanently.
    pub fn reservation(cluster_id: &str, ids: &RangeInclusive<u32>) -> Self {
        let name = format!("{RESERVATION_PREFIX}{cluster_id}:{}-{}", ids.start(), ids.end());
        Self::Config(name.into(), Some(RegistryConfig::default()))
    }
}

impl RegistryState {
    /// Returns the ranges of schema ids that are reserved for schemas restored from the cluster `cluster_id`.
    pub fn reservations(&self, cluster_id: &str) -> Vec<RangeInclusive<u32>> {
        let prefix = format!("{RESERVATION_PREFIX}{cluster_id}:");
        let parse = |name: &str| {
            let (first, last) = name.strip_prefix(&prefix)?.split_once('-')?;
            Some(first.parse().ok()?..=last.parse().ok()?)
        };
        self.configured_names().filter_map(parse).collect()
    }
}
