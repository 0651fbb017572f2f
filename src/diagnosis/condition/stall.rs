//! Pure logic that decides whether the disk has stalled, and how long a node that has recovered must wait before it
//! regains leadership.

use std::time::Duration;

/// The time for which a disk still counts as delayed after it has recovered. This avoids needless leadership transfers
/// when all disks recover at once, because each node notices its own recovery before its peers look healthy.
const DELAY_LINGERS: Duration = Duration::from_secs(1);
/// The length of the first probation, as a multiple of `cluster.disk_stall_after`. A probation is the time that a
/// recovered node waits before it regains leadership.
const PROBATION_FACTOR: u32 = 6;
/// The maximum time that a node waits to regain leadership after its first recovery.
const FIRST_PROBATION_MAX: Duration = Duration::from_secs(30);
/// The maximum number of times that the probation, a recovered node's wait before it may lead, is doubled. It is
/// doubled each time that the node becomes unhealthy again.
const DOUBLINGS_MAX: u32 = 6;
/// The time for which a node must stay healthy before its probation is reset to the initial length, as a multiple of
/// that length. With the default settings, this is one hour.
const FORGET_FACTOR: u32 = 120;

/// Detects a stalled disk from the age of the oldest pending write.
#[derive(Debug)]
pub(super) struct StallDetector {
    stall_after: Duration,
    delayed_until: Duration,
}

/// The state of the disk at one measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DiskStallStatus {
    pub is_stalled: bool,
    pub is_delayed: bool,
}

impl StallDetector {
    pub fn new(stall_after: Duration) -> Self {
        Self { stall_after, delayed_until: Duration::ZERO }
    }

    pub fn observe(&mut self, pending_for: Duration, now: Duration) -> DiskStallStatus {
        if pending_for >= self.stall_after / 2 {
            self.delayed_until = now + DELAY_LINGERS;
        }
        DiskStallStatus {
            is_stalled: pending_for >= self.stall_after,
            is_delayed: now < self.delayed_until,
        }
    }
}

/// Tracks the time for which a node must be healthy before it regains leadership.
#[derive(Debug)]
pub(super) struct LeaderEligibilityBackoff {
    initial_length: Duration,
    /// The last time at which the node was unhealthy.
    last_unhealthy_at: Option<Duration>,
    is_unhealthy: bool,
    relapses: u32,
}

impl LeaderEligibilityBackoff {
    pub fn new(stall_after: Duration) -> Self {
        let first = FIRST_PROBATION_MAX.min(stall_after * PROBATION_FACTOR);
        Self { initial_length: first, last_unhealthy_at: None, is_unhealthy: false, relapses: 0 }
    }

    /// Returns how long the node must stay healthy, after its current or next recovery, before it regains leadership.
    pub fn length(&self) -> Duration {
        self.initial_length * 2u32.pow(self.relapses)
    }

    /// Records one measurement of the node's health, and returns whether the node has recovered but may not lead yet.
    pub fn observe(&mut self, is_unhealthy: bool, now: Duration) -> bool {
        let well_for = self.last_unhealthy_at.map(|at| now.saturating_sub(at));
        if is_unhealthy && !self.is_unhealthy {
            let is_relapse =
                well_for.is_some_and(|time| time < self.initial_length * FORGET_FACTOR);
            self.relapses = if is_relapse { DOUBLINGS_MAX.min(self.relapses + 1) } else { 0 };
        }
        self.is_unhealthy = is_unhealthy;
        if is_unhealthy {
            self.last_unhealthy_at = Some(now);
        }
        !is_unhealthy && well_for.is_some_and(|time| time < self.length())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STALL_AFTER: Duration = Duration::from_secs(5);

    /// Simulates a node for `seconds`, and returns the times at which it became unhealthy while it was allowed to lead.
    fn outages(seconds: u64, is_unhealthy: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut probation = LeaderEligibilityBackoff::new(STALL_AFTER);
        let mut may_lead = true;
        let mut outages = Vec::new();
        for second in 0..seconds {
            if is_unhealthy(second) && may_lead {
                outages.push(second);
            }
            let is_on_probation =
                probation.observe(is_unhealthy(second), Duration::from_secs(second));
            may_lead = !is_unhealthy(second) && !is_on_probation;
        }
        outages
    }

    #[test]
    fn a_disk_that_stalls_every_minute_costs_two_outages() {
        assert_eq!(outages(24 * 3600, |second| second % 60 < 5), [0, 60]);
    }

    #[test]
    fn the_probation_doubles_up_to_a_limit_and_an_hour_of_health_resets_it() {
        let mut probation = LeaderEligibilityBackoff::new(STALL_AFTER);
        let mut now = Duration::ZERO;
        let mut lengths = Vec::new();
        for well_seconds in [1, 1, 1, 1, 1, 1, 1, 1, 3600] {
            now += Duration::from_secs(well_seconds);
            assert!(!probation.observe(true, now));
            assert!(probation.observe(false, now));
            lengths.push(probation.length().as_secs());
        }
        assert_eq!(lengths, [30, 60, 120, 240, 480, 960, 1920, 1920, 30]);
        assert!(probation.observe(false, now + Duration::from_secs(29)));
        assert!(!probation.observe(false, now + Duration::from_secs(30)));
    }

    #[test]
    fn a_disk_is_delayed_before_it_stalls_and_for_a_moment_afterwards() {
        let mut detector = StallDetector::new(STALL_AFTER);
        let mut observe = |pending_ms, now_ms| {
            let state =
                detector.observe(Duration::from_millis(pending_ms), Duration::from_millis(now_ms));
            (state.is_delayed, state.is_stalled)
        };
        assert_eq!(observe(2250, 2250), (false, false));
        assert_eq!(observe(2500, 2500), (true, false));
        assert_eq!(observe(5000, 5000), (true, true));
        assert_eq!(observe(0, 5250), (true, false));
        assert_eq!(observe(0, 6000), (false, false));
    }
}
