//! A test harness: a coordinator with its log, a manual clock, and clients that remember their requests.

use crate::groups::{
    AssignableTopic, ClusterTopicsSnapshot, GroupCoordinatorOptions, GroupCoordinatorRequest,
    GroupCoordinatorResponse, GroupCoordinatorState, TopicLookup, TopicMetadataVersion,
    TopicStatus,
};
use crate::state_machine::{
    KeyValueUpdate, MonotonicAndWallTime, PendingRequestId, ServiceStateMachine,
    StateChangesAndResponses,
};
use bytes::Bytes;
use duramen_api::groups::*;
use duramen_metadata::cluster::PROTOCOL;
use duramen_model::{Feature, Timestamp, TopicId, TopicName};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub type GroupTestResult = Result<GroupResponse, GroupError>;

/// Determines whether, and at which point, the coordinator crashes during its next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CoordinatorCrashPlan {
    /// The changes are stored, and the responses are sent.
    Done,
    /// The changes are stored, but the coordinator fails before it responds.
    Unanswered,
    /// The coordinator fails before anything is stored.
    Lost,
}

/// A stand-in for a node's catalogue, which tells the coordinator which topics exist.
#[derive(Debug, Clone, Default)]
pub struct FakeTopicLookup {
    numbers: BTreeMap<TopicName, TopicId>,
    /// The topics that can be undeleted.
    deleted: BTreeSet<TopicId>,
    renames: u64,
    newest: u32,
    pub protocol: u32,
    /// The partition counts. Topics that are not listed here have four partitions.
    pub partitions: BTreeMap<TopicId, u32>,
}

impl FakeTopicLookup {
    pub fn create(&mut self, name: &str) {
        self.newest += 1;
        self.numbers.insert(TopicName::new(name).unwrap(), TopicId(self.newest));
    }

    /// Resets the catalogue to its state before the first topic was created.
    pub fn rewind(&mut self) {
        self.numbers.clear();
        self.newest = 0;
    }

    pub fn delete(&mut self, name: &str) {
        self.numbers.remove(name).unwrap();
    }

    pub fn delete_with_grace(&mut self, name: &str) -> TopicId {
        let id = self.numbers.remove(name).unwrap();
        self.deleted.insert(id);
        self.renames += 1;
        id
    }

    pub fn undelete(&mut self, id: TopicId, name: &str) {
        assert!(self.deleted.remove(&id));
        assert!(self.numbers.insert(TopicName::new(name).unwrap(), id).is_none());
        self.renames += 1;
    }

    pub fn purge(&mut self, id: TopicId) {
        assert!(self.deleted.remove(&id));
    }
}

impl TopicLookup for Mutex<FakeTopicLookup> {
    fn supports(&self, feature: Feature) -> bool {
        feature.since() <= self.lock().protocol
    }

    fn id_of(&self, name: &TopicName) -> Option<TopicId> {
        self.lock().numbers.get(name).copied()
    }

    fn status(&self, topic: TopicId) -> TopicStatus {
        let FakeTopicLookup { numbers, deleted, newest, .. } = &*self.lock();
        match numbers.iter().find(|(_, id)| **id == topic) {
            Some((name, _)) => TopicStatus::Named(name.clone()),
            None if deleted.contains(&topic) => TopicStatus::Deleted,
            None if topic.0 > *newest => TopicStatus::NotKnownYet,
            None => TopicStatus::Purged,
        }
    }

    fn version(&self) -> TopicMetadataVersion {
        let FakeTopicLookup { numbers, deleted, renames, newest, .. } = &*self.lock();
        let purged = *newest as usize - numbers.len() - deleted.len();
        TopicMetadataVersion { newest: TopicId(*newest), deletions: renames + purged as u64 }
    }

    fn list(&self, _: &ClusterTopicsSnapshot) -> Option<ClusterTopicsSnapshot> {
        let FakeTopicLookup { numbers, newest, renames, partitions, .. } = &*self.lock();
        let topics = numbers.iter().map(|(name, id)| AssignableTopic {
            id: *id,
            name: name.clone(),
            partitions: partitions.get(id).copied().unwrap_or(4),
            is_namespace: name.as_str().starts_with('_'),
        });
        Some(ClusterTopicsSnapshot::new(*newest, *renames, topics.collect()))
    }
}

pub struct GroupHarness {
    /// The catalogue, which initially has the topics `t` and `u`.
    pub catalogue: Arc<Mutex<FakeTopicLookup>>,
    pub groups: GroupCoordinatorState,
    pub now: Duration,
    pub log: Vec<KeyValueUpdate>,
    /// The requests that have no response yet.
    pub waiting: BTreeSet<PendingRequestId>,
    responses: BTreeMap<PendingRequestId, GroupCoordinatorResponse>,
    pub fate: CoordinatorCrashPlan,
    /// The largest number of state changes that one step of the coordinator has produced so far.
    pub largest_step: usize,
    requests_sent: u64,
    seed: u64,
}

pub fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

impl GroupHarness {
    pub fn new(seed: u64) -> Self {
        let mut catalogue = FakeTopicLookup { protocol: PROTOCOL, ..FakeTopicLookup::default() };
        catalogue.create("t");
        catalogue.create("u");
        let catalogue = Arc::new(Mutex::new(catalogue));
        let mut groups = GroupCoordinatorState::new(
            GroupCoordinatorOptions::default(),
            Arc::clone(&catalogue) as _,
            seed,
            Arc::default(),
        );
        groups
            .become_leader(MonotonicAndWallTime { monotonic: Duration::ZERO, wall: Timestamp(0) });
        let log = Vec::new();
        let waiting = BTreeSet::new();
        let responses = BTreeMap::new();
        let now = Duration::ZERO;
        let fate = CoordinatorCrashPlan::Done;
        let asked = 0;
        Self {
            catalogue,
            groups,
            now,
            log,
            waiting,
            responses,
            fate,
            largest_step: 0,
            requests_sent: asked,
            seed,
        }
    }

    pub fn moment(&self) -> MonotonicAndWallTime {
        let wall = Timestamp(1_000_000 + i64::try_from(self.now.as_millis()).unwrap());
        MonotonicAndWallTime { monotonic: self.now, wall }
    }

    /// Appends a coordinator step's changes to the log and delivers its responses, unless a planned crash intervenes.
    fn finish(&mut self, step: StateChangesAndResponses<GroupCoordinatorResponse>) {
        self.largest_step = self.largest_step.max(step.changes.len());
        if self.fate != CoordinatorCrashPlan::Lost {
            self.log.extend(step.changes);
        }
        if self.fate != CoordinatorCrashPlan::Done {
            return;
        }
        for (ticket, response) in step.responses {
            assert!(self.waiting.remove(&ticket), "{ticket:?} was answered before: {response:?}");
            self.responses.insert(ticket, response);
        }
    }

    pub fn send(&mut self, request: GroupCoordinatorRequest) -> PendingRequestId {
        self.requests_sent += 1;
        let ticket = PendingRequestId(self.requests_sent);
        self.waiting.insert(ticket);
        let step = self.groups.handle(ticket, request, self.moment());
        self.finish(step);
        ticket
    }

    /// Sends a request to the group `g` without waiting for the response.
    pub fn begin(&mut self, request: GroupRequest) -> PendingRequestId {
        self.send(GroupCoordinatorRequest::Group { group: "g".into(), request, by: None })
    }

    pub fn any_answer(&mut self, ticket: PendingRequestId) -> Option<GroupCoordinatorResponse> {
        self.responses.remove(&ticket)
    }

    /// Returns the coordinator's response to the request `ticket`, if it has arrived.
    pub fn answer(&mut self, ticket: PendingRequestId) -> Option<GroupTestResult> {
        match self.any_answer(ticket)? {
            GroupCoordinatorResponse::Group(response) => Some(response),
            other => panic!("{other:?}"),
        }
    }

    /// Sends a request that must get an immediate response.
    pub fn ask(&mut self, request: GroupRequest) -> GroupTestResult {
        let ticket = self.begin(request);
        self.answer(ticket).expect("an answer at once")
    }

    /// Advances the clock, running all ticks that become due.
    pub fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(due) = self.groups.next_tick().filter(|due| *due <= end) {
            self.now = self.now.max(due);
            let step = self.groups.tick(self.moment());
            self.finish(step);
        }
        self.now = end;
    }

    /// Fails over to a new coordinator. The old one sends no further responses.
    pub fn change_coordinator(&mut self) {
        let empty = self.without_groups();
        let before = std::mem::replace(&mut self.groups, empty);
        self.load();
        for KeyValueUpdate { key, .. } in &self.log {
            assert_eq!(
                self.groups.encoded(key, &Bytes::new()),
                before.encoded(key, &Bytes::new()),
                "what is folded is what was led"
            );
        }
    }

    fn without_groups(&self) -> GroupCoordinatorState {
        GroupCoordinatorState::new(
            GroupCoordinatorOptions::default(),
            Arc::clone(&self.catalogue) as _,
            self.seed,
            Arc::default(),
        )
    }

    /// Creates a new coordinator from the log.
    pub fn load(&mut self) {
        self.seed += 1;
        self.groups = self.without_groups();
        for change in &self.log {
            self.groups.apply(&change.key, change.value.as_deref());
        }
        self.groups.become_leader(self.moment());
        self.waiting.clear();
        self.fate = CoordinatorCrashPlan::Done;
    }

    /// Joins the group as `client`, waits for the initial rebalance delay, and returns the join response.
    pub fn joined(&mut self, client: JoinGroupParams) -> JoinGroupOutcome {
        let ticket = self.begin(join(client));
        self.pass(GroupCoordinatorOptions::default().initial_rebalance_delay);
        joined(self.answer(ticket).expect("a generation begins"))
    }

    /// Joins and syncs a single member, so that the consumer group becomes stable. Returns the join response.
    pub fn stable(&mut self, join: JoinGroupParams) -> JoinGroupOutcome {
        let joined = self.joined(join);
        let everything = [(joined.member.as_str(), "all")];
        assert_eq!(synced(self.ask(sync(&joined, &everything))), "all");
        joined
    }

    pub fn state(&mut self) -> GroupState {
        self.described().state
    }

    pub fn described(&mut self) -> DescribedGroup {
        match self.ask(GroupRequest::Describe) {
            Ok(GroupResponse::Described(group)) => group,
            other => panic!("{other:?}"),
        }
    }

    /// Returns all committed offsets of the group as topic, partition and offset.
    pub fn positions(&mut self) -> Vec<(String, u32, i64)> {
        let Ok(GroupResponse::Positions(found)) = self.ask(GroupRequest::Fetch(None)) else {
            panic!()
        };
        let shown = |(at, position): (TopicPartition, Option<CommittedOffset>)| {
            (at.topic.into(), at.partition, position.unwrap().offset)
        };
        found.into_iter().map(shown).collect()
    }
}

/// Builds a join request for a new member that joins directly, without first requesting a member id.
pub fn client(name: &str) -> JoinGroupParams {
    JoinGroupParams {
        member: String::new(),
        instance: None,
        client: name.into(),
        host: "10.0.0.1".into(),
        session_timeout: seconds(10),
        rebalance_timeout: seconds(60),
        protocol_type: "consumer".into(),
        protocols: vec![protocol("range", name)],
        needs_id_first: false,
        may_skip_assignment: true,
        reason: None,
    }
}

/// Returns the join request of a consumer of these topics, with the maximum session timeout.
pub fn reader(topics: &[&str]) -> JoinGroupParams {
    let topics: Vec<_> = topics.iter().map(|topic| TopicName::new(topic).unwrap()).collect();
    let protocols = vec![AssignmentProtocol {
        name: "range".into(),
        metadata: consumer::subscription(&topics),
    }];
    JoinGroupParams { protocols, session_timeout: SESSION_TIMEOUT_MAX, ..client("a") }
}

pub fn protocol(name: &str, metadata: &str) -> AssignmentProtocol {
    AssignmentProtocol {
        name: name.into(),
        metadata: Bytes::copy_from_slice(metadata.as_bytes()).into(),
    }
}

pub fn again(join: JoinGroupParams, joined: &JoinGroupOutcome) -> JoinGroupParams {
    JoinGroupParams { member: joined.member.clone(), ..join }
}

pub fn by(joined: &JoinGroupOutcome) -> GroupMemberIdentity {
    GroupMemberIdentity {
        generation: joined.generation,
        member: joined.member.clone(),
        instance: None,
    }
}

pub fn join(join: JoinGroupParams) -> GroupRequest {
    GroupRequest::Join(Box::new(join))
}

pub fn heartbeat(joined: &JoinGroupOutcome) -> GroupRequest {
    GroupRequest::Heartbeat(by(joined))
}

pub fn sync(joined: &JoinGroupOutcome, assignments: &[(&str, &str)]) -> GroupRequest {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes()).into();
    let assignments = assignments.iter().map(|(id, text)| ((*id).to_owned(), bytes(text)));
    let protocol = Some(joined.protocol.clone());
    let assignments = assignments.collect();
    GroupRequest::Sync(SyncGroupParams {
        by: by(joined),
        protocol_type: None,
        protocol,
        assignments,
    })
}

pub fn leave(member: &str, instance: Option<&str>) -> GroupRequest {
    let instance = instance.map(str::to_owned);
    GroupRequest::Leave(vec![LeavingMember { member: member.into(), instance, reason: None }])
}

pub fn partition(topic: &str, partition: u32) -> TopicPartition {
    TopicPartition { topic: TopicName::new(topic).unwrap(), partition }
}

pub fn commit(by: Option<GroupMemberIdentity>, topic: &str, offset: i64) -> GroupRequest {
    let position = CommittedOffset { offset, leader_epoch: 3, text: "note".into() };
    GroupRequest::Commit(CommitGroupOffsetsRequest {
        by,
        offsets: vec![(partition(topic, 0), position)],
    })
}

pub fn joined(response: GroupTestResult) -> JoinGroupOutcome {
    match response {
        Ok(GroupResponse::Joined(joined)) => joined,
        other => panic!("{other:?}"),
    }
}

pub fn synced(response: GroupTestResult) -> String {
    match response {
        Ok(GroupResponse::Synced(synced)) => String::from_utf8(synced.assignment.to_vec()).unwrap(),
        other => panic!("{other:?}"),
    }
}
