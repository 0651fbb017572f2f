//! Limits the memory that Kafka requests use, through backpressure.
//!
//! Before the node reads a large request, it reserves memory for the request's announced length, and holds that memory
//! until the response is ready. Reservations are granted in order of arrival, and TCP slows down a client that has to
//! wait. Requests of ordinary size have their own memory pool, so that they never wait behind the largest ones.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Requests up to this size need no reservation, so that heartbeats and fetches never wait behind a backlog. The limit
/// on a connection's outstanding requests bounds their memory.
pub const UNRESERVED_BYTES_MAX: usize = 64 << 10;
/// The maximum size of an ordinary request, which is twice the default maximum of Kafka producers.
const ORDINARY_BYTES_MAX: usize = 2 << 20;
/// The size of the memory pool for ordinary requests, and the minimum size of the pool for larger requests, in bytes.
const POOL_BYTES_MIN: usize = 64 << 20;

/// A reservation of memory for one request. Dropping it returns the memory to its pool.
pub type MemoryReservation = OwnedSemaphorePermit;

/// A pending reservation. It keeps its place in the queue until it is dropped.
pub type ReservationFuture = Pin<Box<dyn Future<Output = MemoryReservation> + Send + Sync>>;

/// Limits the total memory that the Kafka requests of all connections use. Clones share the same memory pools.
#[derive(Debug, Clone)]
pub struct RequestMemoryLimiter {
    ordinary: Arc<RequestMemoryPool>,
    large: Arc<RequestMemoryPool>,
}

#[derive(Debug)]
struct RequestMemoryPool {
    free: Arc<Semaphore>,
    waiters: AtomicUsize,
}

/// A guard that counts one request as waiting for a memory pool, until the guard is dropped.
struct MemoryPoolWaiterGuard(Arc<RequestMemoryPool>);

impl Drop for MemoryPoolWaiterGuard {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(1, Ordering::Relaxed);
    }
}

impl RequestMemoryLimiter {
    /// Creates the memory pools. The pool for large requests fits two requests of the maximum size, so that one can
    /// arrive while the records of the other are being written.
    pub fn new(request_bytes_max: usize) -> Self {
        let share = |bytes| {
            Arc::new(RequestMemoryPool {
                free: Arc::new(Semaphore::new(bytes)),
                waiters: AtomicUsize::new(0),
            })
        };
        Self {
            ordinary: share(POOL_BYTES_MIN),
            large: share(POOL_BYTES_MIN.max(2 * request_bytes_max)),
        }
    }

    /// Reserves memory for a request, waiting if necessary. `bytes` must be within the request size limit.
    pub fn reserve(&self, bytes: usize) -> ReservationFuture {
        let share = Arc::clone(self.pool_for(bytes));
        let bytes = u32::try_from(bytes).expect("a request length fits in 31 bits");
        Box::pin(async move {
            let free = Arc::clone(&share.free);
            // Acquiring without waiting cannot overtake a waiting request, because no permits are free while any
            // request waits.
            if let Ok(reservation) = Arc::clone(&free).try_acquire_many_owned(bytes) {
                return reservation;
            }
            share.waiters.fetch_add(1, Ordering::Relaxed);
            let _waiter = MemoryPoolWaiterGuard(share);
            free.acquire_many_owned(bytes).await.expect("the semaphore is never closed")
        })
    }

    /// Returns whether any request is waiting for memory from the pool that serves requests of this size.
    pub fn has_waiters(&self, bytes: usize) -> bool {
        self.pool_for(bytes).waiters.load(Ordering::Relaxed) > 0
    }

    fn pool_for(&self, bytes: usize) -> &Arc<RequestMemoryPool> {
        if bytes <= ORDINARY_BYTES_MAX { &self.ordinary } else { &self.large }
    }
}
