//! Conditional writes to a table topic. No record may change a key between the check of a condition and its write.
//! Conditions are therefore evaluated only while every entry is committed and indexed. The writes whose condition holds
//! are placed first in the next entry, with at most one write per key.

use super::{PendingProposal, ProposalOutcomes, ProposalQueue};
use crate::partition::sequences::ProducerSequenceTracker;
use crate::partition::table::{KeyHash, KeyLookupResult};
use crate::raft::messages::{KeyWritePrecondition, ProposeIf, UnmetPrecondition};
use duramen_log::producers::Verdict;
use duramen_model::Term;
use duramen_observe::Answer;
use std::collections::HashSet;

impl ProposalQueue {
    /// Queues a conditional write.
    pub fn enqueue_conditional(&mut self, ProposeIf { propose, precondition }: ProposeIf) {
        let precondition = *precondition;
        let pending = self.pending_of(propose);
        self.conditional.push_back((pending, precondition));
    }

    /// Returns the number of conditional writes that await evaluation.
    pub fn conditional_count(&self) -> usize {
        self.conditional.len()
    }

    /// Evaluates the waiting conditions. Queues the writes that pass ahead of all other proposals, as many as fit in
    /// one entry, and responds to those that fail. [`ProposalQueue::batching`] must be called next.
    pub fn evaluate_conditions(
        &mut self,
        look_up: impl Fn(KeyHash) -> Option<KeyLookupResult>,
        sequences: &ProducerSequenceTracker,
        term: Term,
    ) -> ProposalOutcomes {
        let mut outcomes = ProposalOutcomes::new();
        let mut passed = Vec::new();
        let mut bytes = 0;
        let mut written = HashSet::new();
        let entry_bytes_max = self.plan.entry_limits().entry_bytes_max;
        for (pending, precondition) in std::mem::take(&mut self.conditional) {
            let KeyWritePrecondition { key, condition, .. } = precondition;
            let is_entry_full = bytes > 0 && bytes + pending.bytes > entry_bytes_max;
            // Defer the write if the Raft entry being built is full, or already has a write to the same key. The key's
            // state is known again once that entry is committed.
            if is_entry_full || written.contains(&key) {
                self.conditional.push_back((pending, precondition));
                continue;
            }
            // The condition of a write that is already stored is not checked, because a retry would conflict with its
            // own first attempt.
            if !is_stored(&pending, sequences) {
                let found = look_up(key);
                if !matches!(found, Some(KeyLookupResult::Known(current)) if condition.holds(current))
                {
                    self.pending_bytes -= pending.bytes;
                    outcomes.push((pending.requester.receipt, Answer::Refused));
                    // A failure to send is ignored, because the client may have stopped waiting.
                    let _ = precondition.unmet.send(UnmetPrecondition { found, term });
                    continue;
                }
                written.insert(key);
            }
            bytes += pending.bytes;
            passed.push(pending);
        }
        passed.into_iter().rev().for_each(|pending| self.pending.push_front(pending));
        outcomes
    }
}

fn is_stored(pending: &PendingProposal, sequences: &ProducerSequenceTracker) -> bool {
    let verdict = pending.producer_batch.map(|batch| sequences.committed().check(&batch.facts));
    matches!(verdict, Some(Verdict::Duplicate { .. }))
}
