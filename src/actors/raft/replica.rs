//! The role of a replica in its group: publishing it, ticking, talking to peers
//! and, as the leader, bringing the group to the replicas that it should have.

use super::{Answers, Desire, PeerFound, PeerLost, RaftActor, Transfer};
use crate::actors::peers::Outgoing;
use crate::actors::published::{Phase, ReplicaView};
use crate::api::partition::{LeaderHint, ProduceError, ReplicaProgress, ReplicaRole};
use crate::log::producers::snapshot_state;
use crate::model::{NodeId, Offset, PeerKind, PeerMessage, ReplicaId, Term};
use crate::raft::{
    Membership, PartitionRaft, ReplicaProgress as ReplicaStanding, Role, Step, reconcile,
};
use actix::prelude::*;
use slog::{debug, info, warn};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Ticks between two checks that the group has the replicas it should have.
const RECONCILE_TICKS: u64 = 4;
/// After how many idle election timeouts a group becomes quiet.
const QUIET_AFTER_ELECTIONS: usize = 3;
/// How long the preferred leader must have been able to lead before leadership goes back to it
/// (unit: election timeouts). After a restart it may still read its log, or soon fail again.
const HAND_BACK_AFTER_ELECTIONS: u64 = 2;

/// How long to wait for an entry that informs followers of what is committed, before a heartbeat does.
const COMMIT_NOTICE_AFTER: Duration = Duration::from_millis(1);

/// The role of a replica, as last published.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Shown {
    role: Option<Role>,
    term: Term,
    leader: Option<ReplicaId>,
    members: Arc<Membership>,
}

impl RaftActor {
    /// Whether this replica is the only member of its group.
    pub(super) fn is_alone(&self) -> bool {
        let members = self.raft.as_ref().map(PartitionRaft::membership);
        members.is_some_and(|members| members.is_alone(self.plan.me))
    }

    pub(super) fn not_leader(&self) -> ProduceError {
        let leader = self.raft.as_ref().and_then(PartitionRaft::leader);
        let message = match leader {
            Some(leader) => {
                format!("this replica does not lead the partition; node {} does", leader.node())
            }
            None => "the partition has no leader now; one is elected within a second or two".into(),
        };
        let term = self.raft.as_ref().map_or(Term(0), PartitionRaft::term);
        let leader = leader.map(|leader| LeaderHint {
            node: leader.node(),
            rpc_addr: String::new(), // the front ends know the addresses
            term,
        });
        ProduceError::NotLeader { message, leader }
    }

    /// Publishes what is known to be committed after the recovery.
    pub(super) fn recovered(&mut self, next_offset: Offset) {
        let end = match (&self.raft, &self.view) {
            _ if self.is_alone() => Some(next_offset),
            (Some(raft), Some(view)) => view.end_of(raft.commit()).or(Some(view.start())),
            _ => None,
        };
        if let Some(end) = end {
            self.plan.published.commit(end);
        }
        self.tell_role();
    }

    /// Publishes the role of this replica, if it has changed.
    pub(super) fn tell_role(&mut self) {
        let Some(raft) = &self.raft else { return };
        let (role, term, leader) = (raft.role(), raft.term(), raft.leader());
        if leader.is_some() {
            self.standing = None;
        }
        let is_same = self.shown.role == Some(role)
            && (self.shown.term, self.shown.leader) == (term, leader)
            && *self.shown.members == *raft.membership();
        if is_same {
            return;
        }
        let members = match *self.shown.members == *raft.membership() {
            true => Arc::clone(&self.shown.members),
            false => Arc::new(raft.membership().clone()),
        };
        let was_leader = self.shown.role == Some(Role::Leader);
        if role == Role::Leader && !was_leader {
            self.heir = None;
        }
        if role == Role::Leader && !(was_leader && self.shown.term == term) {
            self.sequences.lead(raft.last());
        }
        if self.shown.role != Some(role) || self.shown.leader != leader {
            debug!(self.seat.logger(), "role or leader changed"; "role" => ?role, "term" => term.0,
                "leader" => leader.map(|leader| leader.to_string()));
        }
        self.shown = Shown { role: Some(role), term, leader, members: Arc::clone(&members) };
        let (group, me) = (self.plan.group, self.plan.me);
        if role == Role::Leader {
            self.plan.leadership.leads_here(group, term, me, Arc::clone(&members));
        } else {
            if was_leader {
                self.step_down(leader);
                // `learn` does not forget a leader within its term.
                self.plan.leadership.leads_no_more(group, me);
            }
            self.plan.leadership.learn(group, term, leader);
        }
        self.publish_progress();
        if self.full.is_none() {
            self.plan.published.enter(Phase::Serving);
        }
    }

    /// Publishes the progress of each member.
    fn publish_progress(&self) {
        let Some(raft) = &self.raft else { return };
        let last = raft.last();
        let progress = raft.progress().into_iter().map(|p| ReplicaProgress {
            replica: p.replica,
            is_learner: p.is_learner,
            matched: p.matched,
            lag: last.0.saturating_sub(p.matched.0),
            is_active: p.is_active,
        });
        let view = ReplicaView {
            role: role_of(raft.role()),
            leader: raft.leader(),
            members: Arc::clone(&self.shown.members),
            progress: progress.collect(),
        };
        self.plan.published.replica_is(raft.term(), view);
    }

    /// Answers all producers. The next leader may or may not store what was proposed here.
    fn step_down(&mut self, leader: Option<ReplicaId>) {
        info!(self.seat.logger(), "no longer leads";
            "leader" => leader.map_or("nobody yet".into(), |leader| leader.to_string()));
        let open = ProduceError::Unknown {
            message: "leadership was lost before the records were acknowledged; they may be \
                stored: send them again with the same producer id, or read the log's end before"
                .into(),
        };
        let mut answers: Answers = self.proposals.give_up_in_flight(&open);
        answers.extend(self.proposals.refuse_pending(&self.not_leader()));
        self.sequences.forget_under_way();
        self.on_record(answers);
    }

    /// Sends messages to peers. Those that cannot be queued are lost, as on any network.
    pub(super) fn send(&mut self, messages: Vec<PeerMessage>) {
        let mut by_node: BTreeMap<NodeId, Vec<Outgoing>> = BTreeMap::new();
        for message in messages {
            let to = message.to.node();
            if message.kind == PeerKind::Append {
                self.commit_news.note(message.commit);
            }
            if let Some(outgoing) = self.fill(message) {
                by_node.entry(to).or_default().push(outgoing);
            }
        }
        for (node, messages) in by_node {
            let replica = messages[0].message.to;
            if !self.plan.post.post(node, messages)
                && let Some(raft) = &mut self.raft
            {
                raft.unreachable(replica);
            }
        }
    }

    /// Adds the payloads of a message's entries, as far as they are in memory.
    fn fill(&self, mut message: PeerMessage) -> Option<Outgoing> {
        if let Some(snapshot) = &mut message.snapshot {
            let view = self.view.as_ref()?;
            // Retention may have removed this entry since. Then the leader makes another snapshot.
            let offset = view.end_of(snapshot.index)?;
            snapshot.state = snapshot_state(offset, self.sequences.committed());
        }
        let tail = self.tail.borrow();
        let mut is_whole = true;
        for entry in &mut message.entries {
            is_whole &= tail.fill(entry);
        }
        let log = if is_whole { None } else { self.view.clone() };
        Some(Outgoing { message, log })
    }

    /// Makes sure that followers learn what is committed, even if no entry follows. An entry that
    /// does follow informs them without an extra message, which saves half of the messages under load.
    pub(super) fn tell_commit_soon(&mut self, context: &mut Context<Self>) {
        if self.shown.role != Some(Role::Leader)
            || self.is_alone()
            || !self.commit_news.wants_look(self.applied, self.proposals.is_idle())
        {
            return;
        }
        context.run_later(COMMIT_NOTICE_AFTER, |actor, _| {
            if actor.commit_news.look(actor.applied, actor.proposals.is_idle())
                && let Some(raft) = &mut actor.raft
            {
                raft.ping();
                actor.drive();
            }
        });
    }

    /// Drops entries from memory that are in the log and that no active peer needs.
    pub(super) fn settle(&mut self) {
        let Some(raft) = &self.raft else { return };
        let behind = self.last_kept.next();
        let needed = match raft.role() {
            Role::Leader => {
                let active = raft.progress().into_iter().filter(|progress| progress.is_active);
                active.map(|progress| progress.matched.next()).min().unwrap_or(behind)
            }
            _ => behind,
        };
        self.tail.borrow_mut().settle(self.last_kept, needed);
    }

    /// Starts or stops the ticks. They stop while the group is quiet, or has one member and should have no other.
    pub(super) fn keep_time(&mut self, context: &mut Context<Self>) {
        let has_work =
            !self.is_alone() || self.plan.wanted.load().iter().any(|one| *one != self.plan.me);
        let is_needed = self.raft.is_some() && has_work && !self.is_quiet;
        self.plan.published.set_quiet(self.is_quiet);
        match (self.ticking, is_needed) {
            (None, true) => {
                let every = self.plan.options.tick;
                self.ticking = Some(context.run_interval(every, Self::tick));
            }
            (Some(handle), false) => {
                context.cancel_future(handle);
                self.ticking = None;
            }
            _ => {}
        }
    }

    fn tick(&mut self, context: &mut Context<Self>) {
        let now = Instant::now();
        if is_made_up(self.ticked, now, self.plan.options.tick) {
            return;
        }
        self.ticked = Some(now);
        self.ticks += 1;
        // With a full disk it must not stand for election.
        let goes_on = self.full.is_none() && self.may_stand();
        let Some(raft) = &mut self.raft else { return };
        if goes_on {
            raft.tick();
        }
        if let Some(read) = self.reads.tick() {
            raft.read_index(read);
        }
        if self.ticks.is_multiple_of(RECONCILE_TICKS) {
            self.reconcile();
        }
        self.drive();
        if self.ticks.is_multiple_of(RECONCILE_TICKS) && self.shown.role == Some(Role::Leader) {
            self.publish_progress();
        }
        self.grow_quiet();
        self.keep_time(context);
        if !self.proposals.is_empty() {
            self.queue_pump(context); // handing over may have come to nothing
        }
    }

    /// Whether this replica may tick. It pauses just before an election
    /// while too many other replicas of this node stand for one.
    fn may_stand(&mut self) -> bool {
        let patience = 2 * self.plan.options.election_ticks as u64;
        self.standing.take_if(|(_, since)| self.ticks.saturating_sub(*since) > patience);
        let is_about_to = self.standing.is_none()
            && self.raft.as_ref().is_some_and(PartitionRaft::is_about_to_stand);
        !is_about_to || self.takes_stand()
    }

    /// Asks for permission to stand for election, which is refused while too many replicas of this node have it.
    fn takes_stand(&mut self) -> bool {
        let standing = self.plan.leadership.stand(self.plan.group);
        self.standing = standing.map(|standing| (standing, self.ticks));
        self.standing.is_some()
    }

    /// An idle leader whose active followers have all entries stops ticking and asks them to do the same, so that
    /// idle groups cost nothing. (CockroachDB's quiescence.) Every message wakes its receiver. A lost connection
    /// wakes the replicas whose leader is on that node, and leaders that it leaves without a majority; a new one
    /// wakes leaders if a follower there lacks entries or is the preferred leader.
    fn grow_quiet(&mut self) {
        let Some(raft) = &self.raft else { return };
        let is_away = |replica: ReplicaId| !self.plan.post.reaches(replica.node());
        let is_idle = raft.is_idle_without(is_away)
            // Only a leader that ticks steps down.
            && raft.membership().has_majority(|replica| replica == self.plan.me || !is_away(replica))
            && self.proposals.is_idle()
            && self.reads.is_empty()
            && self.heir.is_none()
            && self.appending.is_none()
            && self.full.is_none();
        let is_same = is_idle && std::mem::replace(&mut self.idle_at, raft.last()) == raft.last();
        self.idle_ticks = if is_same { self.idle_ticks + 1 } else { 0 };
        if self.idle_ticks < QUIET_AFTER_ELECTIONS * self.plan.options.election_ticks {
            return;
        }
        let others = raft.progress().into_iter();
        let others = others.filter(|p| p.replica != self.plan.me && !is_away(p.replica));
        let others: Vec<_> = others.collect();
        if !others.iter().all(|other| other.is_active) {
            return; // a follower that gets no message keeps ticking, and would wake the rest
        }
        if self.next_step().is_some() {
            return; // it became possible since the last check, and only ticks take it
        }
        let (group, me, term) = (self.plan.group, self.plan.me, raft.term());
        let (last, commit) = (raft.last(), raft.commit());
        let messages = others.iter().map(|progress| PeerMessage {
            index: last,
            commit,
            ..PeerMessage::new(group, PeerKind::Quiesce, me, progress.replica, term)
        });
        let messages = messages.collect();
        self.is_quiet = true;
        self.send(messages);
    }

    /// The leader reports that the group is idle. A follower that does not agree
    /// goes on ticking, and wakes the leader when it misses the heartbeats.
    pub(super) fn quiesce(&mut self, message: &PeerMessage) {
        let Some(raft) = &self.raft else { return };
        let agrees = raft.leader() == Some(message.from)
            && raft.term() == message.term
            && (raft.last(), raft.commit()) == (message.index, message.commit)
            && raft.role() != Role::Leader
            // Only ticks repeat a read, or give it up.
            && self.reads.is_empty()
            && self.appending.is_none();
        self.is_quiet = agrees;
    }

    /// Ends the quiet state, because something happens.
    pub(super) fn wake(&mut self) {
        if !std::mem::take(&mut self.is_quiet) {
            return;
        }
        self.idle_ticks = 0;
        if let Some(raft) = &mut self.raft {
            raft.ping();
        }
    }

    /// Whether it is time to hand leadership over to the preferred replica, which is able to lead.
    fn may_hand_back(&mut self, to: ReplicaId) -> bool {
        let least = HAND_BACK_AFTER_ELECTIONS * self.plan.options.election_ticks as u64;
        let is_to_stay = self.plan.wanted.load().contains(&self.plan.me);
        let known = self.heir.filter(|(heir, _)| *heir == to);
        let (_, since) = *self.heir.insert(known.unwrap_or((to, self.ticks)));
        let is_time = !is_to_stay || self.ticks.saturating_sub(since) >= least;
        if is_time {
            self.heir = None; // should nothing come of it, there is as much time before the next try
        }
        is_time
    }

    /// The voters that should stand for election, one after another, when the leader on node
    /// `lost` is gone. Preferred ones come first. This replica is left out while its disk is full.
    fn candidates(&self, lost: NodeId) -> Vec<ReplicaId> {
        let Some(raft) = &self.raft else { return Vec::new() };
        let (members, wanted) = (raft.membership(), self.plan.wanted.load());
        let rest = members.voters.iter().filter(|voter| !wanted.contains(voter));
        let may_stand = |one: &&ReplicaId| {
            let is_able = **one != self.plan.me || self.full.is_none();
            one.node() != lost && members.is_voter(**one) && is_able
        };
        wanted.iter().chain(rest).filter(may_stand).copied().collect()
    }

    /// As the leader: the next step towards the replicas that the group should have, if one is possible now.
    fn next_step(&self) -> Option<Step> {
        let raft = self.raft.as_ref().filter(|raft| raft.role() == Role::Leader)?;
        let wanted = self.plan.wanted.load();
        reconcile(self.plan.me, &raft.membership(), &raft.progress(), raft.last(), &wanted)
    }

    /// Takes that step.
    fn reconcile(&mut self) {
        let step = self.next_step();
        if let Some(Step::Transfer(to)) = step
            && !self.may_hand_back(to)
        {
            return;
        }
        let Some(raft) = &mut self.raft else { return };
        match step {
            None => {}
            Some(Step::Change(change)) => match raft.change(&change) {
                Ok(()) => info!(self.seat.logger(), "membership change"; "change" => ?change),
                // One change at a time: the next tick tries again.
                Err(error) => debug!(self.seat.logger(), "no change now"; "reason" => %error),
            },
            Some(Step::Transfer(to)) => {
                info!(self.seat.logger(), "hands leadership over"; "to" => %to);
                raft.transfer(to);
            }
        }
    }
}

/// Whether a tick only makes up for a missed one. After a pause of this thread the timer fires
/// for all missed ticks at once, before messages that came meanwhile are handled. A leader would
/// mistake its own pause for silence of its followers, and a follower for silence of its leader.
fn is_made_up(last: Option<Instant>, now: Instant, tick: Duration) -> bool {
    last.is_some_and(|last| now.duration_since(last) < tick / 2)
}

fn role_of(role: Role) -> ReplicaRole {
    match role {
        Role::Leader => ReplicaRole::Leader,
        Role::Follower => ReplicaRole::Follower,
        Role::Candidate => ReplicaRole::Candidate,
        Role::Learner => ReplicaRole::Learner,
    }
}

impl actix::Handler<PeerLost> for RaftActor {
    type Result = ();

    fn handle(&mut self, PeerLost { node }: PeerLost, context: &mut Self::Context) {
        self.heir = self.heir.filter(|(heir, _)| heir.node() != node);
        let candidates = self.candidates(node);
        // When a node with hundreds of leaders is lost, hundreds of replicas would stand here at once.
        let at_once = candidates.first() == Some(&self.plan.me) && self.takes_stand();
        let Some(raft) = &mut self.raft else { return };
        if raft.leader().is_some_and(|leader| leader.node() == node) {
            // The leader may be dead, which only a ticking replica notices.
            self.is_quiet = false;
            debug!(self.seat.logger(), "the leader's node cannot be reached"; "node" => %node,
                "candidates" => ?candidates);
            raft.suspect_leader(candidates, at_once);
        }
        let members = raft.membership().clone();
        let all = members.voters.iter().chain(&members.outgoing).chain(&members.learners);
        let there: Vec<ReplicaId> = all.copied().filter(|r| r.node() == node).collect();
        for replica in there {
            raft.unreachable(replica);
        }
        // Only a leader that ticks notices that it has lost its majority, and steps down.
        let is_there = |replica: ReplicaId| {
            replica == self.plan.me
                || replica.node() != node && self.plan.post.reaches(replica.node())
        };
        if raft.role() == Role::Leader && !members.has_majority(is_there) {
            self.wake();
        }
        self.drive();
        self.keep_time(context);
    }
}

impl actix::Handler<PeerFound> for RaftActor {
    type Result = ();

    fn handle(&mut self, PeerFound { node }: PeerFound, context: &mut Self::Context) {
        let Some(raft) = &self.raft else { return };
        let preferred = self.plan.wanted.load().first().copied();
        let has_work =
            |p: &ReplicaStanding| p.matched < raft.last() || Some(p.replica) == preferred;
        if raft.progress().iter().any(|p| p.replica.node() == node && has_work(p)) {
            self.wake();
            self.drive();
            self.keep_time(context);
        }
    }
}

impl actix::Handler<Desire> for RaftActor {
    type Result = ();

    fn handle(&mut self, Desire: Desire, context: &mut Self::Context) {
        self.heir = None;
        self.wake();
        self.reconcile();
        self.drive();
        self.keep_time(context);
    }
}

impl actix::Handler<Transfer> for RaftActor {
    type Result = ();

    fn handle(&mut self, Transfer { to }: Transfer, context: &mut Self::Context) {
        self.wake();
        self.keep_time(context);
        let Some(raft) = &mut self.raft else { return };
        if raft.role() != Role::Leader {
            return;
        }
        let (me, last) = (self.plan.me, raft.last());
        let able = |p: &&ReplicaStanding| p.is_active && !p.is_learner;
        let progress = raft.progress();
        let others = progress.iter().filter(able).filter(|p| p.replica != me);
        let nearest = || others.max_by_key(|p| p.matched).map(|p| p.replica);
        match to.or_else(nearest) {
            Some(to) => {
                info!(self.seat.logger(), "hands leadership over"; "to" => %to, "last" => last.0);
                raft.transfer(to);
                self.drive();
            }
            None => warn!(self.seat.logger(), "no replica can take over leadership"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_of_the_thread_counts_as_one_tick_and_a_late_one_as_one() {
        let (began, tick) = (Instant::now(), Duration::from_millis(50));
        let fired = [0, 50, 100, 600, 600, 600, 601, 650, 720, 750].map(Duration::from_millis);
        let mut last = None;
        let mut counted = Vec::new();
        for at in fired {
            if !is_made_up(last, began + at, tick) {
                last = Some(began + at);
                counted.push(at.as_millis());
            }
        }
        assert_eq!(counted, [0, 50, 100, 600, 650, 720, 750]);
    }
}
