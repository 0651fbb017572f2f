//! Limits the memory that Kafka requests use, through backpressure.
//!
//! Once the first part of a large request has arrived, the node reserves memory for the request's whole length, so
//! half-read requests cannot block each other. It holds that memory until the response is ready. Reservations are
//! granted in order of arrival, and TCP slows down a client that has to wait.
//!
//! There are three pools: for requests of ordinary size, for the largest ones, and for those that arrive slowly. No
//! request waits behind one of another kind.

use duramen_model::memory::{MemoryCharge, MemoryPool};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Requests up to this size need no reservation, so that heartbeats and fetches never wait behind a backlog. The limit
/// on a connection's outstanding requests bounds their memory.
pub const UNRESERVED_BYTES_MAX: usize = 64 << 10;
/// The maximum size of an ordinary request, which is twice the default maximum of Kafka producers.
const ORDINARY_BYTES_MAX: usize = 2 << 20;
/// The size of the pool for ordinary requests, if the node's budget allows it.
const ORDINARY_POOL_BYTES: usize = 64 << 20;
/// The size of the pool for requests that arrive slowly, if the node's budget allows it.
const SLOW_POOL_BYTES: usize = 128 << 20;

/// A reservation of memory for one request. Dropping it returns the memory to its pool.
#[derive(Debug)]
pub struct MemoryReservation {
    pool: Arc<RequestMemoryPool>,
    charge: MemoryCharge,
    _permit: OwnedSemaphorePermit,
}

impl MemoryReservation {
    /// Returns whether any request is waiting for memory from the same pool.
    pub fn has_waiters(&self) -> bool {
        self.pool.waiters.load(Ordering::Relaxed) > 0
    }
}

/// A pending reservation. It keeps its place in the queue until it is dropped.
pub type ReservationFuture = Pin<Box<dyn Future<Output = MemoryReservation> + Send + Sync>>;

/// Limits the total memory that the Kafka requests of all connections use. Clones share the same memory pools.
#[derive(Debug, Clone)]
pub struct RequestMemoryLimiter {
    ordinary: Arc<RequestMemoryPool>,
    large: Arc<RequestMemoryPool>,
    slow: Arc<RequestMemoryPool>,
}

impl RequestMemoryLimiter {
    /// Divides `budget` among the pools. If the budget allows, the pool for large requests fits two of the maximum size,
    /// so that one can arrive while the records of the other are being written.
    pub fn new(request_bytes_max: usize, budget: &MemoryPool) -> Self {
        let ordinary = ORDINARY_POOL_BYTES.min(budget.bytes_max() / 2);
        let slow = SLOW_POOL_BYTES.min(budget.bytes_max() / 4);
        let rest = budget.bytes_max() - ordinary - slow;
        let large = ORDINARY_POOL_BYTES.max(2 * request_bytes_max).min(rest);
        Self {
            ordinary: RequestMemoryPool::new(ordinary, budget),
            large: RequestMemoryPool::new(large, budget),
            slow: RequestMemoryPool::new(slow, budget),
        }
    }

    /// Reserves memory for a request, waiting if necessary. `bytes` must be within the request size limit.
    pub fn reserve(&self, bytes: usize) -> ReservationFuture {
        let pool = if bytes <= ORDINARY_BYTES_MAX { &self.ordinary } else { &self.large };
        Box::pin(Arc::clone(pool).reserve(bytes))
    }

    /// Like [`Self::reserve`], for a request that arrives slowly.
    pub fn reserve_for_slow_client(&self, bytes: usize) -> ReservationFuture {
        if self.fits_slow_pool(bytes) {
            Box::pin(Arc::clone(&self.slow).reserve(bytes))
        } else {
            self.reserve(bytes)
        }
    }

    /// Moves the reservation of a request that has become slow to the pool for such requests, if there is room.
    pub fn move_to_slow_pool(&self, reservation: &mut MemoryReservation) {
        let bytes = reservation.charge.bytes();
        if !Arc::ptr_eq(&reservation.pool, &self.slow)
            && self.fits_slow_pool(bytes)
            && let Some(moved) = self.slow.try_reserve(bytes)
        {
            *reservation = moved;
        }
    }

    /// Huge requests stay in the pool for large ones, so that only one at a time can exceed the budget.
    fn fits_slow_pool(&self, bytes: usize) -> bool {
        bytes <= self.slow.bytes_max.max(ORDINARY_BYTES_MAX)
    }
}

#[derive(Debug)]
struct RequestMemoryPool {
    bytes_max: usize,
    free: Arc<Semaphore>,
    waiters: AtomicUsize,
    /// The node's budget for requests, of which this pool is a part.
    budget: MemoryPool,
}

impl RequestMemoryPool {
    fn new(bytes_max: usize, budget: &MemoryPool) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            free: Arc::new(Semaphore::new(bytes_max)),
            waiters: AtomicUsize::new(0),
            budget: budget.clone(),
        })
    }

    async fn reserve(self: Arc<Self>, bytes: usize) -> MemoryReservation {
        if let Some(reservation) = self.try_reserve(bytes) {
            return reservation;
        }
        self.budget.count_shortage();
        self.waiters.fetch_add(1, Ordering::Relaxed);
        let _waiter = MemoryPoolWaiterGuard(Arc::clone(&self));
        let permit = Arc::clone(&self.free).acquire_many_owned(self.permits_for(bytes)).await;
        self.reservation(bytes, permit.expect("the semaphore is never closed"))
    }

    /// This cannot overtake a waiting request, because no permits are free while any request waits.
    fn try_reserve(self: &Arc<Self>, bytes: usize) -> Option<MemoryReservation> {
        let permit = Arc::clone(&self.free).try_acquire_many_owned(self.permits_for(bytes)).ok()?;
        Some(self.reservation(bytes, permit))
    }

    /// A request that is larger than the pool takes all of it.
    fn permits_for(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.min(self.bytes_max)).expect("a request length fits in 31 bits")
    }

    fn reservation(
        self: &Arc<Self>,
        bytes: usize,
        permit: OwnedSemaphorePermit,
    ) -> MemoryReservation {
        MemoryReservation {
            pool: Arc::clone(self),
            charge: self.budget.charge(bytes),
            _permit: permit,
        }
    }
}

/// A guard that counts one request as waiting for a memory pool, until the guard is dropped.
struct MemoryPoolWaiterGuard(Arc<RequestMemoryPool>);

impl Drop for MemoryPoolWaiterGuard {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(1, Ordering::Relaxed);
    }
}
