//! The raft actor's handlers for events that concern the members of its group: their connections, their nodes' health,
//! new targets, and requests to transfer leadership.

use super::{
    ConditionsChanged, EntriesStalled, PeerFound, PeerLost, RaftActor, TargetMembersChanged,
    Transfer,
};
use duramen_raft::{PolicyEffect, Role, TransferReason};
use slog::{debug, warn};

impl actix::Handler<PeerLost> for RaftActor {
    type Result = ();

    fn handle(&mut self, PeerLost { node }: PeerLost, context: &mut Self::Context) {
        let Some((policy, view)) = self.policy_with_view() else { return };
        policy.transfers.on_peer_lost(node);
        policy.broken_links.on_connection_lost(&view, node);
        policy.idling.end_pause(&view);
        let must_wake = view.wakes_for_lost_peer(node);
        let candidates = view.candidates(node);
        // Standing for election requires a permit. Otherwise hundreds of replicas on this node would stand at once when
        // a node with hundreds of leaders is lost.
        let at_once = candidates.first() == Some(&self.plan.me) && self.request_election_permit();
        let Some(raft) = &mut self.raft else { return };
        if raft.leader().is_some_and(|leader| leader.node() == node) {
            // Resume ticking if the replica was idle, so that its election timeout can expire if the leader is dead.
            self.policy.idling.wake();
            self.leader_contact_at = None;
            let losses = &mut self.policy.transfers.leader_losses;
            losses.record(node, raft.term(), self.plan.heartbeats.now(), self.plan.options.tick);
            debug!(self.env.logger(), "the leader's node cannot be reached"; "node" => %node,
                "leader_node" => self.plan.name_of(node), "candidates" => ?candidates);
            raft.suspect_leader(candidates, at_once);
        }
        let members = raft.membership().clone();
        let all = members.voters.iter().chain(&members.outgoing).chain(&members.learners);
        for replica in all.filter(|replica| replica.node() == node) {
            raft.report_unreachable(*replica);
        }
        if must_wake {
            self.wake();
        }
        self.drive();
        self.update_ticking(context);
    }
}

impl actix::Handler<EntriesStalled> for RaftActor {
    type Result = ();

    fn handle(&mut self, EntriesStalled { node }: EntriesStalled, _: &mut Self::Context) {
        let Some((policy, view)) = self.policy_with_view() else { return };
        policy.broken_links.on_connection_lost(&view, node);
    }
}

impl actix::Handler<PeerFound> for RaftActor {
    type Result = ();

    fn handle(&mut self, PeerFound { node }: PeerFound, context: &mut Self::Context) {
        let Some((policy, view)) = self.policy_with_view() else { return };
        policy.idling.end_pause(&view);
        if view.wakes_for_found_peer(node) {
            self.wake();
            self.drive();
            self.update_ticking(context);
        }
    }
}

impl actix::Handler<ConditionsChanged> for RaftActor {
    type Result = ();

    fn handle(&mut self, _: ConditionsChanged, context: &mut Self::Context) {
        self.respond_if_majority_is_full();
        self.publish_left_behind();
        let Some((policy, view)) = self.policy_with_view() else { return };
        policy.transfers.on_conditions_changed(&view);
        if view.wakes_for_changed_conditions() {
            self.wake();
            self.drive();
            self.update_ticking(context);
        }
    }
}

impl actix::Handler<TargetMembersChanged> for RaftActor {
    type Result = ();

    fn handle(&mut self, TargetMembersChanged: TargetMembersChanged, context: &mut Self::Context) {
        self.policy.on_targets_changed();
        self.wake();
        self.reconcile();
        self.drive();
        self.update_ticking(context);
    }
}

impl actix::Handler<Transfer> for RaftActor {
    type Result = ();

    fn handle(&mut self, Transfer { to }: Transfer, context: &mut Self::Context) {
        self.wake();
        self.update_ticking(context);
        let Some(raft) = &mut self.raft else { return };
        if raft.role() != Role::Leader {
            if let Some(to) = to {
                raft.transfer(to);
                self.drive();
            }
            return;
        }
        let Some((_, view)) = self.policy_with_view() else { return };
        let successor = to.or_else(|| view.best_successor());
        match successor {
            Some(to) => {
                self.carry_out(PolicyEffect::Transfer(to, TransferReason::Requested));
                self.drive();
            }
            None => warn!(self.env.logger(), "no replica can take over leadership"),
        }
    }
}
