//! Distinguishes a follower that has been lagging for a long time from one that is only briefly behind.
//!
//! The number of missing entries is a poor measure, because it depends on the load. Instead, a leader samples its last
//! index over time, and a follower counts as lagging while it lacks an entry that is older than [`LAG_MAX`].

use duramen_model::{RaftIndex, Term};
use std::collections::VecDeque;
use std::time::Duration;

/// The time for which a follower may lack one of the leader's entries before it is reported as lagging.
pub(super) const LAG_MAX: Duration = Duration::from_secs(10);

/// Samples of a leader's log end during the last [`LAG_MAX`], plus one older sample.
#[derive(Debug, Default)]
pub(super) struct LeaderLogEndSamples {
    term: Term,
    /// Each log end with the time at which it was first seen, oldest first.
    samples: VecDeque<(Duration, RaftIndex)>,
}

impl LeaderLogEndSamples {
    /// Records that the leader's log now ends at `last`. Returns the index that every follower should have reached by
    /// now, or `None` if no sample of this term is `LAG_MAX` old yet.
    pub fn observe(&mut self, term: Term, last: RaftIndex, now: Duration) -> Option<RaftIndex> {
        if self.term != term {
            // Discard the samples of an earlier term, because another leader may have replaced those entries since.
            self.term = term;
            self.samples.clear();
        }
        if self.samples.back().is_none_or(|(_, known)| *known != last) {
            self.samples.push_back((now, last));
        }
        let is_old = |(seen, _): &&(Duration, RaftIndex)| now.saturating_sub(*seen) >= LAG_MAX;
        while self.samples.get(1).filter(is_old).is_some() {
            self.samples.pop_front();
        }
        self.samples.front().filter(is_old).map(|(_, index)| *index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due(ends: &mut LeaderLogEndSamples, term: u64, last: u64, second: u64) -> Option<u64> {
        ends.observe(Term(term), RaftIndex(last), Duration::from_secs(second)).map(|index| index.0)
    }

    #[test]
    fn under_load_only_entries_older_than_the_limit_are_due() {
        let mut ends = LeaderLogEndSamples::default();
        for second in 0..60_u64 {
            let expected = second.checked_sub(10).map(|then| then * 1000);
            assert_eq!(due(&mut ends, 1, second * 1000, second), expected);
        }
        assert_eq!(ends.samples.len(), 11);
    }

    #[test]
    fn the_last_entry_of_an_idle_log_stays_due_until_the_term_changes() {
        let mut ends = LeaderLogEndSamples::default();
        assert_eq!(due(&mut ends, 1, 7, 0), None);
        assert_eq!(due(&mut ends, 1, 7, 500), Some(7));
        assert_eq!(due(&mut ends, 1, 8, 501), Some(7));
        assert_eq!(due(&mut ends, 3, 6, 502), None);
    }
}
