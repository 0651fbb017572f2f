//! The metrics of table topics, whose keys are indexed. Partitions of other topics have no such series.

use duramen_actors::partition::table::IndexStatus;
use duramen_observe::metrics::Snapshot;
use duramen_observe::metrics::catalogue as of;
use duramen_runtime::replicas::LocalReplica;
use std::sync::Arc;

/// Adds the metrics of tables (topics indexed by key) to `snapshot`, summed over the replicas in `group`.
pub(super) fn read(snapshot: &mut Snapshot, labels: [&str; 2], group: &[&Arc<LocalReplica>]) {
    let tables = group.iter().filter_map(|local| local.started()?.handle.published().table());
    let all: Vec<_> = tables.map(|table| table.status()).collect();
    if all.is_empty() {
        return;
    }
    let mut add = |family, of: fn(&IndexStatus) -> usize| {
        snapshot.number(family, &labels, all.iter().map(of).sum::<usize>() as f64);
    };
    add(&of::TABLE_KEYS, |one| one.keys);
    add(&of::TABLE_INDEX_BYTES, |one| one.bytes);
    add(&of::TABLE_INDEX_FAILING, |one| one.state.trouble().is_some().into());
}
