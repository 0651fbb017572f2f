//! Tracks what a leader has sent to each follower, so that the leader can avoid redundant messages.
//!
//! A follower learns the commit index from the next append, or else from a commit notice, which needs no response.
//! While nobody reads the follower, the notice is deferred, so that an append usually makes it needless.
//! Heartbeats are skipped while appends and their acknowledgements flow, because those prove liveness just as well.
//!
//! Heartbeats overtake entries on a slow link. The Raft library would take each response as a sign that the entries
//! were lost, and send more. That is suppressed while the follower has a *backlog* of entries that wait to be sent.

use super::effects::RaftConfig;
use super::partition::PartitionRaft;
use super::storage::SharedRaftStorage;
use duramen_model::{CommitNotice, PeerKind, PeerMessage, RaftIndex, ReplicaId, Term};
use raft::prelude::{Message, MessageType};
use raft::{ProgressState, StateRole};

/// Heartbeats are skipped only if an election timeout spans at least this many heartbeat intervals. The margin is
/// needed because skipping a heartbeat can double the time between two messages to a follower.
pub(super) const HEARTBEATS_MIN: usize = 4;
/// Beyond this many unacknowledged entries, each append counts as a full message again. That bounds the messages in flight.
const SMALL_APPENDS_MAX: u64 = 512;
/// The number of heartbeat intervals for which a commit notice to an unread follower is deferred.
const DEFERRED_HEARTBEATS: usize = 2;

#[derive(Debug, Default)]
pub(super) struct FollowerSendTracker {
    term: u64,
    followers: Vec<FollowerSendState>,
}

#[derive(Debug, Default)]
struct FollowerSendState {
    id: u64,
    /// The highest commit index that was sent to the follower.
    commit: u64,
    /// Whether the follower has reported that nobody reads it.
    is_unread: bool,
    /// The number of ticks since a commit index was last sent to the follower.
    ticks_since_commit: usize,
    /// Whether the follower was sent entries since the last heartbeat was due.
    has_entries: bool,
    /// The index that the follower had acknowledged when the last heartbeat was due.
    matched: u64,
    /// Rises with each tick at which the follower has a backlog, and falls afterwards. The last entries are still on
    /// their way then, and the slower the link was, the longer they take.
    backlog_ticks: usize,
}

impl FollowerSendTracker {
    fn of(&mut self, term: u64, id: u64) -> &mut FollowerSendState {
        if std::mem::replace(&mut self.term, term) != term {
            self.followers.clear();
        }
        let place = self.followers.iter().position(|known| known.id == id).unwrap_or_else(|| {
            self.followers.push(FollowerSendState { id, ..FollowerSendState::default() });
            self.followers.len() - 1
        });
        &mut self.followers[place]
    }

    /// Records an outgoing message.
    pub fn record_sent(&mut self, message: &Message) {
        let commit = match message.get_msg_type() {
            MessageType::MsgAppend => {
                message.commit.min(message.index + message.entries.len() as u64)
            }
            MessageType::MsgHeartbeat => message.commit,
            _ => return,
        };
        let follower = self.of(message.term, message.to);
        follower.commit = follower.commit.max(commit);
        follower.ticks_since_commit = 0;
        follower.has_entries |= !message.entries.is_empty();
    }
}

impl PartitionRaft {
    /// Counts a tick for each follower, and returns those that have a backlog.
    pub fn tick_followers(&mut self, has_backlog: impl Fn(ReplicaId) -> bool) -> Vec<ReplicaId> {
        let raft = &self.engine.raft;
        let mut waiting = Vec::new();
        if raft.state != StateRole::Leader {
            return waiting;
        }
        for (id, progress) in raft.prs().iter().filter(|(id, _)| **id != raft.id) {
            let follower = self.followers.of(raft.term, *id);
            follower.ticks_since_commit = follower.ticks_since_commit.saturating_add(1);
            let ticks = &mut follower.backlog_ticks;
            if progress.matched < raft.raft_log.last_index()
                && let Some(replica) = ReplicaId::from_raw(*id).filter(|it| has_backlog(*it))
            {
                *ticks = (*ticks + 1).min(self.config.election_ticks);
                waiting.push(replica);
            } else {
                *ticks = ticks.saturating_sub(1);
            }
        }
        waiting
    }

    /// Lets the next append pass the Raft library's limit on messages in flight, if the bytes in flight leave room. The
    /// library counts every append as a full message, so small ones would wait for a distant follower's acknowledgements.
    ///
    /// A follower that lags behind the majority or has a backlog keeps the limit, and so gets its entries in batches.
    pub(super) fn make_room_for_append(&mut self) {
        let raft = &mut self.engine.raft;
        let committed = raft.raft_log.committed;
        let last = raft.raft_log.last_index();
        let term = raft.term;
        for (id, progress) in raft.mut_prs().iter_mut() {
            let is_candidate = progress.ins.full()
                && progress.matched >= committed
                && last < progress.matched + SMALL_APPENDS_MAX
                && self.followers.of(term, *id).backlog_ticks == 0;
            if is_candidate
                && fits_in_flight(&self.storage, &self.config, progress.matched + 1, last)
            {
                // Acknowledgements are cumulative, so the next message's slot also covers the oldest message.
                progress.ins.free_first_one();
            }
        }
    }

    /// Passes a message to the Raft library. A heartbeat response from a follower with a backlog triggers no append.
    pub(super) fn step_engine(&mut self, message: Message) -> raft::Result<()> {
        let from = message.from;
        let raft = &mut self.engine.raft;
        let has_backlog = message.get_msg_type() == MessageType::MsgHeartbeatResponse
            && raft.state == StateRole::Leader
            && message.term == raft.term
            && self.followers.term == raft.term
            && self.followers.followers.iter().any(|it| it.id == from && it.backlog_ticks > 0);
        let progress = if has_backlog { raft.mut_prs().get_mut(from) } else { None };
        let Some(progress) = progress else { return self.engine.step(message) };
        // In this state the library sends nothing, but still counts the response for its quorum and for reads.
        let state = std::mem::replace(&mut progress.state, ProgressState::Snapshot);
        let paused = progress.paused;
        let result = self.engine.step(message);
        if let Some(progress) = self.engine.raft.mut_prs().get_mut(from) {
            progress.state = state;
            progress.paused = paused;
        }
        result
    }

    /// Notes whether the sender of a valid response to an append has readers.
    pub(super) fn record_readers(&mut self, response: &PeerMessage) {
        let raft = &self.engine.raft;
        if raft.state == StateRole::Leader && raft.term == response.term.0 {
            self.followers.of(raft.term, response.from.raw()).is_unread = response.is_unread;
        }
    }

    /// Asks the leader for a commit notice that it may have deferred, because this follower now has a reader.
    pub fn request_commit_notice(&mut self) {
        let RaftConfig { group, me, .. } = self.config;
        if let Some(leader) = self.leader().filter(|leader| *leader != me)
            && self.commit() < self.last()
            && !self.is_installing()
        {
            // Only the committed entries are known to match the leader's.
            let response = PeerMessage::new(group, PeerKind::AppendAnswer, me, leader, self.term());
            self.outbox.send(PeerMessage {
                index: self.commit(),
                commit: self.commit(),
                ..response
            });
        }
    }

    /// Sends a commit notice to each follower that has not been told that entries it holds are committed, unless the
    /// notice is deferred. Does nothing unless this replica is the leader.
    pub fn announce_commits(&mut self, mut send: impl FnMut(CommitNotice)) {
        let raft = &self.engine.raft;
        if raft.state != StateRole::Leader {
            return;
        }
        let membership_index = self.storage.0.borrow().hard_state.membership_index;
        for (id, progress) in raft.prs().iter().filter(|(id, _)| **id != raft.id) {
            let commit = progress.matched.min(raft.raft_log.committed);
            let follower = self.followers.of(raft.term, *id);
            let is_deferred = follower.is_unread
                && follower.ticks_since_commit < DEFERRED_HEARTBEATS * self.config.heartbeat_ticks
                && follower.commit >= membership_index.0;
            if let Some(to) = ReplicaId::from_raw(*id)
                && follower.commit < commit
                && !is_deferred
            {
                follower.commit = commit;
                follower.ticks_since_commit = 0;
                let group = self.config.group;
                let from = self.config.me;
                let term = Term(raft.term);
                send(CommitNotice { group, from, to, term, commit: RaftIndex(commit) });
            }
        }
    }

    /// Advances a follower's commit index to the one that its leader has announced. A notice that does not come from
    /// this replica's leader is ignored.
    pub fn learn_commit(&mut self, notice: &CommitNotice) {
        let is_installing = self.is_installing();
        let raft = &mut self.engine.raft;
        let is_of_leader = raft.state == StateRole::Follower
            && (notice.from.raw(), notice.term.0) == (raft.leader_id, raft.term)
            && (notice.group, notice.to) == (self.config.group, self.config.me);
        if is_of_leader && !is_installing && notice.commit.0 <= raft.raft_log.last_index() {
            raft.raft_log.commit_to(notice.commit.0);
        }
    }

    /// Drops redundant heartbeats after a leader's tick. A heartbeat is redundant if, since the previous one was due,
    /// the follower has been sent entries and has acknowledged some.
    ///
    /// A heartbeat that confirms leadership for a read is kept. So is the first heartbeat of each election timeout,
    /// because the Raft library has then just marked all followers as inactive.
    pub(super) fn drop_needless_heartbeats(&mut self) {
        if self.config.election_ticks < HEARTBEATS_MIN * self.config.heartbeat_ticks {
            return;
        }
        let mut messages = std::mem::take(&mut self.engine.raft.msgs);
        let members = self.engine.raft.prs();
        self.followers.followers.retain(|follower| members.get(follower.id).is_some());
        messages.retain(|message| {
            let is_plain =
                message.get_msg_type() == MessageType::MsgHeartbeat && message.context.is_empty();
            if !is_plain {
                return true;
            }
            let Some(progress) = members.get(message.to) else { return true };
            let follower = self.followers.of(message.term, message.to);
            let before = std::mem::replace(&mut follower.matched, progress.matched);
            let is_flowing = std::mem::take(&mut follower.has_entries) && before < progress.matched;
            !(is_flowing && progress.recent_active && follower.backlog_ticks == 0)
        });
        self.engine.raft.msgs = messages;
    }
}

/// Returns whether the entries `first..=last` would fill fewer messages than may be in flight.
fn fits_in_flight(storage: &SharedRaftStorage, config: &RaftConfig, first: u64, last: u64) -> bool {
    let state = storage.0.borrow();
    let end = RaftIndex(last + 1);
    let mut next = RaftIndex(first);
    for _ in 1..config.inflight_max {
        next = next.plus(state.sizes.count_fitting(next, end, config.message_bytes_max));
        if next >= end {
            return true;
        }
    }
    false
}
