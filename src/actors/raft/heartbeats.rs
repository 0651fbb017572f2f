//! Connects a replica's ticks to its node's heartbeats. Those have no timer of their own: whichever replica ticks when
//! one is due sends it.

use super::RaftActor;
use duramen_model::{NodeId, PeerKind, PeerMessage, ReplicaId};
use duramen_raft::{NodeHeartbeatTable, PolicyEffect, Role};
use parking_lot::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// The [`NodeHeartbeatTable`] of a node, and its clock. Any thread may use it.
#[derive(Debug)]
pub struct SharedHeartbeats {
    pub(super) started_at: Instant,
    table: Mutex<NodeHeartbeatTable>,
}

impl Default for SharedHeartbeats {
    fn default() -> Self {
        Self { started_at: Instant::now(), table: Mutex::default() }
    }
}

impl SharedHeartbeats {
    pub fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    pub fn lock(&self) -> MutexGuard<'_, NodeHeartbeatTable> {
        self.table.lock()
    }
}

impl RaftActor {
    /// Notes what a valid message shows about the contact between the leader and its followers.
    pub(super) fn record_contact(&mut self, message: &PeerMessage) {
        let Some((policy, view)) = self.policy_with_view() else { return };
        let is_from_leader =
            view.raft.leader() == Some(message.from) && view.raft.term() == message.term;
        match message.kind {
            PeerKind::Append | PeerKind::Heartbeat | PeerKind::Snapshot if is_from_leader => {
                self.leader_contact_at = Some(self.plan.heartbeats.now());
            }
            PeerKind::PreVote | PeerKind::Vote => policy.idling.end_pause(&view),
            _ => {}
        }
    }

    /// Enters a leader in the node's table before its first tick, which it may not live to see. Removes it when it
    /// quiesces. A leader that steps down stays in the table, and so is listed as silent.
    pub(super) fn update_leader_entry(&mut self, leads: bool, is_ticking: bool) {
        let was_ticking_leader =
            std::mem::replace(&mut self.is_ticking_leader, leads && is_ticking);
        if !leads || was_ticking_leader == is_ticking {
            return;
        }
        let plan = &*self.plan;
        let mut table = plan.heartbeats.lock();
        if is_ticking {
            table.record_leader(plan.group, plan.heartbeats.now(), plan.options.timing());
        } else {
            table.forget_leader(plan.group);
        }
    }

    /// Records a leader's tick, and returns whether node heartbeats stand in for its own.
    pub(super) fn tick_as_leader(&mut self) -> bool {
        let Some(raft) = self.raft.as_ref().filter(|raft| raft.role() == Role::Leader) else {
            return false;
        };
        let plan = &*self.plan;
        let now = plan.heartbeats.now();
        let timing = plan.options.timing();
        // Both lists are empty at most ticks.
        let mut due = Vec::new();
        let mut uncovered = Vec::new();
        let mut table = plan.heartbeats.lock();
        let was_silent = table.record_leader(plan.group, now, timing);
        for node in raft.peers().map(ReplicaId::node) {
            due.extend(table.take_due(node, now, timing).map(|heartbeat| (node, heartbeat)));
            if !table.is_mutual(node, now, timing) {
                uncovered.push(node);
            }
        }
        drop(table);
        for (node, heartbeat) in due {
            plan.peers.post_heartbeat(node, heartbeat);
        }
        let Some((policy, view)) = self.policy_with_view() else { return false };
        let is_mutual = |node: NodeId| !uncovered.contains(&node);
        let is_paused = policy.pauses_heartbeats(&view, now, timing, is_mutual);
        if is_paused && was_silent {
            self.carry_out(PolicyEffect::Ping); // the followers may be about to time out
        }
        is_paused
    }

    /// Brings a follower's election timer up to date before a tick.
    pub(super) fn tick_as_follower(&mut self) {
        let skipped = std::mem::take(&mut self.skipped_ticks);
        let Some(raft) = &mut self.raft else { return };
        let plan = &*self.plan;
        let leader = raft.leader().filter(|leader| *leader != plan.me);
        let (Some(leader), Some(contact_at)) = (leader, self.leader_contact_at) else { return };
        let now = plan.heartbeats.now();
        let mut table = plan.heartbeats.lock();
        let silence = table.leader_silence(leader.node(), plan.group, contact_at, now);
        let due = table.take_due(leader.node(), now, plan.options.timing());
        drop(table);
        let silent_ticks = (silence.observed.as_nanos() / plan.options.tick.as_nanos()) as usize;
        // A replica with a full disk keeps its slower timer, so that another one wins the election.
        let is_listed = silence.is_listed && self.disk_full_reason.is_none();
        raft.set_leader_silence(silent_ticks, skipped, is_listed);
        if let Some(heartbeat) = due {
            plan.peers.post_heartbeat(leader.node(), heartbeat);
        }
    }
}
