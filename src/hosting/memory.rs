//! Connects a service's replica to its memory pool, and to the other replicas' reports on theirs.

use duramen_frontends::cluster::ClusterView;
use duramen_model::memory::MemoryBudget;
use duramen_model::{GroupId, NodeId};
use duramen_services::memory::ServiceMemory;

/// Opens the account for this node's replica of `group`, which is a partition of the internal topic of `service`.
pub(super) fn account(
    service: &str,
    group: GroupId,
    budget: &MemoryBudget,
    view: ClusterView,
) -> ServiceMemory {
    let is_queue = service == duramen_api::queue::SERVICE;
    let pool = if is_queue { &budget.queue } else { &budget.services };
    ServiceMemory::new(pool, move |state_bytes| {
        let has_room = |node: NodeId| {
            let status = view.leadership.conditions().status_of(node);
            let report =
                status.and_then(|it| if is_queue { it.queue_memory } else { it.services_memory });
            // A node that is down will have to load the state, so the size of its pool still counts. That it was full
            // does not, because it cannot withdraw that report.
            report.is_none_or(|pool| {
                let is_full = pool.fill_percent >= 100 && view.peers.reaches(node);
                !is_full && pool.bytes_max > state_bytes as u64
            })
        };
        let catalogue = view.control.catalogue();
        // Finding the placement scans all topics, so do that only for a node without room.
        let has_replica = |node| catalogue.placement(group).is_some_and(|it| it.on(node).is_some());
        catalogue.nodes.keys().all(|&node| has_room(node) || !has_replica(node))
    })
}
