//! Shares the pool for Raft entries in flight among a node's replicas.
//!
//! A leader admits appends only into the lower part of the pool. The rest is for the entries that the node receives as
//! a follower, because dropping those wastes the link.

use duramen_model::memory::MemoryPool;

/// What each replica may have in flight even if the pool is full, so that bulk loads never stop a light producer.
const GUARANTEED_BYTES: usize = 64 << 10;

/// Returns whether a leader with `own_bytes` in flight may take another append. `append_bytes` is called only if memory
/// is short.
///
/// A partition may hold only as much as is still free in the pool's lower half. One that is stuck therefore always
/// leaves room for others.
pub(crate) fn admits_append(
    pool: &MemoryPool,
    own_bytes: usize,
    append_bytes: impl FnOnce() -> usize,
) -> bool {
    let quarters = if own_bytes == 0 { 3 } else { 2 };
    let free_bytes = (pool.bytes_max() / 4 * quarters).saturating_sub(pool.used_bytes());
    own_bytes < free_bytes || own_bytes + append_bytes() <= GUARANTEED_BYTES
}

/// Returns whether a follower that has yet to write `own_bytes` may take further entries.
pub(crate) fn admits_entries(pool: &MemoryPool, own_bytes: usize) -> bool {
    own_bytes <= GUARANTEED_BYTES || pool.free_bytes() > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn stuck_partitions_leave_room_for_others_and_for_followers() {
        let pool = MemoryPool::new(16 * MIB);
        let fill = |_| {
            let mut own = pool.charge(0);
            while admits_append(&pool, own.bytes(), || MIB) {
                own.resize(own.bytes() + MIB);
            }
            own
        };
        let stuck = [(); 9].map(fill);
        assert_eq!(stuck.each_ref().map(|own| own.bytes() / MIB), [4, 2, 1, 1, 1, 1, 1, 1, 0]);
        assert!(admits_entries(&pool, MIB));

        let _unwritten = pool.charge(4 * MIB);
        assert!(!admits_entries(&pool, MIB));
        assert!(admits_entries(&pool, 0) && admits_append(&pool, 0, || 100));
    }
}
