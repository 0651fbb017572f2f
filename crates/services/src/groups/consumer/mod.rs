//! Groups whose coordinator assigns the partitions (KIP-848). `docs/adr/009-consumer-groups.md` has the reasons.
//!
//! An assignor computes each member's *target*. Each member approaches its target in its own heartbeats, while the
//! others go on reading:
//!
//! ```text
//!         in its target, and free            not in its target               the member reports it gone
//!  free ──────────────────────────▶ assigned ─────────────────▶ revoking ─────────────────────────────▶ free
//! ```
//!
//! Every arrow raises the member's epoch, and is stored in its record before any later answer is sent. So no partition
//! has two owners, whichever coordinator answers. Targets are not stored: they follow from what is.

mod assignors;
mod describe;
mod heartbeat;
mod member;
mod pattern;
mod permission;
mod reconcile;
mod serve;
mod stored;
mod subscription;
mod topic_list;

pub use pattern::compile_pattern;
pub use stored::reencode_member;
pub use topic_list::{ListedTopic, TopicList};

use super::stored::member_key;
use super::turn::GroupStep;
use assignors::Assignor;
use duramen_api::groups::MemberExit;
use duramen_api::groups::assigned::{ConsumerError, Partitions};
use duramen_api::groups::{GroupError, GroupState, Membership, Position, TopicPartition};
use duramen_model::TopicId;
use member::Member;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use subscription::Matches;

/// Targets are computed at most so often: members that join together cost one computation.
const ASSIGN_INTERVAL: Duration = Duration::from_millis(200);

/// The members of a group, and who reads what.
#[derive(Debug, Default)]
pub(super) struct Consumers {
    group: Arc<str>,
    /// The topics, as of the request or timer in hand.
    list: Arc<TopicList>,
    /// Rises when targets change. Kafka calls it the group's epoch.
    generation: i32,
    /// The highest epoch of any member that was removed. New members begin above it, so that a late request of a
    /// member's earlier life is rejected.
    retired_epoch: i32,
    /// One of these two has changed, and the group's record is yet to be stored.
    is_record_due: bool,
    members: BTreeMap<String, Member>,
    /// The partitions that are assigned to a member, or being revoked from one.
    held: Partitions,
    assignor: Assignor,
    /// Whether targets have to be computed anew …
    is_outdated: bool,
    /// … and when that may be done (monotonic).
    assigns_at: Duration,
    /// The numbers of partitions that the targets were computed for, and the list that they were last compared with.
    counts: (BTreeMap<TopicId, u32>, topic_list::Stamp),
    /// The number of the newest topic that members know of.
    newest_topic: u32,
    /// By pattern.
    matches: BTreeMap<String, Matches>,
    /// Why it last rebalanced, and since when (monotonic).
    cause: (String, Duration),
    last_exit: Option<MemberExit>,
    /// No member's time is up before then (monotonic).
    checks_at: Option<Duration>,
}

impl Consumers {
    pub fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    /// Checks that this member may commit with this epoch.
    pub fn check_epoch(&self, by: &Membership) -> Result<(), ConsumerError> {
        let member = self.members.get(&by.member).filter(|member| !member.is_paused);
        let member = member.ok_or(GroupError::UnknownMember)?;
        let is_valid = (member.commits_from..=member.epoch).contains(&by.generation);
        if is_valid { Ok(()) } else { Err(ConsumerError::StaleEpoch) }
    }

    /// As [`Consumers::check_epoch`], but an older epoch is valid for partitions that the member has held since then.
    pub fn check_commit(
        &self,
        by: &Membership,
        positions: &[(TopicPartition, Position)],
    ) -> Result<(), ConsumerError> {
        let is_kept = |(at, _): &(TopicPartition, Position)| {
            let known = self.members.get(&by.member).zip(self.list.number(&at.topic));
            known.is_some_and(|(member, id)| member.holds_since((id, at.partition), by.generation))
        };
        match self.check_epoch(by) {
            Err(ConsumerError::StaleEpoch) if positions.iter().all(is_kept) => Ok(()),
            checked => checked,
        }
    }

    pub fn state(&self) -> GroupState {
        match () {
            () if self.members.is_empty() => GroupState::Empty,
            () if self.is_outdated => GroupState::PreparingRebalance,
            () if self.members.values().all(Member::is_settled) => GroupState::Stable,
            () => GroupState::CompletingRebalance,
        }
    }

    /// When [`Consumers::tick`] is next needed.
    pub fn next_due(&self) -> Option<Duration> {
        self.checks_at.into_iter().chain(self.is_outdated.then_some(self.assigns_at)).min()
    }

    /// Removes members whose time is up, and computes targets if that is due.
    fn tick(&mut self, turn: &mut GroupStep) {
        let (now, session) = (turn.now.monotonic, turn.options.session_timeout);
        if self.checks_at.is_some_and(|at| at <= now) {
            let gone = self.members.iter().filter(|(_, one)| one.removed_at(session) <= now);
            let gone: Vec<_> = gone.map(|(id, one)| (id.clone(), one.heard_at)).collect();
            for (id, heard_at) in gone {
                let what = match heard_at + session <= now {
                    true => "sent no heartbeat in time",
                    false => "did not release its partitions in time",
                };
                // A paused member was closed, and no successor with its instance id has come.
                let was_closed = self.members.get(&id).is_some_and(|member| member.is_paused);
                self.remove(&id, what, turn);
                if !was_closed {
                    self.last_exit = Some(MemberExit::TimedOut);
                }
            }
            self.checks_at = self.members.values().map(|one| one.removed_at(session)).min();
        }
        self.assign_if_due(turn);
    }

    /// A member's time may be up then.
    fn check_at(&mut self, at: Duration) {
        self.checks_at = Some(self.checks_at.map_or(at, |known| known.min(at)));
    }

    /// Has the targets computed anew. Called before the change that makes it necessary.
    fn outdate(&mut self, cause: String, now: Duration) {
        let goes_on = self.is_outdated || !self.members.values().all(Member::is_settled);
        self.cause = (cause, if goes_on { self.cause.1 } else { now });
        self.is_outdated = true;
    }

    /// Removes a member, which frees its partitions.
    fn remove(&mut self, id: &str, what: &str, turn: &mut GroupStep) {
        self.outdate(format!("member {id} {what}"), turn.now.monotonic);
        let Some(member) = self.members.remove(id) else { return };
        self.last_exit = Some(MemberExit::Left { poll_interval: member.rebalance_timeout });
        for at in member.assigned.iter().chain(&member.revoking) {
            self.held.remove(at);
        }
        turn.change(member_key(&self.group, id), None);
        self.retired_epoch = self.retired_epoch.max(member.epoch);
        self.is_record_due = true;
        if self.members.is_empty() {
            self.generation = self.generation.saturating_add(1);
            self.is_outdated = false;
            self.matches.clear();
        }
    }

    fn store(&self, id: &str, turn: &mut GroupStep) {
        turn.change(member_key(&self.group, id), self.members.get(id).map(stored::member));
    }
}
