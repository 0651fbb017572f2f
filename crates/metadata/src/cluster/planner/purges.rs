//! Chooses the deleted topics to purge: those whose grace period has ended, and the oldest ones on a nearly full disk.

use super::space::FILL_MAX;
use crate::cluster::catalogue::{Catalogue, Topic};
use crate::cluster::command::Command;
use crate::cluster::deletion::PurgeCause;
use crate::cluster::view::{ClusterSnapshot, NodeStatusReport};
use duramen_model::{GroupId, Timestamp};
use std::collections::BTreeMap;

/// Returns the purges that are due. `now` is `None` while the cluster's time is not confirmed.
pub fn due_purges(
    catalogue: &Catalogue,
    snapshot: &ClusterSnapshot,
    now: Option<Timestamp>,
) -> Vec<Command> {
    if catalogue.deleted_topics().next().is_none() {
        return Vec::new();
    }
    let ended = catalogue.deleted_topics().filter(|(_, it)| Some(it.purge_at) <= now);
    let mut due: BTreeMap<_, _> =
        ended.map(|(_, it)| (it.number, PurgeCause::GraceEnded)).collect();
    for (node, view) in snapshot.members().filter(|(_, view)| view.is_reachable()) {
        let Some(report) = view.status.as_deref() else { continue };
        let mut excess_bytes = excess_bytes(catalogue, report);
        if excess_bytes == 0 {
            continue;
        }
        let sizes = catalogue.deleted_topics().map(|(topic, it)| (it.number, bytes(topic, report)));
        let (chosen, others): (Vec<_>, Vec<_>) = sizes.partition(|(it, _)| due.contains_key(it));
        for (number, bytes) in chosen.into_iter().chain(others).filter(|(_, bytes)| *bytes > 0) {
            if excess_bytes > 0 {
                due.entry(number).or_insert(PurgeCause::DiskNearlyFull(node));
            }
            excess_bytes = excess_bytes.saturating_sub(bytes);
        }
    }
    due.into_iter().map(|(number, cause)| Command::PurgeDeleted { number, cause }).collect()
}

/// Returns by how much a node is fuller than [`FILL_MAX`]. A report can still list replicas that were just purged, and
/// counting those would purge further topics for the same bytes.
fn excess_bytes(catalogue: &Catalogue, report: &NodeStatusReport) -> u64 {
    let Some(capacity_bytes) = report.capacity_bytes else { return 0 };
    let listed = report.replicas.iter().filter(|(it, _)| catalogue.placement(**it).is_some());
    let used_bytes: u64 = listed.filter_map(|(_, replica)| replica.bytes).sum();
    used_bytes.saturating_sub((FILL_MAX * capacity_bytes as f64) as u64)
}

/// Returns the size of a topic's replicas on one node.
fn bytes(topic: &Topic, report: &NodeStatusReport) -> u64 {
    let groups = (0..topic.partitions.len() as u32).map(|it| GroupId::partition_of(topic.id, it));
    groups.filter_map(|group| report.replicas.get(&group)?.bytes).sum()
}
