//! Reacts to peers that become unreachable or reachable. On the leader, also changes the Raft group's members to match
//! its target replicas, and transfers leadership to the preferred leader.

use super::{PeerFound, PeerLost, RaftActor, TargetMembersChanged, Transfer};
use crate::partition::groups::TargetMembers;
use crate::raft::MemberStep::{self, AddLearner, AddVoter, Remove};
use crate::raft::{
    CatchUpRound, LedGroup, MembershipReconcileAction, ReplicaProgress as RaftProgress, Role,
    reconcile,
};
use duramen_api::target_confirmations::ConfirmationRequest;
use duramen_metadata::cluster::NodeState;
use duramen_metadata::injected::{InjectedBug, is_injected};
use duramen_model::{GroupId, NodeId, ReplicaId};
use slog::{debug, info, warn};
use std::cmp::Reverse;
use std::sync::atomic::Ordering;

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

impl RaftActor {
    /// Returns whether it is time to transfer leadership to the preferred replica `to`. The caller has already found
    /// that replica able to lead.
    fn may_hand_back(&mut self, to: ReplicaId) -> bool {
        // Check the connection too, because Raft still counts a stopped replica as active for an election timeout.
        if !self.plan.post.reaches(to.node()) {
            return false;
        }
        let wave = self.plan.group.partition().map_or(0, |(_, number)| number % HAND_BACK_WAVES);
        let least = HAND_BACK_AFTER_ELECTIONS * self.plan.options.election_ticks as u64
            + u64::from(wave) * HAND_BACK_WAVE_TICKS;
        let is_to_stay = self.plan.wanted.load().voters.contains(&self.plan.me);
        let known = self.successor.filter(|(known, _)| *known == to);
        let (_, since) = *self.successor.insert(known.unwrap_or((to, self.ticks)));
        let is_time = !is_to_stay || self.ticks.saturating_sub(since) >= least;
        if is_time {
            self.successor = None; // if the transfer fails, wait just as long before retrying
        }
        is_time
    }

    /// Returns the voters that should stand for election, in order, when the leader on node `lost` is gone. Preferred
    /// voters come first. Voters on unhealthy nodes are excluded, and so is this replica while its disk is full.
    fn candidates(&self, lost: NodeId) -> Vec<ReplicaId> {
        let Some(raft) = &self.raft else { return Vec::new() };
        let members = raft.membership();
        let target_replicas = &self.plan.wanted.load().voters;
        let rest = members.voters.iter().filter(|voter| !target_replicas.contains(voter));
        let may_stand = |one: &&ReplicaId| {
            let is_able = **one != self.plan.me || self.disk_full_reason.is_none();
            let is_sick = self.condition_of(**one).must_hand_over();
            one.node() != lost && members.is_voter(**one) && is_able && !is_sick
        };
        target_replicas.iter().chain(rest).filter(may_stand).copied().collect()
    }

    /// Returns the next membership change or leadership transfer that brings the Raft group closer to its target
    /// replicas. Returns `None` if this replica is not the leader, or if no step is possible now.
    pub(super) fn next_step(&self, round: &CatchUpRound) -> Option<MembershipReconcileAction> {
        let raft = self.raft.as_ref().filter(|raft| raft.role() == Role::Leader)?;
        // A member that the catalogue does not list yet must not be removed.
        if self.has_member_newer_than_catalogue() {
            return None;
        }
        let members = raft.membership();
        let targets = self.plan.wanted.load();
        let TargetMembers { voters, learners } = &**targets;
        let progress = raft.progress();
        let catalogue = self.plan.leadership.names().catalogue();
        let is_abandoned = |voter: &ReplicaId| {
            catalogue.nodes.get(&voter.node()).is_some_and(|it| it.state == NodeState::Removed)
        };
        let group = LedGroup {
            leader: self.plan.me,
            membership: &members,
            progress: &progress,
            last: raft.last(),
            conditions: &self.member_conditions(&catalogue, &progress, round),
            abandoned: &members.voters.iter().copied().filter(is_abandoned).collect::<Vec<_>>(),
        };
        match reconcile(&group, voters, learners)? {
            MembershipReconcileAction::Transfer(to)
                if voters.contains(&self.plan.me) && self.is_worse_leader(to) =>
            {
                None
            }
            step => Some(step),
        }
    }

    /// Returns whether a member shows that this node's catalogue is stale, as it can be after a restart.
    pub(super) fn has_member_newer_than_catalogue(&self) -> bool {
        let Some(raft) = &self.raft else { return false };
        let planned = self.plan.planned_incarnation.load(Ordering::Acquire);
        let members = raft.membership();
        self.plan.group != GroupId::CONTROLLER
            && members.voters.iter().chain(&members.learners).any(|it| it.incarnation() > planned)
    }

    /// Returns whether this replica is a leader whose members or leadership differ from the targets, even if no step is
    /// possible now.
    pub(super) fn has_unreached_targets(&self) -> bool {
        let targets = self.plan.wanted.load();
        let Some(preferred) = targets.voters.first() else { return false };
        let members = &self.published_role.members;
        self.published_role.role == Some(Role::Leader)
            && (*preferred != self.plan.me
                || members.voters != targets.voters.iter().copied().collect()
                || members.learners != targets.learners.iter().copied().collect())
    }

    /// Whether the node of `other` is in a worse condition to lead than this one.
    pub(super) fn is_worse_leader(&self, other: ReplicaId) -> bool {
        let own = self.condition_of(self.plan.me);
        self.condition_of(other).why_not_successor_of(&own, self.plan.group).is_some()
    }

    /// Returns the request to confirm the target replicas that this replica made in the current term, if any.
    fn target_confirmation_of_term(&self) -> Option<ConfirmationRequest> {
        let (term, request) = self.target_confirmation?;
        (self.raft.as_ref()?.term() == term).then_some(request)
    }

    /// Returns whether the target replicas are at least as new as those on which earlier leaders acted.
    fn are_targets_confirmed(&self) -> bool {
        let is_confirmed =
            |request| self.plan.leadership.target_confirmations().is_confirmed(request);
        // The controller's leader has no targets until it has confirmed its catalogue.
        self.plan.group == GroupId::CONTROLLER
            || self.target_confirmation_of_term().is_some_and(is_confirmed)
            || is_injected(InjectedBug::TargetsNotConfirmed)
    }

    /// Asks for a confirmation of the target replicas, once in each term.
    fn request_target_confirmation(&mut self) {
        if let (Some(raft), None) = (&self.raft, self.target_confirmation_of_term()) {
            let request = self.plan.leadership.target_confirmations().request();
            self.target_confirmation = Some((raft.term(), request));
        }
    }

    /// Carries out the membership change or leadership transfer that [`Self::next_step`] returns, if any.
    pub(super) fn reconcile(&mut self) {
        // Read this before the targets. In the other order, stale targets could be taken for confirmed.
        let are_targets_confirmed = self.are_targets_confirmed();
        self.update_catch_up_round();
        let step = self.catch_up.as_ref().and_then(|round| self.next_step(round));
        if let Some(MembershipReconcileAction::Change(change)) = &step
            && !are_targets_confirmed
        {
            self.request_target_confirmation();
            // Only a new voter has to wait. A learner does not count towards the majority, and can catch up meanwhile.
            if change.steps.iter().any(|step| matches!(step, AddVoter(_))) {
                return;
            }
        }
        if let Some(MembershipReconcileAction::Transfer(to)) = step
            && !self.may_hand_back(to)
        {
            return;
        }
        let Some(raft) = &mut self.raft else { return };
        match step {
            None => {}
            Some(MembershipReconcileAction::Change(change)) => match raft.change(&change) {
                Ok(()) => {
                    let name = |step: &MemberStep| {
                        let (AddVoter(replica) | AddLearner(replica) | Remove(replica)) = step;
                        self.plan.name_of(replica.node())
                    };
                    let nodes: Vec<_> = change.steps.iter().map(name).collect();
                    info!(self.env.logger(), "membership change"; "change" => ?change,
                        "nodes" => nodes.join(", "));
                }
                // Raft allows only one membership change at a time. A later tick retries this one.
                Err(error) => debug!(self.env.logger(), "change deferred"; "reason" => %error),
            },
            Some(MembershipReconcileAction::Transfer(to)) => {
                info!(self.env.logger(), "transferring leadership"; "to" => %to,
                    "to_node" => self.plan.name_of(to.node()));
                raft.transfer(to);
            }
        }
    }
}

impl actix::Handler<PeerLost> for RaftActor {
    type Result = ();

    fn handle(&mut self, PeerLost { node }: PeerLost, context: &mut Self::Context) {
        self.successor = self.successor.filter(|(successor, _)| successor.node() != node);
        let candidates = self.candidates(node);
        // Standing for election requires a permit. Otherwise hundreds of replicas on this node would stand at once when
        // a node with hundreds of leaders is lost.
        let at_once = candidates.first() == Some(&self.plan.me) && self.request_election_permit();
        let Some(raft) = &mut self.raft else { return };
        if raft.leader().is_some_and(|leader| leader.node() == node) {
            // Resume ticking if the replica was idle, so that its election timeout can expire if the leader is dead.
            self.is_quiesced = false;
            debug!(self.env.logger(), "the leader's node cannot be reached"; "node" => %node,
                "leader_node" => self.plan.name_of(node), "candidates" => ?candidates);
            raft.suspect_leader(candidates, at_once);
        }
        let members = raft.membership().clone();
        let all = members.voters.iter().chain(&members.outgoing).chain(&members.learners);
        let there: Vec<ReplicaId> = all.copied().filter(|r| r.node() == node).collect();
        for replica in there {
            raft.report_unreachable(replica);
        }
        // Wake an idle leader that can no longer reach a majority. It has to tick to notice that and step down.
        let is_reachable = |replica: ReplicaId| {
            replica == self.plan.me
                || replica.node() != node && self.plan.post.reaches(replica.node())
        };
        if raft.role() == Role::Leader && !members.has_majority(is_reachable) {
            self.wake();
        }
        self.drive();
        self.update_ticking(context);
    }
}

impl actix::Handler<PeerFound> for RaftActor {
    type Result = ();

    fn handle(&mut self, PeerFound { node }: PeerFound, context: &mut Self::Context) {
        let Some(raft) = &self.raft else { return };
        let preferred = self.plan.wanted.load().voters.first().copied();
        let has_work = |p: &RaftProgress| {
            p.matched < raft.last()
                || Some(p.replica) == preferred
                // A membership change may be waiting for an inactive member.
                || !p.is_active
                // A restarted learner never stands for election, so it cannot wake its leader.
                || p.is_learner
        };
        if raft.progress().iter().any(|p| p.replica.node() == node && has_work(p)) {
            self.wake();
            self.drive();
            self.update_ticking(context);
        }
    }
}

impl actix::Handler<TargetMembersChanged> for RaftActor {
    type Result = ();

    fn handle(&mut self, TargetMembersChanged: TargetMembersChanged, context: &mut Self::Context) {
        self.successor = None;
        self.catch_up = None;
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
        let me = self.plan.me;
        let last = raft.last();
        let able = |p: &&RaftProgress| p.is_active && !p.is_learner;
        let progress = raft.progress();
        let others = progress.iter().filter(able).filter(|p| p.replica != me);
        let conditions = self.plan.leadership.conditions();
        let group = self.plan.group;
        let fitness = |p: &&RaftProgress| {
            (Reverse(conditions.of(p.replica.node()).leader_rank(group)), p.matched)
        };
        let nearest = || others.max_by_key(fitness).map(|p| p.replica);
        match to.or_else(nearest) {
            Some(to) => {
                info!(self.env.logger(), "transferring leadership"; "to" => %to,
                    "to_node" => self.plan.name_of(to.node()), "last" => last.0);
                raft.transfer(to);
                self.drive();
            }
            None => warn!(self.env.logger(), "no replica can take over leadership"),
        }
    }
}
