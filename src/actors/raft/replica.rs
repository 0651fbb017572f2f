//! The role of a replica in its group: publishing it, and sending to peers.

use super::{Answers, RaftActor};
use crate::actors::peers::Outgoing;
use crate::actors::published::{Phase, ReplicaView};
use crate::api::partition::{LeaderHint, ProduceError, ReplicaProgress, ReplicaRole};
use crate::log::producers::snapshot_state;
use crate::model::{NodeId, Offset, PeerKind, PeerMessage, ReplicaId, Term};
use crate::raft::{Membership, PartitionRaft, Role};
use actix::prelude::*;
use slog::{debug, info};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long to wait for an entry that informs followers of what is committed, before a heartbeat does.
const COMMIT_NOTICE_AFTER: Duration = Duration::from_millis(1);

/// The role of a replica, as last published.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PublishedRole {
    pub role: Option<Role>,
    pub term: Term,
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
                let name = self.plan.name_of(leader.node());
                format!("this replica does not lead the partition; {name} does")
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
        self.publish_role();
    }

    /// Publishes the role of this replica, if it has changed.
    pub(super) fn publish_role(&mut self) {
        let Some(raft) = &self.raft else { return };
        let (role, term, leader) = (raft.role(), raft.term(), raft.leader());
        if leader.is_some() {
            self.election_permit = None;
        }
        let is_same = self.published_role.role == Some(role)
            && (self.published_role.term, self.published_role.leader) == (term, leader)
            && *self.published_role.members == *raft.membership();
        if is_same {
            return;
        }
        let members = match *self.published_role.members == *raft.membership() {
            true => Arc::clone(&self.published_role.members),
            false => Arc::new(raft.membership().clone()),
        };
        let was_leader = self.published_role.role == Some(Role::Leader);
        if role == Role::Leader && !was_leader {
            self.successor = None;
        }
        if role == Role::Leader && !(was_leader && self.published_role.term == term) {
            self.sequences.lead(raft.last());
        }
        if self.published_role.role != Some(role) || self.published_role.leader != leader {
            debug!(self.env.logger(), "role or leader changed"; "role" => ?role, "term" => term.0,
                "leader" => leader.map(|leader| leader.to_string()),
                "leader_node" => leader.map(|leader| self.plan.name_of(leader.node())));
        }
        self.published_role =
            PublishedRole { role: Some(role), term, leader, members: Arc::clone(&members) };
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
    pub(super) fn publish_progress(&mut self) {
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
            members: Arc::clone(&self.published_role.members),
            progress: progress.collect(),
        };
        let term = raft.term();
        if self.plan.published.history().is_in_use() {
            self.note_followers(&view.progress);
        }
        self.plan.published.replica_is(term, view);
    }

    /// Answers all producers. The next leader may or may not store what was proposed here.
    fn step_down(&mut self, leader: Option<ReplicaId>) {
        info!(self.env.logger(), "no longer leads";
            "leader" => leader.map_or("nobody yet".into(), |leader| leader.to_string()),
            "leader_node" => leader.map(|leader| self.plan.name_of(leader.node())));
        let open = ProduceError::Unknown {
            message: "leadership was lost before the records were acknowledged; they may be \
                stored: send them again with the same producer id, or read the log's end before"
                .into(),
        };
        let mut answers: Answers = self.proposals.give_up_in_flight(&open);
        answers.extend(self.proposals.refuse_pending(&self.not_leader()));
        self.sequences.forget_under_way();
        self.record_answers(answers);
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
            let state = snapshot_state(offset, self.sequences.committed());
            snapshot.state = self.with_cold_files(state, offset);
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
    pub(super) fn send_commit_soon(&mut self, context: &mut Context<Self>) {
        if self.published_role.role != Some(Role::Leader)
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
        let behind = self.last_persisted.next();
        let needed = match raft.role() {
            Role::Leader => {
                let active = raft.progress().into_iter().filter(|progress| progress.is_active);
                active.map(|progress| progress.matched.next()).min().unwrap_or(behind)
            }
            _ => behind,
        };
        self.tail.borrow_mut().settle(self.last_persisted, needed);
    }
}

fn role_of(role: Role) -> ReplicaRole {
    match role {
        Role::Leader => ReplicaRole::Leader,
        Role::Follower => ReplicaRole::Follower,
        Role::Candidate => ReplicaRole::Candidate,
        Role::Learner => ReplicaRole::Learner,
    }
}
