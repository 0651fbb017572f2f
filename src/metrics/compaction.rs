//! The metrics of compaction. Partitions that are not compacted have no such series.

use duramen_api::compaction::CompactionStatus;
use duramen_observe::metrics::Snapshot;
use duramen_observe::metrics::catalogue as of;
use duramen_runtime::replicas::LocalReplica;
use std::sync::Arc;

/// Adds the compaction metrics, summed over the given replicas, to a snapshot.
pub(super) fn read(snapshot: &mut Snapshot, labels: [&str; 2], group: &[&Arc<LocalReplica>]) {
    let all: Vec<_> =
        group.iter().filter_map(|local| local.started()?.handle.compaction()).collect();
    if all.is_empty() {
        return;
    }
    let mut add = |family, of: fn(&CompactionStatus) -> u64| {
        snapshot.number(family, &labels, all.iter().map(of).sum::<u64>() as f64);
    };
    add(&of::COMPACTION_COLD_BYTES, |one| one.cold_bytes);
    add(&of::COMPACTION_DIRTY_BYTES, |one| one.dirty_bytes);
    add(&of::COMPACTION_RECLAIMED_BYTES, |one| one.reclaimed_bytes);
    add(&of::COMPACTION_REMOVED_RECORDS, |one| one.reclaimed_records);
    add(&of::COMPACTION_PASSES, |one| one.passes);
    add(&of::COMPACTION_FAILING, |one| one.state.is_trouble().into());
}
