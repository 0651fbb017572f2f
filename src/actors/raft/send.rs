//! Sends a replica's Raft messages to its peers. A message that cannot be queued is dropped, which Raft tolerates like
//! any other message loss.

use super::RaftActor;
use crate::partition::peers::Outgoing;
use duramen_hooks::coverage_point;
use duramen_log::producers::snapshot_state;
use duramen_model::{GroupId, PeerKind, PeerMessage};

impl RaftActor {
    pub(super) fn send(&mut self, messages: Vec<PeerMessage>) {
        for message in messages {
            if message.kind == PeerKind::TimeoutNow {
                self.policy.transfers.defer_timeout_now(message, self.ticks);
            } else {
                coverage_point!(
                    "raft.vote-granted-after-failover",
                    message.kind == PeerKind::VoteAnswer && !message.reject && message.term.0 > 1
                );
                self.send_now(message);
            }
        }
    }

    /// Sends the final message of a leadership transfer, if it is due.
    pub(super) fn release_timeout_now(&mut self) {
        let has_uncommitted = self.proposals.has_in_flight();
        if let Some(message) =
            self.policy.transfers.release_timeout_now(self.ticks, has_uncommitted)
        {
            self.send_now(message);
            coverage_point!("raft.leadership-handed-over");
        }
    }

    /// Announces the commit index to followers, unless an upcoming entry will carry it anyway.
    pub(super) fn announce_commits(&mut self) {
        if let Some(raft) = &mut self.raft
            && self.proposals.is_idle()
        {
            raft.announce_commits(|notice| self.plan.peers.announce(notice));
        }
    }

    /// Tells the state machine which followers' entries have not left this node yet. Called at each tick.
    pub(super) fn check_backlogs(&mut self) {
        let Some(raft) = &mut self.raft else { return };
        let group = self.plan.group;
        let waiting = raft.tick_followers(|to| self.plan.peers.has_backlog(to.node(), group));
        for to in waiting {
            // A copy becomes urgent when another voter fails.
            self.plan.peers.set_copying(to.node(), group, self.is_copy(to));
        }
    }

    fn send_now(&mut self, mut message: PeerMessage) {
        message.is_unread = message.kind == PeerKind::AppendAnswer
            && self.plan.group != GroupId::CONTROLLER
            && self.plan.published.commit_demand.allow_deferral();
        self.report_vote(&message);
        self.assert_claims_are_durable(&message);
        let to = message.to;
        if matches!(message.kind, PeerKind::Append | PeerKind::Snapshot) {
            self.plan.peers.set_copying(to.node(), self.plan.group, self.is_copy(to));
        }
        if self.attach_payloads(message).is_some_and(|outgoing| !self.plan.peers.post_one(outgoing))
            && let Some(raft) = &mut self.raft
        {
            raft.report_unreachable(to);
        }
    }

    /// Attaches to an outgoing Raft message those payloads of its entries that are still in memory.
    fn attach_payloads(&mut self, mut message: PeerMessage) -> Option<Outgoing> {
        if let Some(snapshot) = &mut message.snapshot {
            let view = self.view.as_ref()?;
            // Retention may have removed the snapshot's entry in the meantime. The message is then dropped, and the
            // leader makes another snapshot.
            let offset = view.end_of(snapshot.index)?;
            let state = snapshot_state(offset, self.sequences.committed());
            snapshot.state = self.with_cold_files(state, offset);
            if let Some(raft) = &mut self.raft {
                raft.report_snapshot_size(snapshot.state.len());
            }
        }
        let tail = self.tail.borrow();
        let mut is_whole = true;
        for entry in &mut message.entries {
            is_whole &= tail.attach_payload(entry);
        }
        let log = if is_whole { None } else { self.view.clone() };
        Some(Outgoing { message, log })
    }
}
