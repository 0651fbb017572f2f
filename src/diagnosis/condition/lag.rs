//! Distinguishes a follower that has been lagging for a long time from one that is only briefly behind.
//!
//! The number of missing entries is a poor measure, because it depends on the load. Instead, each replica samples its
//! log's end over time, and a follower counts as lagging while it lacks an entry that is older than [`LAG_MAX`].

use duramen_model::{RaftIndex, Term};
use std::collections::VecDeque;
use std::time::Duration;

/// The time for which a follower may lack one of the leader's entries before it is reported as lagging.
pub(crate) const LAG_MAX: Duration = Duration::from_secs(10);
/// The time by which a learner that has finished its copy may be behind. Under load it never has the newest entries.
const CAUGHT_UP_LAG_MAX: Duration = Duration::from_secs(3);

/// Samples of a log's end during the last [`LAG_MAX`], plus one older sample. Followers take samples too, so that a
/// replica that lags does not count as in sync again after each election.
#[derive(Debug, Default)]
pub(super) struct LogEndSamples {
    term: Term,
    term_seen_at: Duration,
    /// Each log end with the time at which it was first seen, oldest first.
    samples: VecDeque<(Duration, RaftIndex)>,
}

impl LogEndSamples {
    /// Records that the log now ends at `last`, and is committed up to `committed`.
    pub fn observe(&mut self, term: Term, committed: RaftIndex, last: RaftIndex, now: Duration) {
        if self.term != term {
            self.term = term;
            self.term_seen_at = now;
            // Another leader may have replaced the entries that were not committed.
            for (_, index) in &mut self.samples {
                *index = committed.min(*index);
            }
        }
        if self.samples.back().is_none_or(|(_, known)| *known != last) {
            self.samples.push_back((now, last));
        }
        while self.samples.get(1).is_some_and(|(seen, _)| is_old(*seen, now)) {
            self.samples.pop_front();
        }
    }

    /// Returns whether a follower that is known to hold the entries up to `matched` lags.
    pub fn is_lagging(&self, matched: RaftIndex, now: Duration) -> bool {
        // A new leader does not know what a follower holds until that follower responds.
        let is_known = matched > RaftIndex(0) || is_old(self.term_seen_at, now);
        is_known
            && self.samples.front().is_some_and(|(seen, due)| is_old(*seen, now) && matched < *due)
    }

    /// Returns whether a learner that is known to hold the entries up to `matched` has finished its copy.
    pub fn has_caught_up(&self, matched: RaftIndex, now: Duration) -> bool {
        let due = self.samples.iter().rfind(|(seen, _)| *seen + CAUGHT_UP_LAG_MAX <= now);
        due.or(self.samples.back()).is_some_and(|(_, end)| matched >= RaftIndex(1).max(*end))
    }
}

fn is_old(seen: Duration, now: Duration) -> bool {
    now.saturating_sub(seen) >= LAG_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn under_load_only_entries_older_than_the_limit_are_due() {
        let mut ends = LogEndSamples::default();
        for second in 0..60_u64 {
            let now = Duration::from_secs(second);
            let last = RaftIndex((second + 1) * 1000);
            ends.observe(Term(1), last, last, now);
            let due = (second.saturating_sub(10) + 1) * 1000;
            assert!(!ends.is_lagging(RaftIndex(due), now));
            assert_eq!(ends.is_lagging(RaftIndex(due - 1), now), second >= 10);
        }
        assert_eq!(ends.samples.len(), 11);
    }

    #[test]
    fn a_learner_has_caught_up_if_it_lacks_only_recent_entries() {
        let mut ends = LogEndSamples::default();
        for (second, last, due) in
            [(0, 10, 10), (1, 20, 20), (3, 30, 10), (4, 40, 20), (60, 40, 40)]
        {
            let now = Duration::from_secs(second);
            ends.observe(Term(1), RaftIndex(last), RaftIndex(last), now);
            assert!(ends.has_caught_up(RaftIndex(due), now));
            assert!(!ends.has_caught_up(RaftIndex(due - 1), now));
        }
    }

    #[test]
    fn committed_entries_stay_due_after_an_election() {
        let mut ends = LogEndSamples::default();
        let now = Duration::from_secs(500);
        ends.observe(Term(1), RaftIndex(5), RaftIndex(7), Duration::ZERO);
        assert!(ends.is_lagging(RaftIndex(6), now));
        ends.observe(Term(3), RaftIndex(5), RaftIndex(6), now);
        assert_eq!([0, 4, 5].map(|it| ends.is_lagging(RaftIndex(it), now)), [false, true, false]);
        assert!(ends.is_lagging(RaftIndex(0), now + LAG_MAX));
    }
}
