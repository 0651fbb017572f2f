//! Decides when to start the next flush, so that many small proposals become one entry. The policy is pure: it takes
//! counts and returns a verdict.
//!
//! While a flush is in flight, proposals accumulate by themselves. Before a *small* flush it pays to wait briefly for
//! the other producers that had requests outstanding recently. Waiting halves the number of flushes. With 64 producers,
//! it was the only optimisation that raised throughput. A lone producer never waits, and neither do bulk writes.

use std::time::Duration;

/// Settings of the policy.
#[derive(Debug, Clone, Copy)]
pub struct GatherOptions {
    /// A flush starts once the number of pending proposals reaches this fraction of the recent peak of outstanding
    /// proposals. The range is 0 to 1, and 0 disables waiting.
    pub fraction: f32,
    /// The maximum time to wait for more proposals.
    pub wait_max: Duration,
    /// The number of pending bytes at which a flush starts without waiting.
    pub bytes_enough: usize,
}

impl Default for GatherOptions {
    fn default() -> Self {
        Self { fraction: 0.9, wait_max: Duration::from_millis(1), bytes_enough: 32 << 10 }
    }
}

/// The decision whether to flush the pending proposals now or to wait for more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlushDecision {
    /// Build an entry from the pending proposals now.
    Flush,
    /// Decide again when another proposal arrives, or after `wait_max`.
    Wait,
}

/// Decides whether to flush now or to wait for more proposals, based on how many were outstanding recently.
#[derive(Debug)]
pub struct FlushBatchingPolicy {
    options: GatherOptions,
    /// The recent peak of the number of outstanding proposals, which decays in steps of 1/32 of its value. It is a
    /// float, because integer division would stop the decay below 32.
    peak: f32,
}

impl FlushBatchingPolicy {
    /// Creates a policy that has not observed any proposals yet.
    pub fn new(options: GatherOptions) -> Self {
        Self { options, peak: 0.0 }
    }

    pub fn wait_max(&self) -> Duration {
        self.options.wait_max
    }

    /// Decides whether to flush `pending` proposals with a total of `bytes`, while `unacknowledged` earlier proposals are
    /// in flight. `waited` means that `wait_max` has passed since the first `Wait`.
    pub fn decide(
        &mut self,
        pending: usize,
        bytes: usize,
        unacknowledged: usize,
        waited: bool,
    ) -> FlushDecision {
        const DECAY: f32 = 31.0 / 32.0;
        let outstanding = (pending + unacknowledged) as f32;
        self.peak = (self.peak * DECAY).max(outstanding);
        let alone = self.peak <= 1.0;
        let enough = pending as f32 >= self.peak * self.options.fraction;
        if waited || alone || enough || bytes >= self.options.bytes_enough {
            FlushDecision::Flush
        } else {
            FlushDecision::Wait
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gather() -> FlushBatchingPolicy {
        FlushBatchingPolicy::new(GatherOptions::default())
    }

    #[test]
    fn a_lone_producer_never_waits() {
        let mut gather = gather();
        for _ in 0..100 {
            assert_eq!(gather.decide(1, 100, 0, false), FlushDecision::Flush);
        }
    }

    #[test]
    fn with_64_in_lock_step_it_waits_for_nine_tenths_of_them() {
        let mut gather = gather();
        assert_eq!(gather.decide(64, 6_400, 0, false), FlushDecision::Flush);
        assert_eq!(gather.decide(10, 1_000, 0, false), FlushDecision::Wait);
        assert_eq!(gather.decide(50, 5_000, 0, false), FlushDecision::Wait);
        assert_eq!(gather.decide(60, 6_000, 0, false), FlushDecision::Flush);
    }

    #[test]
    fn the_deadline_and_bulk_end_the_wait() {
        let mut gather = gather();
        gather.decide(64, 6_400, 0, false);
        assert_eq!(gather.decide(2, 200, 0, true), FlushDecision::Flush);
        assert_eq!(gather.decide(2, 40 << 10, 0, false), FlushDecision::Flush);
    }

    #[test]
    fn producers_that_left_are_forgotten() {
        let mut gather = gather();
        gather.decide(64, 6_400, 0, false);
        let waits =
            (0..1_000).take_while(|_| gather.decide(2, 200, 0, false) == FlushDecision::Wait);
        let waits = waits.count();
        assert!((30..200).contains(&waits), "a peak of 64 decays to 2 in {waits} decisions");
    }

    #[test]
    fn a_fraction_of_zero_turns_waiting_off() {
        let mut gather =
            FlushBatchingPolicy::new(GatherOptions { fraction: 0.0, ..GatherOptions::default() });
        gather.decide(64, 6_400, 0, false);
        assert_eq!(gather.decide(1, 100, 0, false), FlushDecision::Flush);
    }
}
