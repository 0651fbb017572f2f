//! Starts and stops the actor that maintains the key index for a replica of a table (a topic indexed by key).

use super::partition::{ReplicaStartSpec, SharedReplicaDeps};
use crate::tree::task::try_spawn;
use duramen_actors::handle::PartitionHandle;
use duramen_actors::indexer::follow;
use duramen_actors::partition::table::{Placement, Table};
use duramen_supervision::{ActorThread, Supervisor, TreeError};
use std::sync::Arc;

const ACTOR: &str = "index";

/// Starts the indexing actor if the replica's topic is a table and the replica has no key index yet.
pub(super) fn begin(
    partition: &PartitionHandle,
    parent: &Supervisor,
    thread: ActorThread,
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
    try_spawn(parent, ACTOR.into(), thread, move || follow(Arc::clone(&table), partition.clone()))
}

/// Stops the indexing actor and frees the key index, if the replica has one and its topic is no longer a table.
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
