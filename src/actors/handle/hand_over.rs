//! Hands a partition's leadership over on an operator's request.

use super::PartitionHandle;
use crate::raft::Transfer;
use duramen_api::partition::PartitionApi;
use duramen_model::ReplicaId;

impl PartitionHandle {
    /// Transfers leadership to `to` if this replica leads and `to` has all entries. A transfer to a lagging replica
    /// would pause appends until it has caught up.
    pub fn hand_over(&self, to: ReplicaId) {
        let progress = self.describe().replicas;
        if progress.iter().any(|known| known.replica == to && known.lag == 0) {
            // If this is refused, the leader hands over to its preferred replica by itself a little later.
            let _ = self.inner.raft.tell(Transfer { to: Some(to) });
        }
    }
}
