//! Records who holds the memory for responses, and decides how much the next response may have.

use duramen_model::memory::{MemoryCharge, MemoryPool};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Responses do not shrink below this size, because smaller ones would cost too much CPU time per byte.
pub(super) const GRANT_BYTES_MIN: usize = 64 << 10;
/// The number of further responses for which each grant leaves an equal share of the free memory.
const SPARE_SHARES: usize = 3;
/// The size of a full batch from a Kafka producer with default settings.
const TYPICAL_BATCH_BYTES: usize = 1 << 20;
/// Each grant reduces the remembered size of recent responses by that size divided by this number.
const DECAY_DIVISOR: usize = 16;

/// How quickly a connection received its previous response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ClientSpeed {
    Slow,
    #[default]
    Unknown,
    Fast,
}

/// When a client last received a part of a response. The messages of a stream share one.
pub(super) type LastProgress = Arc<Mutex<Instant>>;

/// What memory is held for.
#[derive(Debug)]
pub(super) enum Purpose {
    /// A read from storage that has not returned yet.
    Reading { since: Instant },
    /// Records that wait for their response to be complete.
    Assembling,
    /// A response that the client has not received yet. `eviction` closes its connection.
    Sending { progress: LastProgress, eviction: Arc<Notify> },
}

#[derive(Debug)]
struct LedgerEntry {
    charge: MemoryCharge,
    speed: ClientSpeed,
    purpose: Purpose,
}

#[derive(Debug, Default)]
pub(super) struct ResponseLedger {
    pool: MemoryPool,
    entries: BTreeMap<u64, LedgerEntry>,
    next_id: u64,
    /// The bytes held for clients of each speed.
    used_bytes: [usize; 3],
    /// The size of the largest recent response.
    recent_bytes: usize,
}

impl ResponseLedger {
    pub fn new(pool: MemoryPool) -> Self {
        Self { pool, ..Self::default() }
    }

    /// Returns the free memory that clients of this speed may use. Slow clients get at most half of the pool, and a
    /// quarter is kept for those that are known to be fast.
    pub fn room(&self, speed: ClientSpeed) -> usize {
        let bytes_max = self.pool.bytes_max();
        let [slow, unknown, _] = self.used_bytes;
        let for_fast = self.pool.free_bytes();
        let for_unknown = for_fast.min((bytes_max / 4 * 3).saturating_sub(slow + unknown));
        match speed {
            ClientSpeed::Slow => for_unknown.min((bytes_max / 2).saturating_sub(slow)),
            ClientSpeed::Unknown => for_unknown,
            ClientSpeed::Fast => for_fast,
        }
    }

    /// Admits a read of up to `wanted` bytes. Returns its entry's id and its fair share, or `None` if it must wait.
    pub fn grant(
        &mut self,
        speed: ClientSpeed,
        wanted: usize,
        now: Instant,
    ) -> Option<(u64, usize)> {
        let room = self.room(speed);
        if room == 0 {
            return None;
        }
        let share = (room / (self.entries.len() + 1 + SPARE_SHARES)).max(GRANT_BYTES_MIN);
        // A read returns its first batch whole, whatever its limit. Allow for that, or many small reads that wait for
        // the disk together would overrun the pool.
        let expected = share.min(wanted).max(TYPICAL_BATCH_BYTES).max(self.recent_bytes);
        self.recent_bytes -= self.recent_bytes / DECAY_DIVISOR;
        Some((self.insert(speed, expected, Purpose::Reading { since: now }), share))
    }

    /// Charges memory even if it does not fit, and returns its entry's id.
    pub fn insert(&mut self, speed: ClientSpeed, bytes: usize, purpose: Purpose) -> u64 {
        if matches!(purpose, Purpose::Sending { .. }) {
            self.recent_bytes = self.recent_bytes.max(bytes);
        }
        self.next_id += 1;
        self.used_bytes[speed as usize] += bytes;
        let charge = self.pool.charge(bytes);
        self.entries.insert(self.next_id, LedgerEntry { charge, speed, purpose });
        self.next_id
    }

    /// Releases an entry's memory, unless it has been reclaimed.
    pub fn remove(&mut self, id: u64) {
        if let Some(entry) = self.entries.remove(&id) {
            self.used_bytes[entry.speed as usize] -= entry.charge.bytes();
        }
    }

    /// Evicts the connections whose responses have stalled. Also stops counting stalled reads, so that a hanging disk
    /// or object store does not block the readers of other records. `is_stalled` gets the time of the last progress.
    pub fn reclaim(&mut self, is_stalled: impl Fn(Instant) -> bool) {
        let mut stalled_reads = Vec::new();
        for (id, entry) in &self.entries {
            match &entry.purpose {
                Purpose::Reading { since } if is_stalled(*since) => stalled_reads.push(*id),
                Purpose::Sending { progress, eviction } if is_stalled(*progress.lock()) => {
                    eviction.notify_one();
                }
                _ => {}
            }
        }
        for id in stalled_reads {
            self.remove(id);
        }
    }
}
