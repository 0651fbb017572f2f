//! The Raft library's view of the log: the first and last index, and the term of each entry. The library never needs a
//! payload, because the sender of a message reads payloads from the log. Entries that change the membership are marked
//! as such, because the library counts the changes that are not applied yet.

use super::effects::RaftEntrySizeLookup;
use super::hard_state::HardState;
use super::membership::RaftMembership;
use super::membership::encode_with_index;
use super::term_runs::RunLengthEncodedRaftTerms;
use duramen_model::{RaftIndex, ReplicaId, Term};
use raft::prelude::{Entry, EntryType, HardState as EngineHardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, StorageError};
use std::cell::RefCell;
use std::rc::Rc;

/// The maximum number of committed entries that one step reports.
const COMMITTED_PER_STEP_MAX: u64 = 4096;

pub(super) struct RaftStorageState {
    pub terms: RunLengthEncodedRaftTerms,
    pub hard_state: HardState,
    pub sizes: Rc<dyn RaftEntrySizeLookup>,
}

/// The Raft state that the Raft library reads and [`super::PartitionRaft`] writes.
#[derive(Clone)]
pub(super) struct SharedRaftStorage(pub Rc<RefCell<RaftStorageState>>);

impl raft::Storage for SharedRaftStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let state = self.0.borrow();
        let hard = EngineHardState {
            term: state.hard_state.term.0,
            vote: state.hard_state.vote.map_or(0, ReplicaId::raw),
            commit: state.hard_state.commit.0,
            ..EngineHardState::default()
        };
        Ok(RaftState::new(hard, state.hard_state.membership.to_engine()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let state = self.0.borrow();
        if low < state.terms.first().0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        let count_max = match max_size.into() {
            // The byte limit applies only to entries that are fetched to be sent to a follower.
            Some(bytes) if context.can_async() => {
                state.sizes.count_fitting(RaftIndex(low), RaftIndex(high), bytes).max(1)
            }
            Some(_) => COMMITTED_PER_STEP_MAX,
            None => u64::MAX,
        };
        let high = high.min(low.saturating_add(count_max));
        let mut pending = state.hard_state.pending.iter().map(|change| change.index.0).peekable();
        (low..high)
            .map(|index| {
                let term = state.terms.term(RaftIndex(index));
                let Term(term) = term.ok_or(Error::Store(StorageError::Unavailable))?;
                let mut entry = Entry { index, term, ..Entry::default() };
                while pending.next_if(|change| *change < index).is_some() {}
                if pending.next_if_eq(&index).is_some() {
                    entry.set_entry_type(EntryType::EntryConfChangeV2);
                }
                Ok(entry)
            })
            .collect()
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let state = self.0.borrow();
        match state.terms.term(RaftIndex(index)) {
            // The term of the entry just before the log's first entry is unknown, so report that entry as compacted.
            Some(Term(0)) if index > 0 => Err(Error::Store(StorageError::Compacted)),
            Some(term) => Ok(term.0),
            None if index < state.terms.first().0 => Err(Error::Store(StorageError::Compacted)),
            None => Err(Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.0.borrow().terms.first().0)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.0.borrow().terms.last().0)
    }

    /// Returns a snapshot at the log's start, with the current members. The snapshot includes the index of the last
    /// applied membership change, so that the receiver does not apply that change, or an earlier one, again.
    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        let state = self.0.borrow();
        let index = state.terms.first().0 - 1;
        let term = state.terms.term(RaftIndex(index)).unwrap_or_default();
        if index < request_index || term == Term(0) {
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let mut snapshot = Snapshot::default();
        let meta = snapshot.mut_metadata();
        meta.index = index;
        meta.term = term.0;
        meta.set_conf_state(state.hard_state.membership.to_engine());
        let membership =
            encode_with_index(&state.hard_state.membership, state.hard_state.membership_index);
        snapshot.data = membership.to_vec().into();
        Ok(snapshot)
    }
}
