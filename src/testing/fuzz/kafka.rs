//! Fuzzes the requests on a connection to the Kafka port. A stub node with one empty partition serves them.

use crate::ports::port_limits;
use bytes::Bytes;
use duramen_api::compaction::CompactionStatus;
use duramen_api::conditions::NodeSelfReportedHealth;
use duramen_api::control::{
    Answered, Answering, ControlApi, ControlError, Joined, NodeJoinRequest,
};
use duramen_api::groups::{self, GroupError, GroupRequest, GroupResponse, GroupsApi, ListedGroup};
use duramen_api::image::ImageChannel;
use duramen_api::keys::KeyValueTopicMetadata;
use duramen_api::partition::{
    Ack, Chunk, LeaderHint, Partition, PartitionApi, PartitionStatus, PendingAck, ProduceError,
    ReadError,
};
use duramen_api::topics::{
    ClusterTopology, LocalOrRemotePartition, NodeEndpoint, PartitionLeaderAndReplicas, TopicError,
    TopicView, Topics, TopicsApi,
};
use duramen_frontends::kafka::fuzz::serve_stream;
use duramen_metadata::cluster::{Command, OnBehalf, Outcome};
use duramen_model::{Durability, NodeId, Offset, Record, ReplicaId, Term, Timestamp};
use duramen_ops::settings::Settings;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

const TOPIC: &str = "log";
/// The size of the length prefix of each request and response.
const PREFIX_BYTES: usize = 4;

thread_local! {
    static RUNTIME: Runtime =
        Builder::new_current_thread().enable_time().build().expect("a test has a runtime");
}

pub(super) fn run(bytes: &[u8]) {
    let mut responses = Vec::new();
    let stream = tokio::io::join(bytes, &mut responses);
    let control = Arc::new(StubControllerAndCoordinator);
    let groups = Arc::new(StubControllerAndCoordinator);
    let limits = port_limits::kafka(&Settings::default());
    // Ignore the result. Most inputs end in an error, which only closes the connection.
    let _ = RUNTIME.with(|runtime| {
        runtime.block_on(serve_stream(
            Topics::new(SingleTopicStubNode),
            duramen_admin::kafka::serve,
            control,
            groups,
            limits,
            stream,
        ))
    });
    let request_ids = correlation_ids(bytes, PREFIX_BYTES);
    let mut request_ids = request_ids.into_iter();
    for response_id in correlation_ids(&responses, 0) {
        assert!(
            request_ids.any(|number| number == response_id),
            "responses must be in request order"
        );
    }
}

/// Returns the correlation ids of the requests or responses in `bytes`. Each id is `at` bytes after the length prefix.
fn correlation_ids(mut bytes: &[u8], at: usize) -> Vec<[u8; 4]> {
    let mut numbers = Vec::new();
    while let Some((prefix, rest)) = bytes.split_first_chunk::<PREFIX_BYTES>() {
        let Some((frame, rest)) = rest.split_at_checked(u32::from_be_bytes(*prefix) as usize)
        else {
            break;
        };
        numbers.extend(frame.get(at..).and_then(|id| id.first_chunk::<4>()).copied());
        bytes = rest;
    }
    numbers
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let request = |key: u8, version: u8, message: &[u8]| {
        let header = [0, key, 0, version, 0, 0, 0, key, 0, 1, b'x'];
        let length = (header.len() + message.len()) as u32;
        [&length.to_be_bytes()[..], &header, message].concat()
    };
    let one = [0, 0, 0, 1];
    let topic = [&one[..], &[0, 3], TOPIC.as_bytes(), &one].concat();
    let produce = [&[0xff, 0xff, 0xff, 0xff, 0, 0, 0, 9][..], &topic, &[0; 4], &[0, 0, 0, 2, 7, 7]];
    let fetch = [&[0xff; 4][..], &[0; 12], &[0], &topic, &[0; 16]].concat();
    // The body of a version 7 fetch request that opens a fetch session and lists no forgotten topics.
    let session = [&[0xff; 4][..], &[0; 12], &[0], &[0; 8], &topic, &[0; 24], &[0; 4]].concat();
    // Building blocks of share group requests. `member` holds the group id and the member id, `acks` holds two types of
    // acknowledgement for one partition, and `limits` holds the fetch limits.
    let member = [0, 2, b'g', 2, b'm'];
    let acks = [&[2][..], &[7; 16], &[2], &[0; 4], &[2], &[0; 15], &[1, 3, 1, 2, 0, 0, 0]].concat();
    let limits = [one; 5].concat();
    let all = vec![
        request(78, 2, &[&member[..], &[0; 4], &limits, &[1, 0, 1, 1, 0]].concat()),
        request(78, 1, &[&member[..], &one, &limits, &acks, &[1, 0]].concat()),
        request(79, 2, &[&member[..], &[0xff; 4], &[1], &acks, &[0]].concat()),
        request(90, 1, &[0, 2, 2, b'g', 2, 2, b't', 2, 0, 0, 0, 0, 0, 0, 0]),
        request(1, 7, &session),
        request(0, 3, &produce.concat()),
        request(1, 4, &fetch),
        request(2, 1, &[&[0xff; 4][..], &topic, &[0; 4], &[0xff; 8]].concat()),
        request(3, 1, &[&one[..], &[0, 3], TOPIC.as_bytes()].concat()),
        [request(17, 0, b"\0\x0bOAUTHBEARER"), b"\0\0\0\x0eauth=Bearer ab".to_vec()].concat(),
        request(3, 12, &[0, 2, 0, 0, 0]),
        request(18, 3, &[0, 2, b'x', 2, b'1', 0]),
        request(22, 2, &[0, 0, 0, 0, 0, 9, 0]),
        request(19, 2, &[&one[..], &[0, 1, b't'], &one, &[0, 1], &[0; 8], &[0; 5]].concat()),
        request(30, 1, &[&one[..], b"\x02\0\x01t\x03\0\x06User:a\0\x01*\x03\x03"].concat()),
        request(75, 0, &[0, 1, 0, 0, 0, 9, 1, 2, b'a', 0, 0, 0, 0, 0, 0]),
        request(20, 1, &[&one[..], &[0, 1, b't'], &[0; 4]].concat()),
        request(32, 1, &[&one[..], &[2, 0, 3], TOPIC.as_bytes(), &[0xff; 4], &[0]].concat()),
        request(
            44,
            0,
            &[&one[..], &[2, 0, 1, b't'], &one, &[0, 1, b'k', 0, 0, 1, b'v', 0]].concat(),
        ),
    ];
    let together = all.concat();
    all.into_iter().chain([together]).collect()
}

/// A stub node that serves one topic with a single empty partition.
#[derive(Clone)]
struct SingleTopicStubNode;

impl TopicsApi for SingleTopicStubNode {
    fn partition(&self, topic: &str, partition: u32) -> Result<LocalOrRemotePartition, TopicError> {
        match (topic, partition) {
            (TOPIC, 0) => Ok(LocalOrRemotePartition::Here(Partition::new(self.clone()))),
            _ => Err(TopicError::unknown_topic(topic, [TOPIC].into_iter())),
        }
    }

    fn local_partitions(&self, _: &str) -> Result<Vec<(u32, PartitionStatus)>, TopicError> {
        Ok(Vec::new())
    }

    fn leader(&self, _: &str, _: u32) -> Option<LeaderHint> {
        Some(LeaderHint { node: NodeId(1), rpc_addr: String::new(), term: Term(1) })
    }

    fn address_of(&self, _: NodeId) -> String {
        String::new()
    }

    fn cluster(&self) -> ClusterTopology {
        let id = NodeId(1);
        let name = "n".to_owned();
        let rpc_addr = "127.0.0.1:8400".to_owned();
        let partition = PartitionLeaderAndReplicas {
            partition: 0,
            leader: Some(id),
            term: Term(1),
            replicas: vec![id],
        };
        ClusterTopology {
            cluster_id: "c".into(),
            nodes: vec![NodeEndpoint { id, name, rpc_addr, is_there: true }],
            topics: vec![TopicView { name: TOPIC.into(), id: 1, partitions: vec![partition] }],
            controller_leader: Some(id),
        }
    }

    fn compaction(&self, _: &str, _: u32) -> Option<CompactionStatus> {
        None
    }

    fn wait_for_election(&self, _: &str, _: u32) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    fn topic_id(&self, _: &str, _: u32) -> u32 {
        0
    }

    fn hand_over(&self, _: &str, _: u32, _: ReplicaId) {}

    fn awaits_first_leader(&self, _: &str, _: u32) -> bool {
        false
    }

    fn unreachable_for(&self, _: NodeId) -> Option<Duration> {
        None
    }

    fn condition_of(&self, _: NodeId) -> Arc<NodeSelfReportedHealth> {
        Arc::default()
    }

    fn keyed_topic(&self, name: &str) -> Option<KeyValueTopicMetadata> {
        let topic = self.topic(name)?;
        Some(KeyValueTopicMetadata::new("", topic.id, topic.partitions.len() as u32, false))
    }

    fn is_current(&self) -> bool {
        true
    }

    fn may_be_stale_for(&self, _: &str, _: u32) -> bool {
        false
    }

    fn confirm_catalogue(&self) -> Answering<()> {
        Box::pin(std::future::ready(Ok(())))
    }
}

impl PartitionApi for SingleTopicStubNode {
    fn propose_records(&self, _: Vec<Record>) -> Result<PendingAck, ProduceError> {
        Err(ProduceError::Deadline)
    }

    fn propose_batches(&self, raw: Bytes) -> Result<PendingAck, ProduceError> {
        let (response, pending) = PendingAck::channel();
        let base_offset = Offset(0);
        let records = raw.len() as u32;
        let timestamp = Timestamp(0);
        let durability = Durability::Fsync;
        response.send(Ok(Ack { base_offset, records, timestamp, durability }));
        Ok(pending)
    }

    fn readable(&self) -> Result<(), ReadError> {
        Ok(())
    }

    fn start_offset(&self) -> Offset {
        Offset(0)
    }

    fn high_watermark(&self) -> Offset {
        Offset(0)
    }

    fn watch(&self) -> watch::Receiver<Offset> {
        watch::channel(Offset(0)).1
    }

    async fn read_batches(&self, from: Offset, _: usize) -> Result<Chunk, ReadError> {
        Ok(Chunk { batches: Bytes::new(), base: from, next: from, records: 0 })
    }

    async fn read_records(
        &self,
        _: Offset,
        _: usize,
        _: usize,
    ) -> Result<Vec<(Offset, Record)>, ReadError> {
        Ok(Vec::new())
    }

    async fn find_time(&self, _: Timestamp) -> Result<Offset, ReadError> {
        Ok(Offset(0))
    }

    async fn read_index(&self) -> Result<Offset, ReadError> {
        Ok(Offset(0))
    }

    fn leads(&self) -> Option<Term> {
        Some(Term(1))
    }

    fn describe(&self) -> PartitionStatus {
        unreachable!("no request asks for the status of a partition")
    }
}

/// A stub for the controller and the group coordinator. It applies no changes and has no consumer groups.
#[derive(Debug)]
struct StubControllerAndCoordinator;

fn refused<T: Send + 'static>() -> Answering<T> {
    let message = "nothing changes here".into();
    Box::pin(std::future::ready(Err(ControlError::Invalid { message })))
}

impl ControlApi for StubControllerAndCoordinator {
    fn images(&self) -> &ImageChannel {
        static EMPTY: std::sync::LazyLock<ImageChannel> =
            std::sync::LazyLock::new(ImageChannel::default);
        &EMPTY
    }

    fn node(&self) -> Option<NodeId> {
        Some(NodeId(1))
    }

    fn leader(&self) -> Option<NodeId> {
        Some(NodeId(1))
    }

    fn change_for(&self, _: Option<OnBehalf>, _: Command) -> Answering<Outcome> {
        refused()
    }

    fn change_here(&self, _: Bytes) -> Answering<Answered<Bytes>> {
        refused()
    }

    fn join_here(&self, _: NodeJoinRequest) -> Answering<Answered<Joined>> {
        refused()
    }
}

impl GroupsApi for StubControllerAndCoordinator {
    fn send_group_request(
        &self,
        _: &str,
        _: GroupRequest,
        _: groups::CallerPermissions,
    ) -> groups::GroupFuture<GroupResponse> {
        Box::pin(std::future::ready(Err(GroupError::NotCoordinator)))
    }

    fn list(&self) -> groups::GroupFuture<Vec<ListedGroup>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    fn coordinator(&self, _: &str) -> Option<NodeId> {
        Some(NodeId(1))
    }
}
