//! Loads records that are only in the object store, before a share fetch locks them. Locking them first would use up
//! their delivery attempts, because the locks would expire while the store is slow or down.
//!
//! For a tiered partition, the leader at first offers the coordinator only the records on its disk. The coordinator
//! responds with the next offset to deliver to the share group. Once the leader has loaded that offset, it offers the
//! records from there on.

use super::fetch::LocallyLedSharePartition;
use super::fetch_partition::ShareFetchPartitionState;
use duramen_api::partition::{Isolation, PartitionApi, ReadError};
use duramen_model::Offset;
use futures_util::stream::{FuturesUnordered, StreamExt};

/// The maximum number of partitions for which one fetch loads records, taken in round-robin order. Loading for all
/// partitions of a large session would evict records from the cache before they are delivered.
const LOADS_MAX: usize = 4;

impl LocallyLedSharePartition {
    /// Returns the next offset to deliver to the share group, if that record is only in the object store.
    pub fn stored_offset(&self, parts: &[ShareFetchPartitionState]) -> Option<u64> {
        let disk_start = self.disk_start?;
        parts[self.state_index].next_delivery.filter(|offset| *offset < disk_start)
    }
}

/// Starts loading the records that the group needs next from the object store, and adds the records that have arrived
/// to the offsets offered to the coordinator. Does not wait for the store.
pub async fn offer_loaded(
    leaders: &mut [LocallyLedSharePartition],
    parts: &[ShareFetchPartitionState],
) {
    let mut loads = 0;
    for leader in leaders {
        let Some(offset) = leader.stored_offset(parts) else { continue };
        match leader.replica.read_or_load(Offset(offset), 1, Isolation::Everything).await {
            Ok(loaded) => {
                if loaded.is_some() {
                    leader.available.readable_from = Some(offset);
                }
                loads += 1;
            }
            // Retention has removed the offset, and the coordinator will return a later one.
            Err(ReadError::OutOfRange { .. }) => {}
            Err(error) => leader.load_failure = Some((offset, error)),
        }
        if loads == LOADS_MAX {
            break;
        }
    }
}

/// Resolves when a load of the group's next records from the object store has succeeded or failed. Never resolves if no
/// partition needs a load.
pub async fn wait_for_any_load(
    leaders: &[LocallyLedSharePartition],
    parts: &[ShareFetchPartitionState],
) {
    let mut loads = FuturesUnordered::new();
    for leader in leaders {
        if loads.len() < LOADS_MAX
            && let Some(offset) = leader.stored_offset(parts)
        {
            loads.push(leader.replica.read_isolated(Offset(offset), 1, Isolation::Everything));
        }
    }
    if loads.next().await.is_none() {
        std::future::pending::<()>().await;
    }
}
