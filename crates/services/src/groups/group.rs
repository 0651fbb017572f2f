//! One consumer group: its members, its generation and its state.

use super::committed_offsets::CommittedOffsetEntry;
use super::consumer::ConsumerGroupState;
use super::member::ClassicMemberState;
use super::step::GroupEventInputsAndEffects;
use super::stored::{self, UnreadableGroupRecord};
use super::topics::TopicMetadataVersion;
use bytes::Bytes;
use duramen_api::groups::assigned::GroupType;
use duramen_api::groups::{
    CONNECTION_LOST_REASON, DescribedGroup, DescribedMember, GROUP_BYTES_MAX, GroupError,
    GroupMemberIdentity, GroupResponse, GroupState, LeavingMember, ListedGroup,
    MemberDepartureReason, TopicPartition,
};
use duramen_model::Timestamp;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The length at which a client's reason for joining or leaving is truncated.
const REASON_CHARS_MAX: usize = 255;
/// A substring of the leave reason that the Java client sends when its application has stopped polling.
const POLL_TIMEOUT_REASON: &str = "poll timeout";

/// A consumer group with its committed offsets. The members and the generation are stored only when the group's leader
/// has assigned the partitions, or when the last member leaves. If the coordinator changes during a rebalance, the new
/// coordinator therefore resumes from the previous generation.
#[derive(Debug, Default)]
pub(super) struct ConsumerGroupWithOffsets {
    pub id: Arc<str>,
    pub generation: i32,
    pub protocol_type: String,
    pub protocol: String,
    pub leader: String,
    pub members: BTreeMap<String, ClassicMemberState>,
    /// The time at which `record` was written.
    pub stored_at: Timestamp,
    /// The group's newest stored record, which encodes its generation, protocol, leader and members.
    pub record: Option<Bytes>,
    /// The group's KIP-848 state, if it uses that protocol. In that case `members` is empty.
    pub consumers: Option<Box<ConsumerGroupState>>,
    /// The encoded records of KIP-848 members, by member id. They are decoded when this replica becomes the
    /// coordinator.
    pub member_records: BTreeMap<String, Bytes>,
    pub offsets: BTreeMap<TopicPartition, CommittedOffsetEntry>,
    /// The committed offsets in topics that are deleted, but may come back.
    pub parked_offsets: BTreeMap<stored::ParkedOffsetKey, CommittedOffsetEntry>,
    /// The stored record of the offsets before the last reset.
    pub last_reset: Option<Bytes>,
    /// The number of commits in a row that have moved forward from outside the group, and the monotonic time of the last.
    pub outside_commits: (u32, Duration),
    /// The catalogue version that the committed offsets were last checked against, and whether the controller had
    /// confirmed that the catalogue was current.
    pub reconciled: Option<(TopicMetadataVersion, bool)>,
    pub phase: RebalancePhase,
    /// After a conversion from KIP-848, the epoch that each member uses in place of the generation until the next one.
    pub converted_epochs: BTreeMap<String, i32>,
    /// The ids given to members that have not joined yet, with their monotonic expiry times.
    pub pending_member_ids: BTreeMap<String, Duration>,
    /// The monotonic time since which members have been joining or waiting for their assignments.
    pub rebalancing_since: Option<Duration>,
    /// The monotonic deadline after which members that have not requested their assignment are removed.
    pub sync_due: Option<Duration>,
    /// The cause of the last rebalance.
    pub cause: String,
    pub last_exit: Option<MemberDepartureReason>,
    /// The number of resets since this replica became the coordinator.
    pub resets: u32,
    /// Whether a newer release wrote one of the group's records. Such a group is left untouched.
    pub is_unreadable: bool,
    /// The monotonic time for which [`ConsumerGroupWithOffsets::tick`] is scheduled.
    pub next_tick_at: Option<Duration>,
}

/// The rebalance phase of a classic group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum RebalancePhase {
    /// The group has no members.
    #[default]
    Empty,
    /// Members are joining.
    Preparing {
        /// The monotonic time at which the phase began.
        since: Duration,
        /// If the group was empty, the end of the initial rebalance delay, during which the group waits for further
        /// members.
        initial_delay_until: Option<Duration>,
    },
    /// The group waits for its leader, one of the consumers, to send the partition assignments.
    Completing,
    /// All members have their assignments, or can fetch them.
    Stable,
}

impl ConsumerGroupWithOffsets {
    pub fn new(id: &str) -> Self {
        Self { id: id.into(), ..Self::default() }
    }

    /// Rebuilds the group from its stored records. Every member's session timeout restarts at `now`.
    pub fn restore(&mut self, now: Duration) -> Result<(), UnreadableGroupRecord> {
        match self.restore_consumers(now) {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(unreadable) => {
                self.is_unreadable = true;
                return Err(unreadable);
            }
        }
        let stored = self.record.clone().map(stored::read_group).transpose()?.unwrap_or_default();
        *self = Self {
            id: Arc::clone(&self.id),
            record: self.record.take(),
            last_reset: self.last_reset.take(),
            offsets: std::mem::take(&mut self.offsets),
            parked_offsets: std::mem::take(&mut self.parked_offsets),
            phase: if stored.members.is_empty() {
                RebalancePhase::Empty
            } else if stored.leader.is_empty() {
                // The group was converted from KIP-848, and no member has assigned its partitions since.
                RebalancePhase::Preparing { since: now, initial_delay_until: None }
            } else {
                RebalancePhase::Stable
            },
            ..stored
        };
        self.members.values_mut().for_each(|member| member.renew(now));
        Ok(())
    }

    /// Persists the group's generation, members and assignments.
    pub fn store(&mut self, step: &mut GroupEventInputsAndEffects) {
        self.stored_at = step.now.wall;
        let record = stored::encode_group(self);
        self.record = Some(record.clone());
        step.change(stored::group_key(&self.id), Some(record));
    }

    /// Returns the members as the group's record holds them. If their protocols do not all fit, it has only the chosen
    /// one, as in Kafka. A new coordinator then learns the others when the members rejoin.
    pub fn stored_members(&self) -> impl Iterator<Item = (&String, Cow<'_, ClassicMemberState>)> {
        let bytes: usize = self.members.values().map(ClassicMemberState::bytes).sum();
        self.members.iter().map(move |(id, member)| {
            if bytes <= GROUP_BYTES_MAX {
                (id, Cow::Borrowed(member))
            } else {
                (id, Cow::Owned(member.with_only(&self.protocol)))
            }
        })
    }

    /// Returns whether the group has no state, so that it need not be kept.
    pub fn has_no_state(&self) -> bool {
        self.record.is_none()
            && self.last_reset.is_none()
            && self.offsets.is_empty()
            && self.parked_offsets.is_empty()
            && self.members.is_empty()
            && self.member_records.is_empty()
            && self.pending_member_ids.is_empty()
            && !self.is_unreadable
    }

    /// Returns whether the group has members of either protocol.
    pub fn has_members(&self) -> bool {
        !self.members.is_empty() || self.consumers.as_ref().is_some_and(|all| all.has_members())
    }

    /// Checks that `member` belongs to the group. If `instance` is given, the member must have that static instance id.
    pub fn check(&self, member: &str, instance: Option<&str>) -> Result<(), GroupError> {
        let is_same = |known: &ClassicMemberState| {
            instance.is_none() || known.instance.as_deref() == instance
        };
        if self.members.get(member).is_some_and(is_same) {
            return Ok(());
        }
        let is_taken = instance.is_some() && self.member_of(instance).is_some();
        Err(if is_taken { GroupError::FencedInstance } else { GroupError::UnknownMember })
    }

    /// Checks that a request comes from a member, as [`ConsumerGroupWithOffsets::check`] does, and names the group's current generation.
    pub fn check_generation(&self, by: &GroupMemberIdentity) -> Result<(), GroupError> {
        self.check(&by.member, by.instance.as_deref())?;
        let current = self.converted_epochs.get(&by.member).unwrap_or(&self.generation);
        if by.generation == *current { Ok(()) } else { Err(GroupError::IllegalGeneration) }
    }

    /// Returns the id of the member with the given instance id.
    pub fn member_of(&self, instance: Option<&str>) -> Option<&String> {
        let mut members = self.members.iter();
        members
            .find(|(_, m)| m.instance.is_some() && m.instance.as_deref() == instance)
            .map(|m| m.0)
    }

    pub fn heartbeat(
        &mut self,
        by: &GroupMemberIdentity,
        step: &GroupEventInputsAndEffects,
    ) -> Result<GroupResponse, GroupError> {
        self.check_generation(by)?;
        self.renew(&by.member, step);
        match self.phase {
            RebalancePhase::Preparing { .. } => Err(GroupError::RebalanceInProgress),
            RebalancePhase::Empty | RebalancePhase::Completing | RebalancePhase::Stable => {
                Ok(GroupResponse::Done)
            }
        }
    }

    /// Renews a member's session.
    pub fn renew(&mut self, member: &str, step: &GroupEventInputsAndEffects) {
        if let Some(member) = self.members.get_mut(member) {
            member.renew(step.now.monotonic);
        }
    }

    pub fn leave(
        &mut self,
        members: Vec<LeavingMember>,
        step: &mut GroupEventInputsAndEffects,
    ) -> GroupResponse {
        let mut cause = None;
        let mut left = Vec::with_capacity(members.len());
        for LeavingMember { member, instance, reason } in members {
            let has_left = match self.resolve_leaving_member(member, instance.as_deref()) {
                Ok(Some(id)) => {
                    let has_failed = reason.as_deref().is_some_and(|it| {
                        it.contains(POLL_TIMEOUT_REASON) || it == CONNECTION_LOST_REASON
                    });
                    self.last_exit = match self.members.get(&id) {
                        Some(member) if !has_failed => Some(MemberDepartureReason::Left {
                            poll_interval: member.rebalance_timeout,
                        }),
                        _ => Some(MemberDepartureReason::TimedOut),
                    };
                    self.remove(&id, step);
                    cause = Some(format_rebalance_cause(
                        format!("member {id} left"),
                        reason.as_deref(),
                    ));
                    Ok(())
                }
                Ok(None) => Ok(()),
                Err(error) => Err(error),
            };
            left.push(has_left);
        }
        self.after_removal(cause, step);
        GroupResponse::Left(left)
    }

    /// Returns the id of the leaving member. Returns `None` if the client had been given a member id but had not joined
    /// with it yet, in which case that id is discarded.
    fn resolve_leaving_member(
        &mut self,
        member: String,
        instance: Option<&str>,
    ) -> Result<Option<String>, GroupError> {
        if self.pending_member_ids.remove(&member).is_some() {
            return Ok(None);
        }
        if member.is_empty() {
            let id = self.member_of(instance).ok_or(GroupError::UnknownMember)?;
            return Ok(Some(id.clone()));
        }
        self.check(&member, instance)?;
        Ok(Some(member))
    }

    fn remove(&mut self, id: &str, step: &mut GroupEventInputsAndEffects) {
        if let Some(waits) = self.members.remove(id).and_then(|member| member.pending_request) {
            step.respond(waits.ticket(), Err(GroupError::UnknownMember));
        }
    }

    /// Starts a rebalance if members were removed, in which case `cause` is set. Otherwise tries to complete the
    /// current rebalance, which may have been waiting for a client whose unused member id was just discarded.
    fn after_removal(&mut self, cause: Option<String>, step: &mut GroupEventInputsAndEffects) {
        match cause {
            Some(cause) => self.rebalance(cause, step),
            None => self.try_complete(step),
        }
    }

    /// Removes members that have timed out, and completes a rebalance that has waited long enough.
    pub fn tick(&mut self, step: &mut GroupEventInputsAndEffects) {
        if self.consumers.is_some() {
            return self.tick_consumers(step);
        }
        let now = step.now.monotonic;
        self.pending_member_ids.retain(|_, until| *until > now);
        let is_late = self.sync_due.is_some_and(|due| due <= now);
        if is_late {
            self.sync_due = None;
        }
        let is_gone = |member: &ClassicMemberState| {
            member.removed_at().is_some_and(|at| at <= now) || (is_late && !member.has_synced)
        };
        let gone = self.members.iter().filter(|(_, member)| is_gone(member));
        let gone: Vec<String> = gone.map(|(id, _)| id.clone()).collect();
        for id in &gone {
            self.last_exit = Some(MemberDepartureReason::TimedOut);
            self.remove(id, step);
        }
        let cause = gone.first().map(|id| {
            format!("member {id} sent no heartbeat in time, or did not request its assignment")
        });
        self.after_removal(cause, step);
    }

    /// Returns the time at which [`ConsumerGroupWithOffsets::tick`] is next needed.
    pub fn next_due(&self) -> Option<Duration> {
        if self.is_unreadable {
            return None;
        }
        if let Some(consumers) = &self.consumers {
            return consumers.next_due();
        }
        let sessions = self.members.values().filter_map(ClassicMemberState::removed_at);
        let promised = self.pending_member_ids.values().copied();
        sessions.chain(promised).chain(self.sync_due).chain(self.join_deadline()).min()
    }

    pub fn state(&self) -> GroupState {
        match self.phase {
            RebalancePhase::Empty => GroupState::Empty,
            RebalancePhase::Preparing { .. } => GroupState::PreparingRebalance,
            RebalancePhase::Completing => GroupState::CompletingRebalance,
            RebalancePhase::Stable => GroupState::Stable,
        }
    }

    pub fn to_listing(&self) -> (ListedGroup, GroupType) {
        let last_commit = self.offsets.values().map(|committed| committed.committed_at).max();
        if let Some(consumers) = &self.consumers {
            return (ListedGroup { last_commit, ..consumers.to_listing() }, GroupType::Consumer);
        }
        let listed = ListedGroup {
            group: self.id.to_string(),
            protocol_type: self.protocol_type.clone(),
            state: self.state(),
            members: self.members.len(),
            last_commit,
        };
        (listed, GroupType::Classic)
    }

    /// Describes the group as of `now` (monotonic).
    pub fn to_description(&self, now: Duration) -> DescribedGroup {
        if let Some(consumers) = &self.consumers {
            return consumers.to_description(now, self.resets);
        }
        let members = self.members.iter().map(|(id, member)| DescribedMember {
            member: id.clone(),
            instance: member.instance.clone(),
            client: member.client.clone(),
            host: member.host.clone(),
            metadata: member.metadata(&self.protocol),
            assignment: member.assignment.clone(),
            silent_for: member.silent_for(now),
            is_awaited: match self.phase {
                RebalancePhase::Preparing { .. } => !member.has_joined(),
                RebalancePhase::Completing => !member.has_synced,
                RebalancePhase::Empty | RebalancePhase::Stable => false,
            },
        });
        DescribedGroup {
            state: self.state(),
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            generation: self.generation,
            rebalanced_because: self.cause.clone(),
            rebalances_for: self.rebalancing_since.map(|since| now.saturating_sub(since)),
            last_exit: self.last_exit,
            resets: self.resets,
            members: members.collect(),
        }
    }
}

/// Formats the cause of a rebalance, followed by the client's reason if it gave one.
pub(super) fn format_rebalance_cause(what: String, reason: Option<&str>) -> String {
    let reason: String = reason.unwrap_or_default().chars().take(REASON_CHARS_MAX).collect();
    if reason.is_empty() { what } else { format!("{what}: {reason}") }
}
