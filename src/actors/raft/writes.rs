//! Collects a replica's writes while an append is in flight, so that one flush covers them all. Does no I/O.

use crate::log::SnapshotToInstall;
use duramen_log::Entry;
use duramen_model::RaftIndex;
use duramen_raft::HardState;

#[derive(Debug, Default)]
pub struct BufferedRaftStorageWrites {
    /// The number of the newest state machine step whose writes are buffered.
    pub step_number: u64,
    /// The newest hard state, which is written before the entries. It is boxed because it is rarely set.
    pub hard_state: Option<Box<HardState>>,
    /// A snapshot that resets the log before the entries are written.
    pub install: Option<Box<SnapshotToInstall>>,
    /// Contiguous entries to append. If the log already has the first entry's index, it is truncated there first.
    pub entries: Vec<Entry>,
    /// The highest commit index that the hard state may carry. The hard state is written before the entries, so after a
    /// crash the log may still have old entries above this index.
    commit_max: Option<RaftIndex>,
    /// The index just before the lowest entry that was added, even if a snapshot has since superseded that entry.
    last_unchanged: Option<RaftIndex>,
}

impl BufferedRaftStorageWrites {
    /// Buffers the writes that one step of the Raft state machine has produced.
    pub fn add(
        &mut self,
        number: u64,
        hard_state: Option<HardState>,
        install: Option<SnapshotToInstall>,
        entries: Vec<Entry>,
    ) {
        self.step_number = number;
        // If this step resets the log, the commit index in its hard state is also valid for the old log.
        let before_reset = install.as_ref().and(hard_state.as_ref()).map(|state| state.commit);
        let before_entries = entries.first().map(|first| RaftIndex(first.index.0 - 1));
        self.last_unchanged = self.last_unchanged.into_iter().chain(before_entries).min();
        self.commit_max =
            [self.commit_max, before_reset, before_entries].into_iter().flatten().min();
        self.hard_state = hard_state.map(Box::new).or(self.hard_state.take());
        if let (Some(state), Some(commit_max)) = (&mut self.hard_state, self.commit_max) {
            state.commit = state.commit.min(commit_max);
        }
        if install.is_some() {
            self.entries.clear();
            self.install = install.map(Box::new);
        }
        if let Some(first) = entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
        }
        if self.entries.is_empty() {
            self.entries = entries;
        } else {
            self.entries.extend(entries);
        }
    }

    /// Returns how far a log that ends at `last` still matches the state machine, which already has the buffered entries.
    pub fn unchanged_until(&self, last: RaftIndex) -> RaftIndex {
        self.last_unchanged.map_or(last, |unchanged| unchanged.min(last))
    }

    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.hard_state.is_none() && self.install.is_none() && self.entries.is_empty()
    }

    /// Returns the index of the first entry that these writes add or replace, or 0 if they reset the log.
    pub fn first(&self) -> Option<RaftIndex> {
        match self.install {
            Some(_) => Some(RaftIndex(0)),
            None => self.entries.first().map(|entry| entry.index),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_log::EntryPayload;
    use duramen_model::Term;

    fn entries(term: u64, indexes: std::ops::Range<u64>) -> Vec<Entry> {
        let payload = || EntryPayload::Internal(bytes::Bytes::new());
        indexes
            .map(|index| Entry { term: Term(term), index: RaftIndex(index), payload: payload() })
            .collect()
    }

    fn shown(writes: &BufferedRaftStorageWrites) -> Vec<(u64, u64)> {
        writes.entries.iter().map(|entry| (entry.index.0, entry.term.0)).collect()
    }

    fn vote(term: u64, commit: u64) -> Option<HardState> {
        let state = HardState::bootstrap(duramen_raft::Membership::default());
        Some(HardState { term: Term(term), commit: RaftIndex(commit), ..state })
    }

    fn stored_commit(writes: &BufferedRaftStorageWrites) -> u64 {
        writes.hard_state.as_ref().expect("a vote").commit.0
    }

    #[test]
    fn a_vote_does_not_count_entries_as_committed_that_are_replaced_after_it_is_written() {
        let mut together = BufferedRaftStorageWrites::default();
        together.add(1, vote(3, 7), None, entries(3, 5..8));
        assert_eq!(stored_commit(&together), 4);

        let mut later = BufferedRaftStorageWrites::default();
        later.add(1, None, None, entries(3, 5..8));
        later.add(2, vote(4, 7), None, Vec::new());
        assert_eq!(stored_commit(&later), 4);

        let mut alone = BufferedRaftStorageWrites::default();
        alone.add(1, vote(4, 7), None, Vec::new());
        assert_eq!(stored_commit(&alone), 7);
    }

    #[test]
    fn a_vote_that_follows_a_reset_in_one_append_claims_nothing_new_of_the_old_log() {
        let start = duramen_log::ResetTo {
            index: RaftIndex(90),
            term: Term(3),
            offset: duramen_model::Offset(80),
        };
        let mut writes = BufferedRaftStorageWrites::default();
        let install = SnapshotToInstall {
            start,
            producers: Default::default(),
            cold: Default::default(),
            is_copying: false,
        };
        writes.add(1, vote(3, 4), Some(install), vec![]);
        writes.add(2, vote(4, 92), None, entries(4, 91..93));
        assert_eq!(stored_commit(&writes), 4);
    }

    #[test]
    fn a_later_step_replaces_what_it_conflicts_with() {
        let mut writes = BufferedRaftStorageWrites::default();
        writes.add(1, None, None, entries(1, 5..8));
        writes.add(2, None, None, entries(2, 6..7));
        assert_eq!(shown(&writes), [(5, 1), (6, 2)]);
        assert_eq!((writes.step_number, writes.first()), (2, Some(RaftIndex(5))));
        writes.add(3, None, None, entries(3, 4..5));
        assert_eq!(shown(&writes), [(4, 3)]);
        assert_eq!(writes.unchanged_until(RaftIndex(9)), RaftIndex(3));
        assert_eq!(writes.unchanged_until(RaftIndex(2)), RaftIndex(2));
    }
}
