//! Limits how far a connection reads ahead of its responses.
//!
//! A request's timeout starts when it is read. A connection that read all that a fast producer offers would let requests
//! expire behind a slow link or disk. Their records would still be stored, and so would the producer's retries.

use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// The smallest window, with which a connection starts. It never keeps a larger request from being read on its own.
const WINDOW_BYTES_MIN: usize = 256 << 10;
/// The window grows while requests complete within this time, and shrinks otherwise.
const LATENCY_TARGET: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct RequestWindow {
    bytes_max: usize,
    /// The size and start time of each request in progress, oldest first.
    open: VecDeque<(usize, Instant)>,
    open_bytes: usize,
}

impl RequestWindow {
    pub fn new() -> Self {
        Self { bytes_max: WINDOW_BYTES_MIN, open: VecDeque::new(), open_bytes: 0 }
    }

    pub fn has_room(&self) -> bool {
        self.open_bytes < self.bytes_max
    }

    pub fn begin(&mut self, bytes: usize, now: Instant) {
        self.open.push_back((bytes, now));
        self.open_bytes += bytes;
    }

    /// Records that all requests but the newest `still_open` have completed.
    pub fn complete(&mut self, still_open: usize, now: impl FnOnce() -> Instant) {
        if self.open.len() <= still_open {
            return;
        }
        let now = now();
        // Only a window that is being used has shown that it may grow.
        let grown_max = self.bytes_max.max(2 * self.open_bytes);
        for (bytes, started_at) in self.open.drain(..self.open.len() - still_open) {
            self.open_bytes -= bytes;
            self.bytes_max = if now <= started_at + LATENCY_TARGET {
                grown_max.min(self.bytes_max + bytes)
            } else {
                WINDOW_BYTES_MIN.max(self.bytes_max.saturating_sub(bytes / 2))
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Serves requests of 1 MB one after the other, and returns the most that were open at once.
    fn most_open(time_for_each: Duration) -> usize {
        let mut window = RequestWindow::new();
        let mut now = Instant::now();
        let mut most = 0;
        for _ in 0..100 {
            while window.has_room() {
                window.begin(1_000_000, now);
            }
            most = most.max(window.open.len());
            now += time_for_each;
            window.complete(window.open.len() - 1, || now);
        }
        most
    }

    #[test]
    fn a_connection_reads_only_what_it_completes_long_before_a_timeout() {
        assert_eq!(most_open(Duration::from_secs(8)), 1);
        assert!((4..=12).contains(&most_open(Duration::from_millis(500))));
        assert_eq!(most_open(Duration::from_millis(1)), 100);
    }
}
