//! Shares the pool for Raft entries in flight among a node's replicas.
//!
//! A leader admits appends only into the lower part of the pool. The rest is for the entries that the node receives as
//! a follower, because dropping those wastes the link.

use duramen_model::memory::MemoryPool;

/// What each replica may have in flight even if the pool is full, so that bulk loads never stop a light producer.
const GUARANTEED_BYTES: usize = 64 << 10;

/// The node's memory for entries in flight. Clones share the same counters.
#[derive(Debug, Clone, Default)]
pub struct EntryMemory {
    pub pool: MemoryPool,
    /// Counts the part of `pool` that followers hold until they have written it.
    pub unwritten: MemoryPool,
}

impl EntryMemory {
    pub fn new(pool: &MemoryPool) -> Self {
        Self { pool: pool.clone(), unwritten: MemoryPool::new(pool.bytes_max()) }
    }

    /// Returns whether a leader with `own_bytes` in flight may take another append. `append_bytes` is called only if
    /// memory is short.
    ///
    /// A partition may hold only as much as is still free in the pool's lower half, so one that is stuck leaves room
    /// for others. Followers count for at most a quarter, or other nodes' producers could starve those of this node.
    pub fn admits_append(&self, own_bytes: usize, append_bytes: impl FnOnce() -> usize) -> bool {
        let quarter_bytes = self.pool.bytes_max() / 4;
        let ignored_bytes = self.unwritten.used_bytes().saturating_sub(quarter_bytes);
        let used_bytes = self.pool.used_bytes().saturating_sub(ignored_bytes);
        let quarters = if own_bytes == 0 { 3 } else { 2 };
        own_bytes + used_bytes < quarters * quarter_bytes
            || own_bytes + append_bytes() <= GUARANTEED_BYTES
    }

    /// Returns whether a follower that has yet to write `own_bytes` may take `new_bytes` more.
    ///
    /// An idle follower waits only for the disk, never for appends. Those may themselves wait for followers on other
    /// nodes, which would be a deadlock.
    pub fn admits_entries(&self, own_bytes: usize, new_bytes: usize) -> bool {
        let limit = if own_bytes == 0 { &self.unwritten } else { &self.pool };
        own_bytes + new_bytes <= GUARANTEED_BYTES || limit.free_bytes() > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn stuck_partitions_leave_room_for_others_and_for_followers() {
        let memory = EntryMemory::new(&MemoryPool::new(16 * MIB));
        let fill = |()| {
            let mut own = memory.pool.charge(0);
            while memory.admits_append(own.bytes(), || MIB) {
                own.resize(own.bytes() + MIB);
            }
            own
        };
        let stuck = [(); 9].map(fill);
        assert_eq!(stuck.each_ref().map(|own| own.bytes() / MIB), [4, 2, 1, 1, 1, 1, 1, 1, 0]);
        assert!(memory.admits_entries(MIB, MIB));

        let _largest_append = memory.pool.charge(16 * MIB);
        assert!(!memory.admits_entries(MIB, MIB));
        assert!(memory.admits_entries(0, MIB) && memory.admits_append(0, || 100));
    }

    #[test]
    fn followers_are_bounded_together_and_leave_room_for_leaders() {
        let memory = EntryMemory::new(&MemoryPool::new(16 * MIB));
        let _unwritten = [&memory.pool, &memory.unwritten].map(|pool| pool.charge(16 * MIB));
        assert!(!memory.admits_entries(0, MIB));
        assert!(memory.admits_entries(0, 100) && memory.admits_append(0, || MIB));
    }
}
