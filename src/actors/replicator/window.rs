//! Decides how many bytes of entries may be on their way to a peer. The caller supplies the time.
//!
//! TCP fills the queue of the slowest link on its path, and heartbeats wait in that queue too, whichever connection they
//! use. The window therefore holds only what the path delivers in a round trip plus [`QUEUE_TARGET`]. It grows with each
//! good measurement, but shrinks only to the best one of a whole period, because a busy thread also delays some.

use super::entry_queue::TrafficClass;
use std::time::Duration;

/// How long entries may queue in the network. Copies get half of it.
const QUEUE_TARGET: Duration = Duration::from_millis(40);
/// The smallest window, with which a connection starts. It occupies 1 Mbit/s for 33 ms.
const WINDOW_BYTES_MIN: u64 = 4 << 10;
pub const WINDOW_BYTES_MAX: u64 = 16 << 20;
/// The largest window that is kept without recent measurements.
const RESTART_WINDOW_BYTES: u64 = 64 << 10;
/// A path counts as fast from this window on.
const FAST_WINDOW_BYTES: u64 = 32 << 10;
/// The largest factor by which the window grows in a round trip.
const GROWTH_MAX: f64 = 4.0;
/// A window gets this multiple of its square root on top. That favours small windows, so senders converge to equal shares.
const FAIRNESS_BONUS: u64 = 32;
const PERIOD: Duration = Duration::from_secs(1);
/// Acknowledgements that arrive this close together were not spaced out by a slow link.
const BUNCHED_GAP_MAX: Duration = Duration::from_millis(4);

/// The measurement of a frame that the peer has acknowledged without delay.
#[derive(Debug, Clone, Copy)]
pub(super) struct DeliverySample {
    pub round_trip: Duration,
    /// The bytes that were acknowledged within `interval`, which is at least the round trip.
    pub bytes: u64,
    pub interval: Duration,
}

#[derive(Debug)]
pub(super) struct SendWindow {
    bytes: u64,
    /// The round trip without this sender's queue.
    base: Option<Duration>,
    last_sample_at: Duration,
    period: Option<PeriodSummary>,
}

#[derive(Debug, Default)]
struct PeriodSummary {
    ends_at: Duration,
    best_bytes: u64,
    shortest: Duration,
    longest: Duration,
    samples: u32,
    bunched_samples: u32,
}

impl Default for SendWindow {
    fn default() -> Self {
        Self { bytes: WINDOW_BYTES_MIN, base: None, last_sample_at: Duration::ZERO, period: None }
    }
}

impl SendWindow {
    /// Returns the number of unacknowledged bytes at which a class must wait.
    pub fn limit(&self, class: TrafficClass) -> u64 {
        if class == TrafficClass::Live {
            return self.bytes;
        }
        let base = self.base.unwrap_or_default();
        let share = (base + QUEUE_TARGET / 2).div_duration_f64(base + QUEUE_TARGET);
        (self.bytes as f64 * share) as u64
    }

    /// Returns the number of bytes between two acknowledgements. There are several in a window, to keep the link busy.
    pub fn step_bytes(&self) -> u64 {
        self.bytes / 4
    }

    pub fn is_fast(&self) -> bool {
        self.bytes >= FAST_WINDOW_BYTES
    }

    /// Gives up a large window that has not been used for a while, because the link may have become slower.
    pub fn expire(&mut self, now: Duration) {
        if self.bytes > RESTART_WINDOW_BYTES && now > self.last_sample_at + 2 * PERIOD {
            self.bytes = RESTART_WINDOW_BYTES;
            self.period = None;
        }
    }

    pub fn record(&mut self, sample: DeliverySample, now: Duration) {
        let round_trip = sample.round_trip;
        let base = self.base.map_or(round_trip, |base| base.min(round_trip));
        self.base = Some(base);
        let fitting = fitting_bytes(sample, base);
        self.bytes = self.bytes.max(fitting);

        let period = self.period.get_or_insert_with(|| PeriodSummary {
            ends_at: now + PERIOD,
            shortest: round_trip,
            ..PeriodSummary::default()
        });
        period.best_bytes = period.best_bytes.max(fitting);
        period.shortest = period.shortest.min(round_trip);
        period.longest = period.longest.max(round_trip);
        period.samples += 1;
        period.bunched_samples += u32::from(now <= self.last_sample_at + BUNCHED_GAP_MAX);
        self.last_sample_at = now;

        let Some(period) = self.period.take_if(|period| now >= period.ends_at) else { return };
        let is_bunched = 2 * period.bunched_samples >= period.samples;
        if is_bunched && period.shortest > base + QUEUE_TARGET {
            // The delay comes from a longer route, other traffic or a starved node. Sending less would not shorten it.
            self.base = Some(period.shortest);
        } else if period.longest > base + QUEUE_TARGET {
            self.bytes = period.best_bytes;
        }
    }
}

/// Returns the window that one measurement supports.
fn fitting_bytes(sample: DeliverySample, base: Duration) -> u64 {
    let growth = (base + QUEUE_TARGET).div_duration_f64(sample.interval);
    // Over a long distance that ratio is close to 1, even while nothing queues.
    let growth_min = if sample.interval < base + QUEUE_TARGET / 4 { 2.0 } else { 0.0 };
    let scaled = sample.bytes as f64 * growth.clamp(growth_min, GROWTH_MAX);
    let bytes = scaled as u64 + FAIRNESS_BONUS * sample.bytes.isqrt();
    bytes.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    /// A sender that always has data, and a link with an unlimited queue.
    #[derive(Default)]
    struct Path {
        window: SendWindow,
        now: Duration,
        busy_until: Duration,
        in_flight: VecDeque<(Duration, u64, DeliverySample)>,
    }

    impl Path {
        /// Sends for 20 s, and checks that the link is then busy, with a short queue.
        fn assert_settles(&mut self, mbit: f64, latency_ms: u64) {
            let end = self.now + Duration::from_secs(20);
            while self.now < end {
                let unacknowledged: u64 = self.in_flight.iter().map(|(_, bytes, _)| bytes).sum();
                if unacknowledged >= self.window.limit(TrafficClass::Live) {
                    let (at, _, sample) = self.in_flight.pop_front().unwrap();
                    self.now = at;
                    self.window.record(sample, at);
                    continue;
                }
                let bytes = self.window.step_bytes();
                let on_link = Duration::from_secs_f64(bytes as f64 / (mbit * 125_000.0));
                self.busy_until = self.busy_until.max(self.now) + on_link;
                let at = self.busy_until + Duration::from_millis(latency_ms);
                let round_trip = at - self.now;
                let sample = DeliverySample {
                    round_trip,
                    bytes: unacknowledged + bytes,
                    interval: round_trip,
                };
                self.in_flight.push_back((at, bytes, sample));
            }
            let window_ms = (self.window.bytes as f64 / (mbit * 125.0)) as u64;
            assert!(
                (latency_ms..latency_ms + 130).contains(&window_ms),
                "{window_ms} ms at {mbit} Mbit/s"
            );
        }
    }

    #[test]
    fn the_window_fills_the_link_but_not_its_queue() {
        for (mbit, latency_ms) in [(1.0, 1), (25.0, 1), (1000.0, 1), (100.0, 100)] {
            Path::default().assert_settles(mbit, latency_ms);
        }
    }

    #[test]
    fn the_window_follows_a_slower_link_and_a_longer_route() {
        let mut path = Path::default();
        path.assert_settles(1000.0, 1);
        path.assert_settles(25.0, 1);
        path.assert_settles(25.0, 120);
        path.window.expire(path.now + 3 * PERIOD);
        assert_eq!(path.window.bytes, RESTART_WINDOW_BYTES, "after a pause");
    }
}
