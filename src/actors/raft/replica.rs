//! Publishes a replica's Raft role, such as leader or follower, to the rest of the node.

use super::{ProposalOutcomes, RaftActor};
use crate::partition::published::{Phase, ReplicaView};
use duramen_api::partition::{LeaderHint, ProduceError, ReplicaProgress, ReplicaRole};
use duramen_hooks::coverage_point;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_hooks::raft_events::RaftEvent;
use duramen_model::{GroupId, Offset, ReplicaId, Term};
use duramen_raft::{Membership, PartitionRaft, Role};
use slog::{debug, info};
use std::sync::Arc;

/// The Raft role, term, leader and membership that a replica last published to the rest of the node.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LastPublishedRaftRole {
    pub role: Option<Role>,
    pub term: Term,
    leader: Option<ReplicaId>,
    pub members: Arc<Membership>,
    /// Whether `members` is known to equal the state machine's, which spares each message the comparison.
    pub are_members_current: bool,
    /// Whether this replica leads, and a crash could still undo `members`.
    has_unsaved_members: bool,
}

impl RaftActor {
    /// Whether this replica is the only member of its group.
    pub(super) fn is_alone(&self) -> bool {
        let members = self.raft.as_ref().map(PartitionRaft::membership);
        members.is_some_and(|members| members.is_alone(self.plan.me))
    }

    pub(super) fn is_disk_stalled(&self) -> bool {
        self.plan.live.conditions.is_own_disk_stalled()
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

    /// Publishes the initial high watermark, up to which the recovered log is known to be committed.
    pub(super) fn publish_recovered(&mut self, next_offset: Offset) {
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
        let role = raft.role();
        let term = raft.term();
        let leader = raft.leader();
        if leader.is_some() {
            self.election_permit = None;
        }
        if leader.is_some_and(|leader| leader != self.plan.me) {
            self.turn.end();
        }
        self.published_role.are_members_current = self.published_role.are_members_current
            || *self.published_role.members == *raft.membership();
        let is_same = self.published_role.role == Some(role)
            && (self.published_role.term, self.published_role.leader) == (term, leader)
            && self.published_role.are_members_current;
        let has_unsaved_members = (!is_same || self.published_role.has_unsaved_members)
            && role == Role::Leader
            && !raft.are_members_saved(self.hard_state.as_ref())
            && !is_injected(InjectedBug::ReportUnsavedMembers);
        if is_same {
            if self.published_role.has_unsaved_members && !has_unsaved_members {
                self.published_role.has_unsaved_members = false;
                self.plan.live.leaders.note_members_saved(self.plan.group);
            }
            return;
        }
        let members = if self.published_role.are_members_current {
            Arc::clone(&self.published_role.members)
        } else {
            Arc::new(raft.membership().clone())
        };
        let was_leader = self.is_published_leader();
        if role == Role::Leader && !was_leader {
            self.policy.transfers.cancel_hand_back();
        }
        if role == Role::Leader && !(was_leader && self.published_role.term == term) {
            self.sequences.become_leader(raft.last());
            if self.plan.group == GroupId::CONTROLLER {
                // These targets date from this node's last term as leader. Cluster maintenance sets current ones.
                self.plan.wanted.store(Arc::default());
            }
            self.report_event(RaftEvent::Elected);
            coverage_point!(
                "raft.elected-with-uncommitted-entries",
                raft.last() > raft.commit().next()
            );
        }
        if self.published_role.role != Some(role) || self.published_role.leader != leader {
            debug!(self.env.logger(), "role or leader changed"; "role" => ?role, "term" => term.0,
                "leader" => leader.map(|leader| leader.to_string()),
                "leader_node" => leader.map(|leader| self.plan.name_of(leader.node())));
        }
        self.published_role = LastPublishedRaftRole {
            role: Some(role),
            term,
            leader,
            members: Arc::clone(&members),
            are_members_current: true,
            has_unsaved_members,
        };
        let group = self.plan.group;
        let me = self.plan.me;
        if role == Role::Leader {
            self.plan.live.leaders.publish_local_leader(
                group,
                term,
                me,
                members,
                has_unsaved_members,
            );
        } else {
            if was_leader {
                // `Leadership::learn` never forgets a leader within a term, so this replica's leadership is withdrawn
                // explicitly.
                self.plan.live.leaders.leads_no_more(group, me);
            }
            self.plan.live.leaders.learn(group, term, leader);
        }
        self.publish_progress();
        self.publish_left_behind();
        // Outstanding proposals are failed last, because clients that get the error immediately look up the next
        // leader.
        if was_leader && role != Role::Leader {
            self.step_down(leader);
        }
        if self.disk_full_reason.is_none() {
            self.plan.published.set_phase(Phase::Serving);
        }
    }

    /// Publishes the replication progress of each member of the Raft group.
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
        let growing = self.track_copies(&view.progress);
        self.plan.published.set_growing_backlogs(growing);
        self.plan.published.set_replica_view(term, view);
    }

    /// Publishes whether this replica is a follower with a stalled disk, so that readers stop waiting for records here.
    pub(super) fn publish_left_behind(&self) {
        let leader = self.raft.as_ref().and_then(|raft| raft.leader());
        let follows = leader.is_some_and(|leader| leader != self.plan.me);
        self.plan.published.set_left_behind(follows && self.is_disk_stalled());
    }

    /// Fails all outstanding proposals. The next leader may or may not store the entries that were proposed here.
    fn step_down(&mut self, leader: Option<ReplicaId>) {
        info!(self.env.logger(), "stepped down as leader";
            "leader" => leader.map_or("unknown".into(), |leader| leader.to_string()),
            "leader_node" => leader.map(|leader| self.plan.name_of(leader.node())));
        let open = ProduceError::Unknown {
            message: "leadership was lost before the records were acknowledged; they may be \
                stored: send them again with the same producer id, or check the log's end first"
                .into(),
        };
        let mut outcomes: ProposalOutcomes = self.proposals.fail_in_flight(&open);
        outcomes.extend(self.proposals.reject_pending(&self.not_leader()));
        self.sequences.forget_in_flight();
        self.record_outcomes(outcomes);
    }

    /// Evicts the cached entries that are already in the log and that no active peer still needs.
    pub(super) fn trim_tail(&mut self) {
        let Some(raft) = &self.raft else { return };
        let needed = raft.first_needed().unwrap_or(self.last_persisted.next());
        self.tail.borrow_mut().evict_persisted(self.last_persisted, needed);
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
