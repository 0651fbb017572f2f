//! An imitation of one Kafka broker, for behaviour that duramen's own Kafka port does not have.

use bytes::{Bytes, BytesMut};
use duramen::log::batch::BatchBuilder;
use duramen_model::{Offset, Record, Timestamp};
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponsePartition, OffsetFetchResponseTopic,
};
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, BrokerId, DescribeClusterRequest,
    DescribeClusterResponse, DescribeConfigsRequest, DescribeConfigsResponse, FetchRequest,
    FetchResponse, GroupId, ListGroupsRequest, ListGroupsResponse, ListOffsetsRequest,
    ListOffsetsResponse, MetadataRequest, MetadataResponse, OffsetFetchRequest,
    OffsetFetchResponse, RequestHeader, ResponseHeader, TopicName,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

const VERSIONS: [(ApiKey, i16); 7] = [
    (ApiKey::Metadata, 9),
    (ApiKey::Fetch, 11),
    (ApiKey::ListOffsets, 5),
    (ApiKey::ListGroups, 4),
    (ApiKey::OffsetFetch, 7),
    (ApiKey::DescribeConfigs, 2),
    (ApiKey::DescribeCluster, 0),
];

type FetchHook = Box<dyn FnMut(&mut State, &FetchRequest) -> Option<FetchResponse> + Send>;

/// A topic with one partition, and one record in each batch.
#[derive(Default)]
pub struct Topic {
    pub batches: Vec<Bytes>,
    pub replicas: i32,
    pub configs: Vec<(&'static str, &'static str)>,
    /// The user may not describe it.
    pub is_hidden: bool,
}

/// A group that reads the topic `orders`.
#[derive(Default)]
pub struct Group {
    pub offset: Option<i64>,
    /// An open transaction holds an offset.
    pub is_pending: bool,
    /// It is listed as a share group.
    pub is_share: bool,
    /// The user may not describe it.
    pub is_hidden: bool,
}

#[derive(Default)]
pub struct State {
    pub topics: BTreeMap<String, Topic>,
    pub groups: BTreeMap<String, Group>,
    pub may_describe_cluster: bool,
    /// Runs before each fetch, and can respond in the broker's place.
    pub on_fetch: Option<FetchHook>,
    /// Runs before each request for settings.
    pub on_describe_configs: Option<fn(&mut State)>,
    port: u16,
}

pub struct Broker {
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Topic {
    /// Appends records as the leader of this epoch.
    pub fn append(&mut self, epoch: u32, values: &[&str]) {
        for value in values {
            let mut builder = BatchBuilder::new();
            builder.push(&Record::of_value(value.as_bytes().to_vec(), Timestamp(1))).unwrap();
            let offset = Offset(self.batches.len() as u64);
            self.batches.push(builder.finish().unwrap().stamped(offset, epoch).into_bytes());
        }
    }
}

impl Broker {
    /// Starts with the topic `orders`, which has the records a, b and c.
    pub fn start(tls: Option<Arc<rustls::ServerConfig>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut state =
            State { port: address.port(), may_describe_cluster: true, ..State::default() };
        state.create("orders").append(0, &["a", "b", "c"]);
        let state = Arc::new(Mutex::new(state));
        let shared = Arc::clone(&state);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = Arc::clone(&shared);
                let tls = tls.clone();
                std::thread::spawn(move || match tls {
                    Some(config) => {
                        let connection = rustls::ServerConnection::new(config).unwrap();
                        serve(rustls::StreamOwned::new(connection, stream), &state)
                    }
                    None => serve(stream, &state),
                });
            }
        });
        Self { address, state }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

fn serve(mut stream: impl Read + Write, state: &Mutex<State>) -> io::Result<()> {
    loop {
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut frame)?;
        let response = state.lock().respond(frame.into());
        stream.write_all(&[&(response.len() as u32).to_be_bytes()[..], &response[..]].concat())?;
        stream.flush()?;
    }
}

fn handle<R: Request>(mut frame: Bytes, respond: impl FnOnce(R) -> R::Response) -> BytesMut {
    let version = i16::from_be_bytes([frame[2], frame[3]]);
    let header = RequestHeader::decode(&mut frame, R::header_version(version)).unwrap();
    let response = respond(R::decode(&mut frame, version).unwrap());
    let mut bytes = BytesMut::new();
    let header = ResponseHeader::default().with_correlation_id(header.correlation_id);
    header.encode(&mut bytes, R::Response::header_version(version)).unwrap();
    response.encode(&mut bytes, version).unwrap();
    bytes
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.into())
}

impl State {
    pub fn create(&mut self, name: &str) -> &mut Topic {
        self.topics.entry(name.into()).or_insert(Topic { replicas: 3, ..Topic::default() })
    }

    pub fn topic(&mut self, name: &str) -> &mut Topic {
        self.topics.get_mut(name).unwrap()
    }

    pub fn group(&mut self, name: &str) -> &mut Group {
        self.groups.entry(name.into()).or_default()
    }

    fn visible(&self, name: &str) -> Result<&Topic, Code> {
        match self.topics.get(name) {
            Some(topic) if topic.is_hidden => Err(Code::TopicAuthorizationFailed),
            Some(topic) => Ok(topic),
            None => Err(Code::UnknownTopicOrPartition),
        }
    }

    fn respond(&mut self, frame: Bytes) -> BytesMut {
        match ApiKey::try_from(i16::from_be_bytes([frame[0], frame[1]])).unwrap() {
            ApiKey::ApiVersions => handle(frame, |_: ApiVersionsRequest| {
                let versions = VERSIONS.map(|(key, version)| {
                    ApiVersion::default().with_api_key(key as i16).with_max_version(version)
                });
                ApiVersionsResponse::default().with_api_keys(versions.into())
            }),
            ApiKey::DescribeCluster => handle(frame, |_: DescribeClusterRequest| {
                let operations = i32::from(self.may_describe_cluster) << 8;
                DescribeClusterResponse::default().with_cluster_authorized_operations(operations)
            }),
            ApiKey::Metadata => handle(frame, |request| self.metadata(request)),
            ApiKey::Fetch => handle(frame, |request| self.fetch(request)),
            ApiKey::ListOffsets => handle(frame, |request| self.list_offsets(request)),
            ApiKey::ListGroups => handle(frame, |_: ListGroupsRequest| self.list_groups()),
            ApiKey::OffsetFetch => handle(frame, |request| self.offset_fetch(request)),
            ApiKey::DescribeConfigs => handle(frame, |request| self.describe_configs(request)),
            other => panic!("{other:?} is not offered"),
        }
    }

    fn metadata(&self, request: MetadataRequest) -> MetadataResponse {
        let names: Vec<String> = match request.topics {
            Some(named) => named.into_iter().map(|it| it.name.unwrap().0.to_string()).collect(),
            None => self.topics.keys().filter(|name| self.visible(name).is_ok()).cloned().collect(),
        };
        let topics = names.iter().map(|name| {
            let entry = MetadataResponseTopic::default().with_name(Some(TopicName(text(name))));
            match self.visible(name) {
                Ok(topic) => entry.with_partitions(vec![
                    MetadataResponsePartition::default()
                        .with_leader_id(BrokerId(1))
                        .with_leader_epoch(1)
                        .with_replica_nodes((1..=topic.replicas).map(BrokerId).collect()),
                ]),
                Err(code) => entry.with_error_code(code.code()),
            }
        });
        let broker = MetadataResponseBroker::default()
            .with_node_id(BrokerId(1))
            .with_host(text("127.0.0.1"))
            .with_port(self.port.into());
        MetadataResponse::default()
            .with_cluster_id(Some(text("imitation")))
            .with_brokers(vec![broker])
            .with_topics(topics.collect())
    }

    /// Responds with one batch.
    fn fetch(&mut self, request: FetchRequest) -> FetchResponse {
        if let Some(mut hook) = self.on_fetch.take() {
            let response = hook(self, &request);
            self.on_fetch = Some(hook);
            if let Some(response) = response {
                return response;
            }
        }
        let name = &request.topics[0].topic;
        let offset = request.topics[0].partitions[0].fetch_offset as usize;
        let partition = PartitionData::default();
        let partition = match self.visible(&name.0) {
            Ok(topic) if offset > topic.batches.len() => {
                partition.with_error_code(Code::OffsetOutOfRange.code())
            }
            Ok(topic) => partition
                .with_last_stable_offset(topic.batches.len() as i64)
                .with_records(topic.batches.get(offset).cloned()),
            Err(code) => partition.with_error_code(code.code()),
        };
        let topic = FetchableTopicResponse::default().with_topic(name.clone());
        FetchResponse::default().with_responses(vec![topic.with_partitions(vec![partition])])
    }

    fn list_offsets(&self, request: ListOffsetsRequest) -> ListOffsetsResponse {
        let topics = request.topics.into_iter().map(|requested| {
            let partition = ListOffsetsPartitionResponse::default();
            let partition = match self.visible(&requested.name.0) {
                Ok(_) if requested.partitions[0].timestamp == -2 => partition.with_offset(0),
                Ok(topic) => partition.with_offset(topic.batches.len() as i64),
                Err(code) => partition.with_error_code(code.code()),
            };
            ListOffsetsTopicResponse::default()
                .with_name(requested.name)
                .with_partitions(vec![partition])
        });
        ListOffsetsResponse::default().with_topics(topics.collect())
    }

    fn list_groups(&self) -> ListGroupsResponse {
        let listed =
            self.groups.iter().filter(|(_, it)| self.may_describe_cluster || !it.is_hidden);
        let listed = listed.map(|(name, group)| {
            let protocol = text(if group.is_share { "share" } else { "" });
            ListedGroup::default().with_group_id(GroupId(text(name))).with_protocol_type(protocol)
        });
        ListGroupsResponse::default().with_groups(listed.collect())
    }

    fn offset_fetch(&self, request: OffsetFetchRequest) -> OffsetFetchResponse {
        let response = OffsetFetchResponse::default();
        let Some(group) = self.groups.get(&*request.group_id.0) else { return response };
        if group.is_hidden {
            return response.with_error_code(Code::GroupAuthorizationFailed.code());
        }
        if request.topics.is_none() && group.offset.is_none() {
            return response;
        }
        let partition = OffsetFetchResponsePartition::default();
        let partition = if group.is_pending && request.require_stable {
            partition.with_error_code(Code::UnstableOffsetCommit.code())
        } else {
            partition.with_committed_offset(group.offset.unwrap_or(-1))
        };
        let topic = OffsetFetchResponseTopic::default().with_name(TopicName(text("orders")));
        response.with_topics(vec![topic.with_partitions(vec![partition])])
    }

    fn describe_configs(&mut self, request: DescribeConfigsRequest) -> DescribeConfigsResponse {
        if let Some(hook) = self.on_describe_configs {
            hook(self);
        }
        let config = |(name, value): &(&str, &str)| {
            DescribeConfigsResourceResult::default()
                .with_name(text(name))
                .with_value(Some(text(value)))
                .with_config_source(1)
        };
        let results = request.resources.into_iter().map(|resource| {
            let result = DescribeConfigsResult::default();
            let result = match self.visible(&resource.resource_name) {
                Ok(topic) => result.with_configs(topic.configs.iter().map(config).collect()),
                Err(code) => result.with_error_code(code.code()),
            };
            result.with_resource_name(resource.resource_name)
        });
        DescribeConfigsResponse::default().with_results(results.collect())
    }
}
