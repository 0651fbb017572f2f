//! The actor that keeps the index of a table's replica.

use super::partition::{PartitionContext, PartitionPlan};
use crate::actors::handle::PartitionHandle;
use crate::actors::table::{Placement, Table, follow};
use crate::node::task::try_spawn;
use crate::supervision::{Supervisor, TreeError};
use std::sync::Arc;

/// `None` if the replica's topic is not a table.
pub(super) fn table_of(plan: &PartitionPlan, context: &PartitionContext) -> Option<Arc<Table>> {
    let (partition, partitions) = (plan.place.as_ref()?.1, plan.settings.table_partitions()?);
    Some(Table::new(Placement { partition, partitions }, Arc::clone(&context.index_memory)))
}

/// If the partition is a table's, adds the actor below its supervisor.
pub(super) fn spawn(
    partition: &PartitionHandle,
    parent: &Supervisor,
    context: &PartitionContext,
    plan: &PartitionPlan,
) -> Result<(), TreeError> {
    let Some(table) = partition.published().table().cloned() else { return Ok(()) };
    let (partition, shard) = (partition.clone(), context.shards.of_replica(plan));
    try_spawn(parent, "index".into(), shard, move || follow(Arc::clone(&table), partition.clone()))
}
