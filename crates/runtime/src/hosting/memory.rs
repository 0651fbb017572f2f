//! Connects a service's replica to its memory pool, and to the other replicas' reports on theirs.

use duramen_cluster::view::ClusterView;
use duramen_model::GroupId;
use duramen_model::memory::{MemoryBudget, RESERVE_FROM_PERCENT};
use duramen_services::memory::ServiceMemory;
use duramen_services::transactions;

/// Opens the account for this node's replica of `group`, which is a partition of the internal topic of `service`.
pub(super) fn account(
    service: &'static str,
    group: GroupId,
    budget: &MemoryBudget,
    view: ClusterView,
) -> ServiceMemory {
    let is_queue = service == duramen_api::queue::SERVICE;
    let pool = if is_queue { &budget.queue } else { &budget.services };
    let own_bytes_max = pool.bytes_max() as u64;
    ServiceMemory::new(pool, move |state_bytes| {
        let catalogue = view.control.catalogue();
        let peers = catalogue.nodes.keys().filter_map(|&node| {
            let pool = view.live.conditions.status_of(node)?.memory_for(service)?;
            // A node that is down will have to load the state, so the size of its pool still counts. Its fill does
            // not, because it cannot update that report.
            let reported = if view.peers.reaches(node) { pool.fill_percent } else { 0 };
            let percent = reported.max(percent_of_share(service, state_bytes, pool.bytes_max));
            // Finding the placement scans all topics, so do that only for a node that is short of memory.
            let is_limiting =
                percent >= RESERVE_FROM_PERCENT && catalogue.placement(group)?.on(node).is_some();
            is_limiting.then_some(percent)
        });
        peers.fold(percent_of_share(service, state_bytes, own_bytes_max), u64::max)
    })
}

/// Compares one partition's state with its share of a pool. The partitions of transactional ids share half of the pool,
/// because an application that never reuses an id would otherwise leave no room for groups.
fn percent_of_share(service: &str, state_bytes: usize, pool_bytes: u64) -> u64 {
    let is_transactions = service == transactions::SERVICE;
    let shares = if is_transactions { 2 * u64::from(transactions::PARTITIONS) } else { 1 };
    state_bytes as u64 * 100 / (pool_bytes / shares).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transactional_ids_leave_half_of_the_pool_to_groups() {
        let pool_bytes = 2_000 * u64::from(transactions::PARTITIONS);
        assert_eq!(percent_of_share("transactions", 1_000, pool_bytes), 100);
        assert_eq!(percent_of_share("groups", 1_000, 2_000), 50);
    }
}
