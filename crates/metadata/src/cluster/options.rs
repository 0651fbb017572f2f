//! The changes of the catalogue's facts that concern neither nodes and topics, nor users and their quotas.

use super::catalogue::Catalogue;
use super::command::Rejection;
use super::limits::TopicLimits;
use super::overrides::{PlacementChange, PlacementOverrides};
use super::recovery::{Recoveries, RecoveryStep};
use super::revocations::RevocationList;
use duramen_model::DirectoryToken;
use duramen_model::{Feature, GroupId, NodeId, Offset, TopicId, format_duration};
use serde::{Deserialize, Serialize};
use std::mem::{replace, take};
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub enum OptionChange {
    /// Sets or removes [`Catalogue::copy_bytes_per_second`].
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
    /// Replaces or removes the limits of the topics whose names have this prefix.
    Limits {
        prefix: String,
        limits: Option<TopicLimits>,
    },
    /// Sets or removes the grace period, in milliseconds, of topics that are deleted from now on.
    DeletionGrace(Option<NonZeroU64>),
}

impl Catalogue {
    /// Applies a change. A rejected change has no effect.
    pub(super) fn apply_option(&mut self, change: &OptionChange) -> Result<(), Rejection> {
        let has_changed = match change {
            OptionChange::CopyRate(rate) => {
                replace(&mut self.copy_bytes_per_second, *rate) != *rate
            }
            OptionChange::Revocation(list) => Arc::make_mut(&mut self.revocations).add(list)?,
            OptionChange::Limits { prefix, limits } => self.set_limits(prefix, *limits)?,
            OptionChange::DeletionGrace(ms) => {
                self.set_deletion_grace(*ms)?;
                true
            }
            OptionChange::DirectoryToken(node, token) => {
                self.expect_node(*node)?;
                let stored = self.directory_tokens.entry(*node).or_default();
                if token.count > stored.count {
                    *stored = *token;
                }
                true
            }
            OptionChange::RestoredGaps { topic, partition, gaps: own } => {
                let gaps = &mut Arc::make_mut(&mut self.recoveries).inherited_gaps;
                gaps.insert(GroupId::partition_of(*topic, *partition).raw(), own.clone());
                gaps.retain(|group, _| {
                    let partition = GroupId::from_raw(*group).and_then(GroupId::partition);
                    partition.is_some_and(|(id, _)| self.topics.by_id(id).is_some())
                });
                true
            }
            OptionChange::Placement(change) => {
                self.change_overrides(|overrides, catalogue| overrides.apply(catalogue, change))?;
                true
            }
            OptionChange::Recovery(step) => {
                let mut recoveries = take(&mut self.recoveries);
                let applied = Arc::make_mut(&mut recoveries).apply(self, step);
                self.recoveries = recoveries;
                applied?;
                self.change_overrides(|overrides, catalogue| overrides.follow_catalogue(catalogue));
                true
            }
        };
        self.count_change(has_changed);
        Ok(())
    }

    /// Calls `change` with the overrides, which the catalogue lacks meanwhile.
    pub(super) fn change_overrides<T>(
        &mut self,
        change: impl FnOnce(&mut PlacementOverrides, &mut Self) -> T,
    ) -> T {
        let mut overrides = take(&mut self.overrides);
        let result = change(Arc::make_mut(&mut overrides), self);
        self.overrides = overrides;
        result
    }

    /// Forgets the facts that refer to this cluster's nodes and store, for a new cluster that is built from this one.
    pub fn forget_old_cluster(&mut self) {
        (self.overrides, self.recoveries, self.directory_tokens, self.store_marker) =
            Default::default();
        Arc::make_mut(&mut self.deletions).early_purges.clear();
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
            Self::Limits { .. } => catalogue.check_stores("limits", Feature::PrefixLimits),
            Self::DeletionGrace(_) => catalogue.check_stores("a grace period", Feature::Undelete),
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
            Self::Limits { prefix, limits: None } => format!("limits of {prefix}*: delete"),
            Self::Limits { prefix, limits: Some(limits) } => {
                format!("limits of {prefix}*: {}", serde_json::json!(limits))
            }
            Self::DeletionGrace(ms) => {
                let period = ms.map(|ms| format_duration(Duration::from_millis(ms.get())));
                format!("grace period of deleted topics: {}", period.as_deref().unwrap_or("none"))
            }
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

#[cfg(test)]
mod tests {
    use super::super::quotas::tests::{replay, snapshot, stored};
    use super::super::{
        CatalogueLogReplayer, CatalogueRecord, OnBehalf, RecordReplayOutcome, RejectionKind,
    };
    use super::*;

    fn set(
        replay: &mut CatalogueLogReplayer,
        rate: u64,
        by: Option<OnBehalf>,
    ) -> Option<RejectionKind> {
        let change = OptionChange::CopyRate(NonZeroU64::new(rate));
        let record = CatalogueRecord::Options { change, by }.encode();
        match replay.apply_record(replay.next(), &record).unwrap() {
            RecordReplayOutcome::Applied(outcome) => outcome.err().map(|rejection| rejection.kind),
            RecordReplayOutcome::Skipped => panic!("a change is applied or rejected"),
        }
    }

    #[test]
    fn the_copy_rate_needs_the_protocol_and_the_permission_and_is_in_snapshots() {
        let none = Catalogue::default();
        let mut early = replay(Feature::CopyRate.since() - 1, &none);
        assert_eq!(set(&mut early, 5, None), Some(RejectionKind::NotNow));
        let mut first = replay(Feature::CopyRate.since(), &none);
        let eve = Some(OnBehalf { subject: Some("eve".into()), always: true });
        assert_eq!(set(&mut first, 5, eve), Some(RejectionKind::Denied));
        assert_eq!(set(&mut first, 5, None), None);
        let second = replay(Feature::CopyRate.since(), stored(&first));
        assert_eq!(stored(&second).copy_bytes_per_second, NonZeroU64::new(5));

        assert_eq!(set(&mut first, 0, None), None);
        let written = snapshot(Feature::CopyRate.since(), stored(&first));
        assert!(!String::from_utf8_lossy(&written).contains("options"), "older nodes reject it");
    }
}
