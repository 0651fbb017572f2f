//! The group coordinator: a pure state machine on one partition of an internal topic. Start with `Groups`. KIP-848
//! groups are in `consumer/`, and share groups in `share/`. The rest of this page describes classic groups.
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
mod consumer;
mod group;
mod join;
mod member;
mod names;
mod pending;
mod permission;
mod positions;
mod rebalance;
mod restored;
mod restoring;
mod share;
mod stored;
#[cfg(test)]
mod tests;
mod topics;
mod turn;

pub use consumer::{ListedTopic, TopicList, compile_pattern, reencode_member};
pub use restored::{Correction, correction};
pub use restoring::{StoredPosition, partition_of_group};
pub use share::{reencode_share, stored_share_settings};
pub use topics::{Topics, TopicsVersion};
pub use turn::Options;

use super::fold::{Moment, Service, Step, Ticket};
use bytes::Bytes;
use cleanup::Cleanup;
use duramen_api::groups::assigned::{ConsumerResponse, ConsumerError, ConsumerRequest, GroupType};
use duramen_api::groups::share::{
    RelayError, RelayedShareRequest, RelayedShareResponse, ShareGroupResponse, ShareError, ShareRequest,
};
use duramen_api::groups::{
    CallerPermissions, GROUP_ID_BYTES_MAX, GROUPS_MAX, GroupResponse, GroupError, GroupRequest,
    ListedGroup, RestoredGroupOffsets, TopicPartition,
};
use duramen_api::transactions::TxnOffsetsRequest;
use duramen_model::Chance;
use duramen_observe::metrics::Counter;
use group::Group;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use stored::Key;
use turn::GroupStep;

/// The candidate names of the internal topic. Kafka's tools know the first, but a user's topic may already have it.
pub const NAMES: [&str; 2] = ["__consumer_offsets", "__duramen_groups"];
/// The service name that marks the internal topic of consumer groups.
pub const SERVICE: &str = duramen_metadata::cluster::GROUPS_SERVICE;
/// The number of partitions of the internal topic. It determines the partition of each group, so it must never change.
pub const PARTITIONS: u32 = 8;
/// The maximum number of groups whose timers one tick handles, so that requests do not wait for long.
const TICKED_MAX: usize = 1_000;

/// A request to a coordinator.
#[derive(Debug, Clone)]
pub enum Request {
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
        request: ConsumerRequest,
        /// The client's permissions.
        by: CallerPermissions,
    },
    /// A client's request to the named share group.
    Share(String, ShareRequest, CallerPermissions),
    /// A request that any node relays to the named share group.
    Relayed(String, RelayedShareRequest),
    /// A transaction's request to the named group.
    Transactional(String, TxnOffsetsRequest, CallerPermissions),
    /// Restores committed offsets into the named group. The response is an [`Answer::Group`].
    Restore(String, RestoredGroupOffsets),
    /// Lists all groups of this partition.
    List,
    /// Checks all groups against this node's catalogue, which the controller has just confirmed.
    CleanUp,
}

/// The response to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The response to [`Request::Group`].
    Group(Result<GroupResponse, GroupError>),
    /// The response to [`Request::Consumer`].
    Consumer(Result<ConsumerResponse, ConsumerError>),
    /// The response to [`Request::Share`].
    Share(Result<ShareGroupResponse, ShareError>),
    /// The response to [`Request::Relayed`].
    Relayed(Result<RelayedShareResponse, RelayError>),
    /// The response to [`Request::Transactional`].
    Transactional(Result<Vec<TopicPartition>, GroupError>),
    /// The response to [`Request::List`].
    Groups(Vec<(ListedGroup, GroupType)>),
    /// The response to [`Request::CleanUp`]: the cleanup has begun.
    CleaningUp,
}

/// All groups on one partition of the internal topic.
#[derive(Debug)]
pub struct Groups {
    options: Options,
    topics: Arc<dyn Topics>,
    /// A snapshot of `topics`, created once a group needs it.
    topic_list: Option<Arc<TopicList>>,
    /// Whether a [`Request::CleanUp`] has arrived since this replica became the leader.
    are_topics_confirmed: bool,
    chance: Chance,
    groups: BTreeMap<Arc<str>, Group>,
    /// The time of each group's next tick.
    timers: BTreeSet<(Duration, Arc<str>)>,
    cleanup: Cleanup,
    /// The offsets committed within open transactions.
    pending: pending::Pending,
    shares: share::Shares,
    /// Records written by a newer release. They are kept unchanged, and their groups are not touched.
    unreadable: BTreeMap<Bytes, Bytes>,
    /// Counts the generations that have begun.
    rebalances: Arc<Counter>,
}

impl Groups {
    /// Creates a coordinator without groups. Every coordinator needs its own seed, so that no two members get the same
    /// id. Each rebalance is counted in `rebalances`.
    pub fn new(
        options: Options,
        topics: Arc<dyn Topics>,
        seed: u64,
        rebalances: Arc<Counter>,
    ) -> Self {
        Self {
            options,
            topics,
            topic_list: None,
            are_topics_confirmed: false,
            chance: Chance::new(seed),
            groups: BTreeMap::new(),
            timers: BTreeSet::new(),
            cleanup: Cleanup::default(),
            pending: pending::Pending::default(),
            shares: share::Shares::default(),
            unreadable: BTreeMap::new(),
            rebalances,
        }
    }

    fn turn(&mut self, now: Moment) -> GroupStep {
        let fresh = u128::from(self.chance.next_u64()) << 64 | u128::from(self.chance.next_u64());
        let topics = Arc::clone(&self.topics);
        if let Some(new) = self.topic_list.as_ref().and_then(|known| topics.list(known)) {
            self.topic_list = Some(Arc::new(new));
        }
        GroupStep {
            topic_list: self.topic_list.clone().unwrap_or_default(),
            now,
            options: self.options,
            topics,
            are_topics_confirmed: self.are_topics_confirmed,
            joiner: None,
            fresh,
            generations: 0,
            changed_bytes: 0,
            step: Step::default(),
        }
    }

    fn finish(&self, turn: GroupStep) -> Step<Answer> {
        self.rebalances.add(turn.generations);
        turn.step
    }

    fn ask(
        &mut self,
        ticket: Ticket,
        id: &str,
        request: GroupRequest,
        by: &CallerPermissions,
        turn: &mut GroupStep,
    ) {
        if self.shares.has(id) {
            let answer = self.ask_as_classic(id, request, by.as_deref(), turn);
            return turn.answer(ticket, answer);
        }
        let answer = match self.groups.get_mut(id) {
            Some(group) => ask(group, &mut self.pending, ticket, request, by, turn),
            None if id.is_empty() || id.len() > GROUP_ID_BYTES_MAX => {
                Err(GroupError::InvalidGroupId)
            }
            None => {
                let mut group = Group::new(id);
                let answer = ask(&mut group, &mut self.pending, ticket, request, by, turn);
                if self.groups.len() >= GROUPS_MAX && !group.is_nothing() {
                    // Discard the new group's changes and responses.
                    turn.step = Step::default();
                    Err(GroupError::TooManyGroups)
                } else {
                    self.groups.insert(Arc::clone(&group.id), group);
                    answer
                }
            }
        };
        if let Some(answer) = answer.transpose() {
            turn.answer(ticket, answer);
        }
        self.plan(id);
    }

    /// Sets the group's timer, or drops the group if nothing is left of it.
    fn plan(&mut self, id: &str) {
        let Some(group) = self.groups.get_mut(id) else { return };
        let due = group.next_due();
        if due != group.wakes {
            let at = |due: Duration| (due, Arc::clone(&group.id));
            if let Some(before) = group.wakes {
                self.timers.remove(&at(before));
            }
            self.timers.extend(due.map(at));
            group.wakes = due;
        }
        if group.is_nothing() {
            self.groups.remove(id);
        }
    }
}

/// Handles a request to a group. Returns `None` if the response is deferred.
fn ask(
    group: &mut Group,
    pending: &mut pending::Pending,
    ticket: Ticket,
    request: GroupRequest,
    by: &CallerPermissions,
    turn: &mut GroupStep,
) -> Result<Option<GroupResponse>, GroupError> {
    if group.is_unreadable {
        return Err(GroupError::Newer);
    }
    if let GroupRequest::Join(join) = &request {
        member::check(join)?;
    }
    group.reconcile(turn);
    if let Some(client) = by {
        turn.joiner = group.authorize(&request, &**client)?;
    }
    match request {
        GroupRequest::Join(join) => return group.join(ticket, *join, turn),
        GroupRequest::Sync(sync) => return group.sync(ticket, sync, turn),
        GroupRequest::Heartbeat(by) => group.heartbeat(&by, turn),
        GroupRequest::Leave(members) => Ok(group.remove_members(members, turn)),
        GroupRequest::Commit(commit) => group.commit(commit, turn),
        GroupRequest::Fetch(partitions) => Ok(group.fetch(partitions)),
        GroupRequest::Describe if group.is_nothing() => Err(GroupError::UnknownGroup),
        GroupRequest::Describe => Ok(GroupResponse::Described(group.described(turn.now.monotonic))),
        GroupRequest::Delete => pending.delete_group(group, by, turn),
        GroupRequest::DeletePositions(partitions) => {
            pending.delete_positions(group, partitions, turn)
        }
    }
    .map(Some)
}

impl Service for Groups {
    type Request = Request;
    type Answer = Answer;
    type Key = Box<[u8]>;

    fn describe(request: &Request) -> Option<(&'static str, &str)> {
        request.describe()
    }

    fn apply(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.unreadable.remove(key);
        if self.pending.apply(key, value) || self.shares.apply(key, value) {
            return;
        }
        let read = stored::read_key(key);
        let id = match &read {
            Ok(Key::Group(id) | Key::Position(id, _) | Key::Member(id, _)) => id.as_str(),
            Err(_) => "",
        };
        let group = || Group::new(id);
        let is_read = match (&read, value) {
            (Ok(Key::Group(_)), _) => {
                let group = self.groups.entry(id.into()).or_insert_with(group);
                group.record = value.map(Bytes::copy_from_slice);
                true
            }
            (Ok(Key::Position(_, partition)), Some(value)) => match stored::read_position(value) {
                Ok(committed) => {
                    let group = self.groups.entry(id.into()).or_insert_with(group);
                    group.positions.insert(partition.clone(), committed);
                    true
                }
                Err(_) => false,
            },
            (Ok(Key::Position(_, partition)), None) => {
                self.groups.get_mut(id).and_then(|group| group.positions.remove(partition));
                true
            }
            (Ok(Key::Member(_, member)), _) => {
                self.groups.entry(id.into()).or_insert_with(group).apply_member(member, value);
                true
            }
            (Err(_), _) => false,
        };
        if let Some(value) = value.filter(|_| !is_read) {
            self.unreadable.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        }
        if self.groups.get(id).is_some_and(Group::is_nothing) {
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
            Key::Group(id) => self.groups.get(id.as_str())?.record.clone(),
            Key::Member(id, member) => self.groups.get(id.as_str())?.member_record(&member),
            Key::Position(id, partition) => {
                let group = self.groups.get(id.as_str())?;
                group.positions.get(&partition).map(stored::position)
            }
        }
    }

    fn lead(&mut self, now: Moment) {
        let now = now.monotonic;
        self.timers.clear();
        self.are_topics_confirmed = false;
        self.cleanup = Cleanup::from(now);
        for (id, group) in &mut self.groups {
            if group.restore(now).is_err() {
                self.unreadable
                    .extend(group.record.take().map(|record| (stored::group_key(id), record)));
            }
        }
        for key in self.unreadable.keys() {
            if let Ok(Key::Group(id) | Key::Position(id, _)) = stored::read_key(key) {
                let group =
                    self.groups.entry(id.as_str().into()).or_insert_with(|| Group::new(&id));
                group.is_unreadable = true;
            }
        }
        self.shares.lead(now, self.unreadable.keys());
        let assigns = self.groups.values().any(|one| one.consumers.is_some());
        self.topic_list = (assigns || !self.shares.is_empty()).then(Arc::default);
        let ids: Vec<Arc<str>> = self.groups.keys().cloned().collect();
        ids.iter().for_each(|id| self.plan(id));
    }

    fn handle(&mut self, ticket: Ticket, request: Request, now: Moment) -> Step<Answer> {
        if let Request::Consumer { request: ConsumerRequest::Heartbeat(_), .. }
        | Request::Share(_, ShareRequest::Heartbeat(_), _) = request
        {
            self.topic_list.get_or_insert_default();
        }
        let mut turn = self.turn(now);
        match request {
            Request::Consumer { group, request, by } => {
                let answer = self.ask_consumer(&group, request, by.as_deref(), &mut turn);
                turn.step.answers.push((ticket, Answer::Consumer(answer)));
            }
            Request::Group { group, request, by } => {
                self.ask(ticket, &group, request, &by, &mut turn)
            }
            Request::Share(group, request, by) => {
                let answer = self.ask_share(&group, request, by.as_deref(), &mut turn);
                turn.step.answers.push((ticket, Answer::Share(answer)));
            }
            Request::Relayed(group, request) => {
                let answer = self.ask_relayed(ticket, &group, request, &mut turn).transpose();
                turn.step.answers.extend(answer.map(|answer| (ticket, Answer::Relayed(answer))));
            }
            Request::Transactional(group, request, by) => {
                let answer = self.ask_transactional(&group, request, &by, &mut turn);
                turn.step.answers.push((ticket, Answer::Transactional(answer)));
            }
            Request::Restore(group, positions) => {
                let answer = self.restore(&group, positions, &mut turn);
                turn.answer(ticket, answer.map(|()| GroupResponse::Done));
            }
            Request::List => {
                let listed = self.groups.values().map(Group::listed);
                let listed = listed.chain(self.shares.listed()).collect();
                turn.step.answers.push((ticket, Answer::Groups(listed)));
            }
            Request::CleanUp => {
                self.are_topics_confirmed = true;
                self.cleanup.due = now.monotonic;
                self.shares.reconcile_soon();
                turn.step.answers.push((ticket, Answer::CleaningUp));
            }
        }
        self.finish(turn)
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

    fn tick(&mut self, now: Moment) -> Step<Answer> {
        let mut turn = self.turn(now);
        for _ in 0..TICKED_MAX {
            let due = self.timers.first().filter(|(due, _)| *due <= now.monotonic);
            let Some(id) = due.map(|(_, id)| Arc::clone(id)) else { break };
            if let Some(group) = self.groups.get_mut(&id) {
                group.tick(&mut turn);
            }
            self.plan(&id);
        }
        self.clean(&mut turn);
        self.pending.tick(&mut turn);
        self.shares.tick(&mut turn);
        self.finish(turn)
    }

    /// Idle members of share groups fetch twice a second, and a response without records makes no claim that needs
    /// confirmation.
    fn is_hint(answer: &Answer) -> bool {
        match answer {
            Answer::Relayed(Ok(RelayedShareResponse::Woken)) => true,
            Answer::Relayed(Ok(RelayedShareResponse::Exchanged(exchanged))) => exchanged
                .partitions
                .iter()
                .all(|one| one.acked.is_none() && one.acquired.is_empty()),
            _ => false,
        }
    }
}
