//! Lets the planned leadership transfers of a node take turns. A group may go idle while it waits for its turn, so
//! waiting costs nothing, however many groups do.

use super::{RaftActor, RaftContext};
use actix::{ActorFutureExt, WrapFuture};
use duramen_raft::Turn;
use tokio::sync::OwnedSemaphorePermit;

/// The number of election timeouts for which a replica keeps its turn at most.
const TURN_ELECTIONS: u64 = 2;

#[derive(Debug, Default)]
pub(super) enum TransferTurn {
    #[default]
    Unneeded,
    /// The replica has yet to join the queue.
    Wanted {
        after_ticks: u64,
    },
    Queued,
    Held {
        _permit: OwnedSemaphorePermit,
        until_tick: u64,
    },
}

impl TransferTurn {
    pub fn state(&self) -> Turn {
        match self {
            Self::Unneeded => Turn::None,
            Self::Wanted { .. } | Self::Queued => Turn::Queued,
            Self::Held { .. } => Turn::Held,
        }
    }

    /// Passes the turn on, if the replica has it.
    pub fn end(&mut self) {
        if matches!(self, Self::Held { .. }) {
            *self = Self::Unneeded;
        }
    }
}

impl RaftActor {
    /// Counts a transfer that has just begun, if a turn is free. Urgent transfers go ahead without one.
    pub(super) fn take_free_turn(&mut self) {
        if matches!(self.turn, TransferTurn::Unneeded)
            && let Ok(permit) = self.plan.live.leaders.transfer_turns().try_acquire_owned()
        {
            self.hold_turn(permit);
        }
    }

    fn hold_turn(&mut self, permit: OwnedSemaphorePermit) {
        let until_tick = self.ticks + TURN_ELECTIONS * self.plan.options.election_ticks as u64;
        self.turn = TransferTurn::Held { _permit: permit, until_tick };
    }

    /// Joins the queue if the policy has asked for that, and ends a turn that no tick would end or that has run out.
    pub(super) fn update_turn(&mut self, is_ticking: bool, context: &mut RaftContext) {
        match self.turn {
            TransferTurn::Wanted { after_ticks } => {
                self.turn = TransferTurn::Queued;
                let delay = self.plan.options.tick * after_ticks as u32;
                let turns = self.plan.live.leaders.transfer_turns();
                let granted = async move {
                    tokio::time::sleep(delay).await;
                    turns.acquire_owned().await
                };
                context.spawn(granted.into_actor(self).map(|permit, actor, context| {
                    actor.turn = TransferTurn::Unneeded;
                    if let Ok(permit) = permit {
                        actor.begin_turn(permit, context);
                    }
                }));
            }
            TransferTurn::Held { until_tick, .. } if !is_ticking || self.ticks >= until_tick => {
                self.turn.end();
            }
            _ => {}
        }
    }

    fn begin_turn(&mut self, permit: OwnedSemaphorePermit, context: &mut RaftContext) {
        if self.policy_with_view().is_some_and(|(policy, view)| policy.needs_turn(&view)) {
            self.hold_turn(permit);
        }
        // Even without a transfer, the replica may have gone idle with other steps left.
        self.wake();
        self.run_policy(|policy, view| policy.transfers.hand_over_if_sick(view));
        self.reconcile();
        self.drive();
        self.update_ticking(context);
    }
}
