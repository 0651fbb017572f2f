//! Bounds the memory of requests by reading less. A large request is read only once its announced length is
//! reserved, in the order of arrival, and holds that until it is answered. Meanwhile TCP slows its client down.

use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Requests up to this size need no reservation, so that heartbeats and fetches never wait behind a backlog. The
/// limit on a connection's unanswered requests bounds them.
pub const UNRESERVED_BYTES_MAX: usize = 64 << 10;
/// The least memory for all requests, so that a low limit for one of them does not cost throughput.
const TOTAL_BYTES_MIN: usize = 64 << 20;

/// Reserved memory, which is free again when this is dropped.
pub type Reservation = OwnedSemaphorePermit;

/// A reservation that is waited for. It keeps its place in the queue until it is dropped.
pub type Reserving = Pin<Box<dyn Future<Output = Reservation> + Send + Sync>>;

/// The memory that the requests of all connections share. Clones are the same memory.
#[derive(Debug, Clone)]
pub struct RequestMemory(Arc<Semaphore>);

impl RequestMemory {
    /// Room for two of the largest requests: one arrives while the other is stored.
    pub fn new(request_bytes_max: usize) -> Self {
        Self(Arc::new(Semaphore::new(TOTAL_BYTES_MIN.max(2 * request_bytes_max))))
    }

    /// Waits for the memory of a request, which is within the limit for one.
    pub fn reserve(&self, bytes: usize) -> Reserving {
        let bytes = u32::try_from(bytes).expect("the length of a request has 31 bits");
        let reserving = Arc::clone(&self.0).acquire_many_owned(bytes);
        Box::pin(async { reserving.await.expect("the semaphore is never closed") })
    }
}
