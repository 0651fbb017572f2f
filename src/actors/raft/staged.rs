//! Keeps the payloads of new entries while the Raft state machine, which handles only placeholders, decides on them.

use duramen_log::EntryPayload;
use duramen_model::{RaftIndex, Term};
use std::collections::VecDeque;

/// The capacity that an empty queue keeps.
const SPARE_CAPACITY_MAX: usize = 4;

/// The payloads of one proposal or one message, in the order of their entries.
#[derive(Debug, Default)]
pub(super) struct StagedPayloads(VecDeque<(RaftIndex, Term, EntryPayload)>);

impl StagedPayloads {
    pub fn push(&mut self, index: RaftIndex, term: Term, payload: EntryPayload) {
        self.0.push_back((index, term, payload));
    }

    /// Returns an entry's payload, and drops those before it, which the state machine has skipped.
    pub fn take(&mut self, index: RaftIndex, term: Term) -> Option<EntryPayload> {
        let mut staged = std::iter::from_fn(|| self.0.pop_front());
        staged.find(|staged| (staged.0, staged.1) == (index, term)).map(|staged| staged.2)
    }

    pub fn clear(&mut self) {
        self.0.clear();
        self.0.shrink_to(SPARE_CAPACITY_MAX);
    }
}
