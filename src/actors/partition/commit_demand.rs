//! Tracks whether anybody reads a replica. A follower tells its leader if not, and then learns of commits later.

use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Debug, Default)]
pub(crate) struct CommitDemand {
    is_read: AtomicBool,
    /// Whether the high watermark may be behind, because the leader was allowed to defer a commit notice.
    may_be_behind: AtomicBool,
}

impl CommitDemand {
    /// Notes a reader, and returns whether the replica counted as unread.
    pub fn note_reader(&self) -> bool {
        !self.is_read.load(Ordering::SeqCst) && !self.is_read.swap(true, Ordering::SeqCst)
    }

    /// Counts the replica as unread again, unless it `has_readers`.
    pub fn expire(&self, has_readers: impl FnOnce() -> bool) {
        // A reader registers before it calls `note_reader`, so one of the two sees it.
        self.is_read.store(false, Ordering::SeqCst);
        self.is_read.fetch_or(has_readers(), Ordering::SeqCst);
    }

    /// Returns whether the leader may defer its next commit notice, and remembers if so.
    pub fn allow_deferral(&self) -> bool {
        let is_unread = !self.is_read.load(Ordering::SeqCst);
        if is_unread {
            self.may_be_behind.store(true, Ordering::Relaxed);
        }
        is_unread
    }

    pub fn may_be_behind(&self) -> bool {
        self.may_be_behind.load(Ordering::Relaxed)
    }

    pub fn mark_current(&self) {
        self.may_be_behind.store(false, Ordering::Relaxed);
    }
}
