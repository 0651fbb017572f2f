//! The actor that keeps the index of a table's replica.

use super::partition::{ReplicaStartSpec, SharedReplicaDeps};
use crate::partition::handle::PartitionHandle;
use crate::partition::table::{Placement, Table, follow};
use crate::tree::task::try_spawn;
use duramen_supervision::{Supervisor, TreeError};
use std::sync::Arc;

const ACTOR: &str = "index";

/// If the replica's topic is a table and the replica has no index yet, starts one.
pub(super) fn begin(
    partition: &PartitionHandle,
    parent: &Supervisor,
    context: &SharedReplicaDeps,
    plan: &ReplicaStartSpec,
) -> Result<(), TreeError> {
    let Some(placement) = placement_of(plan) else { return Ok(()) };
    if partition.published().table().is_some() {
        return Ok(());
    }
    // If the topic was a table before, `begin_table` reuses the old `Table` and ignores `placement`. That is correct
    // because the keys still map to the same partitions.
    let create = || Table::new(placement, Arc::clone(&context.index_memory));
    let table = partition.published().begin_table(create);
    let partition = partition.clone();
    let shard = context.shards.of_replica(plan);
    try_spawn(parent, ACTOR.into(), shard, move || follow(Arc::clone(&table), partition.clone()))
}

/// If the replica has an index and its topic is no longer a table, stops the actor and frees the index.
pub(super) async fn end(
    partition: &PartitionHandle,
    parent: &Supervisor,
    plan: &ReplicaStartSpec,
) -> Result<(), TreeError> {
    let Some(table) = partition.published().table() else { return Ok(()) };
    if plan.settings.is_table() {
        return Ok(());
    }
    parent.handle().remove(&parent.path().child(ACTOR)).await?;
    partition.published().end_table();
    table.discard();
    // Wake the raft actor, which may be waiting for the index.
    partition.index_changed();
    Ok(())
}

fn placement_of(plan: &ReplicaStartSpec) -> Option<Placement> {
    let partition = plan.topic_partition.as_ref()?.1;
    Some(Placement { partition, partitions: plan.settings.table_partitions()? })
}
