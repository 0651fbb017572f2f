//! The behaviour of a replica that has lost entries which it had acknowledged.

use super::RaftContext;
use super::{RaftActor, RollbackProved};
use crate::partition::rollback::ROLLED_BACK_REASON;
use actix::ActorContext;
use duramen_model::{Disposition, Durability, PeerMessage};
use slog::{error, warn};

impl RaftActor {
    /// Reacts if `message` proves that this replica has lost entries.
    pub(super) fn check_for_lost_entries(&mut self, message: &PeerMessage) {
        let Some(raft) = self.raft.as_mut().filter(|raft| raft.proves_lost_entries(message)) else {
            return;
        };
        // The levels count besides the loss marker, which a full disk may have had no room for.
        let durability = self.plan.options.durability.min(self.plan.entry_limits().durability);
        if durability == Durability::Fsync && !self.plan.published.may_lack_entries() {
            error!(self.env.logger(), "entries that were synced and acknowledged are gone";
                "acknowledged" => message.commit.0, "last_index" => raft.last().0,
                "leader" => self.plan.name_of(message.from.node()));
            self.plan.rollback.set();
        } else {
            // A power cut explains the loss, or damage that recovery took for a torn write. Neither affects the vote
            // file, so the replica only needs to catch up.
            warn!(self.env.logger(), "unsynced or damaged entries are gone, and are copied again after an election";
                "acknowledged" => message.commit.0, "last_index" => raft.last().0);
            raft.end_term(message.term);
        }
    }

    /// Quarantines the replica if its node was rolled back. The log is recovered first, so that it stays readable.
    pub(super) fn stop_if_rolled_back(&self, context: &mut RaftContext) {
        if self.plan.rollback.is_set() && self.raft.is_some() {
            self.env.fail(ROLLED_BACK_REASON, Disposition::Quarantine);
            context.stop();
        }
    }
}

impl actix::Handler<RollbackProved> for RaftActor {
    type Result = ();

    fn handle(&mut self, _: RollbackProved, context: &mut Self::Context) {
        self.stop_if_rolled_back(context);
    }
}
