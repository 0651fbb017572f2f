//! Handles the requests that append nothing, such as linearizable reads. No commit proves that this replica is still
//! the leader, so their responses wait until a majority has confirmed that it is.

use super::reads::ReadIndexSender;
use super::{RaftActor, ReadIndex};
use actix::prelude::*;
use duramen_api::partition::ProduceError;
use duramen_metadata::injected::{InjectedBug, is_injected};
use tokio::sync::oneshot;

/// The timeout of a confirmation, in election timeouts.
const PATIENCE_ELECTIONS: usize = 4;

impl RaftActor {
    /// Responds with the high watermark once it covers everything that any leader has acknowledged so far.
    fn confirm(&mut self, answer: ReadIndexSender) {
        let is_trusted =
            is_injected(InjectedBug::LeaderNotConfirmed) && self.plan.published.leads().is_some();
        if self.is_alone() || is_trusted {
            // No other replica can have acknowledged anything. The reader may be gone, which is not an error.
            let _ = answer.send(Ok(self.plan.published.high_watermark()));
            return;
        }
        let patience = self.plan.options.election_ticks * PATIENCE_ELECTIONS;
        let Some(read) = self.reads.enqueue(answer, patience) else { return };
        self.wake();
        if let Some(raft) = &mut self.raft {
            raft.read_index(read);
        }
        self.drive();
    }

    /// Responds to reads whose entry is committed on this replica.
    pub(super) fn respond_to_reads(&mut self) {
        if self.reads.is_empty() {
            return;
        }
        self.reads.respond_to_committed(self.applied, self.plan.published.high_watermark());
    }

    /// Rejects the batches that were found out of sequence. That error is fatal for most producers, and a leader that
    /// was deposed without knowing it lacks their latest batches, so leadership is confirmed first.
    pub(super) fn reject_out_of_sequence(&mut self, context: &mut Context<Self>) {
        let rejected = self.proposals.take_out_of_sequence();
        if rejected.is_empty() {
            return;
        }
        if self.is_alone() {
            return rejected.into_iter().for_each(|(answer, error)| answer.fail(error, Vec::new()));
        }
        let term = self.plan.published.leads();
        let (answer, confirmed) = oneshot::channel();
        self.confirm(answer);
        context.spawn(confirmed.into_actor(self).map(move |confirmed, actor, _| {
            let leads = term.is_some() && actor.plan.published.leads() == term;
            let is_confirmed = leads && matches!(confirmed, Ok(Ok(_)));
            for (answer, error) in rejected {
                let message = "no majority has confirmed this leader; nothing was stored".into();
                let unconfirmed = ProduceError::NotLeader { message, leader: None };
                answer.fail(if is_confirmed { error } else { unconfirmed.into() }, Vec::new());
            }
        }));
    }
}

impl actix::Handler<ReadIndex> for RaftActor {
    type Result = ();

    fn handle(&mut self, ReadIndex { answer }: ReadIndex, context: &mut Self::Context) {
        self.confirm(answer);
        self.update_ticking(context);
    }
}
