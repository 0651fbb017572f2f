//! Decides when to start the next flush, so that many small proposals become one entry. The policy is pure: it takes
//! counts and returns a verdict.
//!
//! While a flush is in flight, proposals accumulate by themselves. Before a *small* flush it pays to wait briefly for
//! the other producers that had requests outstanding recently. Waiting halves the number of flushes. A lone producer
//! never waits, and neither do bulk writes. The policy applies to one partition, or to all that share a shard's rounds.

use std::time::{Duration, Instant};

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
        let wanted = self.wanted(pending + unacknowledged);
        if waited || pending >= wanted || bytes >= self.options.bytes_enough {
            FlushDecision::Flush
        } else {
            FlushDecision::Wait
        }
    }

    /// Notes how many proposals are outstanding, and returns how many pending ones are worth a flush.
    fn wanted(&mut self, outstanding: usize) -> usize {
        const DECAY: f32 = 31.0 / 32.0;
        self.peak = (self.peak * DECAY).max(outstanding as f32);
        if self.peak <= 1.0 { 0 } else { (self.peak * self.options.fraction).ceil() as usize }
    }
}

/// The most rounds in a row that start at once because earlier waits were in vain.
const SKIPPED_ROUNDS_MAX: u32 = 64;

/// Applies the policy to the proposals of all partitions that share a shard's rounds.
///
/// Their producers are less regular than those of one partition. A transaction, for example, alternates between many
/// partitions and one. So after each wait that was in vain, twice as many rounds start without one.
#[derive(Debug)]
pub struct RoundGathering {
    policy: FlushBatchingPolicy,
    wait: Option<RoundWait>,
    skips_left: u32,
    /// The number of rounds that skipped their wait after the last one, if that was in vain.
    last_skips: u32,
}

#[derive(Debug, Clone, Copy)]
struct RoundWait {
    until: Instant,
    wanted: usize,
    pending_at_start: usize,
}

/// The proposals of a shard.
#[derive(Debug, Clone, Copy, Default)]
pub struct RoundDemand {
    /// Those that the next round would take.
    pub pending: usize,
    pub pending_bytes: usize,
    /// All that have no response yet.
    pub outstanding: usize,
}

impl RoundGathering {
    pub fn new(options: GatherOptions) -> Self {
        Self { policy: FlushBatchingPolicy::new(options), wait: None, skips_left: 0, last_skips: 0 }
    }

    /// Returns the time until which the next round should wait for more proposals, or `None` if it starts now.
    pub fn wait_until(&mut self, demand: RoundDemand, now: Instant) -> Option<Instant> {
        let RoundDemand { pending, pending_bytes, outstanding } = demand;
        let GatherOptions { wait_max, bytes_enough, .. } = self.policy.options;
        let is_enough = |wanted| pending >= wanted || pending_bytes >= bytes_enough;
        match self.wait {
            None => {
                let wanted = self.policy.wanted(outstanding);
                if self.skips_left > 0 {
                    self.skips_left -= 1;
                } else if !is_enough(wanted) && !wait_max.is_zero() {
                    let until = now + wait_max;
                    self.wait = Some(RoundWait { until, wanted, pending_at_start: pending });
                }
            }
            Some(wait) if is_enough(wait.wanted) || now >= wait.until => {
                let has_paid = is_enough(wait.wanted) || pending >= 2 * wait.pending_at_start;
                self.last_skips =
                    if has_paid { 0 } else { (2 * self.last_skips).clamp(1, SKIPPED_ROUNDS_MAX) };
                self.skips_left = self.last_skips;
                self.wait = None;
            }
            Some(_) => {}
        }
        self.wait.map(|wait| wait.until)
    }

    /// Ends the wait, because the round starts for another reason.
    pub fn interrupt(&mut self) {
        self.wait = None;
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

    #[allow(clippy::disallowed_methods, reason = "the policy only compares times")]
    fn any_time() -> Instant {
        Instant::now()
    }

    fn demand(pending: usize, outstanding: usize) -> RoundDemand {
        RoundDemand { pending, pending_bytes: 100 * pending, outstanding }
    }

    #[test]
    fn a_round_waits_for_the_other_producers_but_not_for_long() {
        let mut rounds = RoundGathering::new(GatherOptions::default());
        let now = any_time();
        let deadline = now + GatherOptions::default().wait_max;
        assert_eq!(rounds.wait_until(demand(1, 1), now), None, "a lone producer");
        assert_eq!(rounds.wait_until(demand(10, 64), now), Some(deadline));
        assert_eq!(rounds.wait_until(demand(50, 64), now), Some(deadline));
        assert_eq!(rounds.wait_until(demand(60, 64), now), None);
        assert_eq!(rounds.wait_until(demand(10, 64), now), Some(deadline));
        assert_eq!(rounds.wait_until(demand(20, 64), deadline), None);
    }

    #[test]
    fn waits_that_gain_nothing_become_rare() {
        let mut rounds = RoundGathering::new(GatherOptions::default());
        let now = any_time();
        let mut waits = 0;
        // One client alternates between four partitions and its transaction's coordinator.
        for pending in [4, 1].repeat(500) {
            if let Some(deadline) = rounds.wait_until(demand(pending, pending), now) {
                waits += 1;
                assert_eq!(rounds.wait_until(demand(pending, pending), deadline), None);
            }
        }
        assert!((1..25).contains(&waits), "{waits} of 1,000 rounds have waited");
    }

    #[test]
    fn a_fraction_of_zero_turns_waiting_off() {
        let mut gather =
            FlushBatchingPolicy::new(GatherOptions { fraction: 0.0, ..GatherOptions::default() });
        gather.decide(64, 6_400, 0, false);
        assert_eq!(gather.decide(1, 100, 0, false), FlushDecision::Flush);
    }
}
