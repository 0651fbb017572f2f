//! Kafka's protocol over real sockets, in front of a partition in memory. Requests are encoded, and answers decoded, by
//! the crate that real clients in Rust use.

use super::limits::kafka_limits;
use super::memory::{MemoryPartition, fake_batch};
use super::peer_nodes::{Controller, N1};
use super::response_memory::{POOL_BYTES, RECORD_BYTES};
use super::topics::MemoryTopics;
use bytes::{Bytes, BytesMut};
use duramen::testing::{PATIENCE, until_async};
use duramen_api::groups::{
    CallerPermissions, GroupError, GroupFuture, GroupRequest, GroupResponse, GroupsApi, ListedGroup,
};
use duramen_api::partition::{PartitionApi, ProduceError, SequenceFault};
use duramen_frontends::backend::FrontendDependencies;
use duramen_frontends::kafka::{KafkaFrontend, KafkaLimits};
use duramen_model::memory::MemoryPool;
use duramen_model::{ManualClock, NodeId, Record, Timestamp};
use duramen_net::drain::{GracefulShutdownSignal, GracefulShutdownTrigger};
use duramen_net::quota::{ClientQuotaEnforcer, QuotaLimits};
use duramen_net::response_memory::ResponseMemory;
use duramen_observe::InvalidRequestLog;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, FetchRequest, FetchResponse,
    FindCoordinatorRequest, InitProducerIdRequest, ListOffsetsRequest, MetadataRequest,
    MetadataResponse, OffsetForLeaderEpochRequest, ProduceRequest, ProduceResponse, RequestHeader,
    ResponseHeader, TopicName,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// No groups. Their coordinator is elected after it was asked for a few times.
#[derive(Debug, Default)]
struct NoGroups(AtomicU32);

impl GroupsApi for NoGroups {
    fn send_group_request(
        &self,
        _: &str,
        _: GroupRequest,
        _: CallerPermissions,
    ) -> GroupFuture<GroupResponse> {
        Box::pin(std::future::ready(Err(GroupError::NotCoordinator)))
    }

    fn list(&self) -> GroupFuture<Vec<ListedGroup>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    fn coordinator(&self, _: &str) -> Option<NodeId> {
        (self.0.fetch_add(1, Ordering::Relaxed) >= 2).then_some(N1)
    }
}

struct Server {
    partition: MemoryPartition,
    topics: MemoryTopics,
    address: SocketAddr,
    invalid_requests: Arc<InvalidRequestLog>,
    drain: GracefulShutdownTrigger,
}

impl Server {
    fn start() -> Self {
        Self::start_with_quotas(ClientQuotaEnforcer::default())
    }

    fn start_with_quotas(quotas: ClientQuotaEnforcer) -> Self {
        Self::start_with(kafka_limits(), quotas)
    }

    fn start_with(limits: KafkaLimits, quotas: ClientQuotaEnforcer) -> Self {
        let partition = MemoryPartition::new();
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let (backend, topics) = super::server::backend(&partition, address);
        let invalid_requests = Arc::clone(&backend.invalid_requests);
        let frontend = KafkaFrontend {
            backend: FrontendDependencies { quotas, ..backend },
            admin: duramen_admin::kafka::serve,
            control: Arc::new(Controller::of_nodes(&[N1])),
            groups: Arc::new(NoGroups::default()),
            end_offsets: None,
            transactions: None,
            limits: KafkaLimits { request_bytes_max: 10_000, ..limits },
            listeners: Vec::new(),
        };
        let (switch, drain) = GracefulShutdownSignal::channel();
        tokio::spawn(frontend.serve(socket, drain));
        Self { partition, topics, address, invalid_requests, drain: switch }
    }

    async fn client(&self) -> Client {
        Client::connect(self.address).await
    }
}

pub struct Client(TcpStream);

impl Client {
    pub async fn connect(address: SocketAddr) -> Self {
        Self(TcpStream::connect(address).await.unwrap())
    }

    pub async fn send<Q: Request>(&mut self, version: i16, number: i32, request: &Q) {
        self.write(&Self::frame(version, number, request)).await;
    }

    pub async fn write(&mut self, frames: &[u8]) {
        self.0.write_all(frames).await.unwrap();
    }

    pub fn frame<Q: Request>(version: i16, number: i32, request: &Q) -> Vec<u8> {
        let header = RequestHeader::default()
            .with_request_api_key(Q::KEY)
            .with_request_api_version(version)
            .with_correlation_id(number)
            .with_client_id(Some("a test".into()));
        let mut bytes = BytesMut::new();
        header.encode(&mut bytes, Q::header_version(version)).unwrap();
        request.encode(&mut bytes, version).unwrap();
        [&(bytes.len() as u32).to_be_bytes(), &bytes[..]].concat()
    }

    /// The next answer, which must be to the request of this number.
    pub async fn answer<Q: Request>(&mut self, version: i16, number: i32) -> Q::Response {
        let length = self.0.read_u32().await;
        let length = length.unwrap_or_else(|error| panic!("answer {number}: {error}"));
        let mut bytes = vec![0; length as usize];
        self.0.read_exact(&mut bytes).await.unwrap();
        let mut bytes = Bytes::from(bytes);
        let header = ResponseHeader::decode(&mut bytes, Q::Response::header_version(version));
        assert_eq!(header.unwrap().correlation_id, number, "version {version}");
        let answer = Q::Response::decode(&mut bytes, version);
        let answer = answer.unwrap_or_else(|error| panic!("version {version}: {error}"));
        assert!(bytes.is_empty(), "{} bytes too many in version {version}", bytes.len());
        answer
    }

    pub async fn ask<Q: Request>(&mut self, version: i16, request: &Q) -> Q::Response {
        self.send(version, version.into(), request).await;
        self.answer::<Q>(version, version.into()).await
    }

    /// Sends a raw SASL token. Returns the node's, or `None` if it closes the connection.
    pub async fn exchange_token(&mut self, token: &[u8]) -> Option<Vec<u8>> {
        self.write(&[&(token.len() as u32).to_be_bytes(), token].concat()).await;
        let mut reply = vec![0; self.0.read_u32().await.ok()? as usize];
        self.0.read_exact(&mut reply).await.unwrap();
        Some(reply)
    }

    pub async fn is_closed(&mut self) -> bool {
        self.0.read(&mut [0]).await.unwrap_or(0) == 0
    }
}

fn log() -> TopicName {
    TopicName("log".into())
}

fn produce(acks: i16, value: &'static str) -> ProduceRequest {
    let batch = fake_batch(1, &[Record::of_value(value, Timestamp(0))]);
    let partition = PartitionProduceData::default().with_records(Some(batch));
    let topic = TopicProduceData::default().with_name(log()).with_partition_data(vec![partition]);
    ProduceRequest::default().with_acks(acks).with_timeout_ms(20_000).with_topic_data(vec![topic])
}

pub fn fetch(offset: i64, wait_ms: i32) -> FetchRequest {
    let partition = FetchPartition::default().with_fetch_offset(offset);
    let partition = partition.with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(log()).with_partitions(vec![partition]);
    let request = FetchRequest::default().with_max_wait_ms(wait_ms).with_min_bytes(1);
    request.with_max_bytes(1 << 20).with_topics(vec![topic])
}

fn produced(answer: &ProduceResponse) -> (i16, i64) {
    let partition = &answer.responses[0].partition_responses[0];
    (partition.error_code, partition.base_offset)
}

/// The code, the high watermark and how many bytes there are.
pub fn fetched(answer: &FetchResponse) -> (i16, i64, usize) {
    let partition = &answer.responses[0].partitions[0];
    let bytes = partition.records.as_ref().map_or(0, Bytes::len);
    (partition.error_code, partition.high_watermark, bytes)
}

pub async fn versions(client: &mut Client) -> ApiVersionsResponse {
    client.ask(0, &ApiVersionsRequest::default()).await
}

pub fn range(told: &ApiVersionsResponse, key: ApiKey) -> std::ops::RangeInclusive<i16> {
    let of = told.api_keys.iter().find(|of| of.api_key == key as i16).unwrap();
    of.min_version..=of.max_version
}

#[tokio::test]
async fn every_version_that_is_offered_is_answered_in_full() {
    let server = Server::start();
    let mut client = server.client().await;
    let told = versions(&mut client).await;
    for version in range(&told, ApiKey::ApiVersions) {
        let hello = ApiVersionsRequest::default();
        let again = client.ask(version, &hello.with_client_software_name("x".into())).await;
        assert_eq!(again.api_keys, told.api_keys);
    }
    for version in range(&told, ApiKey::InitProducerId) {
        let answer = client
            .ask(version, &InitProducerIdRequest::default().with_transactional_id(None))
            .await;
        assert!(answer.error_code == 0 && answer.producer_id.0 >= 0 && answer.producer_epoch == 0);
    }
    let mut id = uuid::Uuid::nil();
    for version in range(&told, ApiKey::Metadata) {
        let topic = MetadataRequestTopic::default().with_name(Some(log()));
        let answer =
            client.ask(version, &MetadataRequest::default().with_topics(Some(vec![topic]))).await;
        assert_eq!(answer.brokers[0].port, i32::from(server.address.port()));
        let topic = &answer.topics[0];
        assert_eq!((topic.error_code, topic.partitions[0].leader_id.0), (0, 1));
        id = topic.topic_id;
    }
    assert!(!id.is_nil());
    for version in 3..=*range(&told, ApiKey::Produce).end() {
        let mut request = produce(-1, "x");
        if version >= 13 {
            request.topic_data[0].name = TopicName::default();
            request.topic_data[0].topic_id = id;
        }
        let answer = client.ask(version, &request).await;
        assert_eq!(produced(&answer), (0, i64::from(version) - 3));
    }
    let end = server.partition.high_watermark().0 as i64;
    for version in range(&told, ApiKey::Fetch) {
        let mut request = fetch(end - 1, 0);
        if version >= 13 {
            request.topics[0].topic = TopicName::default();
            request.topics[0].topic_id = id;
        }
        assert_eq!(fetched(&client.ask(version, &request).await), (0, end, 62));
    }
    for version in range(&told, ApiKey::ListOffsets) {
        let partition = ListOffsetsPartition::default().with_timestamp(-1);
        let topic = ListOffsetsTopic::default().with_name(log()).with_partitions(vec![partition]);
        let request = ListOffsetsRequest::default().with_topics(vec![topic]);
        let found = &client.ask(version, &request).await.topics[0].partitions[0];
        assert_eq!((found.error_code, found.offset), (0, end));
    }
}

/// After "no coordinator", librdkafka may never send the offsets of its transaction.
#[tokio::test]
async fn the_search_for_a_groups_coordinator_waits_for_its_election() {
    let server = Server::start();
    let request = FindCoordinatorRequest::default();
    let found = server.client().await.ask(3, &request.with_key("g".into())).await;
    assert_eq!((found.error_code, found.node_id.0), (0, 1));
}

#[tokio::test]
async fn a_position_from_before_a_change_of_leaders_is_still_valid() {
    let server = Server::start();
    let mut client = server.client().await;
    server.partition.fill(&["a", "b", "c"]);
    let told = versions(&mut client).await;
    for version in range(&told, ApiKey::OffsetForLeaderEpoch) {
        for (index, expected) in [(0, (0, 3)), (7, (Code::UnknownTopicOrPartition.code(), -1))] {
            let partition = OffsetForLeaderPartition::default().with_partition(index);
            let topic = OffsetForLeaderTopic::default()
                .with_topic(log())
                .with_partitions(vec![partition.with_leader_epoch(1)]);
            let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
            let found = &client.ask(version, &request).await.topics[0].partitions[0];
            assert_eq!((found.error_code, found.end_offset), expected);
        }
    }
}

#[tokio::test]
async fn a_newer_client_gets_the_versions_in_the_oldest_form() {
    let server = Server::start();
    let mut client = server.client().await;
    let newer = [&[0, 18, 0, 99, 0, 0, 0, 7][..], &[9; 30]].concat();
    client.0.write_all(&(newer.len() as u32).to_be_bytes()).await.unwrap();
    client.0.write_all(&newer).await.unwrap();
    let answer = client.answer::<ApiVersionsRequest>(0, 7).await;
    assert_eq!(answer.error_code, Code::UnsupportedVersion.code());
    assert_eq!(answer.api_keys, versions(&mut client).await.api_keys);
}

#[tokio::test]
async fn records_are_proposed_at_once_and_answers_leave_in_order() {
    let server = Server::start();
    let mut client = server.client().await;
    server.partition.hold();
    for number in 0..3 {
        client.send(9, number, &produce(-1, "x")).await;
    }
    client.send(9, 3, &MetadataRequest::default().with_topics(None)).await;
    until_async("all three are proposed", async || server.partition.proposals() == 3).await;
    for number in 0..3 {
        assert!(server.partition.release());
        let answer = client.answer::<ProduceRequest>(9, number).await;
        assert_eq!(produced(&answer), (0, number.into()));
    }
    let answer: MetadataResponse = client.answer::<MetadataRequest>(9, 3).await;
    assert_eq!(answer.topics.len(), 1);
}

#[tokio::test]
async fn a_client_without_acks_gets_no_answer_and_learns_of_a_refusal_by_the_end_of_its_connection()
{
    let server = Server::start();
    let mut client = server.client().await;
    client.send(9, 1, &produce(0, "one")).await;
    client.send(9, 2, &produce(1, "two")).await;
    assert_eq!(produced(&client.answer::<ProduceRequest>(9, 2).await), (0, 1));
    server.partition.refuse_next(ProduceError::DiskFull { message: "no room".into() });
    client.send(9, 3, &produce(0, "three")).await;
    assert!(client.is_closed().await);
    assert_eq!(server.partition.values().len(), 2);
}

#[tokio::test]
async fn a_producer_waits_for_an_overloaded_partition_and_its_records_stay_in_order() {
    let server = Server::start();
    let mut client = server.client().await;
    let overloaded = |retry_after| ProduceError::Overloaded { message: "full".into(), retry_after };
    (0..3).for_each(|_| server.partition.refuse_next(overloaded(Duration::from_millis(1))));
    for number in 0..2 {
        client.send(9, number, &produce(-1, "x")).await;
    }
    for number in 0..2 {
        assert_eq!(produced(&client.answer::<ProduceRequest>(9, number).await), (0, number.into()));
    }
    server.partition.refuse_next(overloaded(Duration::from_secs(3600)));
    let late = client.ask(9, &produce(-1, "x")).await;
    assert_eq!(produced(&late).0, Code::NotEnoughReplicas.code(), "not beyond its timeout");
}

#[tokio::test]
async fn the_timeout_of_a_producer_counts_only_if_it_asks_for_all_replicas() {
    let server = Server::start();
    let mut one = server.client().await;
    let mut all = server.client().await;
    server.partition.hold();
    one.send(9, 1, &produce(1, "x").with_timeout_ms(0)).await;
    until_async("it is proposed", async || server.partition.proposals() == 1).await;
    let late = all.ask(9, &produce(-1, "x").with_timeout_ms(5)).await;
    assert_eq!(produced(&late).0, Code::RequestTimedOut.code());
    assert!(server.partition.release());
    assert_eq!(produced(&one.answer::<ProduceRequest>(9, 1).await), (0, 0));
}

#[tokio::test]
async fn a_refusal_has_the_code_that_makes_clients_do_the_right_thing() {
    let server = Server::start();
    let mut client = server.client().await;
    let message = || "because".to_owned();
    let sequence = |fault| ProduceError::Sequence { message: message(), fault };
    for (error, code) in [
        (ProduceError::NotLeader { message: message(), leader: None }, Code::NotLeaderOrFollower),
        (ProduceError::too_large(message()), Code::MessageTooLarge),
        (sequence(SequenceFault::Gap), Code::OutOfOrderSequenceNumber),
        (sequence(SequenceFault::Forgotten), Code::OutOfOrderSequenceNumber),
    ] {
        server.partition.refuse_next(error);
        let answer = client.ask(9, &produce(-1, "x")).await;
        assert_eq!(produced(&answer), (code.code(), -1));
        let partition = &answer.responses[0].partition_responses[0];
        assert_eq!(partition.error_message, Some(StrBytes::from_static_str("because")));
    }
    let mut elsewhere = produce(-1, "x");
    elsewhere.topic_data[0].name = TopicName("other".into());
    let answer = client.ask(9, &elsewhere).await;
    assert_eq!(produced(&answer).0, Code::UnknownTopicOrPartition.code());
}

#[tokio::test]
async fn a_fetch_waits_for_the_next_record_and_no_longer_than_its_client_or_the_node() {
    let server = Server::start();
    let mut client = server.client().await;
    client.send(11, 1, &fetch(0, 20_000)).await;
    until_async("the request waits", async || server.partition.is_watched()).await;
    server.partition.fill(&["new"]);
    assert_eq!(fetched(&client.answer::<FetchRequest>(11, 1).await), (0, 1, 64));
    assert_eq!(fetched(&client.ask(11, &fetch(1, 1)).await), (0, 1, 0), "the time is over");
    client.send(11, 2, &fetch(1, 20_000)).await;
    until_async("the request waits", async || server.partition.is_watched()).await;
    server.drain.begin();
    assert_eq!(fetched(&client.answer::<FetchRequest>(11, 2).await), (0, 1, 0));
    assert!(client.is_closed().await);
}

#[tokio::test]
async fn a_fetch_does_not_wait_for_its_minimum_behind_a_backlog() {
    let request_deadline = Duration::from_secs(3600);
    let limits = KafkaLimits { request_deadline, ..kafka_limits() };
    let server = Server::start_with(limits, ClientQuotaEnforcer::default());
    for value in ["a", "b", "c"] {
        server.partition.fill(&[value]);
    }
    let mut request = fetch(0, i32::MAX).with_min_bytes(100);
    request.topics[0].partitions[0].partition_max_bytes = 63;
    let mut client = server.client().await;
    let answer = tokio::time::timeout(PATIENCE, client.ask(11, &request)).await.unwrap();
    assert!(matches!(fetched(&answer), (0, 3, 1..100)), "{:?}", fetched(&answer));
}

#[tokio::test]
async fn consumers_are_checked_against_the_leader_epoch_that_they_know() {
    let server = Server::start();
    let mut client = server.client().await;
    server.partition.leads_again();
    let now = server.partition.leads().unwrap().0 as i32;
    let fenced = Code::FencedLeaderEpoch.code();
    let unknown = Code::UnknownLeaderEpoch.code();
    for (epoch, code) in [(-1, 0), (now - 1, fenced), (now, 0), (now + 1, unknown)] {
        let mut request = fetch(0, 0);
        request.topics[0].partitions[0].current_leader_epoch = epoch;
        assert_eq!(fetched(&client.ask(11, &request).await).0, code, "fetch in {epoch}");
        let partition = ListOffsetsPartition::default().with_current_leader_epoch(epoch);
        let topic = ListOffsetsTopic::default().with_name(log()).with_partitions(vec![partition]);
        let listed = client.ask(5, &ListOffsetsRequest::default().with_topics(vec![topic])).await;
        assert_eq!(listed.topics[0].partitions[0].error_code, code, "offsets in {epoch}");
        let partition = OffsetForLeaderPartition::default().with_current_leader_epoch(epoch);
        let topic =
            OffsetForLeaderTopic::default().with_topic(log()).with_partitions(vec![partition]);
        let ends =
            client.ask(3, &OffsetForLeaderEpochRequest::default().with_topics(vec![topic])).await;
        assert_eq!(ends.topics[0].partitions[0].error_code, code, "end in {epoch}");
    }
}

#[tokio::test]
async fn a_connection_that_was_never_served_ends_with_a_reset() {
    let server = Server::start();
    let (mut new, mut served) = (server.client().await, server.client().await);
    new.ask(3, &ApiVersionsRequest::default()).await;
    served.ask(11, &fetch(0, 0)).await;
    server.drain.begin();
    let error = new.0.read(&mut [0]).await.unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    assert_eq!(served.0.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn consumers_start_over_only_if_their_offset_is_outside_the_written_log() {
    let server = Server::start();
    let mut client = server.client().await;
    server.partition.fill(&["a", "b", "c"]);
    server.partition.forget_below(1);
    // A new leader that does not know yet that two more records were committed.
    server.partition.has_written(5);
    let out = Code::OffsetOutOfRange.code();
    for (offset, code) in [(0, out), (1, 0), (3, 0), (5, 0), (6, out), (-1, out)] {
        let answer = client.ask(11, &fetch(offset, 0)).await;
        assert_eq!(fetched(&answer).0, code, "from {offset}");
    }
}

#[tokio::test]
async fn a_client_over_its_quota_is_throttled_and_served_after_the_pause() {
    let limits = QuotaLimits { requests: None, bytes: Some(1000) };
    let server =
        Server::start_with_quotas(ClientQuotaEnforcer::new(limits, Arc::<ManualClock>::default()));
    let mut client = server.client().await;
    loop {
        let answer = client.ask(9, &produce(-1, "x")).await;
        assert_eq!(produced(&answer).0, 0, "a request over the quota is not rejected");
        if answer.throttle_time_ms > 0 {
            break;
        }
    }
    let answer = client.ask(12, &fetch(0, 0)).await;
    assert!(fetched(&answer).2 > 0 && answer.throttle_time_ms > 0);
}

#[tokio::test]
async fn a_request_that_cannot_be_read_ends_its_connection_alone() {
    let server = Server::start();
    let mut good = server.client().await;
    let header = |key: u8, version: u8| vec![0, key, 0, version, 0, 0, 0, 1, 0xff, 0xff];
    let list = |header: Vec<u8>| [header, vec![0x7f, 0xff, 0xff, 0xff]].concat();
    for (bad, told) in [
        (b"GET / HTTP/1.1\r\n\r\n".to_vec(), "does not speak Kafka's protocol"),
        (vec![22, 3, 1, 2, 0, 1], "speaks TLS"),
        ((20_000_u32).to_be_bytes().to_vec(), "over the limit of 10000"),
        (framed(header(3, 99)), "Metadata version 99 is not supported"),
        (framed(header(200, 0)), "request 200 version 0 is not supported"),
        (framed(list(header(3, 1))), "ends before its last field"),
        (framed(list(header(0, 3))), "ends before its last field"),
        (framed(list(header(1, 4))), "ends before its last field"),
    ] {
        let mut client = server.client().await;
        client.0.write_all(&bad).await.unwrap();
        assert!(client.is_closed().await, "{told}");
        until_async(told, async || {
            server.invalid_requests.list().iter().any(|one| one.reason.contains(told))
        })
        .await;
    }
    assert!(!versions(&mut good).await.api_keys.is_empty());
    // What came before is answered.
    server.partition.hold();
    good.send(9, 1, &produce(-1, "x")).await;
    good.0.write_all(&framed(header(200, 0))).await.unwrap();
    until_async("it is proposed", async || server.partition.proposals() == 1).await;
    assert!(server.partition.release());
    assert_eq!(produced(&good.answer::<ProduceRequest>(9, 1).await), (0, 0));
    assert!(good.is_closed().await);
}

fn framed(request: Vec<u8>) -> Vec<u8> {
    [(request.len() as u32).to_be_bytes().to_vec(), request].concat()
}

#[tokio::test]
async fn an_overloaded_partition_holds_back_its_own_batches_and_no_others() {
    let server = Server::start();
    // Both partitions write to one log, whose offsets so show the order of all proposals.
    server.topics.put("log", 1, Some(&server.partition));
    let message = "no room".to_owned();
    let retry_after = Duration::from_millis(1);
    server.partition.refuse_next(ProduceError::Overloaded { message, retry_after });
    let topics = [(0, "first"), (0, "second"), (1, "other")].map(|(index, value)| {
        let mut topic = produce(-1, value).topic_data.remove(0);
        topic.partition_data[0].index = index;
        topic
    });
    let request = produce(-1, "").with_topic_data(topics.into());
    let answer = server.client().await.ask(9, &request).await;
    let parts = answer.responses.iter().flat_map(|topic| &topic.partition_responses);
    let parts: Vec<_> = parts.map(|part| (part.index, part.error_code, part.base_offset)).collect();
    assert_eq!(parts, [(0, 0, 1), (0, 0, 2), (1, 0, 0)]);
}

#[tokio::test]
async fn a_fetch_shrinks_to_the_free_memory_and_returns_no_records_without_any() {
    let pool = MemoryPool::new(POOL_BYTES);
    let memory = ResponseMemory::new(&pool);
    let limits = KafkaLimits { responses: memory.clone(), ..kafka_limits() };
    let server = Server::start_with(limits, ClientQuotaEnforcer::default());
    for _ in 0..5 {
        server.partition.fill(&["x".repeat(RECORD_BYTES).as_str()]);
    }
    let mut client = server.client().await;
    let all = memory.account().hold(POOL_BYTES);
    assert_eq!(fetched(&client.ask(11, &fetch(0, 0)).await), (0, 5, 0));
    drop(all);
    let (_, _, bytes) = fetched(&client.ask(11, &fetch(0, 0)).await);
    assert_eq!(bytes / RECORD_BYTES, 2);
    until_async("all memory is released", async || pool.used_bytes() == 0).await;
}
