//! Loads records that are only in the object store, before a share fetch locks them. Locking them first would use up
//! their delivery attempts, because the locks would expire while the store is slow or down.
//!
//! For a tiered partition, the leader at first offers the coordinator only the records on its disk. The coordinator
//! responds with the next offset to deliver to the share group. Once the leader has loaded that offset, it offers the
//! records from there on.

use super::fetch::LeaderPartitionOffer;
use super::part::ShareFetchPartition;
use duramen_api::partition::{Isolation, PartitionApi, ReadError};
use duramen_model::Offset;
use futures_util::stream::{FuturesUnordered, StreamExt};

/// The maximum number of partitions for which one fetch loads records, taken in round-robin order. Loading for all
/// partitions of a large session would evict records from the cache before they are delivered.
const LOADS_MAX: usize = 4;

impl LeaderPartitionOffer {
    /// Returns the next offset to deliver to the share group, if that record is only in the object store.
    pub fn stored_offset(&self, parts: &[ShareFetchPartition]) -> Option<u64> {
        let disk_start = self.disk_start?;
        parts[self.part].next_delivery.filter(|offset| *offset < disk_start)
    }
}

/// Starts loading the records that the group needs next from the object store, and adds the records that have arrived
/// to the offsets offered to the coordinator. Does not wait for the store.
pub async fn offer_loaded(led: &mut [LeaderPartitionOffer], parts: &[ShareFetchPartition]) {
    let mut loads = 0;
    for one in led {
        let Some(offset) = one.stored_offset(parts) else { continue };
        match one.here.read_or_load(Offset(offset), 1, Isolation::Everything).await {
            Ok(loaded) => {
                if loaded.is_some() {
                    one.offer.readable_from = Some(offset);
                }
                loads += 1;
            }
            // Retention has removed the offset, and the coordinator will return a later one.
            Err(ReadError::OutOfRange { .. }) => {}
            Err(error) => one.load_failure = Some((offset, error)),
        }
        if loads == LOADS_MAX {
            break;
        }
    }
}

/// Resolves when a load of the group's next records from the object store has succeeded or failed. Never resolves if no
/// partition needs a load.
pub async fn wait_for_any_load(led: &[LeaderPartitionOffer], parts: &[ShareFetchPartition]) {
    let mut loads = FuturesUnordered::new();
    for one in led {
        if loads.len() < LOADS_MAX
            && let Some(offset) = one.stored_offset(parts)
        {
            loads.push(one.here.read_isolated(Offset(offset), 1, Isolation::Everything));
        }
    }
    if loads.next().await.is_none() {
        std::future::pending::<()>().await;
    }
}
