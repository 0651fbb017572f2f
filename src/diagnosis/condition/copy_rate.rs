//! Measures how fast a joining replica grows, from which any node can estimate the remaining time of its copy.

use std::collections::VecDeque;
use std::time::Duration;

/// The time over which the rate is averaged.
const WINDOW: Duration = Duration::from_secs(10);

/// The recent sizes of one replica, each with the time at which it was first seen.
#[derive(Debug, Default)]
pub(super) struct SizeSamples(VecDeque<(Duration, u64)>);

impl SizeSamples {
    /// Records the current size, and returns the growth in bytes per second.
    pub fn observe(&mut self, bytes: u64, now: Duration) -> u64 {
        if self.0.back().is_none_or(|(_, latest)| *latest != bytes) {
            self.0.push_back((now, bytes));
        }
        // Keep two sizes however old they are, because a slow copy may need longer than the window for one entry.
        while self.0.len() > 2 && self.0[0].0 + WINDOW < now {
            self.0.pop_front();
        }
        let (since, earlier_bytes) = self.0[0];
        let seconds = now.saturating_sub(since).as_secs();
        bytes.saturating_sub(earlier_bytes).checked_div(seconds).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_follows_a_changed_throttle_and_falls_while_nothing_arrives() {
        let mut samples = SizeSamples::default();
        let mut observe = |bytes, second| samples.observe(bytes, Duration::from_secs(second));
        assert_eq!(observe(0, 0), 0);
        assert_eq!(observe(1_000, 1), 1_000);
        for second in 2..20 {
            observe(1_000 + second * 100, second);
        }
        assert_eq!(observe(3_000, 20), 100);
        assert_eq!(observe(3_000, 69), 2);
    }
}
