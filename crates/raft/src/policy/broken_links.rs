//! Recognises a leader whose connections work until they carry its entries, as on a path that drops large packets.
//!
//! Such a leader reconnects often enough for its heartbeats to prevent an election, but commits nothing. It cannot
//! transfer leadership either, because no follower can catch up. A slow link does not count: it keeps its connections.

use super::{GroupView, PolicyEffect, ResignReason};
use crate::ReplicaProgress;
use duramen_model::{NodeId, RaftIndex, ReplicaId, Term};

/// The number of connections that must be lost without any progress. One loss can be a restart of the follower.
const LOSSES_MIN: u32 = 2;
/// The number of election timeouts that the others get to elect a leader. This replica has more entries, and would win.
const ABSTENTION_ELECTIONS: u64 = 6;

#[derive(Debug, Default)]
pub struct BrokenLinks {
    followers: Vec<LostConnections>,
    abstains_until_tick: u64,
}

/// The connections to a follower that were lost while its log ended at `matched`.
#[derive(Debug, Clone, Copy)]
struct LostConnections {
    replica: ReplicaId,
    term: Term,
    matched: RaftIndex,
    count: u32,
}

impl LostConnections {
    fn is_current(&self, view: &GroupView<'_>, follower: &ReplicaProgress) -> bool {
        (self.replica, self.term, self.matched)
            == (follower.replica, view.raft.term(), follower.matched)
    }
}

impl BrokenLinks {
    /// Counts a lost connection, if the follower on `node` lacks entries that wait to be committed.
    ///
    /// The connection for entries counts only if it stalled while the control connection worked. An outage or a restart
    /// ends both connections, and is one loss.
    pub fn on_connection_lost(&mut self, view: &GroupView<'_>, node: NodeId) {
        if view.raft.commit() == view.raft.last() {
            return;
        }
        let is_behind = |it: &ReplicaProgress| it.matched < view.raft.last();
        for follower in view.followers().filter(|it| it.replica.node() == node).filter(is_behind) {
            let earlier = self.followers.iter().find(|lost| lost.is_current(view, &follower));
            let count = earlier.map_or(1, |lost| lost.count.saturating_add(1));
            let ReplicaProgress { replica, matched, .. } = follower;
            self.followers.retain(|lost| lost.replica != replica);
            self.followers.push(LostConnections {
                replica,
                term: view.raft.term(),
                matched,
                count,
            });
        }
    }

    /// Resigns if the followers that get no entries are up, and can elect one of themselves. Call this at each tick.
    pub fn resign_if_stuck(&mut self, view: &GroupView<'_>) -> Option<PolicyEffect> {
        if self.followers.is_empty() {
            return None;
        }
        self.followers.retain(|lost| view.followers().any(|it| lost.is_current(view, &it)));
        let is_stuck = |voter: ReplicaId| {
            let lost = self.followers.iter().find(|lost| lost.replica == voter);
            lost.is_some_and(|lost| lost.count >= LOSSES_MIN) && view.is_reachable(voter)
        };
        if !view.raft.membership().has_majority(is_stuck) {
            return None;
        }
        self.followers.clear();
        self.abstains_until_tick = view.tick + ABSTENTION_ELECTIONS * view.election_ticks();
        Some(PolicyEffect::Resign(ResignReason::BrokenLinks))
    }

    /// Returns whether this replica has just resigned, and must not stand for election yet.
    pub fn abstains(&self, view: &GroupView<'_>) -> bool {
        view.tick < self.abstains_until_tick && view.raft.leader().is_none()
    }
}
