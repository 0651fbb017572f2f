//! Turns the Raft library's output into effects: the writes, messages, read responses and commits that the caller must
//! handle.

use super::effects::{
    LogStartAfterSnapshot, RaftEntryContent, RaftEntryToAppend, RaftStepEffects, ReadIndexResult,
    Role,
};
use super::hard_state::PendingChange;
use super::membership::RaftMembership;
use super::membership::{Membership, MembershipChange};
use super::messages;
use super::partition::PartitionRaft;
use super::term_runs::RunLengthEncodedRaftTerms;
use duramen_hooks::coverage_point;
use duramen_model::{RaftIndex, ReplicaId, Term};
use raft::Ready;
use raft::prelude::{Entry, EntryType, Message};

impl PartitionRaft {
    /// Returns the next effects for the caller to carry out. Call this repeatedly until it returns `None`.
    pub fn step(&mut self) -> Option<RaftStepEffects> {
        if !self.engine.has_ready() {
            let messages = self.outbox.take();
            let number = self.outbox.last_step();
            return (!messages.is_empty()).then(|| RaftStepEffects {
                number,
                messages,
                ..RaftStepEffects::default()
            });
        }
        let mut ready = self.engine.ready();
        let number = ready.number();
        let mut effects = RaftStepEffects { number, ..RaftStepEffects::default() };
        let commit_before = self.storage.0.borrow().hard_state.commit;
        let votes = self.note_vote(&ready);
        effects.install = self.note_start(&ready);
        let (entries, changes) = self.note_entries(&mut ready);
        effects.entries = entries;
        effects.reads = ready.take_read_states().iter().filter_map(|r| self.read(r)).collect();
        let mut raft_messages = ready.take_messages();
        match ready.take_persisted_messages() {
            persisted if raft_messages.is_empty() => raft_messages = persisted,
            persisted => raft_messages.extend(persisted),
        }
        let committed = ready.take_committed_entries();
        self.engine.advance_append_async(ready);
        effects.membership_changed = self.apply(&committed) || effects.install.is_some();
        effects.committed = committed.last().map(|entry| RaftIndex(entry.index));
        if votes
            || changes
            || effects.membership_changed
            || std::mem::take(&mut self.must_rewrite_hard_state)
        {
            let mut hard = self.storage.0.borrow().hard_state.clone();
            if effects.install.is_some() {
                // Write the commit index from before the snapshot. The old log stays in use until the snapshot is
                // durably installed, and its entries above that index may differ from the committed ones.
                hard.commit = commit_before;
            }
            effects.hard_state = Some(hard);
        }
        let log = !effects.entries.is_empty() || effects.install.is_some();
        if log {
            self.last_append_step = number;
        }
        let writes = log || effects.hard_state.is_some();
        self.outbox.record_step(number, writes, votes || effects.install.is_some());
        self.enqueue_messages(raft_messages);
        effects.messages = self.outbox.take();
        self.report();
        Some(effects)
    }

    /// Copies the term, vote and commit index from `ready` into the hard state. Returns whether the hard state must be
    /// written, which is the case if the term or the vote has changed.
    fn note_vote(&self, ready: &Ready) -> bool {
        let Some(engine) = ready.hs() else { return false };
        let hard = &mut self.storage.0.borrow_mut().hard_state;
        let vote = ReplicaId::from_raw(engine.vote);
        let changed = (engine.term, vote) != (hard.term.0, hard.vote);
        hard.term = Term(engine.term);
        hard.vote = vote;
        hard.commit = RaftIndex(engine.commit);
        changed
    }

    fn note_start(&mut self, ready: &Ready) -> Option<LogStartAfterSnapshot> {
        let meta = ready.snapshot().get_metadata();
        let index = RaftIndex(meta.index);
        let term = Term(meta.term);
        if index == RaftIndex(0) {
            return None;
        }
        let (membership, at, log) =
            messages::decode_snapshot_data(ready.snapshot()).expect("checked on arrival");
        let mut state = self.storage.0.borrow_mut();
        state.terms = RunLengthEncodedRaftTerms::empty(index.next(), term);
        state.hard_state.membership.clone_from(&membership);
        state.hard_state.membership_index = at;
        state.hard_state.pending.clear();
        self.installing = Some((ready.number(), index));
        self.last_replace_step = ready.number();
        Some(LogStartAfterSnapshot { index, term, membership, state: log })
    }

    /// Returns the entries to write, and whether a membership change is among them or among the entries that they
    /// replace.
    fn note_entries(&mut self, ready: &mut Ready) -> (Vec<RaftEntryToAppend>, bool) {
        let number = ready.number();
        let mut changes = false;
        // Record the entries in the storage now, because the Raft library looks for them there from its next call on.
        let mut state = self.storage.0.borrow_mut();
        let entries = ready.take_entries().into_iter().map(|entry| {
            let index = RaftIndex(entry.index);
            let term = Term(entry.term);
            if index <= state.terms.last() {
                state.terms.truncate_after(RaftIndex(index.0 - 1));
                let kept =
                    state.hard_state.pending.partition_point(|pending| pending.index < index);
                changes |= kept < state.hard_state.pending.len();
                state.hard_state.pending.truncate(kept);
                self.last_replace_step = number;
            }
            state.terms.push(index, term);
            let content = messages::content_of(&entry);
            if let RaftEntryContent::Internal(change) = &content
                && !change.is_empty()
                && index > state.hard_state.membership_index
            {
                changes = true;
                state.hard_state.pending.push(PendingChange {
                    index,
                    term,
                    change: change.clone(),
                });
            }
            RaftEntryToAppend { term, index, content }
        });
        (entries.collect(), changes)
    }

    fn read(&self, read: &raft::ReadState) -> Option<ReadIndexResult> {
        let number = read.request_ctx.get(16..24)?.try_into().ok().map(u64::from_be_bytes)?;
        let is_ours = read.request_ctx == self.read_request_context(number);
        is_ours.then_some(ReadIndexResult { read: number, index: RaftIndex(read.index) })
    }

    /// Applies the committed membership changes. Returns whether there were any.
    fn apply(&mut self, committed: &[Entry]) -> bool {
        let Some(last) = committed.last() else { return false };
        let mut changed = false;
        for entry in committed.iter().filter(|e| e.get_entry_type() != EntryType::EntryNormal) {
            let index = RaftIndex(entry.index);
            let mut state = self.storage.0.borrow_mut();
            if index <= state.hard_state.membership_index {
                continue;
            }
            assert_eq!(state.hard_state.pending[0].index, index, "changes are applied in order");
            let pending = state.hard_state.pending.remove(0);
            state.hard_state.membership_index = index;
            changed = true;
            drop(state);
            let change = MembershipChange::decode(&pending.change).expect("encoded by this module");
            // An invalid change is rejected by every replica, and has no effect.
            if let Ok(members) = self.engine.apply_conf_change(&change.to_engine()) {
                self.storage.0.borrow_mut().hard_state.membership =
                    Membership::from_engine(&members);
            }
        }
        self.engine.advance_apply_to(last.index);
        coverage_point!("membership.joint-entered", changed && self.membership().is_joint());
        if changed && self.role() == Role::Leader && !self.membership().is_voter(self.config.me) {
            // A leader that is no longer a voter resigns. The Raft library would otherwise keep leading without being a
            // member, and panic.
            self.resign();
        }
        changed
    }

    fn enqueue_messages(&mut self, raft_messages: Vec<Message>) {
        for message in raft_messages {
            self.followers.record_sent(&message);
            let converted = messages::to_peer(self.config.group, self.config.me, message);
            let Some(mut message) = converted else { continue };
            let state = self.storage.0.borrow();
            // Split an append message that is too large. The Raft library does not apply the size limit to entries that
            // are not written yet.
            while let [first, .., last] = &message.entries[..] {
                let low = first.index;
                let high = last.index.next();
                let fits =
                    state.sizes.count_fitting(low, high, self.config.message_bytes_max).max(1);
                let fits = usize::try_from(fits).unwrap_or(usize::MAX).min(messages::ENTRIES_MAX);
                if fits >= message.entries.len() {
                    break;
                }
                let mut rest = message.clone();
                rest.entries = message.entries.split_off(fits);
                let before = &message.entries[fits - 1];
                rest.index = before.index;
                rest.log_term = before.term;
                self.outbox.send(std::mem::replace(&mut message, rest));
            }
            self.outbox.send(message);
        }
    }
}
