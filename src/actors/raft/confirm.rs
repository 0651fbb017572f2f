//! Confirms leadership for requests that append nothing, such as linearizable reads. Such a request has no commit to
//! prove that this replica is still the leader, so its response waits until a majority has confirmed that.

use super::RaftContext;
use super::reads::ReadIndexSender;
use super::{RaftActor, ReadIndex};
use actix::prelude::*;
use duramen_api::partition::ProduceError;
use duramen_hooks::injected::{InjectedBug, is_injected};
use tokio::sync::oneshot;

/// The time to wait for a majority to confirm leadership, as a multiple of the election timeout.
const CONFIRM_TIMEOUT_ELECTIONS: usize = 4;

impl RaftActor {
    /// Serves a linearizable read. Responds with the high watermark once that covers all records that this leader or
    /// any other has acknowledged so far.
    fn confirm(&mut self, reply: ReadIndexSender) {
        let is_trusted =
            is_injected(InjectedBug::LeaderNotConfirmed) && self.plan.published.leads().is_some();
        if self.is_alone() || is_trusted {
            // The only replica needs no confirmation, because no other can have acknowledged a write. A failed send
            // only means that the caller has stopped waiting.
            let _ = reply.send(Ok(self.plan.published.high_watermark()));
            return;
        }
        let timeout_ticks = self.plan.options.election_ticks * CONFIRM_TIMEOUT_ELECTIONS;
        let Some(read) = self.reads.enqueue(reply, timeout_ticks) else { return };
        self.was_read = true;
        self.wake();
        if let Some(raft) = &mut self.raft {
            raft.read_index(read);
        }
        self.drive();
    }

    /// Responds to the pending linearizable reads whose read index this replica has applied.
    pub(super) fn respond_to_reads(&mut self) {
        if self.reads.is_empty() {
            return;
        }
        self.reads.respond_to_committed(self.applied, self.plan.published.high_watermark());
    }

    /// Rejects the batches whose producer sequence number is out of order, but only after confirming leadership. A
    /// leader that was deposed without noticing may lack a producer's latest batches. It would then report this error
    /// wrongly, and the error is fatal for most producers.
    pub(super) fn reject_out_of_sequence(&mut self, context: &mut RaftContext) {
        let rejected = self.proposals.take_out_of_sequence();
        if rejected.is_empty() {
            return;
        }
        if self.is_alone() {
            return rejected.into_iter().for_each(|(reply, error)| reply.send(Err(error)));
        }
        let term = self.plan.published.leads();
        let (reply, confirmed) = oneshot::channel();
        self.confirm(reply);
        context.spawn(confirmed.into_actor(self).map(move |confirmed, actor, _| {
            let leads = term.is_some() && actor.plan.published.leads() == term;
            let is_confirmed = leads && matches!(confirmed, Ok(Ok(_)));
            for (reply, error) in rejected {
                let message = "no majority has confirmed this leader; nothing was stored".into();
                let unconfirmed = ProduceError::NotLeader { message, leader: None };
                reply.send(Err(if is_confirmed { error } else { unconfirmed }));
            }
        }));
    }
}

impl actix::Handler<ReadIndex> for RaftActor {
    type Result = ();

    fn handle(&mut self, ReadIndex { answer: reply }: ReadIndex, context: &mut Self::Context) {
        self.confirm(reply);
        self.update_ticking(context);
    }
}
