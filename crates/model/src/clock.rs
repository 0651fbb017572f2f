//! Injectable clocks. The wall clock is for record timestamps and retention, and the monotonic clock is for all
//! timeouts and delays.

use std::fmt;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A time in milliseconds since 1970-01-01 UTC. Like Kafka's record timestamps, it may be negative.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Default,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// Formats the timestamp as RFC 3339 in UTC with milliseconds, or as a bare number if it is outside the calendar's
    /// range.
    pub fn rfc3339(self) -> String {
        match jiff::Timestamp::from_millisecond(self.0) {
            Ok(time) => format!("{time:.3}"),
            Err(_) => self.to_string(),
        }
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A source of time. It is injected everywhere, so that state machines can run under simulated time.
pub trait Clock: Send + Sync + fmt::Debug + 'static {
    /// Returns the time since an arbitrary moment before the first call. The value never decreases.
    fn monotonic(&self) -> Duration;
    /// Returns the wall-clock time. It may jump, so it is never used for decisions about waiting, leases or
    /// acknowledgements.
    fn wall(&self) -> Timestamp;
    /// Returns how far [`Clock::wall`] can be trusted. Every request asks, so this must take no lock.
    fn trust(&self) -> TimeTrust {
        TimeTrust::Confirmed
    }
    /// Returns whether data may expire by [`Clock::wall`].
    fn is_confirmed(&self) -> bool {
        self.trust() == TimeTrust::Confirmed
    }
}

/// How far a node can trust its wall-clock time, from least to most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimeTrust {
    /// The node has heard none of the peers that it needs for a quorum.
    Unchecked,
    /// The node has heard some peers, but no majority agrees on the time.
    Unconfirmed,
    /// The node is a quorum by itself, and has heard no peer. Its clock judges tokens, but expires no data.
    OwnQuorum,
    /// A majority agrees on the time, or the node has no peers.
    Confirmed,
}

impl TimeTrust {
    /// All values, each at the index of its discriminant.
    pub const ALL: [Self; 4] =
        [Self::Unchecked, Self::Unconfirmed, Self::OwnQuorum, Self::Confirmed];
}

/// The machine's clocks.
#[derive(Debug, Clone)]
pub struct SystemClock {
    origin: Instant,
}

impl SystemClock {
    /// Creates a clock whose monotonic time starts now.
    #[allow(clippy::disallowed_methods, reason = "the one place that reads the machine's clocks")]
    pub fn new() -> Self {
        Self { origin: Instant::now() }
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SystemClock {
    fn monotonic(&self) -> Duration {
        self.origin.elapsed()
    }

    #[allow(clippy::disallowed_methods, reason = "the one place that reads the machine's clocks")]
    fn wall(&self) -> Timestamp {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        Timestamp(match since {
            Ok(after) => i64::try_from(after.as_millis()).unwrap_or(i64::MAX),
            Err(before) => -i64::try_from(before.duration().as_millis()).unwrap_or(i64::MAX),
        })
    }
}

/// A clock for tests and simulation, whose time changes only when the caller changes it.
#[derive(Debug, Default)]
pub struct ManualClock {
    monotonic_us: AtomicU64,
    wall_ms: AtomicI64,
}

impl ManualClock {
    /// Creates a clock with the monotonic time zero and the given wall-clock time.
    pub fn at(wall: Timestamp) -> Self {
        Self { monotonic_us: AtomicU64::new(0), wall_ms: AtomicI64::new(wall.0) }
    }

    /// Advances both the monotonic and the wall-clock time.
    pub fn advance(&self, by: Duration) {
        let micros = u64::try_from(by.as_micros()).unwrap_or(u64::MAX);
        self.monotonic_us.fetch_add(micros, Ordering::SeqCst);
        let millis = i64::try_from(by.as_millis()).unwrap_or(i64::MAX);
        self.wall_ms.fetch_add(millis, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn monotonic(&self) -> Duration {
        Duration::from_micros(self.monotonic_us.load(Ordering::SeqCst))
    }

    fn wall(&self) -> Timestamp {
        Timestamp(self.wall_ms.load(Ordering::SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_clock_moves_only_when_advanced() {
        let clock = ManualClock::at(Timestamp(1_000));
        assert_eq!((clock.monotonic(), clock.wall()), (Duration::ZERO, Timestamp(1_000)));
        clock.advance(Duration::from_millis(7));
        assert_eq!((clock.monotonic(), clock.wall()), (Duration::from_millis(7), Timestamp(1_007)));
    }

    #[test]
    fn the_system_clock_does_not_go_back_and_is_past_2020() {
        let clock = SystemClock::new();
        let first = clock.monotonic();
        assert!(clock.monotonic() >= first);
        assert!(clock.wall() > Timestamp(1_577_836_800_000));
    }
}
