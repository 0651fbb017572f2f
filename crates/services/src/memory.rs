//! Charges a service's state to the node's memory budget, and decides whether that state may grow.
//!
//! A replica must apply whatever is committed. The leader therefore rejects new state as soon as any replica is out of
//! memory.

use duramen_model::memory::{MemoryCharge, MemoryPool};

/// The memory account of one replica of a service. The default has no limit.
pub struct ServiceMemory {
    charge: MemoryCharge,
    replicas_have_room: Box<dyn Fn(usize) -> bool + Send + Sync>,
    report_size: Box<dyn Fn(u64) + Send + Sync>,
}

impl Default for ServiceMemory {
    fn default() -> Self {
        Self::new(&MemoryPool::default(), |_| true)
    }
}

impl ServiceMemory {
    /// Opens an account in `pool`. `replicas_have_room` gets the size of the state in bytes, and returns whether all
    /// other replicas can hold more.
    pub fn new(
        pool: &MemoryPool,
        replicas_have_room: impl Fn(usize) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self {
            charge: pool.charge(0),
            replicas_have_room: Box::new(replicas_have_room),
            report_size: Box::new(|_| {}),
        }
    }

    /// Passes the size of the state to `report_size` whenever it is measured.
    #[must_use]
    pub fn reporting_to(self, report_size: impl Fn(u64) + Send + Sync + 'static) -> Self {
        Self { report_size: Box::new(report_size), ..self }
    }

    pub(crate) fn resize(&mut self, bytes: usize) {
        self.charge.resize(bytes);
        (self.report_size)(bytes as u64);
    }

    pub(crate) fn room(&self) -> RoomToGrow {
        let pool = self.charge.pool();
        if pool.free_bytes() > 0 && (self.replicas_have_room)(self.charge.bytes()) {
            RoomToGrow::Available
        } else {
            RoomToGrow::Exhausted(pool.clone())
        }
    }
}

/// Whether all replicas have memory for more state.
#[derive(Debug, Default)]
pub enum RoomToGrow {
    #[default]
    Available,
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
