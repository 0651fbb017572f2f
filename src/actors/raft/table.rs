//! Decides when the raft actor can evaluate conditional writes to a table, which is a topic indexed by key.

use super::RaftActor;
use super::messages::{IndexChanged, ProposeIf};
use duramen_hooks::injected::{InjectedBug, is_injected};

impl RaftActor {
    /// Returns whether conditional writes must wait for earlier entries to be committed and added to the key index.
    /// All other proposals then wait too, because otherwise the key index might never catch up.
    pub(super) fn waits_for_index(&self) -> bool {
        if self.proposals.conditional_count() == 0 {
            return false;
        }
        let published = &self.plan.published;
        let Some(table) = published.table() else { return false };
        table
            .await_end()
            .is_some_and(|end| end < published.high_watermark() || !self.is_all_committed())
    }

    /// Returns whether every entry in the log is committed. A new leader appends an entry of its own, so `true` implies
    /// that the entries of earlier leaders are committed too.
    fn is_all_committed(&self) -> bool {
        self.raft.as_ref().is_some_and(|raft| raft.last() == self.applied)
            || is_injected(InjectedBug::IgnoreProposalsInFlight) && self.sequences.is_complete()
    }

    pub(super) fn evaluate_conditions(&mut self) {
        if self.proposals.conditional_count() == 0 {
            return;
        }
        let Some(raft) = &self.raft else { return };
        let published = &self.plan.published;
        let table = if self.is_all_committed() { published.table() } else { None };
        let end = published.high_watermark();
        let start = published.deleted_before();
        let look_up = |key| table?.look_up(key, end, start);
        let outcomes = self.proposals.evaluate_conditions(look_up, &self.sequences, raft.term());
        self.record_outcomes(outcomes);
    }
}

impl actix::Handler<ProposeIf> for RaftActor {
    type Result = ();

    fn handle(&mut self, message: ProposeIf, context: &mut Self::Context) {
        let bytes = message.propose.bytes;
        self.proposals.enqueue_conditional(message);
        self.on_proposal_queued(bytes, context);
    }
}

impl actix::Handler<IndexChanged> for RaftActor {
    type Result = ();

    fn handle(&mut self, _: IndexChanged, context: &mut Self::Context) {
        if self.proposals.conditional_count() > 0 {
            self.pump_now(context);
        }
    }
}
