//! The stored state of recoveries in place, which bring back partitions that have lost their majority for good.
//!
//! ```text
//! Begin ──▶ frozen: no replica ──Survey, by each survivor──▶ source known ──Reopen──▶ one new replica ──▶ Finish
//! ```
//!
//! Each node derives its next step from this state, so a recovery continues after any crash. `plan.rs` finds the
//! partitions to recover, `source.rs` chooses among their survivors, and `steps.rs` changes the state.

mod plan;
mod source;
mod steps;

pub use plan::{SurvivingReplica, needs_recovery};
pub use source::Source;
pub use steps::{RebuiltPartition, RecoveryStep};

use super::catalogue::Catalogue;
use duramen_model::{GroupId, NodeId, Offset, RaftIndex, ReplicaId, Term};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The number of offsets that a recovered partition skips beyond the highest known one. No offset is assigned twice
/// unless the lost replicas were further ahead than this.
pub const OFFSET_MARGIN: u64 = 1_000_000_000;

/// The maximum number of transactions that are stored for the report of one recovery.
pub const REPORTED_TRANSACTIONS_MAX: usize = 1_000;

/// All recoveries of a cluster. They are numbered from 1.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Recoveries {
    /// The number of the latest recovery.
    pub count: u32,
    /// The number of the latest recovery that has finished. A recovery takes over the work of unfinished earlier ones.
    pub finished: u32,
    /// The nodes that were given up, each with the number of its recovery.
    pub lost: BTreeMap<NodeId, u32>,
    /// The partitions that are or were recovered, by [`GroupId::raw`].
    pub partitions: BTreeMap<u64, PartitionRecovery>,
    /// The old replicas whose files are kept until the operator releases them.
    pub retained: BTreeSet<ReplicaId>,
    /// The old replicas that the operator has released. Nodes delete only these.
    pub released: BTreeSet<ReplicaId>,
    /// The transactions that may have lost their atomicity, by the number of the recovery.
    pub transactions: BTreeMap<u32, BTreeSet<BrokenTransaction>>,
    /// The errors of the steps that nodes are retrying.
    pub failures: BTreeMap<NodeId, String>,
    /// The offsets that restores, and the recoveries of earlier clusters, have skipped, by [`GroupId::raw`].
    pub inherited_gaps: BTreeMap<u64, Vec<Range<Offset>>>,
}

/// The latest recovery of one partition, and the results of all its recoveries.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PartitionRecovery {
    /// The number of the recovery.
    pub recovery: u32,
    pub consent: Consent,
    /// The old replicas on the remaining nodes, each with its survey once that is stored.
    pub survivors: BTreeMap<ReplicaId, Option<Survey>>,
    /// The highest end offset that any survey has shown, even if that survivor was lost later.
    pub surveyed_end: Offset,
    /// The partition's term in the catalogue before its first recovery.
    pub original_term: Term,
    /// The results, oldest first.
    pub results: Vec<RecoveryResult>,
}

/// The losses that the operator accepts besides the records that only lost nodes had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Consent {
    /// Whether a partition without a survivor may start empty.
    pub allows_empty: bool,
    pub if_damaged: Option<DamagePolicy>,
}

/// What to do if the survivor with the newest records is damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DamagePolicy {
    /// Keep its readable records.
    Salvage,
    /// Use the best intact survivor.
    Skip,
}

/// The state of a survivor's log. The default describes a replica that never stored an entry.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Survey {
    /// The newest term that the replica has seen, in its vote file or its log.
    pub term: Term,
    /// The term of the last entry.
    pub last_term: Term,
    pub last_index: RaftIndex,
    /// The offset after the last record.
    pub end: Offset,
    /// A short description of the records that cannot be read, if there are any.
    pub damage: Option<String>,
}

/// The result of one recovery of a partition, from which its new Raft group starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecoveryResult {
    /// The number of the recovery.
    pub recovery: u32,
    /// The survivor whose records were kept, if any.
    pub source: Option<ReplicaId>,
    /// The first replica of the new group.
    pub founder: ReplicaId,
    /// The skipped offsets, from the end of the surviving records to the first new record.
    pub gap: Range<Offset>,
}

/// A transaction of which only a part may be readable.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BrokenTransaction {
    pub producer_id: i64,
    /// The transactional id, or an empty string if it was lost.
    pub transactional_id: String,
    /// The partition that may lack the transaction's records, such as `orders/3`.
    pub partition: String,
}

impl Recoveries {
    pub fn is_running(&self) -> bool {
        self.finished < self.count
    }

    /// Returns the partitions of the recovery with the number `first`, and of later ones. Their topics may have been
    /// deleted since.
    pub fn since(&self, first: u32) -> impl Iterator<Item = (GroupId, &PartitionRecovery)> {
        let partitions = self.partitions.iter().filter(move |(_, it)| it.recovery >= first);
        partitions.filter_map(|(group, partition)| Some((GroupId::from_raw(*group)?, partition)))
    }

    /// Returns the partitions of the running recovery, whether frozen or reopened.
    pub fn unfinished(&self) -> impl Iterator<Item = (GroupId, &PartitionRecovery)> {
        self.since(self.finished.saturating_add(1))
    }

    /// Returns the frozen partitions whose topics still exist.
    pub fn frozen(
        &self,
        catalogue: &Catalogue,
    ) -> impl Iterator<Item = (GroupId, &PartitionRecovery)> {
        self.unfinished()
            .filter(move |(group, it)| it.is_frozen() && catalogue.placement(*group).is_some())
    }

    /// Returns a frozen partition that has a survivor on `node`, if there is one.
    pub fn partition_needing(&self, catalogue: &Catalogue, node: NodeId) -> Option<GroupId> {
        let mut frozen = self.frozen(catalogue);
        frozen
            .find(|(_, it)| it.survivors.keys().any(|id| id.node() == node))
            .map(|(group, _)| group)
    }

    pub fn is_frozen(&self, group: GroupId) -> bool {
        self.partitions.get(&group.raw()).is_some_and(PartitionRecovery::is_frozen)
    }

    /// Returns the offset at which a partition continued after its latest recovery, or 0 if it has had none.
    pub fn reopened_at(&self, group: GroupId) -> Offset {
        self.results(group).last().map_or(Offset(0), |result| result.gap.end)
    }

    /// Returns the offsets that a partition's recoveries have skipped, oldest first. They can overlap.
    pub fn gaps(&self, group: GroupId) -> Vec<Range<Offset>> {
        let mut gaps = self.inherited_gaps.get(&group.raw()).cloned().unwrap_or_default();
        gaps.extend(self.results(group).iter().map(|result| result.gap.clone()));
        gaps.sort_by_key(|gap| gap.end);
        gaps
    }

    /// Returns the results of a partition's recoveries, oldest first.
    pub fn results(&self, group: GroupId) -> &[RecoveryResult] {
        self.partitions.get(&group.raw()).map_or(&[], |partition| &partition.results)
    }
}

impl PartitionRecovery {
    /// Returns the result of the latest recovery, or `None` while the partition is frozen.
    pub fn result(&self) -> Option<&RecoveryResult> {
        self.results.last().filter(|last| last.recovery == self.recovery)
    }

    pub fn is_frozen(&self) -> bool {
        self.result().is_none()
    }

    /// Returns the highest end offset that a replica is known to have had.
    pub fn known_end(&self) -> Offset {
        self.results.iter().map(|it| it.gap.end).fold(self.surveyed_end, Offset::max)
    }
}
