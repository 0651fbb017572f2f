//! Charges a service's state to the node's memory budget, and decides whether that state may grow.
//!
//! A replica must apply whatever is committed. The leader therefore rejects new state as soon as any replica is out of
//! memory.

use duramen_model::memory::{MemoryCharge, MemoryPool, RESERVE_FROM_PERCENT};

/// The memory account of one replica of a service. The default has no limit.
pub struct ServiceMemory {
    charge: MemoryCharge,
    fill_percent: Box<dyn Fn(usize) -> u64 + Send + Sync>,
    report_size: Box<dyn Fn(Option<u64>) + Send + Sync>,
}

impl Default for ServiceMemory {
    fn default() -> Self {
        Self::new(&MemoryPool::default(), |_| 0)
    }
}

impl ServiceMemory {
    /// Opens an account in `pool`. `fill_percent` gets the size of the state in bytes, and returns the fill of
    /// the fullest replica.
    pub fn new(
        pool: &MemoryPool,
        fill_percent: impl Fn(usize) -> u64 + Send + Sync + 'static,
    ) -> Self {
        Self {
            charge: pool.charge(0),
            fill_percent: Box::new(fill_percent),
            report_size: Box::new(|_| {}),
        }
    }

    /// Passes the size of the state to `report_size` whenever it is measured, and `None` when loading begins.
    #[must_use]
    pub fn reporting_to(self, report_size: impl Fn(Option<u64>) + Send + Sync + 'static) -> Self {
        Self { report_size: Box::new(report_size), ..self }
    }

    pub(crate) fn resize(&mut self, bytes: usize) {
        self.charge.resize(bytes);
        (self.report_size)(Some(bytes as u64));
    }

    /// Reports that much of the state has yet to be loaded. The charge stays until that is done.
    pub(crate) fn begin_loading(&self) {
        (self.report_size)(None);
    }

    pub(crate) fn room(&self) -> RoomToGrow {
        let pool = self.charge.pool();
        match pool.fill_percent().max((self.fill_percent)(self.charge.bytes())) {
            0..RESERVE_FROM_PERCENT => RoomToGrow::Available,
            RESERVE_FROM_PERCENT..100 => RoomToGrow::OnlyReserve(pool.clone()),
            _ => RoomToGrow::Exhausted(pool.clone()),
        }
    }
}

/// Whether all replicas have memory for more state.
#[derive(Debug, Clone, Default)]
pub enum RoomToGrow {
    #[default]
    Available,
    /// A replica has reached [`RESERVE_FROM_PERCENT`].
    OnlyReserve(MemoryPool),
    /// Holds this node's pool, which counts the rejections.
    Exhausted(MemoryPool),
}

impl RoomToGrow {
    /// Returns whether a request for more state must be rejected, and counts a shortage if so.
    pub(crate) fn rejects(&self) -> bool {
        let Self::Exhausted(pool) = self else { return false };
        pool.count_shortage();
        true
    }

    /// Like [`Self::rejects`], for state that may not use the reserve.
    pub(crate) fn rejects_outside_reserve(&self) -> bool {
        let (Self::OnlyReserve(pool) | Self::Exhausted(pool)) = self else { return false };
        pool.count_shortage();
        true
    }
}

/// The number and the stored size of the records that make up a service's current state.
#[derive(Debug, Clone, Copy)]
pub struct LiveRecords {
    pub count: usize,
    pub bytes: usize,
}

impl LiveRecords {
    /// Estimates the memory of a service that keeps its records both as they are stored and decoded.
    pub fn decoded_bytes(self) -> usize {
        /// A record's entries in maps, and the overhead of its allocations.
        const RECORD_BYTES: usize = 256;
        self.count * RECORD_BYTES + 2 * self.bytes
    }
}
