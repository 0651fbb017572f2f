//! Consumer groups whose coordinator assigns the partitions (KIP-848). `docs/dev/adr/009-consumer-groups.md` explains
//! the design.
//!
//! An assignor computes each member's *target* assignment. Each member converges on its target through its own
//! heartbeats, while the others keep reading:
//!
//! ```text
//!         in its target, and free            not in its target               the member reports it gone
//!  free ──────────────────────────▶ assigned ─────────────────▶ revoking ─────────────────────────────▶ free
//! ```
//!
//! Every transition raises the member's epoch, and is stored in the member's record before any later response is sent.
//! A partition therefore never has two owners, even across a change of coordinator. Target assignments are not stored,
//! because they can be recomputed from the stored state.

mod assignors;
mod classic_members;
mod conversion;
mod describe;
mod heartbeat;
mod member;
mod pattern;
mod permission;
mod reconcile;
mod replay_check;
mod serve;
mod stored;
mod subscription;
mod topic_list;

pub use pattern::compile_pattern;
pub use stored::reencode_member;
pub use topic_list::{AssignableTopic, ClusterTopicsSnapshot};

use super::step::GroupEventInputsAndEffects;
use super::stored::member_key;
use assignors::Assignor;
use duramen_api::groups::MemberDepartureReason;
use duramen_api::groups::assigned::{ConsumerGroupError, TopicIdPartitionSet};
use duramen_api::groups::{
    CommittedOffset, GroupError, GroupMemberIdentity, GroupState, TopicPartition,
};
use duramen_hooks::coverage_point;
use duramen_model::TopicId;
use member::ConsumerMemberState;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use subscription::PatternMatchCache;

/// The minimum interval between computations of target assignments, so that members that join together trigger only one
/// computation.
const ASSIGN_INTERVAL: Duration = Duration::from_millis(200);

/// The members of a KIP-848 group and their assignments.
#[derive(Debug, Default)]
pub(super) struct ConsumerGroupState {
    group: Arc<str>,
    /// The cluster's topics, as of the request or timer being handled.
    topic_list: Arc<ClusterTopicsSnapshot>,
    /// Kafka's group epoch, which increases whenever the target assignments change.
    generation: i32,
    /// The highest epoch of any removed member. New members start above it, so that a delayed request from a member's
    /// earlier incarnation is rejected.
    retired_epoch: i32,
    /// Whether `generation` or `retired_epoch` has changed, so that the group's record must be stored.
    is_record_due: bool,
    members: BTreeMap<String, ConsumerMemberState>,
    /// The partitions that are assigned to a member, or being revoked from one.
    owned_partitions: TopicIdPartitionSet,
    assignor: Assignor,
    /// Whether the target assignments must be recomputed.
    is_outdated: bool,
    /// The earliest monotonic time at which the target assignments may be recomputed.
    next_assignment_at: Duration,
    /// The partition counts that the target assignments were computed for, and the fingerprint of the topic list that
    /// they were last checked against.
    counts: (BTreeMap<TopicId, u32>, topic_list::TopicListFingerprint),
    /// The id of the newest topic that any member knows of.
    newest_topic: u32,
    /// The cached topic matches of each regular expression that members subscribe with.
    matches: BTreeMap<String, PatternMatchCache>,
    /// The cause of the last rebalance, and the monotonic time at which it began.
    cause: (String, Duration),
    last_exit: Option<MemberDepartureReason>,
    /// The monotonic time of the next check for timed-out members. No member can time out earlier.
    next_timeout_check_at: Option<Duration>,
}

impl ConsumerGroupState {
    pub fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    /// Checks that `by` is an active member of the group, and that its epoch is valid for committing offsets.
    pub fn check_epoch(&self, by: &GroupMemberIdentity) -> Result<(), ConsumerGroupError> {
        let member = self.members.get(&by.member).filter(|member| !member.is_paused);
        let member = member.ok_or(GroupError::UnknownMember)?;
        let is_valid = (member.commits_from..=member.epoch).contains(&by.generation);
        match member.classic {
            _ if is_valid => Ok(()),
            Some(_) => Err(GroupError::IllegalGeneration.into()),
            None => Err(ConsumerGroupError::StaleEpoch),
        }
    }

    /// Checks that the member `by` may commit `offsets`. Unlike [`ConsumerGroupState::check_epoch`], this accepts a
    /// stale epoch if the member has owned every partition in `offsets` since that epoch.
    pub fn check_commit(
        &self,
        by: &GroupMemberIdentity,
        offsets: &[(TopicPartition, CommittedOffset)],
    ) -> Result<(), ConsumerGroupError> {
        let is_kept = |(at, _): &(TopicPartition, CommittedOffset)| {
            let known = self.members.get(&by.member).zip(self.topic_list.id_of(&at.topic));
            known.is_some_and(|(member, id)| member.holds_since((id, at.partition), by.generation))
        };
        match self.check_epoch(by) {
            Err(
                ConsumerGroupError::StaleEpoch
                | ConsumerGroupError::Group(GroupError::IllegalGeneration),
            ) if offsets.iter().all(is_kept) => {
                coverage_point!("groups.stale-commit-for-kept-partitions");
                Ok(())
            }
            checked => checked,
        }
    }

    pub fn state(&self) -> GroupState {
        match () {
            () if self.members.is_empty() => GroupState::Empty,
            () if self.is_outdated => GroupState::PreparingRebalance,
            () if self.members.values().all(ConsumerMemberState::is_settled) => GroupState::Stable,
            () => GroupState::CompletingRebalance,
        }
    }

    /// Returns the time at which [`ConsumerGroupState::tick`] is next needed.
    pub fn next_due(&self) -> Option<Duration> {
        self.next_timeout_check_at
            .into_iter()
            .chain(self.is_outdated.then_some(self.next_assignment_at))
            .min()
    }

    /// Removes members that have timed out, and recomputes the target assignments if that is due.
    fn tick(&mut self, step: &mut GroupEventInputsAndEffects) {
        let now = step.now.monotonic;
        let session = step.options.session_timeout;
        if self.next_timeout_check_at.is_some_and(|at| at <= now) {
            let gone = self.members.iter().filter(|(_, one)| one.removed_at(session) <= now);
            let gone: Vec<_> =
                gone.map(|(id, one)| (id.clone(), one.session_ends(session))).collect();
            for (id, session_ends) in gone {
                let what = if session_ends <= now {
                    "sent no heartbeat in time"
                } else {
                    "did not release its partitions in time"
                };
                // Do not report a paused member as timed out. It is a static member whose client closed cleanly and
                // was never replaced.
                let was_closed = self.members.get(&id).is_some_and(|member| member.is_paused);
                self.remove(&id, what, step);
                if !was_closed {
                    self.last_exit = Some(MemberDepartureReason::TimedOut);
                }
            }
            self.next_timeout_check_at =
                self.members.values().map(|one| one.removed_at(session)).min();
        }
        self.assign_if_due(step);
    }

    /// Schedules a check for timed-out members no later than `at`.
    fn schedule_timeout_check(&mut self, at: Duration) {
        self.next_timeout_check_at =
            Some(self.next_timeout_check_at.map_or(at, |known| known.min(at)));
    }

    /// Marks the target assignments for recomputation, and records `cause` as the reason for the rebalance. Call this
    /// before changing any member, because it inspects the members to tell whether a rebalance is already in progress.
    fn invalidate_targets(&mut self, cause: String, now: Duration) {
        let was_rebalancing =
            self.is_outdated || !self.members.values().all(ConsumerMemberState::is_settled);
        self.cause = (cause, if was_rebalancing { self.cause.1 } else { now });
        self.is_outdated = true;
    }

    /// Removes a member, which frees its partitions.
    fn remove(&mut self, id: &str, what: &str, step: &mut GroupEventInputsAndEffects) {
        self.invalidate_targets(format!("member {id} {what}"), step.now.monotonic);
        let Some(member) = self.members.remove(id) else { return };
        self.last_exit =
            Some(MemberDepartureReason::Left { poll_interval: member.rebalance_timeout });
        for at in member.assigned.iter().chain(&member.revoking) {
            self.owned_partitions.remove(at);
        }
        step.change(member_key(&self.group, id), None);
        self.retired_epoch = self.retired_epoch.max(member.epoch);
        self.is_record_due = true;
        if self.members.is_empty() {
            self.generation = self.generation.saturating_add(1);
            self.is_outdated = false;
            self.matches.clear();
        }
    }

    fn store(&self, id: &str, step: &mut GroupEventInputsAndEffects) {
        step.change(member_key(&self.group, id), self.members.get(id).map(stored::encode_member));
    }
}
