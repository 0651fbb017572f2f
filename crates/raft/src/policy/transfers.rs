//! Decides when a leader transfers leadership: back to the preferred leader, or away from a node that is unfit to lead.
//! Raft abandons a transfer after one election timeout, during which writes pause, so each retry has a delay.
//!
//! A transfer needs no disk write on the old leader's node, and changes no rule of Raft. The other voters elect the
//! successor, and the old leader still sends a vote or an acknowledgement only after persisting it.

use super::leader_losses::LeaderLosses;
use super::{GroupView, PolicyEffect, ResignReason, TransferReason, Turn};
use duramen_model::{NodeId, PeerKind, PeerMessage, ReplicaId};

/// The delay before leadership returns to the preferred leader once it is able to lead, in election timeouts. The delay
/// is needed because a replica that has just restarted may still be reading its log, or may fail again soon.
const HAND_BACK_AFTER_ELECTIONS: u64 = 2;
/// The number of waves in which a topic's partitions return to their preferred leader.
///
/// The waves shorten a pause in franz-go's consumer. Its first request to a restarted node fails on the old connection.
/// It then waits for a second, unless another of its partitions changes leader sooner, as happens in the next wave.
const HAND_BACK_WAVES: u32 = 7;
/// The number of ticks between two waves of transfers to the preferred leader.
const HAND_BACK_WAVE_TICKS: u64 = 2;
/// The interval between the attempts of a leader that is sick or has a full disk, in election timeouts.
const ATTEMPT_ELECTIONS: u64 = 2;
/// The number of transfer attempts after which a leader with a stalled disk resigns. A transfer may never succeed,
/// because the successor may lack entries that the leader cannot read.
const ATTEMPTS_MAX: u32 = 3;
/// The maximum number of ticks that a leadership transfer waits for entries to be committed. The limit ensures that
/// even a leader with a slow disk completes the transfer.
const TRANSFER_DELAY_TICKS_MAX: u64 = 2;

#[derive(Debug, Default)]
pub struct Transfers {
    pub leader_losses: LeaderLosses,
    /// The preferred leader, and the tick since which it has been ready to take over.
    hand_back: Option<(ReplicaId, u64)>,
    /// Whether the transfer to the preferred leader is due as soon as this replica's turn comes.
    awaits_turn: bool,
    /// The number of transfers that this leader has attempted since its node became sick.
    attempts: u32,
    next_attempt_tick: u64,
    /// The deferred `TimeoutNow`, and the tick at which it is sent at the latest.
    timeout_now: Option<(Box<PeerMessage>, u64)>,
}

impl Transfers {
    /// Transfers leadership to the preferred replica `to`, if it is time. The caller has already found that replica able
    /// to lead.
    pub(super) fn hand_back_if_due(
        &mut self,
        view: &GroupView<'_>,
        to: ReplicaId,
        is_in_use: bool,
    ) -> Option<PolicyEffect> {
        // Check the connection too, because Raft still counts a stopped replica as active for an election timeout.
        if !view.is_reachable(to) {
            return None;
        }
        let wave = view.group().partition().map_or(0, |(_, number)| number % HAND_BACK_WAVES);
        let backoff_ticks = self.leader_losses.delay_ticks(to.node(), view.raft.term());
        let delay_ticks = backoff_ticks.max(HAND_BACK_AFTER_ELECTIONS * view.election_ticks())
            + u64::from(wave) * HAND_BACK_WAVE_TICKS;
        let is_leaving = !view.env.targets().voters.contains(&view.me());
        self.hand_back.take_if(|(successor, _)| *successor != to);
        self.awaits_turn &= self.hand_back.is_some();
        let (_, since) = *self.hand_back.get_or_insert((to, view.tick));
        let ticks_left = (since + delay_ticks).saturating_sub(view.tick);
        let has_waited = ticks_left == 0 || self.awaits_turn && view.turn == Turn::Held;
        if is_leaving || has_waited && view.has_turn() {
            self.cancel_hand_back(); // if the transfer fails, wait just as long before retrying
            return Some(PolicyEffect::Transfer(to, TransferReason::Placement));
        }
        // A group that no client uses sleeps through the delay too.
        let queues = view.turn == Turn::None && (has_waited || !is_in_use);
        self.awaits_turn |= queues || has_waited;
        queues.then_some(PolicyEffect::QueueTransfer { after_ticks: ticks_left })
    }

    pub(super) fn awaits_hand_back(&self) -> bool {
        self.hand_back.is_some()
    }

    pub(super) fn is_hand_back_due(&self) -> bool {
        self.awaits_turn && self.awaits_hand_back()
    }

    pub fn cancel_hand_back(&mut self) {
        self.hand_back = None;
    }

    pub fn on_peer_lost(&mut self, node: NodeId) {
        self.hand_back.take_if(|(successor, _)| successor.node() == node);
    }

    pub fn on_conditions_changed(&mut self, view: &GroupView<'_>) {
        self.hand_back.take_if(|(successor, _)| view.is_worse_leader(*successor));
    }

    /// Gives up leadership if this node is sick and another replica would be a better leader. Call this at each tick.
    pub fn hand_over_if_sick(&mut self, view: &GroupView<'_>) -> Option<PolicyEffect> {
        if !view.is_sick_leader() {
            self.attempts = 0;
            self.next_attempt_tick = 0;
            return None;
        }
        if view.tick < self.next_attempt_tick {
            return None;
        }
        let successor = view.successor_of_sick_leader()?;
        if view.is_only_in_maintenance() && !view.has_turn() {
            return (view.turn == Turn::None)
                .then_some(PolicyEffect::QueueTransfer { after_ticks: 0 });
        }
        self.attempts = self.attempts.saturating_add(1);
        self.next_attempt_tick = view.tick + ATTEMPT_ELECTIONS * view.election_ticks();
        let condition = view.env.own_condition();
        if self.attempts > ATTEMPTS_MAX && condition.is_disk_stalled {
            return Some(PolicyEffect::Resign(ResignReason::StalledDisk));
        }
        let has_committed_entries =
            view.followers().any(|it| it.replica == successor && it.matched >= view.raft.commit());
        if condition.is_not_serving && has_committed_entries {
            // Raft would wait until the successor acknowledges the last entry, which a hung thread may never deliver.
            let term = view.raft.term();
            let message =
                PeerMessage::new(view.group(), PeerKind::TimeoutNow, view.me(), successor, term);
            self.defer_timeout_now(message, view.tick);
        }
        Some(PolicyEffect::Transfer(successor, TransferReason::UnhealthyNode))
    }

    /// Gives up leadership if this replica's disk is full and another one's is not. Call this at each tick.
    pub fn hand_over_if_full(&self, view: &GroupView<'_>) -> Option<PolicyEffect> {
        if !view.tick.is_multiple_of(ATTEMPT_ELECTIONS * view.election_ticks())
            || !view.is_full_leader()
        {
            return None;
        }
        Some(PolicyEffect::Transfer(view.successor_with_space()?, TransferReason::FullDisk))
    }

    /// Holds back the final message of a transfer, which makes the successor start an election. The producers of
    /// uncommitted entries would otherwise get an unknown outcome.
    pub fn defer_timeout_now(&mut self, message: PeerMessage, tick: u64) {
        let deadline =
            self.timeout_now.as_ref().map_or(tick + TRANSFER_DELAY_TICKS_MAX, |(_, first)| *first);
        self.timeout_now = Some((Box::new(message), deadline));
    }

    /// Returns the deferred message once all proposals are committed, or its deadline has come.
    pub fn release_timeout_now(&mut self, tick: u64, has_uncommitted: bool) -> Option<PeerMessage> {
        let (message, _) =
            self.timeout_now.take_if(|(_, deadline)| !has_uncommitted || tick >= *deadline)?;
        Some(*message)
    }
}
