//! The raft actor's handlers for proposals, for peers' messages and for the log
//! actor. The handlers that concern the members of its group are in [`super::members`].

use super::RaftContext;
use super::messages::Pump;
use super::replica::LastPublishedRaftRole;
use super::tail::RecentRaftEntryCache;
use super::{
    Committed, FromPeer, LogReady, Persisted, Propose, QueuedPump, RaftActor, ReaderArrived,
    RetentionDue, SpaceReturned, WaitOver,
};
use crate::inspection::ReplicaStateEvent;
use crate::log::{RetentionDone, SaveAndRetain};
use crate::partition::published::Phase;
use crate::partition::sequences::ProducerSequenceTracker;
use duramen_api::partition::ProduceError;
use duramen_hooks::coverage_point;
use duramen_observe::{Answer, Receipt};
use duramen_raft::{PartitionRaft, RecoveredRaftState, Role};
use slog::info;
use std::time::Duration;

/// The retry delay for producers while the log cannot be opened because the process has too many files open.
const OUT_OF_FILES_RETRY_AFTER: Duration = Duration::from_millis(250);

impl actix::Handler<Propose> for RaftActor {
    type Result = ();

    fn handle(&mut self, message: Propose, context: &mut Self::Context) {
        // Checking the term on arrival is enough, because a leader rejects all queued proposals when it steps down.
        if let Some(position) = message.position
            && self
                .raft
                .as_ref()
                .is_none_or(|raft| raft.role() != Role::Leader || raft.term() != position.term)
        {
            message.answer.send(Err(self.not_leader()));
            return self.record_outcomes(vec![(Receipt::of_current(), Answer::Refused)]);
        }
        let bytes = message.bytes;
        self.proposals.enqueue(message);
        self.on_proposal_queued(bytes, context);
    }
}

impl RaftActor {
    /// Reacts to a newly queued proposal.
    pub(super) fn on_proposal_queued(&mut self, bytes: usize, context: &mut RaftContext) {
        // Check for free disk space before rejecting the proposal. The log polls only a few times a second, so a client
        // may know that space was freed before the log does.
        if self.disk_full_reason.is_some() && self.plan.published.has_awaited_space() {
            self.resume_after_full_disk(context);
        }
        if let Some(message) = self.disk_full_reason.clone().or_else(|| self.full_majority_reason())
        {
            let full = ProduceError::DiskFull { message };
            return self.propose_while_full(&full, context);
        }
        // The log may wait indefinitely for file descriptors or disk space, so the request is rejected at once.
        if self.raft.is_none()
            && let Phase::Unopened { reason } = &*self.plan.published.phase()
        {
            let message = reason.clone();
            let retry_after = OUT_OF_FILES_RETRY_AFTER;
            let outcomes =
                self.proposals.reject_pending(&ProduceError::Restarting { message, retry_after });
            return self.record_outcomes(outcomes);
        }
        if self.queued_pump == Some(QueuedPump::Round) {
            self.rounds.borrow_mut().count_proposals(1, bytes);
        }
        self.queue_pump(context);
    }
}

impl actix::Handler<Pump> for RaftActor {
    type Result = ();

    fn handle(&mut self, _: Pump, context: &mut Self::Context) {
        self.queued_pump = None;
        self.pump_now(context);
    }
}

impl RaftActor {
    pub(super) fn pump_now(&mut self, context: &mut RaftContext) {
        let conditions = self.proposals.conditional_count();
        let result = self.pump();
        // Pump again if only some conditional writes were handled and no append has started. The others were deferred
        // to follow an entry that was never created, so no completed append would trigger them.
        if self.in_flight_append.is_none()
            && (1..conditions).contains(&self.proposals.conditional_count())
        {
            self.queue_pump(context);
        }
        self.reject_out_of_sequence(context);
        self.plan.published.raft_wait().set(self.wait_reason(), &**self.env.clock());
        self.finish_handling(result, context);
    }
}

impl actix::Handler<FromPeer> for RaftActor {
    type Result = ();

    fn handle(&mut self, FromPeer(message): FromPeer, context: &mut Self::Context) {
        self.receive(message);
        self.finish_handling(Ok(()), context);
        if self.in_flight_append.is_none() && self.has_due_proposals() {
            self.queue_pump(context);
        }
    }
}

impl actix::Handler<Committed> for RaftActor {
    type Result = ();

    fn handle(&mut self, Committed(notice): Committed, context: &mut Self::Context) {
        let Some(raft) = &mut self.raft else { return };
        raft.learn_commit(&notice);
        self.drive();
        self.update_ticking(context);
    }
}

impl actix::Handler<ReaderArrived> for RaftActor {
    type Result = ();

    fn handle(&mut self, _: ReaderArrived, _: &mut Self::Context) {
        self.raft.iter_mut().for_each(PartitionRaft::request_commit_notice);
        self.drive();
    }
}

impl actix::Handler<Box<LogReady>> for RaftActor {
    type Result = ();

    fn handle(&mut self, ready: Box<LogReady>, context: &mut Self::Context) {
        let LogReady { hard_state, terms, next_offset, producers, view, writer } = *ready;
        self.round_writer = Some(writer);
        self.report_state(ReplicaStateEvent::Recovered {
            hard_state: hard_state.as_ref(),
            producers: &producers.table,
            log_start: view.start(),
        });
        self.sequences = ProducerSequenceTracker::recovered(producers);
        self.last_persisted = terms.last();
        self.hard_state.clone_from(&hard_state);
        *self.tail.borrow_mut() =
            RecentRaftEntryCache::new(self.plan.options.tail_bytes_max, self.last_persisted);
        self.view = Some(view);
        let result = self.start_raft(RecoveredRaftState { hard_state, terms });
        if let Some(raft) = &self.raft {
            // The only replica of a group is its own majority, so everything in its log is committed.
            let commit = if self.is_alone() { self.last_persisted } else { raft.commit() };
            self.applied = self.applied.max(commit.min(self.last_persisted));
            self.plan.published.set_committed_index(self.applied);
            self.apply_producers(commit.min(self.last_persisted));
        }
        self.publish_recovered(next_offset);
        self.report_applied();
        self.finish_handling(result, context);
        self.plan.published.raft_wait().set(self.wait_reason(), &**self.env.clock());
        if !self.proposals.is_empty() {
            self.queue_pump(context);
        }
    }
}

impl actix::Handler<Persisted> for RaftActor {
    type Result = ();

    fn handle(&mut self, Persisted(flushed): Persisted, context: &mut Self::Context) {
        let result = match flushed.outcome {
            Ok(kept) => {
                self.on_append_persisted(flushed.number, kept);
                Ok(())
            }
            Err(refusal) if self.is_table_ahead() => {
                return self.restart_for_table(&refusal, context);
            }
            Err(refusal) => self.on_append_rejected(refusal),
        };
        self.finish_handling(result, context);
        if self.has_due_proposals() {
            self.queue_pump(context);
        } else {
            self.plan.published.raft_wait().set(self.wait_reason(), &**self.env.clock());
        }
    }
}

impl actix::Handler<WaitOver> for RaftActor {
    type Result = ();

    fn handle(&mut self, _: WaitOver, context: &mut Self::Context) {
        // If the batching delay expires during a flush, do not count it for the proposals that are pending now.
        self.has_lingered = self.in_flight_append.is_none();
        self.is_linger_requested = false;
        self.queue_pump(context);
    }
}

impl actix::Handler<SpaceReturned> for RaftActor {
    type Result = ();

    fn handle(&mut self, _: SpaceReturned, context: &mut Self::Context) {
        self.resume_after_full_disk(context);
    }
}

impl RaftActor {
    fn resume_after_full_disk(&mut self, context: &mut RaftContext) {
        let Some(reason) = self.disk_full_reason.take() else { return };
        self.plan.published.set_space_wait(None);
        coverage_point!("space.writes-resumed");
        info!(self.env.logger(), "the disk has room again"; "was" => reason);
        // Clearing the cached role makes `publish_role` publish everything again, including that the partition is
        // serving.
        self.published_role = LastPublishedRaftRole::default();
        let result = if self.needs_rebuild { self.rebuild_raft() } else { Ok(()) };
        self.publish_role();
        self.finish_handling(result, context);
    }
}

impl actix::Handler<RetentionDue> for RaftActor {
    type Result = ();

    fn handle(&mut self, RetentionDue: RetentionDue, _: &mut Self::Context) {
        let producers = self.table_to_save();
        self.send_to_log(SaveAndRetain {
            producers,
            committed_index: self.plan.published.committed_index(),
            followers: self.followers.clone(),
        });
    }
}

impl actix::Handler<RetentionDone> for RaftActor {
    type Result = ();

    fn handle(&mut self, done: RetentionDone, context: &mut Self::Context) {
        if let Some(raft) = &mut self.raft {
            raft.compact(done.first_index);
        }
        if done.is_table_unsaved {
            self.sequences.mark_unsaved();
        }
        self.after_retention();
        let published = &self.plan.published;
        published.commit_demand.expire(|| published.has_readers());
        self.start_producer_expiry(context);
        // Free spare capacity, or thousands of rarely used replicas would each keep memory for entries.
        self.persisted_entries.shrink_to_fit();
        self.trim_tail();
        self.tail.borrow_mut().shrink();
    }
}
