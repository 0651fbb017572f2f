//! The group coordinator: a pure state machine on one partition of an internal topic. Start with
//! `GroupCoordinatorState`. KIP-848 groups are in `consumer/`, and share groups in `share/`. The rest of this page
//! describes classic groups.
//!
//! The coordinator stores committed offsets and, once per rebalance, a group's generation, members and assignments
//! (`stored.rs`). Heartbeats and pending requests exist only in memory, so a new coordinator gives every stored member
//! a full session timeout.
//!
//! ```text
//!          a member joins            all have joined          the leader has assigned
//!  Empty ────────────────▶ Preparing ─────────────▶ Completing ──────────────────────▶ Stable
//!    ▲                      │  ▲  ▲                    │                                │
//!    └── nobody is left ────┘  │  └── somebody leaves, ┘                                │
//!                              │      joins or is silent                                │
//!                              └────────────────────────────────────────────────────────┘
//! ```

mod cleanup;
mod committed_offsets;
mod consumer;
mod group;
mod join;
mod last_reset;
mod member;
mod names;
mod pending;
mod permission;
mod rebalance;
mod replay_check;
mod restored;
mod restoring;
mod share;
mod step;
mod stored;
#[cfg(test)]
mod tests;
mod topics;

pub use consumer::{AssignableTopic, ClusterTopicsSnapshot, compile_pattern, reencode_member};
pub use last_reset::reencode_reset;
pub use restored::{CorrectedGroupRecord, correction};
pub use restoring::{StoredGroupOffset, partition_of_group};
pub use share::{reencode_share, stored_share_settings};
pub use step::GroupCoordinatorOptions;
pub use topics::{TopicLookup, TopicMetadataVersion, TopicStatus};

use super::memory::{LiveRecords, RoomToGrow};
use super::state_machine::{
    MonotonicAndWallTime, PendingRequestId, ServiceStateMachine, StateChangesAndResponses,
};
use bytes::Bytes;
use cleanup::OffsetCleanupProgress;
use duramen_api::groups::assigned::{
    ConsumerGroupError, ConsumerGroupRequest, ConsumerGroupResponse, GroupType,
};
use duramen_api::groups::share::{
    RelayError, RelayedShareRequest, RelayedShareResponse, ShareGroupError, ShareGroupRequest,
    ShareGroupResponse,
};
use duramen_api::groups::{
    CallerPermissions, GROUP_ID_BYTES_MAX, GROUPS_MAX, GroupError, GroupRequest, GroupResponse,
    ListedGroup, RestoredGroupOffsets, TopicPartition,
};
use duramen_api::transactions::{PendingOffsetsOwner, TxnOffsetsRequest};
use duramen_hooks::coverage_point;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::{Chance, TopicId};
use duramen_observe::metrics::Counter;
use group::ConsumerGroupWithOffsets;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use step::GroupEventInputsAndEffects;
use stored::GroupRecordKey;

/// The possible names of the group coordinator's internal topic. The first is the one that Kafka's tools expect, and
/// the second is the fallback if a user topic already has that name.
pub const NAMES: [&str; 2] = ["__consumer_offsets", "__duramen_groups"];
/// The service name that marks the internal topic of consumer groups.
pub const SERVICE: &str = duramen_metadata::cluster::GROUPS_SERVICE;
/// The number of partitions of the internal topic. It determines the partition of each group, so it must never change.
pub const PARTITIONS: u32 = 8;
/// The maximum number of groups whose timers one tick handles, so that requests do not wait for long.
const TICKED_MAX: usize = 1_000;
/// The approximate memory of a group in addition to its records. Most of it is the first node of each of its maps.
const GROUP_OVERHEAD_BYTES: usize = 2 << 10;

/// A request to a coordinator.
#[derive(Debug, Clone)]
pub enum GroupCoordinatorRequest {
    /// A client's request to one group.
    Group {
        /// The group's name.
        group: String,
        request: GroupRequest,
        /// The client's permissions.
        by: CallerPermissions,
    },
    /// A client's request in the KIP-848 consumer protocol.
    Consumer {
        /// The group's name.
        group: String,
        request: ConsumerGroupRequest,
        /// The client's permissions.
        by: CallerPermissions,
    },
    /// A client's request to the named share group.
    Share(String, ShareGroupRequest, CallerPermissions),
    /// A request that any node relays to the named share group.
    Relayed(String, RelayedShareRequest),
    /// A request to the named group about offsets that are committed within a transaction.
    Transactional(String, TxnOffsetsRequest, CallerPermissions),
    /// Restores committed offsets into the named group. The response is a [`GroupCoordinatorResponse::Group`].
    Restore(String, RestoredGroupOffsets),
    /// Lists all groups that are stored in this partition of the internal topic.
    List,
    /// Lists the transactions that have pending offsets in this partition of the internal topic.
    ListPending,
    /// Finds the highest offset that any group has reached in a partition of the topic with this id.
    HighestOffset(TopicId, TopicPartition),
    /// Starts a cleanup of all groups, which removes the committed offsets of deleted topics. Send it only after the
    /// controller has confirmed that this node's catalogue is current.
    CleanUp,
}

/// The response to a [`GroupCoordinatorRequest`].
#[derive(Debug, Clone, PartialEq, Eq, derive_more::TryInto)]
pub enum GroupCoordinatorResponse {
    /// The response to [`GroupCoordinatorRequest::Group`].
    Group(Result<GroupResponse, GroupError>),
    /// The response to [`GroupCoordinatorRequest::Consumer`].
    Consumer(Result<ConsumerGroupResponse, ConsumerGroupError>),
    /// The response to [`GroupCoordinatorRequest::Share`].
    Share(Result<ShareGroupResponse, ShareGroupError>),
    /// The response to [`GroupCoordinatorRequest::Relayed`].
    Relayed(Result<RelayedShareResponse, RelayError>),
    /// The response to [`GroupCoordinatorRequest::Transactional`].
    Transactional(Result<Vec<TopicPartition>, GroupError>),
    /// The response to [`GroupCoordinatorRequest::List`].
    Groups(Vec<(ListedGroup, GroupType)>),
    /// The response to [`GroupCoordinatorRequest::ListPending`].
    Pending(Vec<PendingOffsetsOwner>),
    /// The response to [`GroupCoordinatorRequest::HighestOffset`].
    HighestOffset(i64),
    /// The response to [`GroupCoordinatorRequest::CleanUp`]: the cleanup has begun.
    CleaningUp,
}

/// The group coordinator's state machine. It holds all groups that are stored on one partition of the internal topic.
#[derive(Debug)]
pub struct GroupCoordinatorState {
    options: GroupCoordinatorOptions,
    topics: Arc<dyn TopicLookup>,
    /// A snapshot of `topics`, created once a group needs it.
    topic_list: Option<Arc<ClusterTopicsSnapshot>>,
    /// Whether this node's catalogue has been confirmed as current since this replica became the leader. The
    /// confirmation arrives as a [`GroupCoordinatorRequest::CleanUp`].
    are_topics_confirmed: bool,
    rng: Chance,
    room: RoomToGrow,
    groups: BTreeMap<Arc<str>, ConsumerGroupWithOffsets>,
    /// The time of each group's next tick.
    timers: BTreeSet<(Duration, Arc<str>)>,
    cleanup: OffsetCleanupProgress,
    /// The offsets committed within open transactions.
    pending: pending::PendingTransactionOffsets,
    shares: share::ShareGroupTable,
    /// Records written by a newer release. They are kept unchanged, and their groups are not touched.
    unreadable: BTreeMap<Bytes, Bytes>,
    /// The metric that counts rebalances. It is incremented whenever a group begins a new generation.
    rebalances: Arc<Counter>,
}

impl GroupCoordinatorState {
    /// Creates a coordinator without groups. Member ids are generated from `seed`, so every coordinator needs a
    /// different seed to keep them unique. Each rebalance is counted in `rebalances`.
    pub fn new(
        options: GroupCoordinatorOptions,
        topics: Arc<dyn TopicLookup>,
        seed: u64,
        rebalances: Arc<Counter>,
    ) -> Self {
        Self {
            options,
            topics,
            topic_list: None,
            are_topics_confirmed: false,
            rng: Chance::new(seed),
            room: RoomToGrow::Available,
            groups: BTreeMap::new(),
            timers: BTreeSet::new(),
            cleanup: OffsetCleanupProgress::default(),
            pending: pending::PendingTransactionOffsets::default(),
            shares: share::ShareGroupTable::default(),
            unreadable: BTreeMap::new(),
            rebalances,
        }
    }

    fn begin_step(&mut self, now: MonotonicAndWallTime) -> GroupEventInputsAndEffects {
        let fresh = u128::from(self.rng.next_u64()) << 64 | u128::from(self.rng.next_u64());
        let topics = Arc::clone(&self.topics);
        if let Some(new) = self.topic_list.as_ref().and_then(|known| topics.list(known)) {
            self.topic_list = Some(Arc::new(new));
        }
        GroupEventInputsAndEffects {
            topic_list: self.topic_list.clone().unwrap_or_default(),
            now,
            options: self.options,
            topics,
            are_topics_confirmed: self.are_topics_confirmed,
            room: self.room.clone(),
            joiner: None,
            member_id_entropy: fresh,
            generations: 0,
            changed_bytes: 0,
            output: StateChangesAndResponses::default(),
        }
    }

    fn finish(
        &self,
        step: GroupEventInputsAndEffects,
    ) -> StateChangesAndResponses<GroupCoordinatorResponse> {
        self.rebalances.add(step.generations);
        step.output
    }

    fn handle_group_request(
        &mut self,
        ticket: PendingRequestId,
        id: &str,
        request: GroupRequest,
        by: &CallerPermissions,
        step: &mut GroupEventInputsAndEffects,
    ) {
        if self.shares.has(id) {
            let response = self.handle_classic_for_share(id, request, by.as_deref(), step);
            return step.respond(ticket, response);
        }
        let is_trial = matches!(request, GroupRequest::UndoReset { is_trial: true, .. });
        let mut superseded: BTreeSet<TopicPartition> = match &request {
            GroupRequest::Commit(commit) | GroupRequest::Reset(commit) if self.pending.has(id) => {
                commit.offsets.iter().map(|(at, _)| at.clone()).collect()
            }
            _ => BTreeSet::new(),
        };
        let response = match self.groups.get_mut(id) {
            Some(group) => {
                dispatch_group_request(group, &mut self.pending, ticket, request, by, step)
            }
            None if id.is_empty() || id.len() > GROUP_ID_BYTES_MAX => {
                Err(GroupError::InvalidGroupId)
            }
            None => {
                let mut group = ConsumerGroupWithOffsets::new(id);
                let response = dispatch_group_request(
                    &mut group,
                    &mut self.pending,
                    ticket,
                    request,
                    by,
                    step,
                );
                if !group.has_no_state() && self.rejects_new_group(self.groups.len()) {
                    // Discard the new group's changes and responses.
                    step.output = StateChangesAndResponses::default();
                    Err(GroupError::TooManyGroups)
                } else {
                    self.groups.insert(Arc::clone(&group.id), group);
                    response
                }
            }
        };
        if !is_trial && let Ok(Some(GroupResponse::Undone(changes, _))) = &response {
            superseded.extend(changes.iter().map(|change| change.at.clone()));
        }
        if response.is_ok() && !superseded.is_empty() {
            self.pending.remove_offsets(id, |at, _| superseded.contains(at), step);
        }
        if let Some(response) = response.transpose() {
            step.respond(ticket, response);
        }
        self.reschedule_group(id);
    }

    /// Returns whether there is no room for a group beside `existing` others of its kind.
    fn rejects_new_group(&self, existing: usize) -> bool {
        let is_full = existing >= GROUPS_MAX || self.room.rejects_outside_reserve();
        coverage_point!("groups.rejected-without-room", is_full);
        is_full && !is_injected(InjectedBug::AdmitAllGroups)
    }

    /// Returns the highest committed, pending or shared offset in a partition, or 0 if there is none.
    fn highest_offset(&self, topic: TopicId, at: &TopicPartition) -> i64 {
        let key = (topic, at.clone());
        let committed = self.groups.values().flat_map(|group| {
            group.offsets.get(at).into_iter().chain(group.parked_offsets.get(&key))
        });
        committed
            .chain(self.pending.offsets_in(at))
            .filter(|entry| entry.topic.is_none_or(|own| own == topic))
            .map(|entry| entry.committed.offset)
            .fold(self.shares.delivered_end(topic, at.partition).cast_signed(), i64::max)
    }

    /// Schedules the group's next tick, or removes the group from memory if it has no state left.
    fn reschedule_group(&mut self, id: &str) {
        let Some(group) = self.groups.get_mut(id) else { return };
        let due = group.next_due();
        if due != group.next_tick_at {
            let at = |due: Duration| (due, Arc::clone(&group.id));
            if let Some(before) = group.next_tick_at {
                self.timers.remove(&at(before));
            }
            self.timers.extend(due.map(at));
            group.next_tick_at = due;
        }
        if group.has_no_state() {
            self.groups.remove(id);
        }
    }
}

/// Handles a request to a group. Returns `None` if the response is deferred.
fn dispatch_group_request(
    group: &mut ConsumerGroupWithOffsets,
    pending: &mut pending::PendingTransactionOffsets,
    ticket: PendingRequestId,
    request: GroupRequest,
    by: &CallerPermissions,
    step: &mut GroupEventInputsAndEffects,
) -> Result<Option<GroupResponse>, GroupError> {
    if group.is_unreadable {
        return Err(GroupError::Newer);
    }
    if let GroupRequest::Join(join) = &request {
        member::check(join)?;
    }
    if !group.reconcile(step) {
        return Err(GroupError::Loading);
    }
    if let Some(client) = by {
        step.joiner = group.authorize(&request, &**client)?;
    }
    let is_of_consumers = group.consumers.as_ref().is_some_and(|all| all.has_members());
    match request {
        GroupRequest::Join(_) | GroupRequest::Sync(_) | GroupRequest::Heartbeat(_)
            if is_of_consumers =>
        {
            group.serve_classic_member(request, by.as_deref(), step)
        }
        GroupRequest::Join(join) => return group.join(ticket, *join, step),
        GroupRequest::Sync(sync) => return group.sync(ticket, sync, step),
        GroupRequest::Heartbeat(by) => group.heartbeat(&by, step),
        GroupRequest::Leave(members) => Ok(group.remove_members(members, step)),
        GroupRequest::Commit(commit) => group.commit_or_reset(commit, step),
        GroupRequest::Reset(commit) => {
            group.reset(commit, step).inspect(|_| group.resets = group.resets.wrapping_add(1))
        }
        GroupRequest::UndoReset { starts, is_trial } => {
            let undone = group.undo_reset(starts, is_trial, by.as_deref(), step);
            undone.inspect(|_| group.resets = group.resets.wrapping_add((!is_trial).into()))
        }
        GroupRequest::Fetch(partitions) => Ok(group.fetch(partitions)),
        GroupRequest::Describe if group.has_no_state() => Err(GroupError::UnknownGroup),
        GroupRequest::Describe => {
            Ok(GroupResponse::Described(group.to_description(step.now.monotonic)))
        }
        GroupRequest::Delete => pending.delete_group(group, by, step),
        GroupRequest::DeletePositions(partitions) => {
            pending.delete_offsets(group, partitions, step)
        }
    }
    .map(Some)
}

impl ServiceStateMachine for GroupCoordinatorState {
    type Request = GroupCoordinatorRequest;
    type Response = GroupCoordinatorResponse;
    type Key = Box<[u8]>;

    fn describe(request: &GroupCoordinatorRequest) -> Option<(&'static str, &str)> {
        request.describe()
    }

    fn apply(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.unreadable.remove(key);
        if self.pending.apply(key, value) || self.shares.apply(key, value) {
            return;
        }
        let read = stored::read_key(key);
        let id = match &read {
            Ok(
                GroupRecordKey::Group(id)
                | GroupRecordKey::Reset(id)
                | GroupRecordKey::Offset(id, _)
                | GroupRecordKey::ParkedOffset(id, _)
                | GroupRecordKey::Member(id, _),
            ) => id.as_str(),
            Err(_) => "",
        };
        let group = || ConsumerGroupWithOffsets::new(id);
        let is_read = match (&read, value) {
            (Ok(GroupRecordKey::Group(_)), _) => {
                let group = self.groups.entry(id.into()).or_insert_with(group);
                group.record = value.map(Bytes::copy_from_slice);
                true
            }
            (Ok(GroupRecordKey::Reset(_)), _) => {
                let group = self.groups.entry(id.into()).or_insert_with(group);
                group.last_reset = value.map(Bytes::copy_from_slice);
                true
            }
            (Ok(GroupRecordKey::Offset(_, partition)), Some(value)) => {
                match stored::read_offset(value) {
                    Ok(committed) => {
                        let group = self.groups.entry(id.into()).or_insert_with(group);
                        group.offsets.insert(partition.clone(), committed);
                        true
                    }
                    Err(_) => false,
                }
            }
            (Ok(GroupRecordKey::Offset(_, partition)), None) => {
                self.groups.get_mut(id).and_then(|group| group.offsets.remove(partition));
                true
            }
            (Ok(GroupRecordKey::ParkedOffset(_, key)), Some(value)) => {
                let group = self.groups.entry(id.into()).or_insert_with(group);
                let parked = stored::read_offset(value);
                parked.map(|parked| group.parked_offsets.insert(key.clone(), parked)).is_ok()
            }
            (Ok(GroupRecordKey::ParkedOffset(_, key)), None) => {
                self.groups.get_mut(id).and_then(|group| group.parked_offsets.remove(key));
                true
            }
            (Ok(GroupRecordKey::Member(_, member)), _) => {
                self.groups.entry(id.into()).or_insert_with(group).apply_member(member, value);
                true
            }
            (Err(_), _) => false,
        };
        if !is_read && let Some(value) = value {
            self.unreadable.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        }
        if self.groups.get(id).is_some_and(ConsumerGroupWithOffsets::has_no_state) {
            self.groups.remove(id);
        }
    }

    fn encoded(&self, key: &[u8], _: &Bytes) -> Option<Bytes> {
        if let Some(value) = self.unreadable.get(key) {
            return Some(value.clone());
        }
        if let Some(value) = self.pending.encoded(key).or_else(|| self.shares.encoded(key)) {
            return Some(value);
        }
        match stored::read_key(key).ok()? {
            GroupRecordKey::Group(id) => self.groups.get(id.as_str())?.record.clone(),
            GroupRecordKey::Reset(id) => self.groups.get(id.as_str())?.last_reset.clone(),
            GroupRecordKey::Member(id, member) => {
                self.groups.get(id.as_str())?.member_record(&member)
            }
            GroupRecordKey::Offset(id, partition) => {
                let group = self.groups.get(id.as_str())?;
                group.offsets.get(&partition).map(stored::encode_offset)
            }
            GroupRecordKey::ParkedOffset(id, key) => {
                self.groups.get(id.as_str())?.parked_offsets.get(&key).map(stored::encode_offset)
            }
        }
    }

    fn assert_restored_by(&self, successor: Self) {
        replay_check::compare(self, &successor);
    }

    fn memory_bytes(&self, live: LiveRecords) -> usize {
        live.decoded_bytes() + self.groups.len() * GROUP_OVERHEAD_BYTES
    }

    fn set_room(&mut self, room: RoomToGrow) {
        self.room = room;
    }

    fn become_leader(&mut self, now: MonotonicAndWallTime) {
        let now = now.monotonic;
        self.timers.clear();
        self.are_topics_confirmed = false;
        self.cleanup = OffsetCleanupProgress::from(now);
        for (id, group) in &mut self.groups {
            if group.restore(now).is_err() {
                self.unreadable
                    .extend(group.record.take().map(|record| (stored::group_key(id), record)));
            }
        }
        for key in self.unreadable.keys() {
            if let Ok(GroupRecordKey::Group(id) | GroupRecordKey::Offset(id, _)) =
                stored::read_key(key)
            {
                let group = self
                    .groups
                    .entry(id.as_str().into())
                    .or_insert_with(|| ConsumerGroupWithOffsets::new(&id));
                group.is_unreadable = true;
            }
        }
        self.shares.restart_timeouts(now, self.unreadable.keys());
        let assigns = self.groups.values().any(|one| one.consumers.is_some());
        self.topic_list = (assigns || !self.shares.is_empty()).then(Arc::default);
        let ids: Vec<Arc<str>> = self.groups.keys().cloned().collect();
        ids.iter().for_each(|id| self.reschedule_group(id));
    }

    fn handle(
        &mut self,
        ticket: PendingRequestId,
        request: GroupCoordinatorRequest,
        now: MonotonicAndWallTime,
    ) -> StateChangesAndResponses<GroupCoordinatorResponse> {
        if let GroupCoordinatorRequest::Consumer {
            request: ConsumerGroupRequest::Heartbeat(_),
            ..
        }
        | GroupCoordinatorRequest::Share(_, ShareGroupRequest::Heartbeat(_), _) = request
        {
            self.topic_list.get_or_insert_default();
        }
        let mut step = self.begin_step(now);
        match request {
            GroupCoordinatorRequest::Consumer { group, request, by } => {
                let response =
                    self.handle_consumer_request(&group, request, by.as_deref(), &mut step);
                step.output.responses.push((ticket, GroupCoordinatorResponse::Consumer(response)));
            }
            GroupCoordinatorRequest::Group { group, request, by } => {
                self.handle_group_request(ticket, &group, request, &by, &mut step)
            }
            GroupCoordinatorRequest::Share(group, request, by) => {
                let response = self.handle_share_request(&group, request, by.as_deref(), &mut step);
                step.output.responses.push((ticket, GroupCoordinatorResponse::Share(response)));
            }
            GroupCoordinatorRequest::Relayed(group, request) => {
                let response =
                    self.handle_relayed_request(ticket, &group, request, &mut step).transpose();
                step.output.responses.extend(
                    response.map(|response| (ticket, GroupCoordinatorResponse::Relayed(response))),
                );
            }
            GroupCoordinatorRequest::Transactional(group, request, by) => {
                let response = self.handle_transactional_request(&group, request, &by, &mut step);
                step.output
                    .responses
                    .push((ticket, GroupCoordinatorResponse::Transactional(response)));
            }
            GroupCoordinatorRequest::Restore(group, offsets) => {
                let response = self.restore(&group, offsets, &mut step);
                step.respond(ticket, response.map(|()| GroupResponse::Done));
            }
            GroupCoordinatorRequest::List => {
                let listed = self.groups.values().map(ConsumerGroupWithOffsets::to_listing);
                let listed = listed.chain(self.shares.listings()).collect();
                step.output.responses.push((ticket, GroupCoordinatorResponse::Groups(listed)));
            }
            GroupCoordinatorRequest::ListPending => {
                let owners = self.pending.owners();
                step.output.responses.push((ticket, GroupCoordinatorResponse::Pending(owners)));
            }
            GroupCoordinatorRequest::HighestOffset(topic, at) => {
                let response =
                    GroupCoordinatorResponse::HighestOffset(self.highest_offset(topic, &at));
                step.output.responses.push((ticket, response));
            }
            GroupCoordinatorRequest::CleanUp => {
                self.are_topics_confirmed = true;
                self.cleanup.due = now.monotonic;
                self.shares.reconcile_soon();
                step.output.responses.push((ticket, GroupCoordinatorResponse::CleaningUp));
            }
        }
        self.finish(step)
    }

    fn next_tick(&self) -> Option<Duration> {
        let timer = self.timers.first().map(|(due, _)| *due);
        timer
            .into_iter()
            .chain(self.pending.next_due())
            .chain(self.shares.next_due())
            .chain(self.cleanup.next_due(!self.groups.is_empty()))
            .min()
    }

    fn tick(
        &mut self,
        now: MonotonicAndWallTime,
    ) -> StateChangesAndResponses<GroupCoordinatorResponse> {
        let mut step = self.begin_step(now);
        for _ in 0..TICKED_MAX {
            let due = self.timers.first().filter(|(due, _)| *due <= now.monotonic);
            let Some(id) = due.map(|(_, id)| Arc::clone(id)) else { break };
            if let Some(group) = self.groups.get_mut(&id) {
                group.tick(&mut step);
            }
            self.reschedule_group(&id);
        }
        self.clean(&mut step);
        self.pending.tick(&mut step);
        self.shares.tick(&mut step);
        self.finish(step)
    }

    /// Skips leadership confirmation for share group responses that carry neither records nor acknowledgements. Such a
    /// response contains nothing that could be stale. Confirming it would be wasteful, because idle members fetch twice
    /// a second.
    fn is_hint(response: &GroupCoordinatorResponse) -> bool {
        match response {
            GroupCoordinatorResponse::Relayed(Ok(RelayedShareResponse::Woken)) => true,
            GroupCoordinatorResponse::Relayed(Ok(RelayedShareResponse::Exchanged(exchanged))) => {
                exchanged
                    .partitions
                    .iter()
                    .all(|one| one.acked.is_none() && one.acquired.is_empty())
            }
            _ => false,
        }
    }
}
