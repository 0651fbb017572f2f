//! The decisions that Raft leaves to its user: when a leader transfers leadership, when it changes its members, and
//! when a group stops ticking. Each is a small state machine that reads a [`GroupView`] and returns effects.

mod broken_links;
mod idling;
mod leader_losses;
mod node_heartbeats;
mod promotions;
mod successor;
mod transfers;
mod view;

pub use node_heartbeats::{HeartbeatTiming, NodeHeartbeatTable};
pub use view::{GroupEnvironment, GroupView, TargetMembers, Turn};

use super::MembershipChange;
use duramen_model::{NodeId, PeerMessage, ReplicaId};
use idling::Activity;
use std::sync::Arc;
use std::time::Duration;

/// An action that the caller must carry out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PolicyEffect {
    /// Send heartbeats now.
    Ping,
    /// Ask the controller to confirm that the target members are current.
    ConfirmTargets,
    Change(MembershipChange),
    Transfer(ReplicaId, TransferReason),
    /// Wait for this long, and then for a [`Turn`].
    QueueTransfer {
        after_ticks: u64,
    },
    /// Stop leading without a successor.
    Resign(ResignReason),
    /// Send these notices, which ask the followers to stop ticking too.
    Quiesce(Vec<PeerMessage>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferReason {
    Requested,
    Placement,
    UnhealthyNode,
    FullDisk,
}

impl TransferReason {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Requested => "a transfer was requested",
            Self::Placement => "another replica is preferred",
            Self::UnhealthyNode => "node is unhealthy",
            Self::FullDisk => "the disk is full",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResignReason {
    StalledDisk,
    BrokenLinks,
}

impl ResignReason {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::StalledDisk => "the disk has stalled, and leadership transfers have failed",
            Self::BrokenLinks => {
                "connections to the followers break before entries arrive: check the network's MTU and packet loss"
            }
        }
    }
}

/// The state machines of one replica. Its methods handle the events that concern more than one of them.
#[derive(Debug, Default)]
pub struct GroupPolicy {
    pub transfers: transfers::Transfers,
    pub promotions: promotions::Promotions,
    pub idling: idling::IdleTracker,
    pub broken_links: broken_links::BrokenLinks,
}

impl GroupPolicy {
    /// Takes the next step towards the target members and their preferred leader. `confirmed_targets` is set once the
    /// last [`PolicyEffect::ConfirmTargets`] has succeeded.
    pub fn reconcile(
        &mut self,
        view: &GroupView<'_>,
        confirmed_targets: Option<Arc<TargetMembers>>,
        is_in_use: bool,
    ) -> Vec<PolicyEffect> {
        let effects = self.promotions.advance(view, confirmed_targets).into_iter();
        let due = effects.filter_map(|effect| match effect {
            PolicyEffect::Transfer(to, _) => self.transfers.hand_back_if_due(view, to, is_in_use),
            effect => Some(effect),
        });
        due.collect()
    }

    /// Returns whether the transfer for which this replica has queued is still due.
    pub fn needs_turn(&self, view: &GroupView<'_>) -> bool {
        view.is_sick_leader() || view.leads && self.transfers.is_hand_back_due()
    }

    pub fn on_targets_changed(&mut self) {
        self.transfers.cancel_hand_back();
        self.promotions.end_round();
    }

    /// Returns whether a leader may leave this tick's heartbeats to its node. `is_mutual` says whether node heartbeats
    /// flow to and from a node. Call this before each tick of a leader.
    pub fn pauses_heartbeats(
        &mut self,
        view: &GroupView<'_>,
        now: Duration,
        timing: HeartbeatTiming,
        is_mutual: impl Fn(NodeId) -> bool,
    ) -> bool {
        self.idling.has_recent_entry(view, now, timing.pause_max())
            && !self.promotions.has_round()
            && view.can_rely_on_nodes(is_mutual)
    }

    /// Call this at each tick. `has_work` says whether a request or a write is in progress, and `is_in_use` whether
    /// there was one since the group last quiesced.
    pub fn quiesce_if_idle(
        &mut self,
        view: &GroupView<'_>,
        has_work: bool,
        is_in_use: bool,
    ) -> Option<PolicyEffect> {
        let is_queued = view.turn == Turn::Queued && self.needs_turn(view);
        let has_work = has_work || !is_queued && self.transfers.awaits_hand_back();
        let effect = self.idling.on_tick(view, Activity { has_work, is_in_use, is_queued })?;
        self.promotions.end_round(); // only ticks would end it
        Some(effect)
    }
}
