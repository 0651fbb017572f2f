//! Tracks whether followers know what is committed. The next
//! entry carries this news, or a heartbeat if no entry follows soon.

use crate::model::RaftIndex;

#[derive(Debug, Default)]
pub(super) struct CommitNews {
    /// The newest commit index that was sent to followers.
    announced: RaftIndex,
    is_look_due: bool,
}

impl CommitNews {
    /// Records that an entry with this commit index was sent.
    pub fn note(&mut self, commit: RaftIndex) {
        self.announced = self.announced.max(commit);
    }

    /// Whether to call `look` after a moment; only one call is due at a time. None is needed while proposals
    /// wait, however long: their entries bring the commit index, and the end of the wait leads here again.
    pub fn wants_look(&mut self, committed: RaftIndex, nothing_waits: bool) -> bool {
        let wants = !self.is_look_due && nothing_waits && self.announced < committed;
        self.is_look_due |= wants;
        wants
    }

    /// Whether to send a heartbeat now.
    pub fn look(&mut self, committed: RaftIndex, nothing_waits: bool) -> bool {
        self.is_look_due = false;
        let announces = nothing_waits && self.announced < committed;
        if announces {
            self.announced = committed;
        }
        announces
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: RaftIndex = RaftIndex(1);
    const TWO: RaftIndex = RaftIndex(2);

    #[test]
    fn a_commit_that_no_entry_announced_gets_one_heartbeat() {
        let mut news = CommitNews::default();
        assert!(news.wants_look(ONE, true));
        assert!(!news.wants_look(ONE, true), "one look is due at a time");
        assert!(news.look(ONE, true));
        assert!(!news.wants_look(ONE, true), "followers know it");
        assert!(news.wants_look(TWO, true));
        news.note(TWO);
        assert!(!news.look(TWO, true), "an entry was faster");
    }

    #[test]
    fn the_leader_does_not_poll_while_proposals_wait_for_a_full_disk() {
        let mut news = CommitNews::default();
        assert!(news.wants_look(ONE, true));
        assert!(!news.look(ONE, false), "the next entry carries it");
        assert!(!news.wants_look(ONE, false), "it is stuck: there is nothing to look for");
        assert!(news.wants_look(TWO, true), "nothing waits any more");
        assert!(news.look(TWO, true));
    }
}
