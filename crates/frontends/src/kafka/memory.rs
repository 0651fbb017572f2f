//! Bounds the memory of requests by reading less. A large request is read only once its announced length is
//! reserved, in the order of arrival, and holds that until it is answered. Meanwhile TCP slows its client down.
//! Requests of ordinary size have a share of their own, so that they never wait behind the largest.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Requests up to this size need no reservation, so that heartbeats and fetches never wait behind a backlog. The
/// limit on a connection's unanswered requests bounds them.
pub const UNRESERVED_BYTES_MAX: usize = 64 << 10;
/// The largest ordinary request: twice what Kafka's producers send at most by default.
const ORDINARY_BYTES_MAX: usize = 2 << 20;
/// The memory for ordinary requests, and the least for larger ones.
const SHARE_BYTES_MIN: usize = 64 << 20;

/// Reserved memory, which is free again when this is dropped.
pub type Reservation = OwnedSemaphorePermit;

/// A reservation that is waited for. It keeps its place in the queue until it is dropped.
pub type Reserving = Pin<Box<dyn Future<Output = Reservation> + Send + Sync>>;

/// The memory that the requests of all connections share. Clones are the same memory.
#[derive(Debug, Clone)]
pub struct RequestMemory {
    ordinary: Arc<Share>,
    large: Arc<Share>,
}

#[derive(Debug)]
struct Share {
    free: Arc<Semaphore>,
    waiters: AtomicUsize,
}

/// Counts as waiting for a share, until it is dropped.
struct Waiter(Arc<Share>);

impl Drop for Waiter {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(1, Ordering::Relaxed);
    }
}

impl RequestMemory {
    /// Beside the ordinary requests, room for two of the largest: one arrives while the other is stored.
    pub fn new(request_bytes_max: usize) -> Self {
        let share = |bytes| {
            Arc::new(Share { free: Arc::new(Semaphore::new(bytes)), waiters: AtomicUsize::new(0) })
        };
        Self {
            ordinary: share(SHARE_BYTES_MIN),
            large: share(SHARE_BYTES_MIN.max(2 * request_bytes_max)),
        }
    }

    /// Waits for the memory of a request, which is within the limit for one.
    pub fn reserve(&self, bytes: usize) -> Reserving {
        let share = Arc::clone(self.share_of(bytes));
        let bytes = u32::try_from(bytes).expect("the length of a request has 31 bits");
        Box::pin(async move {
            let free = Arc::clone(&share.free);
            // This overtakes nobody: while others wait, nothing is free.
            if let Ok(reservation) = Arc::clone(&free).try_acquire_many_owned(bytes) {
                return reservation;
            }
            share.waiters.fetch_add(1, Ordering::Relaxed);
            let _waiter = Waiter(share);
            free.acquire_many_owned(bytes).await.expect("the semaphore is never closed")
        })
    }

    /// Whether others wait for the share from which a request of this size has its memory.
    pub fn is_awaited(&self, bytes: usize) -> bool {
        self.share_of(bytes).waiters.load(Ordering::Relaxed) > 0
    }

    fn share_of(&self, bytes: usize) -> &Arc<Share> {
        if bytes <= ORDINARY_BYTES_MAX { &self.ordinary } else { &self.large }
    }
}
