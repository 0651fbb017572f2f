//! Links of limited bandwidth. Each direction between two machines has one queue, which all traffic shares.
//!
//! A TCP connection has at most one burst in that queue, and the rest of its bytes wait in its own buffer. Busy
//! connections therefore get equal shares, as under congestion control. A short message waits for one burst of each
//! other connection, but for everything that its own connection has buffered.

use std::num::NonZeroU64;
use std::time::Duration;

const PACKET_PAYLOAD_BYTES: usize = 1448;
const PACKET_HEADER_BYTES: usize = 52;
/// The time for which one connection occupies the link before the next one gets its turn.
const BURST_TIME: Duration = Duration::from_millis(20);
/// A datagram is dropped if it would wait longer than this.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(100);

/// One direction of a link whose bandwidth is limited.
#[derive(Debug)]
pub(crate) struct LimitedLink {
    bits_per_second: NonZeroU64,
    /// The time at which the queue will be empty.
    busy_until: Duration,
}

impl LimitedLink {
    pub(crate) fn new(bits_per_second: NonZeroU64) -> Self {
        Self { bits_per_second, busy_until: Duration::ZERO }
    }

    pub(super) fn burst_bytes_max(&self) -> usize {
        let bytes = self.bits_per_second.get() / 8 * BURST_TIME.as_millis() as u64 / 1000;
        PACKET_PAYLOAD_BYTES.max(bytes as usize)
    }

    pub(super) fn is_queue_full(&self, now: Duration) -> bool {
        self.busy_until > now + QUEUE_TIME_MAX
    }

    /// Queues a payload, and returns the time at which it has passed the link.
    pub(super) fn enqueue(&mut self, payload_bytes: usize, now: Duration) -> Duration {
        let header_bytes = payload_bytes.div_ceil(PACKET_PAYLOAD_BYTES) * PACKET_HEADER_BYTES;
        let bits = 8 * (payload_bytes + header_bytes) as u64;
        let time = Duration::from_nanos(bits * 1_000_000_000 / self.bits_per_second.get());
        self.busy_until = self.busy_until.max(now) + time;
        self.busy_until
    }
}
