//! Accounts for a node's memory. A [`MemoryBudget`] is divided into one [`MemoryPool`] for each use.
//!
//! A pool only counts. Each component decides what it does when its pool is full: it waits, rejects or evicts.
//! `docs/dev/adr/024-memory.md` lists these reactions.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

/// The fill of `services` from which new groups, transactional ids and schemas are rejected. The rest is reserved for
/// existing groups, so that their consumers can still restart and commit.
pub const RESERVE_FROM_PERCENT: u64 = 80;

/// The pools of one node. Clones share the same counters. The default has no limits.
#[derive(Debug, Clone, Default)]
pub struct MemoryBudget {
    /// Clients' requests that are being received or handled.
    pub requests: MemoryPool,
    /// Responses that clients have not received yet.
    pub responses: MemoryPool,
    /// Raft entries that are being written or replicated.
    pub entries: MemoryPool,
    /// Messages that wait to be sent to other nodes.
    pub peers: MemoryPool,
    /// Data that can be read or computed again.
    pub caches: MemoryPool,
    /// The working memory of compaction and tiering.
    pub maintenance: MemoryPool,
    /// The key indexes of tables.
    pub indexes: MemoryPool,
    /// The partitions' tables of idempotent producers.
    pub producers: MemoryPool,
    /// The state of consumer groups, transactions and the other services, except for the work queue.
    pub services: MemoryPool,
    /// The state of the work queue.
    pub queue: MemoryPool,
}

impl MemoryBudget {
    /// Lists the pools with the names that metrics and `duramen explain` show.
    pub fn pools(&self) -> [(&'static str, &MemoryPool); 10] {
        [
            ("requests", &self.requests),
            ("responses", &self.responses),
            ("entries", &self.entries),
            ("peers", &self.peers),
            ("caches", &self.caches),
            ("maintenance", &self.maintenance),
            ("indexes", &self.indexes),
            ("producers", &self.producers),
            ("services", &self.services),
            ("queue", &self.queue),
        ]
    }
}

/// One share of the budget. Clones share the same counters. The default has no limit.
#[derive(Debug, Clone)]
pub struct MemoryPool(Arc<Counters>);

#[derive(Debug)]
struct Counters {
    bytes_max: usize,
    used_bytes: AtomicUsize,
    shortages: AtomicU64,
}

impl Default for MemoryPool {
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl MemoryPool {
    /// Creates an empty pool.
    pub fn new(bytes_max: usize) -> Self {
        Self(Arc::new(Counters { bytes_max, used_bytes: 0.into(), shortages: 0.into() }))
    }

    /// Returns the size of the pool.
    pub fn bytes_max(&self) -> usize {
        self.0.bytes_max
    }

    /// Returns the sum of all charges, which can exceed the size of the pool.
    pub fn used_bytes(&self) -> usize {
        self.0.used_bytes.load(Relaxed)
    }

    /// Returns the number of bytes that still fit.
    pub fn free_bytes(&self) -> usize {
        self.bytes_max().saturating_sub(self.used_bytes())
    }

    /// Returns the sum of all charges as a percentage of the pool's size.
    pub fn fill_percent(&self) -> u64 {
        self.used_bytes() as u64 * 100 / self.bytes_max().max(1) as u64
    }

    /// Charges `bytes` even if they do not fit. A caller that can refuse work checks the pool first.
    pub fn charge(&self, bytes: usize) -> MemoryCharge {
        self.0.used_bytes.fetch_add(bytes, Relaxed);
        MemoryCharge { pool: self.clone(), bytes }
    }

    /// Records that work was delayed, reduced or rejected because the pool was full.
    pub fn count_shortage(&self) {
        self.0.shortages.fetch_add(1, Relaxed);
    }

    /// Returns the number of shortages since the node started.
    pub fn shortages(&self) -> u64 {
        self.0.shortages.load(Relaxed)
    }
}

/// Bytes that count against a pool until this value is dropped. The default belongs to a pool of its own.
#[derive(Debug, Default)]
#[must_use = "dropping a charge releases it"]
pub struct MemoryCharge {
    pool: MemoryPool,
    bytes: usize,
}

impl MemoryCharge {
    /// Returns the size of the charge.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the pool that is charged.
    pub fn pool(&self) -> &MemoryPool {
        &self.pool
    }

    /// Changes the charge to `bytes`, even if they do not fit.
    pub fn resize(&mut self, bytes: usize) {
        if bytes != self.bytes {
            // Adding the wrapped difference subtracts if the charge shrinks.
            self.pool.0.used_bytes.fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
            self.bytes = bytes;
        }
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_charge_counts_until_it_is_dropped() {
        let pool = MemoryPool::new(100);
        let mut charge = pool.charge(150);
        assert_eq!((pool.used_bytes(), pool.free_bytes()), (150, 0));
        charge.resize(60);
        assert_eq!(pool.free_bytes(), 40);
        drop(charge);
        assert_eq!(pool.used_bytes(), 0);
    }
}
