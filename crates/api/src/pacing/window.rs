//! Decides how many bytes of cold files may be in flight between two nodes. The caller supplies the time.
//!
//! TCP fills the queue of the slowest link on its path, and all other traffic waits in that queue. Like LEDBAT
//! (RFC 6817), this window reacts to that delay, which shows in the round trips of heartbeats. The window
//! grows while they are as fast as usual, and halves when they are not, whichever node has filled the queue.

use std::time::Duration;

/// The smallest window occupies 100 Mbit/s for 10 ms.
const WINDOW_BYTES_MIN: u64 = 128 << 10;
const WINDOW_BYTES_MAX: u64 = 4 << 20;
/// In each round trip without congestion, the window grows by its size divided by this.
const GROWTH_DIVISOR: u64 = 8;
/// The time by which a round trip may exceed the shortest one before the path counts as congested.
const QUEUE_DELAY_MAX: Duration = Duration::from_millis(25);
/// The longest effect of one slow round trip. A peer that was frozen says little about the path.
const CONGESTION_MAX: Duration = Duration::from_secs(2);
/// The shortest round trip is forgotten after one to two such periods, because a route can become longer.
const BASELINE_PERIOD: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CopyAdmission {
    /// The piece now counts as in flight.
    Granted,
    /// The piece must wait until another is released.
    Full,
    /// The piece must wait for this long.
    Paused(Duration),
}

#[derive(Debug)]
pub(super) struct CopyWindow {
    size_bytes: u64,
    in_flight_bytes: u64,
    /// The shortest round trips of the previous and of the current [`BASELINE_PERIOD`].
    shortest: [Duration; 2],
    period_ends_at: Duration,
    congested_until: Duration,
    /// Until this time, round trips do not show the effect of the last decrease.
    next_decrease_at: Duration,
    paused_until: Duration,
}

impl Default for CopyWindow {
    fn default() -> Self {
        Self {
            size_bytes: WINDOW_BYTES_MIN,
            in_flight_bytes: 0,
            shortest: [Duration::MAX; 2],
            period_ends_at: BASELINE_PERIOD,
            congested_until: Duration::ZERO,
            next_decrease_at: Duration::ZERO,
            paused_until: Duration::ZERO,
        }
    }
}

impl CopyWindow {
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    pub fn record_round_trip(&mut self, round_trip: Duration, now: Duration) {
        if now >= self.period_ends_at {
            self.shortest = [self.shortest[1], Duration::MAX];
            self.period_ends_at = now + BASELINE_PERIOD;
        }
        self.shortest[1] = self.shortest[1].min(round_trip);
        let baseline = self.shortest[0].min(self.shortest[1]);
        let excess = round_trip.saturating_sub(baseline + QUEUE_DELAY_MAX);
        if excess.is_zero() {
            return;
        }
        // The queue needs at least this long to drain.
        self.congested_until = self.congested_until.max(now + excess.min(CONGESTION_MAX));
        if now >= self.next_decrease_at {
            self.size_bytes = (self.size_bytes / 2).max(WINDOW_BYTES_MIN);
            self.next_decrease_at = now + round_trip.min(CONGESTION_MAX);
        }
    }

    /// Decides whether a piece may start. An empty window admits a piece of any size.
    pub fn admit(&mut self, bytes: u64, now: Duration) -> CopyAdmission {
        if now < self.paused_until {
            return CopyAdmission::Paused(self.paused_until.saturating_sub(now));
        }
        if self.in_flight_bytes > 0 && self.in_flight_bytes + bytes > self.size_bytes {
            return CopyAdmission::Full;
        }
        self.in_flight_bytes += bytes;
        CopyAdmission::Granted
    }

    /// Records that a piece is no longer in flight.
    pub fn release(&mut self, bytes: u64, admitted_at: Duration, now: Duration) {
        let is_well_used = 2 * self.in_flight_bytes >= self.size_bytes;
        self.in_flight_bytes -= bytes;
        if now >= self.congested_until {
            if is_well_used {
                self.size_bytes = (self.size_bytes + bytes / GROWTH_DIVISOR).min(WINDOW_BYTES_MAX);
            }
        } else if self.size_bytes == WINDOW_BYTES_MIN {
            // Even the smallest window is too much. The pause is no longer than the piece took, so a copy never stops.
            self.paused_until = self.congested_until.min(now + now.saturating_sub(admitted_at));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    /// 100 Mbit/s.
    const LINK_BYTES_PER_MS: u64 = 12_500;
    const RUN_MS: u64 = 30_000;

    /// Sends a copy and live traffic through one queue. Returns the copy's share of the link in percent, and the longest
    /// wait of the live traffic.
    fn simulate(live_percent: u64, distance: Duration) -> (u64, Duration) {
        let transmission = |bytes: u64| Duration::from_micros(bytes * 1000 / LINK_BYTES_PER_MS);
        let mut window = CopyWindow::default();
        let mut in_flight: VecDeque<(Duration, Duration, bool)> = VecDeque::new();
        let mut free_at = Duration::ZERO;
        let mut longest_wait = Duration::ZERO;
        let mut copied_bytes = 0;
        for now in (0..RUN_MS).map(Duration::from_millis) {
            while let Some(&(sent_at, acknowledged_at, is_copy)) = in_flight.front()
                && acknowledged_at <= now
            {
                in_flight.pop_front();
                if is_copy {
                    window.release(WINDOW_BYTES_MIN, sent_at, now);
                    copied_bytes += WINDOW_BYTES_MIN;
                } else {
                    window.record_round_trip(now - sent_at, now);
                }
            }
            free_at = free_at.max(now) + transmission(LINK_BYTES_PER_MS * live_percent / 100);
            longest_wait = longest_wait.max(free_at - now);
            in_flight.push_back((now, free_at + distance, false));
            while window.admit(WINDOW_BYTES_MIN, now) == CopyAdmission::Granted {
                free_at += transmission(WINDOW_BYTES_MIN);
                in_flight.push_back((now, free_at + distance, true));
            }
        }
        (100 * copied_bytes / (RUN_MS * LINK_BYTES_PER_MS), longest_wait)
    }

    #[test]
    fn a_copy_uses_most_of_what_live_traffic_leaves_and_keeps_the_queue_short() {
        for distance in [1, 60].map(Duration::from_millis) {
            for live_percent in [1, 50, 85] {
                let (copy_percent, wait) = simulate(live_percent, distance);
                let case = format!("{live_percent} % at {distance:?}: {copy_percent} %, {wait:?}");
                assert!(3 * copy_percent >= 2 * (100 - live_percent), "{case}");
                assert!(wait < Duration::from_millis(100), "{case}");
            }
        }
    }

    #[test]
    fn a_copy_continues_on_a_path_that_stays_congested() {
        let ms = Duration::from_millis;
        let mut window = CopyWindow::default();
        window.record_round_trip(ms(1), ms(0));
        window.record_round_trip(ms(1000), ms(1000));
        assert_eq!(window.admit(8 << 20, ms(1000)), CopyAdmission::Granted);
        assert_eq!(window.admit(1, ms(1000)), CopyAdmission::Full);
        window.release(8 << 20, ms(1000), ms(1100));
        assert_eq!(window.admit(1, ms(1100)), CopyAdmission::Paused(ms(100)));
        assert_eq!(window.admit(1, ms(1200)), CopyAdmission::Granted);
    }
}
