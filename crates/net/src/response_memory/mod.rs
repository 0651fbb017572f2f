//! Limits the memory of the responses that clients have not received yet, across all ports.
//!
//! A handler reserves memory before it reads records. The connection then charges the encoded response until the socket
//! has taken its last byte (`sending.rs`). As the pool fills up (`ledger.rs`):
//!
//! 1. Responses get smaller.
//! 2. Reads wait, first those of slow clients, and last those of clients that are known to be fast.
//! 3. While reads wait, connections that have stopped receiving their responses are closed.

mod ledger;
mod sending;
#[cfg(test)]
mod tests;

pub use sending::{ChargedBody, ChargedBuf};

use duramen_model::memory::MemoryPool;
use ledger::{ClientSpeed, GRANT_BYTES_MIN, Purpose, ResponseLedger};
use parking_lot::Mutex;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// How long a response may make no progress before its connection is closed for a read that waits.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Replaces `STALL_TIMEOUT` if the connection that waits has unreceived responses itself. Such a client is probably
/// just busy with its other streams.
const BUSY_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// A client that receives at this rate never counts as stalled. Its progress shows only each time that half of its
/// socket's unsent bytes have left, which can take longer than `STALL_TIMEOUT`.
const LIVE_BYTES_PER_SECOND: usize = 32 << 10;
/// How often a read that waits looks for stalled responses.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(400);
/// The unsent bytes in each socket are limited to the size of the pool divided by this number.
const UNSENT_DIVISOR: usize = 128;

/// The error for a read that got no memory in time.
#[derive(Debug, thiserror::Error)]
#[error(
    "the node's memory for responses is taken by records that clients have not received yet: retry, or raise \
     node.memory_bytes"
)]
pub struct ResponseMemoryShortage;

/// A node's memory for responses. Clones share it. The default has no limit.
#[derive(Debug, Clone)]
pub struct ResponseMemory(Arc<SharedState>);

#[derive(Debug)]
struct SharedState {
    pool: MemoryPool,
    ledger: Mutex<ResponseLedger>,
    /// The reads that wait, for each speed of client. They are only woken, and then take the memory themselves, because
    /// the stream of a stalled client may never be polled again.
    waiters: [Notify; 3],
}

impl Default for ResponseMemory {
    fn default() -> Self {
        Self::new(&MemoryPool::default())
    }
}

impl ResponseMemory {
    /// Limits responses to this pool of the node's memory budget.
    pub fn new(pool: &MemoryPool) -> Self {
        let ledger = Mutex::new(ResponseLedger::new(pool.clone()));
        Self(Arc::new(SharedState { pool: pool.clone(), ledger, waiters: Default::default() }))
    }

    pub fn pool(&self) -> &MemoryPool {
        &self.0.pool
    }

    /// Creates the account of a new connection.
    pub fn account(&self) -> ResponseAccount {
        ResponseAccount(Arc::new(AccountState { memory: self.clone(), ..AccountState::default() }))
    }

    /// Limits the unsent bytes that the kernel buffers for a connection. They count against a container's memory, and
    /// would otherwise reach several MiB for each slow client. The bytes in flight are not limited.
    #[cfg_attr(
        not(target_os = "linux"),
        allow(unused_variables, reason = "only Linux has cgroups")
    )]
    pub fn limit_socket(&self, socket: &TcpStream) {
        let bytes = self.unsent_bytes_max();
        // A kernel without this option still serves the connection.
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(socket).set_tcp_notsent_lowat(bytes as u32);
    }

    fn unsent_bytes_max(&self) -> usize {
        (self.0.pool.bytes_max() / UNSENT_DIVISOR).clamp(GRANT_BYTES_MIN, i32::MAX as usize)
    }

    fn stall_timeout(&self) -> Duration {
        let seconds = self.unsent_bytes_max() / 2 / LIVE_BYTES_PER_SECOND;
        STALL_TIMEOUT.max(Duration::from_secs(seconds as u64))
    }

    /// Changes the ledger, and then wakes the oldest waiter of each speed for which there is room.
    fn update<T>(&self, change: impl FnOnce(&mut ResponseLedger) -> T) -> T {
        let mut ledger = self.0.ledger.lock();
        let result = change(&mut ledger);
        let speeds = [ClientSpeed::Slow, ClientSpeed::Unknown, ClientSpeed::Fast];
        let rooms = speeds.map(|speed| (speed, ledger.room(speed)));
        drop(ledger);
        for (speed, room) in rooms {
            if room > 0 {
                self.0.waiters[speed as usize].notify_one();
            }
        }
        result
    }
}

/// One connection's use of the memory for responses. Clones share it. The default has no limit.
#[derive(Debug, Clone, Default)]
pub struct ResponseAccount(Arc<AccountState>);

#[derive(Debug, Default)]
struct AccountState {
    memory: ResponseMemory,
    history: Mutex<ClientHistory>,
    eviction: Arc<Notify>,
}

#[derive(Debug, Default)]
struct ClientHistory {
    speed: ClientSpeed,
    /// The number of charged responses that the client has not received yet.
    unsent_responses: usize,
    /// Whether a read was admitted after `speed` was last measured.
    has_unmeasured_read: bool,
}

impl ResponseAccount {
    /// Reserves memory for a read of up to `wanted` bytes, or returns `None` if there is no room now.
    pub fn try_reserve(&self, wanted: usize) -> Option<ReadReservation> {
        let mut history = self.0.history.lock();
        if history.has_unmeasured_read && history.unsent_responses == 0 {
            // The previous response was too small to be charged, so this client does not tie up memory.
            history.speed = ClientSpeed::Fast;
        }
        let memory = &self.0.memory;
        let now = Instant::now();
        let (id, share) = memory.update(|ledger| ledger.grant(history.speed, wanted, now))?;
        history.has_unmeasured_read = true;
        Some(ReadReservation {
            bytes_max: share.min(wanted),
            _charge: ResponseCharge { memory: memory.clone(), id },
        })
    }

    /// Reserves memory for a read of up to `wanted` bytes, waiting if necessary. This method is cancel safe.
    pub async fn reserve(&self, wanted: usize) -> ReadReservation {
        match self.try_reserve(wanted) {
            Some(reservation) => reservation,
            // Box the rare case, to keep the futures of all reads small.
            None => Box::pin(self.wait_and_reserve(wanted)).await,
        }
    }

    /// Like [`Self::reserve`], with a timeout.
    ///
    /// # Errors
    /// Fails if there is no room within `time`.
    pub async fn reserve_within(
        &self,
        wanted: usize,
        time: Duration,
    ) -> Result<ReadReservation, ResponseMemoryShortage> {
        if let Some(reservation) = self.try_reserve(wanted) {
            return Ok(reservation);
        }
        let waiting = Box::pin(timeout(time, self.wait_and_reserve(wanted)));
        waiting.await.map_err(|_| ResponseMemoryShortage)
    }

    /// Returns whether the pool is so full that some reads may have to wait. This takes no lock.
    pub fn is_under_pressure(&self) -> bool {
        let pool = &self.0.memory.0.pool;
        pool.used_bytes() >= pool.bytes_max() / 2
    }

    /// Waits for room without reserving it. This is for requests whose responses cannot shrink, and which may then wait
    /// for jobs or for other nodes.
    ///
    /// # Errors
    /// Fails if there is no room within `time`.
    pub async fn wait_for_room(&self, time: Duration) -> Result<(), ResponseMemoryShortage> {
        if self.is_under_pressure() { self.reserve_within(0, time).await.map(drop) } else { Ok(()) }
    }

    /// Charges records that have been read, but cannot be sent yet.
    pub fn hold(&self, bytes: usize) -> ResponseCharge {
        self.charge(bytes, Purpose::Assembling)
    }

    /// Resolves when the connection must be closed, because it has stalled while it holds memory that others need.
    pub async fn until_evicted(&self) -> io::Error {
        self.0.eviction.notified().await;
        let reason = "it stopped receiving a response while others waited for that memory (node.memory_bytes)";
        io::Error::new(io::ErrorKind::TimedOut, reason)
    }

    fn charge(&self, bytes: usize, purpose: Purpose) -> ResponseCharge {
        let speed = self.speed();
        let memory = self.0.memory.clone();
        let id = memory.0.ledger.lock().insert(speed, bytes, purpose);
        ResponseCharge { memory, id }
    }

    fn speed(&self) -> ClientSpeed {
        self.0.history.lock().speed
    }

    async fn wait_and_reserve(&self, wanted: usize) -> ReadReservation {
        let shared = &self.0.memory.0;
        shared.pool.count_shortage();
        let next_turn = || shared.waiters[self.speed() as usize].notified();
        // Keep this future across timeouts, because it holds the place in the queue.
        let mut turn = pin!(next_turn());
        let mut next_check = Instant::now() + STALL_CHECK_INTERVAL;
        loop {
            if tokio::time::timeout_at(next_check, turn.as_mut()).await.is_ok() {
                turn.set(next_turn());
            }
            if let Some(reservation) = self.try_reserve(wanted) {
                return reservation;
            }
            let now = Instant::now();
            if now >= next_check {
                self.reclaim(now);
                next_check = now + STALL_CHECK_INTERVAL;
            }
        }
    }

    fn reclaim(&self, now: Instant) {
        let is_busy = self.0.history.lock().unsent_responses > 0;
        let stall_timeout =
            if is_busy { BUSY_STALL_TIMEOUT } else { self.0.memory.stall_timeout() };
        self.0.memory.update(|ledger| ledger.reclaim(|progress| progress + stall_timeout <= now));
    }
}

/// The memory for one read. Keep it until the response is handed to the connection, but not while waiting for records.
#[derive(Debug)]
pub struct ReadReservation {
    /// How much the read may return. Its first batch may be larger.
    pub bytes_max: usize,
    _charge: ResponseCharge,
}

/// Memory that counts against the pool for responses until this value is dropped.
#[derive(Debug)]
pub struct ResponseCharge {
    memory: ResponseMemory,
    id: u64,
}

impl Drop for ResponseCharge {
    fn drop(&mut self) {
        self.memory.update(|ledger| ledger.remove(self.id));
    }
}
