//! Decides whether a leader lets small proposals wait until its previous entry is committed. Does no I/O.
//!
//! Whatever its size, an entry costs a write on each replica and two messages for each follower. Waiting for the commit
//! puts more proposals into one entry. It delays them by part of a round trip, so a leader whose followers are far away
//! does not wait.

use duramen_api::fast_commits::{FAST_COMMIT_MAX, FAST_COMMIT_MEMORY};
use duramen_model::RaftIndex;
use std::time::Duration;

/// The age at which an uncommitted entry stops holding up proposals.
const WAIT_MAX: Duration = Duration::from_millis(25);

/// The timing of a leader's recent entries. All times are monotonic.
#[derive(Debug, Default)]
pub(crate) struct CommitWait {
    /// The newest entry and the time of its proposal, while that entry is uncommitted.
    newest: Option<(RaftIndex, Duration)>,
    nearby_until: Duration,
}

impl CommitWait {
    pub fn proposed(&mut self, index: RaftIndex, now: Duration) {
        self.newest = Some((index, now));
    }

    /// Records that all entries up to `index` are committed.
    pub fn committed(&mut self, index: RaftIndex, now: impl FnOnce() -> Duration) {
        let Some((_, proposed_at)) = self.newest.take_if(|(newest, _)| *newest <= index) else {
            return;
        };
        let now = now();
        if now <= proposed_at + FAST_COMMIT_MAX {
            self.nearby_until = now + FAST_COMMIT_MEMORY;
        }
    }

    pub fn should_wait(&self, now: Duration) -> bool {
        now < self.nearby_until
            && self.newest.is_some_and(|(_, proposed_at)| now < proposed_at + WAIT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns a leader whose first commit took `latency`, and which has proposed a second entry at `now`.
    fn leader(latency: Duration, now: Duration) -> CommitWait {
        let mut wait = CommitWait::default();
        wait.proposed(RaftIndex(1), Duration::ZERO);
        wait.committed(RaftIndex(1), || latency);
        wait.proposed(RaftIndex(2), now);
        wait
    }

    #[test]
    fn proposals_wait_until_the_newest_entry_is_committed() {
        let mut wait = leader(FAST_COMMIT_MAX, SECOND);
        wait.committed(RaftIndex(1), || SECOND);
        assert!(wait.should_wait(SECOND));
        wait.committed(RaftIndex(2), || SECOND);
        assert!(!wait.should_wait(SECOND));
    }

    #[test]
    fn a_stuck_entry_delays_proposals_only_briefly() {
        let wait = leader(FAST_COMMIT_MAX, SECOND);
        assert!(wait.should_wait(SECOND + WAIT_MAX / 2));
        assert!(!wait.should_wait(SECOND + WAIT_MAX));
    }

    #[test]
    fn nothing_waits_without_a_recent_fast_commit() {
        assert!(!leader(2 * FAST_COMMIT_MAX, SECOND).should_wait(SECOND));
        let later = FAST_COMMIT_MEMORY + SECOND;
        assert!(!leader(FAST_COMMIT_MAX, later).should_wait(later));
    }
}
