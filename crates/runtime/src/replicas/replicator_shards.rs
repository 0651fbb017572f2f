//! Decides on which shard thread the replicator of each peer runs.

use duramen_model::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// The number of the shard thread of each peer's replicator.
#[derive(Debug, Default)]
pub(super) struct ReplicatorShards(BTreeMap<NodeId, usize>);

impl ReplicatorShards {
    /// Forgets the peers that have left, and assigns each new one to the thread with the fewest replicators. Among equals
    /// it takes the last, because thread 0 has other duties, and the first partitions and connections follow it.
    pub fn update(&mut self, peers: &BTreeSet<NodeId>, shard_count: usize) {
        self.0.retain(|peer, _| peers.contains(peer));
        for peer in peers {
            if !self.0.contains_key(peer)
                && let Some(shard) = (0..shard_count).rev().min_by_key(|it| self.count_on(*it))
            {
                self.0.insert(*peer, shard);
            }
        }
    }

    pub fn count_on(&self, shard: usize) -> usize {
        self.0.values().filter(|assigned| **assigned == shard).count()
    }

    pub fn by_peer(&self) -> &BTreeMap<NodeId, usize> {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assign(shards: &mut ReplicatorShards, peers: &[u32], shard_count: usize) -> Vec<usize> {
        shards.update(&peers.iter().copied().map(NodeId).collect(), shard_count);
        shards.by_peer().values().copied().collect()
    }

    #[test]
    fn replicators_share_a_thread_only_if_every_thread_has_one() {
        let of = |count| assign(&mut ReplicatorShards::default(), &[1, 2, 9, 10], count);
        assert_eq!(of(8), [7, 6, 5, 4]);
        assert_eq!(of(3), [2, 1, 0, 2]);
        assert_eq!(of(1), [0; 4]);
    }

    #[test]
    fn a_new_peer_takes_the_thread_of_a_removed_one_and_the_others_stay() {
        let mut shards = ReplicatorShards::default();
        assert_eq!(assign(&mut shards, &[2, 3], 8), [7, 6]);
        assert_eq!(assign(&mut shards, &[3, 11], 8), [6, 7]);
    }
}
