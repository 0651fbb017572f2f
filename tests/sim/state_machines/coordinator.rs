//! A group coordinator with one group, and a catalogue of two topics that the test can change.

use super::Driver;
use duramen_api::groups::assigned::{
    ConsumerGroupError, ConsumerGroupRequest, ConsumerGroupResponse, ConsumerHeartbeat,
    MemberHeartbeatResponse,
};
use duramen_api::groups::share::{ShareGroupError, ShareGroupRequest, ShareGroupResponse};
use duramen_api::groups::{
    AssignmentProtocol, CallerPermissions, CommitGroupOffsetsRequest, CommittedOffset,
    DescribedGroup, GroupError, GroupMemberIdentity, GroupRequest, GroupResponse, JoinGroupParams,
    TopicPartition, consumer,
};
use duramen_api::transactions::TxnOffsetsRequest;
use duramen_model::{TopicId, TopicName};
use duramen_services::groups::{
    AssignableTopic, ClusterTopicsSnapshot, GroupCoordinatorOptions,
    GroupCoordinatorRequest as Request, GroupCoordinatorResponse as Response,
    GroupCoordinatorState, TopicLookup, TopicMetadataVersion, TopicStatus,
};
use duramen_services::state_machine::PendingRequestId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

pub const GROUP: &str = "group";
pub const TOPICS: [&str; 2] = ["a", "b"];
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(4);
pub const REBALANCE_TIMEOUT: Duration = Duration::from_secs(2);
pub const RETENTION: Duration = Duration::from_secs(3 * 3600);

#[derive(Debug, Clone)]
pub struct Catalogue {
    pub ids: BTreeMap<&'static str, TopicId>,
    /// The number of each topic's partitions.
    pub partitions: u32,
    newest: u32,
}

impl Catalogue {
    /// Creates a topic, in place of any other with this name.
    pub fn create(&mut self, name: &'static str) {
        self.newest += 1;
        self.ids.insert(name, TopicId(self.newest));
    }
}

#[derive(Debug)]
struct SharedCatalogue(Mutex<Catalogue>);

impl TopicLookup for SharedCatalogue {
    fn supports(&self, _: duramen_model::Feature) -> bool {
        true
    }

    fn id_of(&self, name: &TopicName) -> Option<TopicId> {
        self.0.lock().unwrap().ids.get(name.as_str()).copied()
    }

    fn status(&self, topic: TopicId) -> TopicStatus {
        let catalogue = self.0.lock().unwrap();
        match catalogue.ids.iter().find(|(_, id)| **id == topic) {
            Some((name, _)) => TopicStatus::Named(topic_name(name)),
            None if topic.0 > catalogue.newest => TopicStatus::NotKnownYet,
            None => TopicStatus::Purged,
        }
    }

    fn version(&self) -> TopicMetadataVersion {
        let catalogue = self.0.lock().unwrap();
        TopicMetadataVersion {
            newest: TopicId(catalogue.newest),
            deletions: u64::from(catalogue.newest) - catalogue.ids.len() as u64,
        }
    }

    fn list(&self, _: &ClusterTopicsSnapshot) -> Option<ClusterTopicsSnapshot> {
        let catalogue = self.0.lock().unwrap();
        let topics = catalogue.ids.iter().map(|(name, id)| AssignableTopic {
            id: *id,
            name: topic_name(name),
            partitions: catalogue.partitions,
            is_namespace: false,
        });
        Some(ClusterTopicsSnapshot::new(catalogue.newest, 0, topics.collect()))
    }
}

pub struct Coordinator {
    pub driver: Driver<GroupCoordinatorState>,
    /// The client that sends the next requests.
    pub caller: CallerPermissions,
    catalogue: Arc<SharedCatalogue>,
}

impl Coordinator {
    /// `session_timeout` applies to the members of KIP-848 groups.
    pub fn new(session_timeout: Duration) -> Self {
        let mut catalogue = Catalogue { ids: BTreeMap::new(), partitions: 2, newest: 0 };
        TOPICS.into_iter().for_each(|name| catalogue.create(name));
        let catalogue = Arc::new(SharedCatalogue(Mutex::new(catalogue)));
        let topics: Arc<dyn TopicLookup> = catalogue.clone();
        let options =
            GroupCoordinatorOptions { session_timeout, retention: RETENTION, ..Default::default() };
        let create = move |seed| {
            GroupCoordinatorState::new(options, Arc::clone(&topics), seed, Arc::default())
        };
        Self { driver: Driver::new(create), caller: None, catalogue }
    }

    /// Has a committed offset for each topic, so that the group also exists without members.
    pub fn with_offsets() -> Self {
        let mut coordinator = Self::new(SESSION_TIMEOUT);
        coordinator.call(GroupRequest::Commit(commit(None, TOPICS.map(first_partition)))).unwrap();
        coordinator
    }

    pub fn catalogue(&self) -> MutexGuard<'_, Catalogue> {
        self.catalogue.0.lock().unwrap()
    }

    pub fn topic_id(&self, name: &str) -> TopicId {
        self.catalogue().ids[name]
    }

    pub fn send(&mut self, request: GroupRequest) -> PendingRequestId {
        self.driver.send(Request::Group { group: GROUP.into(), request, by: self.caller.clone() })
    }

    pub fn take_response(
        &mut self,
        ticket: PendingRequestId,
    ) -> Option<Result<GroupResponse, GroupError>> {
        match self.driver.take_response(ticket)? {
            Response::Group(response) => Some(response),
            other => panic!("{other:?}"),
        }
    }

    pub fn call(&mut self, request: GroupRequest) -> Result<GroupResponse, GroupError> {
        let ticket = self.send(request);
        self.take_response(ticket).expect("the response is immediate")
    }

    pub fn query(&mut self, request: GroupRequest) -> GroupResponse {
        match self.driver.query(Request::Group { group: GROUP.into(), request, by: None }) {
            Response::Group(Ok(response)) => response,
            other => panic!("{other:?}"),
        }
    }

    pub fn describe(&mut self) -> DescribedGroup {
        match self.query(GroupRequest::Describe) {
            GroupResponse::Described(group) => group,
            other => panic!("{other:?}"),
        }
    }

    pub fn heartbeat(
        &mut self,
        mut heartbeat: ConsumerHeartbeat,
    ) -> Result<MemberHeartbeatResponse, ConsumerGroupError> {
        heartbeat.newest_topic = self.catalogue().newest;
        let request = ConsumerGroupRequest::Heartbeat(Box::new(heartbeat));
        let by = self.caller.clone();
        match self.driver.call(Request::Consumer { group: GROUP.into(), request, by }) {
            Response::Consumer(Ok(ConsumerGroupResponse::Assigned(response))) => Ok(response),
            Response::Consumer(Err(error)) => Err(error),
            other => panic!("{other:?}"),
        }
    }

    pub fn call_share(
        &mut self,
        request: ShareGroupRequest,
    ) -> Result<ShareGroupResponse, ShareGroupError> {
        match self.driver.call(Request::Share(GROUP.into(), request, self.caller.clone())) {
            Response::Share(response) => response,
            other => panic!("{other:?}"),
        }
    }

    pub fn call_transactional(
        &mut self,
        request: TxnOffsetsRequest,
    ) -> Result<Vec<TopicPartition>, GroupError> {
        match self.driver.call(Request::Transactional(GROUP.into(), request, self.caller.clone())) {
            Response::Transactional(response) => response,
            other => panic!("{other:?}"),
        }
    }

    /// Commits offsets, either directly or within a transaction that never ends.
    pub fn commit(
        &mut self,
        commit: CommitGroupOffsetsRequest,
        is_transactional: bool,
    ) -> Result<(), GroupError> {
        if is_transactional {
            let request =
                TxnOffsetsRequest::Commit { producer_id: 1, transaction_number: 1, commit };
            self.call_transactional(request).map(drop)
        } else {
            self.call(GroupRequest::Commit(commit)).map(drop)
        }
    }
}

pub fn topic_name(name: &str) -> TopicName {
    TopicName::new(name).unwrap()
}

pub fn topic_names(names: &[&str]) -> Vec<TopicName> {
    names.iter().copied().map(topic_name).collect()
}

pub fn first_partition(topic: &str) -> TopicPartition {
    TopicPartition { topic: topic_name(topic), partition: 0 }
}

pub fn commit(
    by: Option<GroupMemberIdentity>,
    partitions: impl IntoIterator<Item = TopicPartition>,
) -> CommitGroupOffsetsRequest {
    let offset = CommittedOffset { offset: 1, leader_epoch: 1, text: String::new() };
    let offsets = partitions.into_iter().map(|partition| (partition, offset.clone())).collect();
    CommitGroupOffsetsRequest { by, offsets }
}

pub fn classic_join(client: &str, topics: &[&str]) -> JoinGroupParams {
    let metadata = consumer::subscription(&topic_names(topics));
    JoinGroupParams {
        member: String::new(),
        instance: None,
        client: client.into(),
        host: "host".into(),
        session_timeout: SESSION_TIMEOUT,
        rebalance_timeout: REBALANCE_TIMEOUT,
        protocol_type: consumer::PROTOCOL_TYPE.into(),
        protocols: vec![AssignmentProtocol { name: "range".into(), metadata }],
        needs_id_first: false,
        may_skip_assignment: true,
        reason: None,
    }
}

pub fn consumer_join(member: &str, topics: &[&str]) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        member: member.into(),
        rebalance_timeout: Some(REBALANCE_TIMEOUT),
        names: Some(topic_names(topics)),
        ..Default::default()
    }
}
