//! The memory budget that the key indexes of a node's tables share. When the budget is exceeded, the largest index is
//! evicted, so that one large table cannot displace the indexes of all others.
//!
//! As an exception, an index that is being rebuilt after an eviction is evicted first, whatever its size. Otherwise
//! tables that do not fit together would keep evicting each other.

use super::Table;
use duramen_model::memory::{MemoryCharge, MemoryPool};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

#[derive(Debug)]
pub struct IndexMemory {
    pub bytes_max: usize,
    pool: MemoryPool,
    charge: Mutex<MemoryCharge>,
    tables: Mutex<Vec<Weak<Table>>>,
}

impl IndexMemory {
    pub fn new(pool: MemoryPool) -> Self {
        let charge = Mutex::new(pool.charge(0));
        Self { bytes_max: pool.bytes_max(), pool, charge, tables: Mutex::default() }
    }

    pub(super) fn add(&self, table: &Arc<Table>) {
        let mut tables = self.tables.lock();
        if tables.len() == tables.capacity() {
            tables.retain(|known| known.strong_count() > 0);
        }
        tables.push(Arc::downgrade(table));
    }

    pub(super) fn free_bytes(&self) -> usize {
        self.pool.free_bytes()
    }

    /// Updates the total memory use after a key index has changed its size from `before` to `after` bytes.
    pub(super) fn record_resize(&self, before: usize, after: usize) {
        if before != after {
            let mut charge = self.charge.lock();
            let total = charge.bytes() - before + after;
            charge.resize(total);
        }
    }

    /// Evicts key indexes until their total memory use is within the limit. The caller must not hold any index's lock.
    pub(super) fn enforce(&self) {
        let is_over = || self.pool.used_bytes() > self.bytes_max;
        if !is_over() {
            return;
        }
        let tables = self.tables.lock();
        while is_over() {
            let in_memory = tables.iter().filter_map(Weak::upgrade).filter(|it| it.bytes() > 0);
            let victim =
                in_memory.max_by_key(|table| (table.is_rebuilding_after_eviction(), table.bytes()));
            let Some(victim) = victim else { return };
            self.pool.count_shortage();
            victim.evict();
        }
    }
}
