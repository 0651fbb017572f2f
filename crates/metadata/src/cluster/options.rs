//! The options of the whole cluster that change without a restart, and the records that change them.
//!
//! The options are stored with the [`Users`](super::Users), and [`ControllerRecord`] extends the kinds of record
//! in the controller's log.

use super::DirectoryToken;
use super::access::OnBehalf;
use super::catalogue::Catalogue;
use super::command::Rejection;
use super::overrides::{PlacementChange, PlacementOverrides};
use super::record::{CatalogueRecord, CatalogueRecordDecodeError, FORMAT, json, read};
use super::recovery::{Recoveries, RecoveryStep};
use super::revocations::{RevocationList, Revocations};
use bytes::Bytes;
use duramen_model::Feature;
use duramen_model::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use duramen_model::{GroupId, Offset, TopicId};
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::ops::Range;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ClusterOptions {
    /// The rate at which each node may copy records for new and lagging replicas.
    pub copy_bytes_per_second: Option<NonZeroU64>,
    #[serde(default, skip_serializing_if = "PlacementOverrides::is_empty")]
    pub overrides: PlacementOverrides,
    #[serde(default, skip_serializing_if = "Recoveries::is_default")]
    pub recoveries: Recoveries,
    #[serde(default, skip_serializing_if = "Revocations::is_empty")]
    pub revocations: Revocations,
    /// The newest token of each node's data directory.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub directory_tokens: BTreeMap<NodeId, DirectoryToken>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub enum OptionChange {
    /// Sets or removes [`ClusterOptions::copy_bytes_per_second`].
    CopyRate(Option<NonZeroU64>),
    Placement(PlacementChange),
    Recovery(RecoveryStep),
    /// Stores a certificate revocation list, unless a newer one of its CA is stored.
    Revocation(RevocationList),
    /// Stores the token of a node's data directory, unless one with the same or a higher count is stored.
    DirectoryToken(NodeId, DirectoryToken),
    /// Records the offsets that a partition of a restored topic skips, which do not count as lag.
    RestoredGaps {
        topic: TopicId,
        partition: u32,
        gaps: Vec<Range<Offset>>,
    },
}

/// Any record of the controller's log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "nearly all records are of the large kind")]
pub enum ControllerRecord {
    Catalogue(CatalogueRecord),
    Options {
        change: OptionChange,
        /// The client that requested the change.
        by: Option<OnBehalf>,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SerializedOptionRecord {
    v: u32,
    option_change: OptionChange,
    by: Option<OnBehalf>,
}

impl ClusterOptions {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the options that a cluster restored from this one starts with. The others refer to the old nodes.
    pub(super) fn for_new_cluster(&self) -> Self {
        Self {
            copy_bytes_per_second: self.copy_bytes_per_second,
            revocations: self.revocations.clone(),
            ..Self::default()
        }
    }

    /// Applies a change, and returns whether the options may have changed.
    pub(super) fn apply(
        &mut self,
        catalogue: &mut Catalogue,
        change: &OptionChange,
    ) -> Result<bool, Rejection> {
        match change {
            OptionChange::CopyRate(rate) => {
                return Ok(std::mem::replace(&mut self.copy_bytes_per_second, *rate) != *rate);
            }
            OptionChange::Revocation(list) => return self.revocations.add(list),
            OptionChange::DirectoryToken(node, token) => {
                catalogue.expect_node(*node)?;
                let stored = self.directory_tokens.entry(*node).or_default();
                if token.count > stored.count {
                    *stored = *token;
                }
            }
            OptionChange::RestoredGaps { topic, partition, gaps: own } => {
                let gaps = &mut self.recoveries.inherited_gaps;
                gaps.insert(GroupId::partition_of(*topic, *partition).raw(), own.clone());
                let ids: BTreeSet<_> = catalogue.topics.values().map(|topic| topic.id).collect();
                gaps.retain(|group, _| {
                    GroupId::from_raw(*group)
                        .and_then(GroupId::partition)
                        .is_some_and(|(id, _)| ids.contains(&id))
                });
            }
            OptionChange::Placement(change) => self.overrides.apply(catalogue, change)?,
            OptionChange::Recovery(step) => {
                self.recoveries.apply(catalogue, step)?;
                self.overrides.follow_catalogue(catalogue);
            }
        }
        Ok(true)
    }
}

impl OptionChange {
    /// Checks that all nodes can read this change. This is also called before the change is proposed.
    ///
    /// # Errors
    /// Fails if the cluster's protocol version is too old.
    pub fn check_protocol(&self, catalogue: &Catalogue) -> Result<(), Rejection> {
        match self {
            Self::CopyRate(_) => catalogue.check_stores("a quota for copies", Feature::CopyRate),
            Self::Placement(_) => {
                catalogue.check_stores("moves and maintenance", Feature::PlacementOverrides)
            }
            Self::DirectoryToken(..) => catalogue.check_stores("a token", Feature::DirectoryTokens),
            Self::RestoredGaps { .. } => catalogue.check_stores("a gap", Feature::RestoredGaps),
            Self::Recovery(_) => Recoveries::check_protocol(catalogue),
            Self::Revocation(_) => {
                catalogue.check_stores("a revocation list", Feature::SharedRevocations)
            }
        }
    }

    /// Describes the change for the audit log.
    pub fn describe(&self, catalogue: &Catalogue) -> String {
        match self {
            Self::CopyRate(Some(rate)) => format!("quota for copies: {rate} bytes per second"),
            Self::CopyRate(None) => "quota for copies: delete".into(),
            Self::Placement(change) => change.describe(catalogue),
            Self::Recovery(step) => step.describe(catalogue),
            Self::RestoredGaps { topic, partition, .. } => {
                let name = catalogue.name_of(GroupId::partition_of(*topic, *partition));
                format!("restore {name}: skip offsets")
            }
            Self::DirectoryToken(node, _) => format!("token of {}", catalogue.node_name(*node)),
            Self::Revocation(list) => format!("revocation list of {}", list.authority),
        }
    }
}

impl From<CatalogueRecord> for ControllerRecord {
    fn from(record: CatalogueRecord) -> Self {
        Self::Catalogue(record)
    }
}

impl ControllerRecord {
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Catalogue(record) => record.encode(),
            Self::Options { change, by } => json(&SerializedOptionRecord {
                v: FORMAT,
                option_change: change.clone(),
                by: by.clone(),
            }),
        }
    }

    /// Reads what [`ControllerRecord::encode`] wrote.
    ///
    /// # Errors
    /// Fails if the record is newer than this release, or is not a record of the controller.
    pub fn decode(bytes: &[u8]) -> Result<Self, CatalogueRecordDecodeError> {
        CatalogueRecord::decode(bytes).map(Self::Catalogue).or_else(|error| {
            let record: SerializedOptionRecord = read(bytes).map_err(|_| error)?;
            Ok(Self::Options { change: record.option_change, by: record.by })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::quotas::tests::{replay, snapshot};
    use super::super::{CatalogueLogReplayer, RecordReplayOutcome, RejectionKind, Users};
    use super::*;

    fn set(
        replay: &mut CatalogueLogReplayer,
        rate: u64,
        by: Option<OnBehalf>,
    ) -> Option<RejectionKind> {
        let change = OptionChange::CopyRate(NonZeroU64::new(rate));
        let record = ControllerRecord::Options { change, by }.encode();
        match replay.apply_record(replay.next(), &record).unwrap() {
            RecordReplayOutcome::Applied(outcome) => outcome.err().map(|rejection| rejection.kind),
            RecordReplayOutcome::Skipped => panic!("a change is applied or rejected"),
        }
    }

    #[test]
    fn the_copy_rate_needs_the_protocol_and_the_permission_and_is_in_snapshots() {
        let none = Users::default();
        let mut early = replay(Feature::CopyRate.since() - 1, &none);
        assert_eq!(set(&mut early, 5, None), Some(RejectionKind::NotNow));
        let mut first = replay(Feature::CopyRate.since(), &none);
        let eve = Some(OnBehalf { subject: Some("eve".into()), always: true });
        assert_eq!(set(&mut first, 5, eve), Some(RejectionKind::Denied));
        assert_eq!(set(&mut first, 5, None), None);
        let second = replay(Feature::CopyRate.since(), first.users());
        assert_eq!(second.users().options().copy_bytes_per_second, NonZeroU64::new(5));

        assert_eq!(set(&mut first, 0, None), None);
        let written = snapshot(Feature::CopyRate.since(), first.users());
        assert!(!String::from_utf8_lossy(&written).contains("options"), "older nodes reject it");
    }
}
