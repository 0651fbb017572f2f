//! The raft actor, which runs one replica of a Raft group. It collects the proposals that arrive during a flush. It
//! turns each step of the Raft state machine into messages to the log actor and to the replica's peers. It makes
//! committed entries readable, and then acknowledges them to their producers.
//!
//! The path of a proposal: `Propose` → pending → one entry with all pending proposals → `Append` to the log actor, and
//! to the peers → `Persisted`, and the peers' responses → committed → published → acknowledged. One flush is in flight
//! at a time, so a producer waits for the current flush, or on a busy node for its commit, and then for its own.
//!
//! The raft actors of a shard are [hosted](duramen_supervision::Hosted) together, and share their flushes (`rounds.rs`).

mod confirm;
mod copies;
mod events;
mod full_disk;
mod handlers;
mod heartbeats;
mod invariants;
mod members;
mod messages;
mod plan;
mod policy;
mod producer_expiry;
mod proposals;
mod reads;
mod receive;
mod replica;
mod resets;
mod rollback;
mod rounds;
mod send;
pub mod snapshots;
mod staged;
mod start;
mod table;
mod tail;
mod ticks;
mod traces;
mod transactions;
mod turns;
mod writes;

pub use crate::partition::sequences::{BatchTransactionInfo, RecoveredProducerState};
pub(crate) use heartbeats::SharedHeartbeats;
pub use messages::{
    AppendRejection, AppendResult, FlushOutcome, FromPeer, ListProducers, LogReady, PeerFound,
    PeerLost, Persisted, ProposalBody, ProposalPermit, ProposalPosition, Propose, ReadIndex,
    RetentionDue, SpaceReturned, TargetMembersChanged, Transfer, WaitOver,
};
pub(crate) use messages::{
    Committed, IndexChanged, KeyWritePrecondition, ProposeIf, ReaderArrived, UnmetPrecondition,
};
pub use messages::{ConditionsChanged, EntriesStalled, RollbackProved};
use messages::{Pump, RaftMail};
pub use plan::{RaftOptions, RaftPlan};

use super::inspection::ReplicaStateEvent;
use super::log::{
    Append, Attach, AwaitSpace, LogActor, RoundWriter, SnapshotToInstall, WaitAwhile,
};
use crate::partition::commit_wait::CommitWait;
use crate::partition::gather::FlushDecision;
use crate::partition::published::Phase;
use crate::partition::sequences::{ProducerExpiry, ProducerSequenceTracker};
use actix::prelude::*;
use duramen_api::leadership::ElectionPermit;
use duramen_api::partition::ProduceError;
use duramen_api::target_confirmations::ConfirmationRequest;
use duramen_history::FollowerProgressTracker;
use duramen_hooks::coverage_point;
use duramen_hooks::raft_events::RaftEvent;
use duramen_log::{Entry, EntryPayload, LogView, Placed, ResetTo};
use duramen_model::{Disposition, Durability, Offset, RaftIndex};
use duramen_observe::{Mail, Wait};
use duramen_raft::{
    GroupPolicy, HardState, LogStartAfterSnapshot, PartitionRaft, RaftEntryContent,
    RaftEntryToAppend, RaftError, RaftStepEffects, Role,
};
use duramen_supervision::{ActorEnv, ActorRef, ChildSpec, Hosted, HostedContext, Receives};
use proposals::{ProposalBatch, ProposalOutcomes, ProposalQueue};
use reads::PendingReadQueue;
use replica::LastPublishedRaftRole;
use rounds::ShardRounds;
use slog::{debug, info, warn};
use staged::StagedPayloads;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tail::RecentRaftEntryCache;
use writes::BufferedRaftStorageWrites;

/// Returns the raft actor's restart policy. The actor always restarts together with its log actor (the partition's
/// supervisor is one-for-all), because the Raft state machine must only run on storage that was recovered with it.
pub fn spec() -> ChildSpec {
    super::log::spec().named("raft")
}

pub type RaftContext = HostedContext<RaftActor>;

/// The way by which the actor will get its next [`Pump`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QueuedPump {
    Mailbox,
    Round,
}

/// An entry that is persisted and waits to be committed.
#[derive(Debug)]
struct PersistedUncommittedEntry {
    placed: Placed,
    durability: Durability,
}

/// The append in flight.
#[derive(Debug)]
struct InFlightAppend {
    step_number: u64,
    hard_state: Option<Box<HardState>>,
    /// If the append resets the log, the index of the entry after which the log then starts.
    snapshot_index: Option<RaftIndex>,
}

#[derive(Debug)]
pub struct RaftActor {
    env: ActorEnv<Self>,
    log: ActorRef<LogActor>,
    plan: Arc<RaftPlan>,
    raft: Option<PartitionRaft>,
    view: Option<Arc<LogView>>,
    tail: Rc<RefCell<RecentRaftEntryCache>>,
    rounds: Rc<RefCell<ShardRounds>>,
    /// Set once the log is open.
    round_writer: Option<RoundWriter>,
    staged_payloads: StagedPayloads,
    proposals: ProposalQueue,
    persisted_entries: VecDeque<PersistedUncommittedEntry>,
    /// The state of idempotent producers.
    sequences: ProducerSequenceTracker,
    producer_expiry: ProducerExpiry,
    is_expiry_scheduled: bool,
    /// The index of the newest entry that is both committed and written to this replica's log.
    applied: RaftIndex,
    reads: PendingReadQueue,
    writes: BufferedRaftStorageWrites,
    in_flight_append: Option<InFlightAppend>,
    resets: resets::PendingLogResets,
    /// The newest hard state known to be on disk.
    hard_state: Option<HardState>,
    /// The newest entry known to be in the log.
    last_persisted: RaftIndex,
    /// The reason for rejecting writes. It is set only while the disk is full.
    disk_full_reason: Option<String>,
    /// Whether the state machine must be rebuilt before it is used again. This is set when the only replica of a group
    /// has a full disk, because the state machine then has entries that the log rejected.
    needs_rebuild: bool,
    /// The role of this replica, as last published.
    published_role: LastPublishedRaftRole,
    tick_timer: Option<ticks::TickTimer>,
    /// The most ticks that the timer may have left out since it last fired.
    skipped_ticks: usize,
    /// When the leader's last message arrived, by the clock of [`SharedHeartbeats`]. Node heartbeats count only while this
    /// is set.
    leader_contact_at: Option<Duration>,
    is_ticking_leader: bool,
    ticks: u64,
    policy: GroupPolicy,
    /// The last request to confirm the target members.
    target_confirmation: Option<ConfirmationRequest>,
    /// Permission to stand for election, and the tick at which it was given.
    election_permit: Option<(ElectionPermit, u64)>,
    /// The high watermark when the group was last quiesced. The partition is in use while it has a higher one.
    idle_watermark: Offset,
    /// Whether the replica has had a linearizable read since then, which also counts as use.
    was_read: bool,
    turn: turns::TransferTurn,
    /// The progress of followers, tracked only while the replica has or creates cold files.
    followers: FollowerProgressTracker,
    copies: copies::CopyTracker,
    queued_pump: Option<QueuedPump>,
    is_linger_requested: bool,
    has_lingered: bool,
    commit_wait: CommitWait,
}

impl RaftActor {
    /// Creates the actor. It accepts proposals while it waits for the log's recovered state.
    pub fn new(
        context: &mut RaftContext,
        env: ActorEnv<Self>,
        log: ActorRef<LogActor>,
        plan: Arc<RaftPlan>,
    ) -> Self {
        let published = &plan.published;
        // An earlier incarnation may have published that it is serving. This one is not serving yet.
        published.set_phase(Phase::Recovering { done_bytes: 0, total_bytes: 0 });
        published.raft_wait().set(Wait::Recovery, &**env.clock());
        env.recorder().waits_by(published.raft_wait());
        let tail = RecentRaftEntryCache::new(plan.options.tail_bytes_max, RaftIndex(0));
        let rounds = Rc::clone(context.shared());
        let outstanding = rounds.borrow().outstanding_token();
        Self {
            proposals: ProposalQueue::new(&plan, outstanding),
            rounds,
            round_writer: None,
            producer_expiry: ProducerExpiry::new(&plan.producer_memory),
            is_expiry_scheduled: false,
            env,
            log,
            plan,
            raft: None,
            followers: FollowerProgressTracker::default(),
            copies: copies::CopyTracker::default(),
            view: None,
            tail: Rc::new(RefCell::new(tail)),
            staged_payloads: StagedPayloads::default(),
            persisted_entries: VecDeque::new(),
            sequences: ProducerSequenceTracker::default(),
            applied: RaftIndex(0),
            reads: PendingReadQueue::default(),
            writes: BufferedRaftStorageWrites::default(),
            in_flight_append: None,
            hard_state: None,
            last_persisted: RaftIndex(0),
            disk_full_reason: None,
            needs_rebuild: false,
            resets: resets::PendingLogResets::default(),
            published_role: LastPublishedRaftRole::default(),
            tick_timer: None,
            skipped_ticks: 0,
            leader_contact_at: None,
            is_ticking_leader: false,
            ticks: 0,
            policy: GroupPolicy::default(),
            target_confirmation: None,
            election_permit: None,
            idle_watermark: Offset(0),
            was_read: false,
            turn: turns::TransferTurn::default(),
            queued_pump: None,
            is_linger_requested: false,
            has_lingered: false,
            commit_wait: CommitWait::default(),
        }
    }

    /// Sends this actor a [`Pump`] message, unless one is already queued. It is handled when the shard's next round
    /// starts if the log uses the journal, and otherwise once the mailbox is drained.
    fn queue_pump(&mut self, context: &mut RaftContext) {
        if self.queued_pump.is_some() {
            return;
        }
        let (count, bytes) = self.proposals.pending_load();
        let Some(writer) = self.round_writer_for(bytes as u64) else {
            self.queued_pump = Some(QueuedPump::Mailbox);
            return context.notify(Pump);
        };
        // The end of the flush, or of the wait for a commit, leads here again.
        if self.in_flight_append.is_some() || !self.has_due_proposals() {
            return;
        }
        let mut rounds = self.rounds.borrow_mut();
        rounds.join(context.hold(Pump), writer, self.plan.options.gather);
        rounds.count_proposals(count, bytes);
        let wait = if rounds.is_busy() { Wait::Flush } else { Wait::Gather };
        self.plan.published.raft_wait().set(wait, &**self.env.clock());
        self.queued_pump = Some(QueuedPump::Round);
    }

    /// Returns the access to the shard's rounds, if an append of this size may join one.
    fn round_writer_for(&self, bytes: u64) -> Option<&RoundWriter> {
        let may_join = self.plan.published.may_join_round(bytes, self.env.recorder().watch_epoch());
        self.round_writer.as_ref().filter(|_| may_join)
    }

    /// Returns whether this replica has last published itself as the leader.
    fn is_published_leader(&self) -> bool {
        self.published_role.role == Some(Role::Leader)
    }

    /// Returns what the actor is waiting for before it can build the next Raft entry.
    fn wait_reason(&self) -> Wait {
        match () {
            () if self.raft.is_none() && self.disk_full_reason.is_none() => Wait::Recovery,
            () if self.in_flight_append.is_some() => Wait::Flush,
            () if self.queued_pump == Some(QueuedPump::Round) => Wait::Flush,
            () if self.is_linger_requested => Wait::Gather,
            () => Wait::Work,
        }
    }

    /// Returns whether proposals are pending, and need not wait for the previous entry's commit. That wait has no timer:
    /// the next proposal, message or tick ends it.
    fn has_due_proposals(&self) -> bool {
        if self.proposals.is_empty() {
            return false;
        }
        let may_wait = self.proposals.has_in_flight()
            && self.proposals.is_worth_gathering()
            && self.plan.published.shares_syncs();
        !(may_wait && self.commit_wait.should_wait(self.env.clock().monotonic()))
    }

    /// Combines the pending proposals into a Raft entry, unless a flush is in flight or the entry has to wait.
    fn pump(&mut self) -> Result<(), RaftError> {
        let Some(raft) = &self.raft else { return Ok(()) };
        if self.in_flight_append.is_some() || !self.has_due_proposals() {
            return Ok(());
        }
        if raft.role() != Role::Leader {
            let outcomes = self.proposals.reject_pending(&self.not_leader());
            self.record_outcomes(outcomes);
            return Ok(());
        }
        if raft.is_handing_over() {
            return Ok(()); // a new leader is elected soon, or this replica remains the leader
        }
        if self.proposals.is_next_idempotent() && !self.sequences.is_complete() {
            return Ok(()); // wait until this leader has committed an entry of its own term
        }
        if self.waits_for_index() {
            return Ok(());
        }
        // The journal shares each sync among many partitions, so only a shard's round waits for more proposals.
        match self.proposals.decide(self.has_lingered || self.plan.published.shares_syncs()) {
            FlushDecision::Wait => {
                if !self.is_linger_requested {
                    self.is_linger_requested = true;
                    self.send_to_log(WaitAwhile { wait: self.proposals.wait_max() });
                }
                return Ok(());
            }
            // The log sends no reply to a `WaitAwhile` that an append overtakes, so the wait is cleared here.
            FlushDecision::Flush => (self.is_linger_requested, self.has_lingered) = (false, false),
        }
        self.wake();
        self.evaluate_conditions();
        self.protect_retries();
        // No append is in flight, so the new entry begins where the written log ends.
        let log_end = || self.view.as_ref().map(|view| view.next_offset());
        let (gathered, outcomes) = self.proposals.gather(&mut self.sequences, log_end);
        self.record_outcomes(outcomes);
        let Some(ProposalBatch { payload, requesters, placeholder: handle }) = gathered else {
            return Ok(());
        };
        let Some(raft) = &mut self.raft else { return Ok(()) };
        let term = raft.term();
        let index = raft.propose(handle)?;
        self.staged_payloads.clear();
        self.staged_payloads.push(index, term, payload);
        self.proposals.add_in_flight(index, requesters);
        self.commit_wait.proposed(index, self.env.clock().monotonic());
        self.drive();
        Ok(())
    }

    /// Executes all pending effects of the state machine, unless it is ahead of the log and waits to be rebuilt.
    fn drive(&mut self) {
        if self.needs_rebuild {
            return;
        }
        while let Some(effects) = self.raft.as_mut().and_then(PartitionRaft::step) {
            self.apply_effects(effects);
        }
        if let Some(dropped) = self.raft.as_mut().map(PartitionRaft::take_dropped)
            && dropped > 0
        {
            self.plan.metrics.raft_dropped.add(dropped);
        }
        // Any payload that is still staged belongs to an entry that the state machine did not accept.
        self.staged_payloads.clear();
        self.flush();
        self.assert_state_is_persisted();
        self.release_timeout_now();
        self.publish_role();
    }

    fn apply_effects(&mut self, effects: RaftStepEffects) {
        let RaftStepEffects {
            number,
            hard_state,
            install,
            entries,
            committed,
            messages,
            reads,
            membership_changed,
        } = effects;
        self.published_role.are_members_current &= !membership_changed;
        let install = install.map(|start| self.reset_log(start));
        if let Some(first) = entries.first() {
            self.forget_from(first.index);
        }
        let entries: Vec<Entry> = entries.into_iter().map(|new| self.payload_of(new)).collect();
        self.writes.add(number, hard_state, install, entries);
        self.send(messages);
        if let Some(index) = committed {
            self.commit(index);
        }
        for ready in reads {
            self.reads.record_confirmation(ready);
        }
        self.respond_to_reads();
        // A Raft step with nothing to write counts as persisted once all earlier steps are persisted.
        if self.in_flight_append.is_none()
            && self.writes.is_empty()
            && let Some(raft) = &mut self.raft
        {
            raft.persisted(number);
        }
    }

    /// Prepares the snapshot install that resets this replica's log to where the leader's log starts.
    fn reset_log(&mut self, start: LogStartAfterSnapshot) -> SnapshotToInstall {
        let LogStartAfterSnapshot { index, term, state, .. } = start;
        self.report_event(RaftEvent::Committed { index });
        self.resets.begin(index, std::mem::take(&mut self.sequences));
        self.forget_from(RaftIndex(0));
        self.tail.borrow_mut().clear();
        let (offset, producers, cold) =
            snapshots::decode(state).expect("checked when the message arrived");
        self.sequences.reset_to_snapshot(index, producers.clone());
        info!(self.env.logger(), "the log is reset to where the leader's log begins";
            "index" => index.0, "term" => term.0, "offset" => offset.0);
        SnapshotToInstall {
            start: ResetTo { index, term, offset },
            producers,
            cold,
            is_copying: false,
        }
    }

    /// Joins an entry of the state machine with the payload that was staged for it.
    fn payload_of(&mut self, new: RaftEntryToAppend) -> Entry {
        let RaftEntryToAppend { term, index, content } = new;
        let payload = match content {
            RaftEntryContent::Internal(bytes) => EntryPayload::Internal(bytes),
            RaftEntryContent::Data(_) => self
                .staged_payloads
                .take(index, term)
                .expect("a payload stays staged until the next Raft step returns its entry"),
        };
        // A leader's entries already count as in flight, through their proposals.
        let memory = self.plan.published.entry_memory();
        let (pool, unwritten) = if self.is_published_leader() {
            (&self.plan.cache_memory, None)
        } else {
            (&memory.pool, Some(&memory.unwritten))
        };
        self.tail.borrow_mut().push(index, term, payload.clone(), pool, unwritten);
        self.sequences.append(index, &payload);
        Entry { term, index, payload }
    }

    /// Forgets entries from `index` on, because other entries replace them. Their producers get a response when this
    /// replica steps down.
    fn forget_from(&mut self, index: RaftIndex) {
        while self.persisted_entries.back().is_some_and(|entry| entry.placed.index >= index) {
            self.persisted_entries.pop_back();
        }
        self.sequences.forget_from(index);
    }

    /// Sends the buffered writes to the log. Does nothing if there are none, or if an append is still in flight.
    fn flush(&mut self) {
        if self.in_flight_append.is_some() || self.writes.is_empty() {
            return;
        }
        // The append first truncates the log, so the entries that it replaces are lost even if it fails.
        self.last_persisted = self.writes.unchanged_until(self.last_persisted);
        let BufferedRaftStorageWrites { step_number: number, hard_state, install, entries, .. } =
            std::mem::take(&mut self.writes);
        let snapshot_index = install.as_ref().map(|install| install.start.index);
        self.in_flight_append = Some(InFlightAppend {
            step_number: number,
            hard_state: hard_state.clone(),
            snapshot_index,
        });
        self.report_writes(&entries);
        if let Some(state) = &hard_state {
            self.report_state(ReplicaStateEvent::WritingHardState(state));
        }
        let traces = self.proposals.spans();
        let append = Append { number, hard_state, install, entries, traces };
        match self.round_writer_for(append.load().bytes).filter(|_| append.is_plain()) {
            Some(writer) => {
                self.plan.published.raft_wait().set(Wait::Flush, &**self.env.clock());
                self.rounds.borrow_mut().append(writer, append, self.env.clock().monotonic());
            }
            None => self.send_to_log(append),
        }
    }

    /// Publishes all entries up to `index` and then acknowledges them, so that every acknowledged record can be read.
    fn commit(&mut self, index: RaftIndex) {
        self.report_event(RaftEvent::Committed { index });
        self.applied = index;
        self.commit_wait.committed(index, || self.env.clock().monotonic());
        self.plan.published.set_committed_index(index);
        self.apply_producers(index);
        let mut reached = None;
        while self.persisted_entries.front().is_some_and(|entry| entry.placed.index <= index) {
            let Some(PersistedUncommittedEntry { placed, durability }) =
                self.persisted_entries.pop_front()
            else {
                break;
            };
            self.plan.published.commit(placed.base.plus(u64::from(placed.records)));
            let outcomes =
                self.proposals.acknowledge_committed(placed, durability, &self.plan.ack_hold);
            self.record_outcomes(outcomes);
            reached = Some(placed.index);
        }
        // Entries that were recovered at startup are not in `persisted_entries`, so the log provides their end offset.
        if reached != Some(index)
            && let Some(end) = self.view.as_ref().and_then(|view| view.end_of(index))
        {
            self.plan.published.commit(end);
        }
        self.report_applied();
    }

    fn record_outcomes(&self, outcomes: ProposalOutcomes) {
        if !outcomes.is_empty() {
            self.env.recorder().answered(self.env.clock().monotonic(), outcomes);
        }
    }

    /// Handles a completed append.
    fn on_append_persisted(&mut self, number: u64, result: AppendResult) {
        let AppendResult { durability, entries } = result;
        if durability < Durability::Fsync {
            self.report_event(RaftEvent::StoredWithoutSync);
        }
        self.proposals.tracer.persisted();
        // A later Raft step may have replaced some or all of these entries while they were being written.
        let replaced = self.writes.first().unwrap_or(RaftIndex(u64::MAX));
        let Some(appending) = self.in_flight_append.take() else { return };
        let InFlightAppend { step_number: appended, hard_state, snapshot_index } = appending;
        assert_eq!(number, appended, "one append is in flight at a time");
        if let Some(last) = entries.last().map(|placed| placed.index).or(snapshot_index) {
            self.last_persisted = last;
        }
        if let Some(index) = snapshot_index {
            // The state machine never reports a snapshot's entries as committed, and there may be no later entry to
            // commit, so the committed index is advanced here.
            self.applied = self.applied.max(index);
            coverage_point!("raft.snapshot-installed");
            self.plan.published.set_committed_index(self.applied);
            self.respond_to_reads();
        }
        self.resets.persisted(snapshot_index, &entries);
        let staying = entries.into_iter().filter(|placed| placed.index < replaced);
        let staying = staying.inspect(|placed| self.sequences.record_base_offset(placed));
        self.persisted_entries
            .extend(staying.map(|placed| PersistedUncommittedEntry { placed, durability }));
        self.assert_one_entry_per_index();
        if let Some(state) = &hard_state {
            self.report_state(ReplicaStateEvent::HardStatePersisted(state));
        }
        self.hard_state = hard_state.map(|state| *state).or(self.hard_state.take());
        let Some(raft) = &mut self.raft else { return };
        // Later steps that had nothing to write are as durable as this one.
        let number =
            if self.writes.is_empty() { self.writes.step_number.max(number) } else { number };
        raft.persisted(number);
        self.trim_tail();
        self.drive();
    }

    /// Handles an append that the log rejected without storing any of it. If this is the Raft group's only replica, the
    /// producers learn that their records were not stored. Otherwise they get an unknown outcome, because other
    /// replicas may still store the records.
    fn on_append_rejected(&mut self, refusal: AppendRejection) -> Result<(), RaftError> {
        let AppendRejection { reason, needed_bytes } = refusal;
        let refused = match needed_bytes {
            Some(_) => ProduceError::DiskFull { message: reason.clone() },
            None => ProduceError::too_large(reason.clone()),
        };
        let in_flight = if self.is_alone() {
            refused.clone()
        } else {
            ProduceError::Unknown {
                message: format!(
                    "the leader could not write its own copy ({reason}); the records \
                    may be stored by the others: send them again with the same producer id, or \
                    check the log's end first"
                ),
            }
        };
        let outcomes = self.proposals.fail_in_flight(&in_flight);
        self.record_outcomes(outcomes);
        self.persisted_entries.clear();
        // The buffered entries are discarded too, but the state machine already has their terms. It must forget the
        // entries that they were to replace, or it would take those for their replacements.
        self.last_persisted = self.writes.unchanged_until(self.last_persisted);
        self.sequences = self.resets.undo().unwrap_or_else(|| std::mem::take(&mut self.sequences));
        self.sequences.forget_in_flight();
        self.sequences.forget_from(self.last_persisted.next());
        self.in_flight_append = None;
        let Some(needed_bytes) = needed_bytes else {
            warn!(self.env.logger(), "an append was refused"; "reason" => reason);
            return self.rebuild_raft();
        };
        let outcomes = self.proposals.reject_pending(&refused);
        self.record_outcomes(outcomes);
        if self.disk_full_reason.is_none() {
            warn!(self.env.logger(), "the partition rejects writes"; "reason" => &reason);
        }
        self.plan.published.set_phase(Phase::Full { reason: reason.clone() });
        self.disk_full_reason = Some(reason);
        self.send_to_log(AwaitSpace { needed_bytes });
        coverage_point!("space.append-rejected");
        // If the group has other members, one of them can lead, and this replica continues as a follower without the
        // rejected entries.
        self.needs_rebuild = self.is_alone();
        if self.needs_rebuild { Ok(()) } else { self.rebuild_raft() }
    }

    /// Sends a message to the log actor. A failure to send is only logged: the two actors restart together, so this
    /// actor is about to stop as well.
    fn send_to_log<M: Mail>(&self, message: M)
    where
        LogActor: Receives<M>,
    {
        if let Err(refused) = self.log.complete(message) {
            debug!(self.env.logger(), "the log actor is unavailable"; "refused" => %refused);
        }
    }

    fn finish_handling(&mut self, result: Result<(), RaftError>, context: &mut RaftContext) {
        self.update_ticking(context);
        self.announce_commits();
        if let Err(error) = result {
            let disposition = match error.disposition() {
                Disposition::TellCaller => Disposition::RebuildActor,
                other => other,
            };
            self.env.fail(error.to_string(), disposition);
            context.stop();
        } else {
            self.stop_if_rolled_back(context);
        }
    }
}

impl Drop for RaftActor {
    /// Records the requests that will never get a response.
    fn drop(&mut self) {
        self.record_outcomes(self.proposals.outstanding_receipts());
        let RaftPlan { live, group, me, .. } = &*self.plan;
        // Do not withdraw the leadership of a later term. If this actor's thread hung, the actor may be dropped long
        // after its replacement has become the leader.
        if live.leaders.of(*group).is_some_and(|known| known.term <= self.published_role.term) {
            live.leaders.leads_no_more(*group, *me);
        }
    }
}

impl Hosted for RaftActor {
    type Mail = RaftMail;
    type Shared = ShardRounds;

    fn on_alarm(&mut self, context: &mut RaftContext) {
        self.tick(context);
    }
}

impl Actor for RaftActor {
    type Context = RaftContext;

    fn started(&mut self, context: &mut Self::Context) {
        self.send_to_log(Attach { to: self.env.addr(context) });
    }
}
