//! Quiesces an idle group, as CockroachDB does. An idle leader whose active followers have all entries stops ticking and
//! asks them to do the same, so that idle groups cost nothing.
//!
//! Between its last entry and then, the leader *pauses* its heartbeats, and [`super::node_heartbeats`] stand in.
//!
//! A replica wakes for a request, for a peer's message, for new targets, for its [`Turn`], and when its leader is lost.
//! The `wakes_for_` methods decide about the other events.

use super::promotions::has_possible_step;
use super::{GroupView, PolicyEffect, Turn};
use crate::{ReplicaProgress, Role};
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::{GroupId, NodeId, PeerKind, PeerMessage, RaftIndex, ReplicaId};
use std::time::Duration;

/// The time for which a Raft group must be idle before it quiesces, in election timeouts.
pub(super) const QUIESCE_AFTER_ELECTIONS: u32 = 3;
/// The same time in heartbeat intervals, if no client has used the group since it last quiesced. A restart or a failover
/// wakes thousands of such groups at once.
const UNUSED_QUIESCE_AFTER_HEARTBEATS: usize = 2;

/// What decides whether a leader may quiesce, besides the state of its group.
#[derive(Clone, Copy)]
pub(super) struct Activity {
    pub has_work: bool,
    pub is_in_use: bool,
    /// Whether the next step is a transfer that only waits for its turn, which will wake the leader.
    pub is_queued: bool,
}

#[derive(Debug, Default)]
pub struct IdleTracker {
    /// The number of ticks for which the group has been idle with its log ending at `idle_index`.
    idle_ticks: u64,
    idle_index: RaftIndex,
    is_quiesced: bool,
    /// The time until which heartbeats may pause after the entry at `pause_index`.
    pause_until: Duration,
    pause_index: RaftIndex,
}

impl IdleTracker {
    pub fn is_quiesced(&self) -> bool {
        self.is_quiesced
    }

    /// Leaves the quiesced state, and returns whether the replica was in it.
    pub fn wake(&mut self) -> bool {
        if self.is_quiesced {
            self.idle_ticks = 0;
        }
        std::mem::take(&mut self.is_quiesced)
    }

    /// Resumes heartbeats until the next entry, because a follower may have missed a message.
    pub fn end_pause(&mut self, view: &GroupView<'_>) {
        self.pause_index = view.raft.last();
        self.pause_until = Duration::ZERO;
    }

    pub(super) fn has_recent_entry(
        &mut self,
        view: &GroupView<'_>,
        now: Duration,
        pause_max: Duration,
    ) -> bool {
        if self.pause_index != view.raft.last() {
            self.pause_index = view.raft.last();
            self.pause_until = now + pause_max;
        }
        now < self.pause_until
    }

    pub(super) fn on_tick(
        &mut self,
        view: &GroupView<'_>,
        activity: Activity,
    ) -> Option<PolicyEffect> {
        let Activity { has_work, is_in_use, is_queued } = activity;
        let raft = view.raft;
        let is_still_idle = !has_work
            && view.is_idle_leader()
            && std::mem::replace(&mut self.idle_index, raft.last()) == raft.last();
        self.idle_ticks = if is_still_idle { self.idle_ticks + 1 } else { 0 };
        let ticks_min = if is_in_use {
            u64::from(QUIESCE_AFTER_ELECTIONS) * view.election_ticks()
        } else {
            (UNUSED_QUIESCE_AFTER_HEARTBEATS * raft.config.heartbeat_ticks) as u64
        };
        if self.idle_ticks < ticks_min {
            return None;
        }
        if !raft.is_idle_without(|replica| !view.is_reachable(replica)) {
            return None; // no later heartbeat would make up for a lost commit notice
        }
        let (followers, unreachable): (Vec<_>, Vec<_>) =
            view.followers().partition(|it| view.is_reachable(it.replica));
        if !is_in_use && unreachable.iter().any(|follower| follower.is_active) {
            return None; // only the next check of the quorum notices that it is gone
        }
        if !followers.iter().all(|follower| follower.is_active) {
            return None; // a follower that gets no message keeps ticking, and would wake the rest
        }
        if !is_queued && has_possible_step(view) {
            return None; // only ticks execute it
        }
        self.is_quiesced = true;
        let notices = followers.iter().map(|to| PeerMessage {
            index: raft.last(),
            commit: raft.commit(),
            ..PeerMessage::new(view.group(), PeerKind::Quiesce, view.me(), to.replica, raft.term())
        });
        Some(PolicyEffect::Quiesce(notices.collect()))
    }

    /// Handles the leader's notice that the group is idle, and quiesces if this replica agrees. A follower that
    /// disagrees keeps ticking, and wakes the leader when it misses the heartbeats.
    pub fn on_notice(&mut self, view: &GroupView<'_>, notice: &PeerMessage, has_work: bool) {
        let raft = view.raft;
        self.is_quiesced = !has_work
            && raft.leader() == Some(notice.from)
            && raft.term() == notice.term
            && (raft.last(), raft.commit()) == (notice.index, notice.commit)
            && raft.role() != Role::Leader
            // The report of a leader's failure can overtake its last messages, and is not repeated.
            && !view.env.misses(notice.from.node())
            && !view.has_failed(notice.from);
    }
}

impl GroupView<'_> {
    /// A leader that can no longer reach a majority has to tick, to notice that and step down.
    pub fn wakes_for_lost_peer(&self, node: NodeId) -> bool {
        let remains = |replica: ReplicaId| replica.node() != node && self.is_reachable(replica);
        self.raft.role() == Role::Leader && !self.raft.membership().has_majority(remains)
    }

    pub fn wakes_for_found_peer(&self, node: NodeId) -> bool {
        let preferred = self.env.targets().voters.first().copied();
        let needs_leader = |peer: ReplicaProgress| {
            peer.matched < self.raft.last()
                || Some(peer.replica) == preferred
                // A membership change may be waiting for an inactive member.
                || !peer.is_active
                // A restarted learner never stands for election, so it cannot wake its leader.
                || peer.is_learner
                // The peer may have the space to take over.
                || self.is_full_leader()
        };
        self.followers().any(|peer| peer.replica.node() == node && needs_leader(peer))
    }

    pub fn wakes_for_changed_conditions(&self) -> bool {
        self.has_unreached_targets()
            || self.is_sick_leader()
            || self.is_full_leader()
            // The group may have lost its leader or its majority, although no connection has broken.
            || self.raft.membership().voters.iter().any(|voter| self.has_failed(*voter))
    }

    pub(super) fn can_rely_on_nodes(&self, is_mutual: impl Fn(NodeId) -> bool) -> bool {
        // A lost commit notice of the controller would leave a node's catalogue stale for the whole pause.
        self.group() != GroupId::CONTROLLER
            && self.is_idle_leader()
            && self.followers().all(|follower| {
                let is_covered = follower.is_active && is_mutual(follower.replica.node());
                is_covered || !self.is_reachable(follower.replica)
            })
    }

    fn is_idle_leader(&self) -> bool {
        self.raft.is_settled_without(|replica| !self.is_reachable(replica))
            // Only ticks make a leader step down or hand over.
            && (self.reaches_majority() || is_injected(InjectedBug::QuietWithoutMajority))
            && (!self.is_sick_leader() || self.turn == Turn::Queued && self.is_only_in_maintenance())
            && !self.is_disk_full
            && (!self.is_full_leader() || self.successor_with_space().is_none())
            // No message announces that the catalogue has caught up, unless the targets change.
            && !self.has_member_newer_than_catalogue()
    }
}
