//! The state machine that wraps the Raft library. It takes proposals, messages, ticks and reports of durable writes,
//! and returns effects for the caller to carry out.
//!
//! Ordering rules, which the tests check:
//!
//! - A vote and the entries of a step are durable before any message that depends on them is sent.
//! - An entry is persisted, committed, applied and acknowledged, in that order. The commit index advances only inside
//!   `persisted`.
//! - The library's `advance` and `advance_append` are never called, because they would count entries as persisted
//!   too early.
//! - The library is polled again after each `persisted`, because only then does it report what is committed.
//! - The hard state is not written if only its commit index has changed.
//! - A membership change is written to the hard state before its entry is written to the log.

use super::effects::{
    EntryPayloadPlaceholder, RaftConfig, RaftEntrySizeLookup, RaftError, RecoveredRaftState, Role,
};
use super::followers::FollowerSendTracker;
use super::hard_state::HardState;
use super::membership::RaftMembership;
use super::membership::{ChangeError, MemberStep, Membership, MembershipChange};
use super::messages::{self, InvalidPeerMessage, ReceivingReplicaState};
use super::outbox::RaftMessageOutbox;
use super::starvation::StarvationBackoff;
use super::storage::{RaftStorageState, SharedRaftStorage};
use super::suspicion::LeaderFailureSuspicion;
use bytes::Bytes;
use duramen_hooks::coverage_point;
use duramen_model::{PeerKind, PeerMessage, RaftIndex, ReplicaId, Term};
use raft::prelude::Message;
use raft::{Config, ProgressState, RawNode, SnapshotStatus, StateRole};
use slog::Logger;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The maximum number of reads that wait for a majority to confirm the leader. More are dropped, and their callers
/// retry.
const READS_MAX: usize = 1024;
/// A snapshot gets another election timeout to arrive for each multiple of this size.
const SNAPSHOT_BYTES_PER_TIMEOUT: usize = 512 << 10;

/// One replica of one Raft group. Not `Send`: it lives inside its actor.
pub struct PartitionRaft {
    pub(super) engine: RawNode<SharedRaftStorage>,
    pub(super) storage: SharedRaftStorage,
    pub(super) config: RaftConfig,
    pub(super) outbox: RaftMessageOutbox,
    /// Whether the vote file lists membership changes that are no longer pending. If so, the file is rewritten before
    /// anything else.
    pub(super) must_rewrite_hard_state: bool,
    /// The newest step that overwrites entries or resets the log. The Raft library is not told when earlier steps
    /// become durable, because it could conclude that the new entries at the same indexes are durable.
    pub(super) last_replace_step: u64,
    /// The number of the latest Raft step whose writes append entries or reset the log.
    pub(super) last_append_step: u64,
    /// The newest step that was reported to the Raft library as durable.
    last_reported_step: u64,
    /// The step that resets the log to a snapshot, and the snapshot's index. It is set until that step is durable.
    pub(super) installing: Option<(u64, RaftIndex)>,
    /// The number of elections attempted so far. Each attempt gets a new random election timeout.
    pub(super) election_attempts: u64,
    pub(super) suspicion: Option<LeaderFailureSuspicion>,
    /// The ticks that were not counted towards the current election timeout, because the node was starved of CPU time.
    pub(super) postponed_ticks: usize,
    pub(super) starvation: StarvationBackoff,
    pub(super) followers: FollowerSendTracker,
    /// The ticks since a snapshot was sent, for each replica that has not responded to it yet.
    snapshot_waits: BTreeMap<u64, usize>,
    /// The size of the last snapshot that was sent.
    snapshot_bytes: usize,
}

impl std::fmt::Debug for PartitionRaft {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let raft = &self.engine.raft;
        let group = self.config.group;
        let me = self.config.me;
        write!(f, "PartitionRaft({group} {me}, term {}, {:?})", raft.term, raft.state)
    }
}

impl PartitionRaft {
    /// Restores a replica from what its disk holds.
    ///
    /// `founders` are the Raft group's initial voters. The log does not record them, so every replica needs the same
    /// list, even a replica that joins later. The exception is a single founder, which writes itself to the log (see
    /// [`PartitionRaft::change`]), so that later replicas can pass an empty list. `founders` is ignored once the
    /// replica has a vote file.
    ///
    /// If this replica is the only voter, its log counts as committed up to the first pending membership change,
    /// because recovery has made the log durable and the replica is a majority by itself.
    ///
    /// # Errors
    /// Returns [`RaftError::Engine`] if the Raft library rejects the recovered state.
    pub fn start(
        config: RaftConfig,
        founders: &[ReplicaId],
        recovered: RecoveredRaftState,
        sizes: Rc<dyn RaftEntrySizeLookup>,
        logger: &Logger,
    ) -> Result<Self, RaftError> {
        let RecoveredRaftState { hard_state, terms } = recovered;
        let mut hard = hard_state
            .unwrap_or_else(|| HardState::bootstrap(Membership::of(founders.iter().copied())));
        let rewrite = hard.settle_pending(&terms);
        hard.raise_to(&terms, config.me);
        coverage_point!("membership.change-pending-at-start", !hard.pending.is_empty());
        let unapplied = hard.pending.first().map_or(u64::MAX, |pending| pending.index.0);
        let applied = hard.commit.0.min(unapplied - 1);
        let storage = SharedRaftStorage(Rc::new(RefCell::new(RaftStorageState {
            terms,
            hard_state: hard,
            sizes,
        })));
        let engine = Config {
            id: config.me.raw(),
            election_tick: config.election_ticks,
            heartbeat_tick: config.heartbeat_ticks,
            applied,
            max_size_per_msg: config.message_bytes_max,
            max_inflight_msgs: config.inflight_max,
            // Do not broadcast each new commit index, which halves the number of messages under load. Followers learn
            // the index from the next append or heartbeat.
            skip_bcast_commit: true,
            pre_vote: true,
            check_quorum: true,
            ..Config::default()
        };
        let engine = RawNode::new(&engine, storage.clone(), logger)?;
        let mut started = Self {
            engine,
            storage,
            config,
            outbox: RaftMessageOutbox::default(),
            must_rewrite_hard_state: rewrite,
            last_replace_step: 0,
            last_append_step: 0,
            last_reported_step: 0,
            installing: None,
            election_attempts: 0,
            suspicion: None,
            postponed_ticks: 0,
            starvation: StarvationBackoff::default(),
            followers: FollowerSendTracker::default(),
            snapshot_waits: BTreeMap::new(),
            snapshot_bytes: 0,
        };
        started.draw_timeout();
        Ok(started)
    }

    /// Advances Raft's logical clock by one tick. A leader that is the only member of its group ignores ticks.
    pub fn tick(&mut self) {
        if self.is_installing() {
            return;
        }
        let leads = self.role() == Role::Leader;
        if leads && self.membership().is_alone(self.config.me) {
            return;
        }
        if leads {
            self.retry_snapshots();
        } else if !self.may_win_now() {
            return;
        }
        self.tick_suspicion();
        self.starvation.tick(self.config.election_ticks);
        if !self.is_timeout_due() {
            self.postponed_ticks = 0;
        }
        match (self.engine.tick(), leads) {
            (true, true) => self.drop_needless_heartbeats(),
            (true, false) => self.election_attempts += 1,
            (false, _) => {}
        }
        self.draw_timeout();
    }

    /// Handles a message from another replica. The state machine does not keep the payloads of data entries. The caller
    /// must keep them, by index and term, until [`super::RaftStepEffects::entries`] asks for the entries to be written.
    ///
    /// # Errors
    /// [`RaftError::Peer`] when the message is invalid; it then has no effect.
    pub fn receive(&mut self, message: &PeerMessage) -> Result<(), RaftError> {
        let from = message.from;
        let fault = |fault| RaftError::Peer { from, fault };
        let mut raft_message = self.check(message).map_err(fault)?;
        let leads = self.role() == Role::Leader;
        match message.kind {
            PeerKind::TransferLeader => {
                let to = message.context.as_ref().try_into().map(u64::from_be_bytes);
                let to = to.ok().and_then(ReplicaId::from_raw);
                let to = to.ok_or(fault(InvalidPeerMessage::InvalidField))?;
                // Only a leader acts on a transfer request. A follower does not forward it, because the sender retries.
                if leads {
                    self.transfer(to);
                }
                return Ok(());
            }
            PeerKind::PreVote if self.campaigns_instead_of(message) => return Ok(()),
            PeerKind::ReadIndex if !leads || !self.may_read() => return Ok(()),
            PeerKind::TimeoutNow if self.is_installing() || !self.may_win_now() => return Ok(()),
            PeerKind::VoteAnswer | PeerKind::PreVoteAnswer
                if !message.reject
                    && self.role() == Role::Candidate
                    && !self.is_fully_persisted() =>
            {
                // A candidate requests votes only once all its entries are durable. This replica's are not, so it
                // cannot have requested this vote.
                return Err(fault(InvalidPeerMessage::Unsolicited));
            }
            PeerKind::AppendAnswer
                if message.reject && leads && self.correct_stale_response(&mut raft_message) =>
            {
                return Ok(());
            }
            _ => {}
        }
        let result = self.step_engine(raft_message);
        if result.is_ok() && message.kind == PeerKind::AppendAnswer {
            self.record_readers(message);
        }
        self.draw_timeout();
        match result {
            Err(raft::Error::StepPeerNotFound) => Err(fault(InvalidPeerMessage::NotMember)),
            other => Ok(other?),
        }
    }

    pub(super) fn check(&self, message: &PeerMessage) -> Result<Message, InvalidPeerMessage> {
        let raft = &self.engine.raft;
        let state = self.storage.0.borrow();
        let term_of = |index| raft.raft_log.term(index).ok().filter(|term| *term > 0);
        messages::to_engine_message(
            message,
            &ReceivingReplicaState {
                group: self.config.group,
                me: self.config.me,
                term: raft.term,
                is_leader: raft.state == StateRole::Leader,
                commit: raft.raft_log.committed,
                last_index: raft.raft_log.last_index(),
                membership: (&state.hard_state.membership, state.hard_state.membership_index),
                term_of: &term_of,
            },
        )
    }

    /// Returns whether a follower's rejection of an append is stale, meaning that the follower has since acknowledged
    /// that index. Also raises the rejection's hint, so that entries that the follower already holds are not resent.
    fn correct_stale_response(&self, response: &mut Message) -> bool {
        let raft = &self.engine.raft;
        let Some(progress) = raft.prs().get(response.from) else { return false };
        if response.term != raft.term {
            return false;
        }
        let matched = progress.matched;
        if response.reject_hint < matched {
            response.reject_hint = matched;
            response.log_term = 0;
        }
        response.index <= matched && matched > 0
    }

    /// Proposes an entry and returns its index. The entry is in the effects of the next step.
    ///
    /// # Errors
    /// [`RaftError::NotLeader`] and [`RaftError::HandingOver`].
    pub fn propose(
        &mut self,
        placeholder: EntryPayloadPlaceholder,
    ) -> Result<RaftIndex, RaftError> {
        self.check_leads()?;
        self.make_room_for_append();
        self.engine.propose(Vec::new(), placeholder.encode())?;
        Ok(self.last())
    }

    /// Proposes a change of the members. It takes effect once it is committed.
    ///
    /// # Errors
    /// Fails like [`PartitionRaft::propose`], and with [`RaftError::Change`] if the change is invalid or another one is
    /// in progress. The first change of a Raft group with a single voter also fails, because the call instead proposes
    /// an entry that records that voter. Retry once that entry is committed.
    pub fn change(&mut self, change: &MembershipChange) -> Result<(), RaftError> {
        self.check_leads()?;
        if self.engine.raft.has_pending_conf() || self.membership().is_joint() {
            return Err(ChangeError::Joint.into());
        }
        self.membership().with_change(change)?;
        let founder = MembershipChange::one(MemberStep::AddVoter(self.config.me));
        let is_bootstrapped = self.storage.0.borrow().hard_state.membership_index > RaftIndex(0);
        if !is_bootstrapped && self.membership().is_only_voter(self.config.me) && *change != founder
        {
            // Record the initial voter in the log first. Otherwise a replica that replays the log from the beginning
            // would mistake the next added member for the only voter.
            self.engine.propose_conf_change(Vec::new(), founder.to_engine())?;
            return Err(ChangeError::Founding.into());
        }
        Ok(self.engine.propose_conf_change(Vec::new(), change.to_engine())?)
    }

    /// Returns whether this replica is transferring its leadership. During a transfer, which lasts at most one election
    /// timeout, it accepts no proposals.
    pub fn is_handing_over(&self) -> bool {
        self.role() == Role::Leader && self.engine.raft.lead_transferee.is_some()
    }

    fn check_leads(&self) -> Result<(), RaftError> {
        match self.role() {
            Role::Leader if self.is_handing_over() => Err(RaftError::HandingOver),
            Role::Leader => Ok(()),
            _ => Err(RaftError::NotLeader),
        }
    }

    /// Hands leadership to a voter as soon as that voter has all entries. A follower forwards the request to its
    /// leader. The transfer is abandoned if the voter does not respond within an election timeout.
    pub fn transfer(&mut self, to: ReplicaId) {
        if self.role() == Role::Leader {
            if self.membership().is_voter(to) {
                self.engine.transfer_leader(to.raw());
            }
            return;
        }
        let Some(leader) = self.leader() else { return };
        let group = self.config.group;
        let me = self.config.me;
        let kind = PeerKind::TransferLeader;
        let mut wish = PeerMessage::new(group, kind, me, leader, Term(0));
        wish.context = Bytes::copy_from_slice(&to.raw().to_be_bytes());
        self.outbox.send_now(wish);
    }

    /// Stops leading without a successor. The term stays the same, so nothing has to be written.
    pub fn resign(&mut self) {
        if self.role() == Role::Leader {
            let term = self.engine.raft.term;
            self.engine.raft.become_follower(term, raft::INVALID_ID);
            self.draw_timeout();
        }
    }

    /// Starts an election, if this replica is a voter. A lone voter whose log is durable wins at once.
    ///
    /// # Errors
    /// Returns [`RaftError::Engine`] if the Raft library refuses to start the election.
    pub fn campaign(&mut self) -> Result<(), RaftError> {
        if self.is_installing() || !self.may_win_now() || !self.engine.raft.promotable() {
            return Ok(());
        }
        self.election_attempts += 1;
        self.engine.campaign()?;
        self.draw_timeout();
        Ok(())
    }

    /// Makes the next tick start an election.
    pub fn campaign_at_next_tick(&mut self) {
        self.engine.raft.election_elapsed = self.engine.raft.randomized_election_timeout();
    }

    /// Requests the commit index that a linearizable read must wait for. The response arrives in
    /// [`super::RaftStepEffects::reads`]. If the leader changes or a message is lost, there is no response, and the
    /// caller retries with another id.
    pub fn read_index(&mut self, read: u64) {
        if self.may_read() {
            self.engine.read_index(self.read_request_context(read).to_vec());
        }
    }

    fn may_read(&self) -> bool {
        self.engine.raft.pending_read_count() < READS_MAX
    }

    /// Returns the bytes that identify a read to the Raft library. They include the replica's id and seed, so that they
    /// are unique across replicas and restarts.
    pub(super) fn read_request_context(&self, read: u64) -> [u8; 24] {
        let mut name = [0; 24];
        let parts = [self.config.me.raw(), self.config.seed, read];
        for (part, at) in parts.iter().zip(name.chunks_exact_mut(8)) {
            at.copy_from_slice(&part.to_be_bytes());
        }
        name
    }

    /// Sends heartbeats to the followers immediately, if this replica is the leader.
    pub fn ping(&mut self) {
        self.engine.ping();
    }

    /// Reports that messages to a replica were lost.
    pub fn report_unreachable(&mut self, replica: ReplicaId) {
        let progress = self.engine.raft.prs().get(replica.raw());
        if progress.is_some_and(|progress| progress.state == ProgressState::Snapshot) {
            self.engine.report_snapshot(replica.raw(), SnapshotStatus::Failure);
        }
        self.engine.report_unreachable(replica.raw());
    }

    /// Reports the size of a snapshot that is being sent, so that a large one is not resent while it is under way.
    pub fn report_snapshot_size(&mut self, bytes: usize) {
        self.snapshot_bytes = bytes;
    }

    /// Resends snapshots that were not acknowledged in time, because a snapshot can be lost without any error report.
    fn retry_snapshots(&mut self) {
        let prs = self.engine.raft.prs();
        let waiting = |id: &u64| prs.get(*id).is_some_and(|p| p.state == ProgressState::Snapshot);
        self.snapshot_waits.retain(|id, _| waiting(id));
        for (id, _) in prs.iter().filter(|(id, _)| waiting(id)) {
            *self.snapshot_waits.entry(*id).or_default() += 1;
        }
        let timeouts = 2 + self.snapshot_bytes / SNAPSHOT_BYTES_PER_TIMEOUT;
        let timeout_ticks = timeouts * self.config.election_ticks;
        let overdue = self.snapshot_waits.iter().filter(|(_, ticks)| **ticks >= timeout_ticks);
        for id in overdue.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.snapshot_waits.remove(&id);
            coverage_point!("raft.snapshot-timed-out");
            self.engine.report_snapshot(id, SnapshotStatus::Failure);
        }
    }

    /// Tells the state machine that the writes of step `number` and of all earlier steps are durable. A step is one
    /// `Ready` batch of the Raft library. Its writes are the hard state, a snapshot install and the entries.
    pub fn persisted(&mut self, number: u64) {
        self.outbox.persisted(number);
        self.report();
    }

    /// Tells the Raft library which of its `Ready` batches, called steps here, have become durable.
    pub(super) fn report(&mut self) {
        let number = self.outbox.durable();
        if number <= self.last_reported_step || number < self.last_replace_step {
            return;
        }
        self.last_reported_step = number;
        self.engine.on_persist_ready(number);
        if let Some((_, index)) = self.installing.take_if(|(step, _)| *step <= number) {
            self.engine.advance_apply_to(index.0);
        }
    }

    /// Forgets the entries before `first`, after retention has removed them from the log. Entries that are not applied
    /// yet are kept. Also shrinks the Raft library's entry buffer.
    pub fn compact(&mut self, first: RaftIndex) {
        self.engine.raft.raft_log.unstable.entries.shrink_to_fit();
        if !self.is_installing() {
            let applied = self.engine.raft.raft_log.applied;
            let terms = &mut self.storage.0.borrow_mut().terms;
            terms.drop_before(first.min(RaftIndex(applied + 1)).min(terms.last().next()));
        }
    }

    pub(super) fn is_installing(&self) -> bool {
        self.installing.is_some() || self.engine.snap().is_some()
    }

    /// Returns whether all entries are durable, and the Raft library has been told so.
    fn is_fully_persisted(&self) -> bool {
        let log = &self.engine.raft.raft_log;
        log.unstable_entries().is_empty()
            && log.persisted == log.last_index()
            && self.last_append_step <= self.last_reported_step
    }

    /// Returns whether it is safe to start an election now. The only voter of a Raft group wins at once, so it must
    /// wait until its log is durable.
    fn may_win_now(&self) -> bool {
        !self.membership().is_only_voter(self.config.me) || self.is_fully_persisted()
    }
}
