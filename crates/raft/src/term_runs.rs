//! The term of each entry of a Raft log, run-length encoded. A run is a series of entries with the same term. Terms
//! change only at elections, so a log of millions of entries has only a handful of runs.

use duramen_model::{RaftIndex, Term};

/// The terms of the entries `first..=last`.
///
/// Invariants: runs are in increasing order of index and never decreasing in term; the first run
/// begins at `first`, unless the log is empty; `last >= first - 1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunLengthEncodedRaftTerms {
    first: RaftIndex,
    last: RaftIndex,
    /// The term of the entry just before `first`, or 0 if the log has never had such an entry.
    previous_term: Term,
    runs: Vec<(RaftIndex, Term)>,
}

impl Default for RunLengthEncodedRaftTerms {
    fn default() -> Self {
        Self::empty(RaftIndex(1), Term(0))
    }
}

impl RunLengthEncodedRaftTerms {
    /// Creates the terms of an empty log whose next entry will have the index `first`. `before` is the term of the
    /// preceding entry, or 0 if there never was one.
    pub fn empty(first: RaftIndex, before: Term) -> Self {
        assert!(first.0 > 0, "raft indexes begin at 1");
        Self { first, last: RaftIndex(first.0 - 1), previous_term: before, runs: Vec::new() }
    }

    /// Creates the terms of a log that was recovered from disk. `runs` gives the first index of each term, and `last`
    /// is the newest index. If `runs` is empty, the log is empty and its next entry will be `last + 1`.
    pub fn recovered(runs: Vec<(RaftIndex, Term)>, last: RaftIndex) -> Self {
        let Some(&(first, _)) = runs.first() else {
            return Self::empty(last.next(), Term(0));
        };
        let ordered = runs.windows(2).all(|pair| pair[0].0 < pair[1].0 && pair[0].1 <= pair[1].1);
        assert!(ordered, "term runs grow in index and term");
        assert!(runs.last().is_some_and(|run| run.0 <= last), "no run begins after the last entry");
        Self { first, last, previous_term: Term(0), runs }
    }

    /// Sets the term of the entry just before the first one, or 0 if there never was such an entry. A leader whose log
    /// begins after index 1 needs this term to send a follower its first entry or a snapshot.
    #[must_use]
    pub fn with_previous_term(self, before: Term) -> Self {
        let first = self.runs.first().map_or(before, |run| run.1);
        assert!(before <= first, "terms never fall along a log");
        Self { previous_term: before, ..self }
    }

    /// Returns the index of the oldest entry. If the log is empty, returns the index that the next entry will get.
    pub fn first(&self) -> RaftIndex {
        self.first
    }

    /// Returns the index of the newest entry, or `first - 1` if the log is empty.
    pub fn last(&self) -> RaftIndex {
        self.last
    }

    /// Returns the term of the entry at `index`, or `None` if `index` is outside `first - 1..=last`.
    pub fn term(&self, index: RaftIndex) -> Option<Term> {
        if index.next() == self.first {
            return Some(self.previous_term);
        }
        if index < self.first || index > self.last {
            return None;
        }
        let run = self.runs.partition_point(|(start, _)| *start <= index);
        Some(self.runs[run - 1].1)
    }

    /// Appends an entry, whose index must follow the last one. To overwrite entries, call `truncate_after` first.
    pub fn push(&mut self, index: RaftIndex, term: Term) {
        assert_eq!(index, self.last.next(), "entries are contiguous");
        let newest = self.runs.last().map_or(self.previous_term, |run| run.1);
        assert!(term >= newest, "terms never fall along a log");
        if self.runs.last().is_none_or(|run| run.1 != term) {
            self.runs.push((index, term));
        }
        self.last = index;
    }

    /// Removes all entries after `index`, because they conflict with the leader's log.
    pub fn truncate_after(&mut self, index: RaftIndex) {
        assert!(index.next() >= self.first, "what was compacted cannot conflict");
        self.runs.retain(|(start, _)| *start <= index);
        self.last = self.last.min(index);
    }

    /// Forgets the entries before `index`, which retention has removed. The term of entry `index - 1` stays known.
    pub fn drop_before(&mut self, index: RaftIndex) {
        if index <= self.first {
            return;
        }
        assert!(index <= self.last.next(), "only what exists is compacted");
        self.previous_term = self.term(RaftIndex(index.0 - 1)).expect("lies within the log");
        let covering = self.runs.partition_point(|(start, _)| *start <= index);
        self.runs.drain(..covering.saturating_sub(1));
        if index > self.last {
            self.runs.clear();
        } else {
            self.runs[0].0 = index;
        }
        self.first = index;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn an_empty_log_knows_only_the_term_before_it() {
        let runs = RunLengthEncodedRaftTerms::default();
        assert_eq!((runs.first(), runs.last()), (RaftIndex(1), RaftIndex(0)));
        assert_eq!(runs.term(RaftIndex(0)), Some(Term(0)));
        assert_eq!(runs.term(RaftIndex(1)), None);
    }

    #[derive(Debug, Clone)]
    enum RandomTermListEdit {
        Push { grow: u64 },
        Truncate { keep: u64 },
        Drop { upto: u64 },
    }

    fn steps() -> impl Strategy<Value = Vec<RandomTermListEdit>> {
        let step = prop_oneof![
            6 => (0..3u64).prop_map(|grow| RandomTermListEdit::Push { grow: grow / 2 }),
            1 => (0..8u64).prop_map(|keep| RandomTermListEdit::Truncate { keep }),
            1 => (0..8u64).prop_map(|upto| RandomTermListEdit::Drop { upto }),
        ];
        proptest::collection::vec(step, 0..120)
    }

    proptest! {
        #[test]
        fn runs_answer_as_a_plain_list_of_terms_does(steps in steps()) {
            let mut runs = RunLengthEncodedRaftTerms::default();
            let mut list: Vec<(u64, u64)> = vec![(0, 0)]; // (index, term), the one before first included
            let mut term = 0;
            for step in steps {
                let first = list[0].0 + 1;
                let last = list[list.len() - 1].0;
                match step {
                    RandomTermListEdit::Push { grow } => {
                        term += grow;
                        list.push((last + 1, term));
                        runs.push(RaftIndex(last + 1), Term(term));
                    }
                    RandomTermListEdit::Truncate { keep } => {
                        let to = (first - 1 + keep).min(last);
                        list.retain(|(index, _)| *index <= to);
                        runs.truncate_after(RaftIndex(to));
                    }
                    RandomTermListEdit::Drop { upto } => {
                        let to = (first + upto).min(last + 1);
                        list.retain(|(index, _)| index + 1 >= to);
                        runs.drop_before(RaftIndex(to));
                    }
                }
                for (index, term) in &list {
                    prop_assert_eq!(runs.term(RaftIndex(*index)), Some(Term(*term)));
                }
                prop_assert_eq!(runs.term(RaftIndex(list[list.len() - 1].0 + 1)), None);
                prop_assert_eq!(runs.last().0, list[list.len() - 1].0);
                prop_assert_eq!(runs.first().0, list[0].0 + 1);
            }
        }
    }
}
