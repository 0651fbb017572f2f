// A client that has proved its name and has no rule makes every request of every protocol. It changes nothing, and
// learns only what `docs/reference/permissions.md` grants to all. The requests come from the node, so a new one fails
// these tests until it is added here.

use super::kafka::signed_in;
use super::raw::OPEN_TO_THE_KNOWN;
use super::{Issuer, batch, raw};
use crate::frontends::kafka::{Client, versions};
use crate::frontends::kafka_consumers::{beat, joining};
use crate::frontends::kafka_groups::{self as kafka, group, topic};
use crate::frontends::kafka_shares as shares;
use crate::harness::binary;
use bytes::Bytes;
use duramen::testing::{TestNode, block_on, until};
use duramen_client::Target;
use duramen_client::wire::pb::duramen::v1 as pb;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use prost::Message;
use uuid::Uuid;

/// Names and contents that no answer may show unless its request has them.
const TOPIC: &str = "secret-topic";
const NAMESPACE: &str = "secret-namespace";
const SECRET: &str = "secret";
/// A group with a member, and one without.
const RUNNING: &str = "running";
const STOPPED: &str = "stopped";
/// A group whose coordinator assigns the partitions, with the member `m`.
const ASSIGNED: &str = "assigned";
/// A share group with the member `m`.
const SHARED: &str = "shared";
const TOPIC_DENIED: i16 = 29;
const GROUP_DENIED: i16 = 30;

/// What a client without rules for topics is told about groups.
#[derive(Clone, Copy)]
struct GroupCodes {
    /// The codes that a group request may get if it names a topic.
    with_topic: &'static [i16],
    /// The code for describing a group.
    described: &'static [i16],
}

/// A node that is in use by others.
struct Scene {
    issuer: Issuer,
    node: TestNode,
    topic_id: Uuid,
    member: JoinGroupResponse,
    /// The id of a leased message.
    job: String,
}

impl Scene {
    fn new() -> Self {
        let issuer = Issuer::new();
        let node = TestNode::builder().settings(issuer.trusted()).start();
        issuer.enforce(node.rpc_addr(), "p, joiner, group:*, Read");
        let mut root = issuer.client(node.rpc_addr(), "root");
        let create = pb::CreateTopicRequest { name: TOPIC.into(), ..Default::default() };
        block_on(root.admin().create_topic(create)).unwrap();
        let target = Target::topic(TOPIC);
        until("it has a record", || block_on(root.produce_once(&target, batch(SECRET))).is_ok());
        let mut client = signed_in(&issuer, &node, "root");
        let topic_id = block_on(client.ask(12, &kafka::metadata(TOPIC))).topics[0].topic_id;
        let member = kafka::member(&mut client, RUNNING, TOPIC);
        assert_eq!(kafka::commit(&mut client, RUNNING, Some(&member), (TOPIC, 1)), 0);
        until("it has a position", || kafka::commit(&mut client, STOPPED, None, (TOPIC, 1)) == 0);
        let joins = joining(ASSIGNED, "m", TOPIC).with_subscribed_topic_regex(Some(TOPIC.into()));
        assert_eq!(beat(&mut client, &joins).error_code, 0);
        let joins = shares::joining(SHARED, "m", TOPIC);
        until("it has joined", || block_on(client.ask(1, &joins)).error_code == 0);
        let job = block_on(leased_job(&root));
        Self { issuer, node, topic_id, member, job }
    }

    /// All that the requests aim at.
    fn state(&self) -> String {
        let mut root = self.issuer.client(self.node.rpc_addr(), "root");
        block_on(async {
            let topics = root.admin().list_topics(pb::ListTopicsRequest {}).await.unwrap().topics;
            let topics = topics.into_iter().filter(|one| one.name != "_audit");
            let topics: Vec<_> =
                topics.map(|one| (one.name, one.id, one.settings, one.partitions.len())).collect();
            let log = root.describe(TOPIC).await.unwrap().partitions.remove(0);
            let mut groups = Vec::new();
            for listed in root.groups().list().await.unwrap() {
                let mut described = root.groups().describe(&listed.group).await.unwrap();
                described.members.iter_mut().for_each(|member| member.silent_ms = 0);
                described.findings.clear();
                described.oldest_unread_ms = None;
                let partitions = described.partitions.iter_mut();
                let partitions = partitions.chain(&mut described.other_partitions);
                partitions.for_each(|at| at.oldest_unread_ms = None);
                groups.push(described);
            }
            let queues = pb::DescribeQueuesRequest { namespace: NAMESPACE.into() };
            let queues = root.queue().describe_queues(queues).await.unwrap().queues;
            let queues: Vec<_> = queues.iter().map(|one| (one.ready, one.leased)).collect();
            let access = root.admin().get_access(pb::GetAccessRequest {}).await.unwrap();
            format!("{:?}", (topics, log.start_offset, log.high_watermark, groups, queues, access))
        })
    }
}

/// Enqueues two messages, and leases one.
async fn leased_job(root: &duramen_client::Client) -> String {
    let mut queue = root.queue();
    let namespace = NAMESPACE.to_owned();
    let create = pb::CreateNamespaceRequest { name: namespace.clone(), shards: 1 };
    queue.create_namespace(create).await.unwrap();
    let job = pb::QueueMessage { queue: "q".into(), payload: SECRET.into(), ..Default::default() };
    let enqueue = pb::EnqueueRequest { namespace: namespace.clone(), messages: vec![job; 2] };
    queue.enqueue(enqueue).await.unwrap();
    let dequeue = pb::DequeueRequest { namespace, queue: "q".into(), ..Default::default() };
    let dequeue = pb::DequeueRequest { limit: 1, lease_ms: 600_000, ..dequeue };
    queue.dequeue(dequeue).await.unwrap().messages.remove(0).id
}

/// Asks, and checks that the answer shows no secret.
fn ask<Q>(client: &mut Client, version: i16, request: Q) -> Q::Response
where
    Q: Request<Response: std::fmt::Debug> + std::fmt::Debug,
{
    let answer = block_on(client.ask(version, &request));
    let mut text = format!("{answer:?}");
    if format!("{request:?}").contains(TOPIC) {
        text = text.replace(TOPIC, "");
    }
    assert!(!text.contains(SECRET), "{text}");
    answer
}

/// Requests for records.
fn for_records(scene: &Scene, client: &mut Client, key: ApiKey) -> Option<()> {
    let name = topic(TOPIC);
    let id = scene.topic_id;
    let codes = match key {
        ApiKey::Produce => {
            let part = produce_request::PartitionProduceData::default();
            let of = produce_request::TopicProduceData::default()
                .with_partition_data(vec![part.with_records(Some(batch("x")))]);
            let asked = [(9, of.clone().with_name(name)), (13, of.with_topic_id(id))];
            Vec::from(asked.map(|(version, of)| {
                let request = ProduceRequest::default().with_acks(-1).with_timeout_ms(20_000);
                let answer = ask(client, version, request.with_topic_data(vec![of]));
                answer.responses[0].partition_responses[0].error_code
            }))
        }
        ApiKey::Fetch => {
            let part = fetch_request::FetchPartition::default().with_partition_max_bytes(1 << 20);
            let of = fetch_request::FetchTopic::default().with_partitions(vec![part]);
            let asked = [(12, of.clone().with_topic(name)), (13, of.with_topic_id(id))];
            Vec::from(asked.map(|(version, of)| {
                let answer = ask(client, version, FetchRequest::default().with_topics(vec![of]));
                answer.responses[0].partitions[0].error_code
            }))
        }
        ApiKey::ListOffsets => {
            let of = list_offsets_request::ListOffsetsTopic::default().with_name(name);
            let topics = vec![of.with_partitions(vec![Default::default()])];
            let answer = ask(client, 6, ListOffsetsRequest::default().with_topics(topics));
            vec![answer.topics[0].partitions[0].error_code]
        }
        ApiKey::OffsetForLeaderEpoch => {
            let of = offset_for_leader_epoch_request::OffsetForLeaderTopic::default();
            let topics = vec![of.with_topic(name).with_partitions(vec![Default::default()])];
            let answer = ask(client, 4, OffsetForLeaderEpochRequest::default().with_topics(topics));
            vec![answer.topics[0].partitions[0].error_code]
        }
        ApiKey::DescribeProducers => {
            let of = describe_producers_request::TopicRequest::default().with_name(name);
            let topics = vec![of.with_partition_indexes(vec![0])];
            let answer = ask(client, 0, DescribeProducersRequest::default().with_topics(topics));
            vec![answer.topics[0].partitions[0].error_code]
        }
        ApiKey::DeleteRecords => {
            let part = delete_records_request::DeleteRecordsPartition::default().with_offset(1);
            let of = delete_records_request::DeleteRecordsTopic::default().with_name(name);
            let topics = vec![of.with_partitions(vec![part])];
            let answer = ask(client, 2, DeleteRecordsRequest::default().with_topics(topics));
            vec![answer.topics[0].partitions[0].error_code]
        }
        _ => return None,
    };
    assert!(codes.iter().all(|code| *code == TOPIC_DENIED), "{key:?}: {codes:?}");
    Some(())
}

/// Requests for topics and their settings.
fn for_topics(scene: &Scene, client: &mut Client, key: ApiKey) -> Option<()> {
    let code = match key {
        ApiKey::CreateTopics => {
            let new = create_topics_request::CreatableTopic::default().with_name(topic("new"));
            let topics = vec![new.with_num_partitions(1).with_replication_factor(1)];
            ask(client, 7, CreateTopicsRequest::default().with_topics(topics)).topics[0].error_code
        }
        ApiKey::DeleteTopics => {
            let of = delete_topics_request::DeleteTopicState::default().with_name(None);
            let topics = vec![of.with_topic_id(scene.topic_id)];
            let by_id = ask(client, 6, DeleteTopicsRequest::default().with_topics(topics));
            assert_eq!(by_id.responses[0].error_code, Code::UnknownTopicId.code());
            let request = DeleteTopicsRequest::default().with_topic_names(vec![topic(TOPIC)]);
            ask(client, 5, request).responses[0].error_code
        }
        ApiKey::CreatePartitions => {
            let of = create_partitions_request::CreatePartitionsTopic::default();
            let topics = vec![of.with_name(topic(TOPIC)).with_count(2)];
            let request = CreatePartitionsRequest::default().with_topics(topics);
            ask(client, 3, request).results[0].error_code
        }
        ApiKey::DescribeConfigs => {
            let of = describe_configs_request::DescribeConfigsResource::default();
            let of_topic = of.clone().with_resource_type(2).with_resource_name(TOPIC.into());
            let both = vec![of_topic, of.with_resource_type(4).with_resource_name("1".into())];
            let results = ask(client, 4, DescribeConfigsRequest::default().with_resources(both));
            assert_eq!(results.results[1].error_code, Code::ClusterAuthorizationFailed.code());
            results.results[0].error_code
        }
        ApiKey::AlterConfigs => {
            let of = alter_configs_request::AlterConfigsResource::default();
            let all = vec![of.with_resource_type(2).with_resource_name(TOPIC.into())];
            ask(client, 2, AlterConfigsRequest::default().with_resources(all)).responses[0]
                .error_code
        }
        ApiKey::IncrementalAlterConfigs => {
            let of = incremental_alter_configs_request::AlterConfigsResource::default();
            let all = vec![of.with_resource_type(2).with_resource_name(TOPIC.into())];
            let request = IncrementalAlterConfigsRequest::default().with_resources(all);
            ask(client, 1, request).responses[0].error_code
        }
        ApiKey::Metadata => {
            assert!(
                ask(client, 12, MetadataRequest::default().with_topics(None)).topics.is_empty()
            );
            let of = metadata_request::MetadataRequestTopic::default().with_name(None);
            let topics = Some(vec![of.with_topic_id(scene.topic_id)]);
            let by_id = ask(client, 12, MetadataRequest::default().with_topics(topics));
            assert_eq!(by_id.topics[0].error_code, Code::UnknownTopicId.code());
            let create = kafka::metadata("new").with_allow_auto_topic_creation(true);
            assert_eq!(ask(client, 12, create).topics[0].error_code, TOPIC_DENIED);
            ask(client, 12, kafka::metadata(TOPIC)).topics[0].error_code
        }
        _ => return None,
    };
    assert_eq!(code, TOPIC_DENIED, "{key:?}");
    Some(())
}

/// Requests that change groups, in the name of the member where they name one.
fn for_groups(scene: &Scene, client: &mut Client, key: ApiKey, codes: GroupCodes) -> Option<()> {
    let id = scene.member.member_id.clone();
    let generation = scene.member.generation_id;
    let code = match key {
        ApiKey::JoinGroup => {
            let worker = kafka::join("new", TOPIC).with_protocol_type("connect".into());
            let member = kafka::join(RUNNING, TOPIC).with_member_id(id);
            for request in [member, kafka::join("new", TOPIC), kafka::join(STOPPED, "log")] {
                assert!(codes.with_topic.contains(&ask(client, 3, request).error_code));
            }
            ask(client, 3, worker).error_code
        }
        ApiKey::SyncGroup => ask(client, 3, kafka::sync(RUNNING, &scene.member, "log")).error_code,
        ApiKey::Heartbeat => {
            let request = HeartbeatRequest::default().with_group_id(group(RUNNING));
            ask(client, 3, request.with_member_id(id).with_generation_id(generation)).error_code
        }
        ApiKey::ConsumerGroupHeartbeat => {
            for request in [joining("new", "m", TOPIC), joining(RUNNING, "m", TOPIC)] {
                assert!(codes.with_topic.contains(&ask(client, 1, request).error_code));
            }
            let leaving = joining(ASSIGNED, "m", TOPIC).with_member_epoch(-1);
            ask(client, 1, leaving.with_subscribed_topic_names(None)).error_code
        }
        ApiKey::LeaveGroup => {
            let request = LeaveGroupRequest::default().with_group_id(group(RUNNING));
            ask(client, 2, request.with_member_id(id)).error_code
        }
        ApiKey::DeleteGroups => {
            let request = DeleteGroupsRequest::default().with_groups_names(vec![group(STOPPED)]);
            ask(client, 2, request).results[0].error_code
        }
        ApiKey::OffsetDelete => kafka::delete_position(client, STOPPED, TOPIC),
        _ => return None,
    };
    assert_eq!(code, GROUP_DENIED, "{key:?}");
    Some(())
}

/// Requests for share groups.
fn for_shares(scene: &Scene, client: &mut Client, key: ApiKey, codes: GroupCodes) -> Option<()> {
    let (code, expected): (_, &[i16]) = match key {
        ApiKey::ShareGroupHeartbeat => {
            let leaving = shares::joining(SHARED, "m", "log").with_member_epoch(-1);
            assert!(codes.with_topic.contains(&ask(client, 1, leaving).error_code));
            (ask(client, 1, shares::joining("new", "m", TOPIC)).error_code, codes.with_topic)
        }
        ApiKey::ShareFetch => {
            let answer = ask(client, 1, shares::fetching(SHARED, "m", scene.topic_id, &[]));
            (
                answer
                    .responses
                    .first()
                    .map_or(answer.error_code, |it| it.partitions[0].error_code),
                codes.with_topic,
            )
        }
        ApiKey::ShareAcknowledge => {
            use share_acknowledge_request::*;
            let batch =
                AcknowledgementBatch::default().with_acknowledge_types(vec![shares::ACCEPT]);
            let part = AcknowledgePartition::default().with_acknowledgement_batches(vec![batch]);
            let of = AcknowledgeTopic::default().with_topic_id(scene.topic_id);
            let request = ShareAcknowledgeRequest::default().with_group_id(Some(group(SHARED)));
            let request = request.with_member_id(Some("m".into())).with_share_session_epoch(-1);
            let answer = ask(client, 1, request.with_topics(vec![of.with_partitions(vec![part])]));
            (
                answer
                    .responses
                    .first()
                    .map_or(answer.error_code, |it| it.partitions[0].error_code),
                codes.with_topic,
            )
        }
        ApiKey::ShareGroupDescribe => {
            let request = ShareGroupDescribeRequest::default().with_group_ids(vec![group(SHARED)]);
            (ask(client, 1, request).groups[0].error_code, codes.described)
        }
        ApiKey::DescribeShareGroupOffsets => {
            use describe_share_group_offsets_request::*;
            let all = DescribeShareGroupOffsetsRequestGroup::default().with_topics(None);
            let all = vec![all.with_group_id(group(SHARED))];
            let answer =
                ask(client, 0, DescribeShareGroupOffsetsRequest::default().with_groups(all));
            (answer.groups[0].error_code, codes.described)
        }
        ApiKey::AlterShareGroupOffsets => {
            let settings =
                ask(client, 1, shares::configuring(SHARED, &[("share.delivery.count.limit", "2")]));
            assert_eq!(settings.responses[0].error_code, GROUP_DENIED);
            let request = AlterShareGroupOffsetsRequest::default().with_group_id(group("new"));
            (ask(client, 0, request).error_code, &[GROUP_DENIED])
        }
        ApiKey::DeleteShareGroupOffsets => {
            let request = DeleteShareGroupOffsetsRequest::default().with_group_id(group(SHARED));
            (ask(client, 0, request).error_code, &[GROUP_DENIED])
        }
        _ => return None,
    };
    assert!(expected.contains(&code), "{key:?}: {code}");
    Some(())
}

/// Requests for the offsets and the members of groups.
fn for_group_state(
    scene: &Scene,
    client: &mut Client,
    key: ApiKey,
    codes: GroupCodes,
) -> Option<()> {
    let (code, expected): (_, &[i16]) = match key {
        ApiKey::OffsetCommit => {
            (kafka::commit(client, RUNNING, Some(&scene.member), (TOPIC, 0)), codes.with_topic)
        }
        ApiKey::OffsetFetch => {
            let all = OffsetFetchRequest::default().with_group_id(group(RUNNING)).with_topics(None);
            assert!(ask(client, 5, all).topics.is_empty());
            (kafka::position(client, RUNNING, TOPIC).unwrap_err(), codes.with_topic)
        }
        ApiKey::ConsumerGroupDescribe => {
            let request = ConsumerGroupDescribeRequest::default();
            let request = request.with_group_ids(vec![group(ASSIGNED)]);
            (ask(client, 1, request).groups[0].error_code, codes.described)
        }
        ApiKey::DescribeGroups => {
            let request = DescribeGroupsRequest::default().with_groups(vec![group(RUNNING)]);
            (ask(client, 5, request).groups[0].error_code, codes.described)
        }
        _ => return None,
    };
    assert!(expected.contains(&code), "{key:?}: {code}");
    Some(())
}

/// Requests for users.
fn for_users(client: &mut Client, key: ApiKey) -> Option<()> {
    let code = match key {
        ApiKey::DescribeUserScramCredentials => {
            ask(client, 0, DescribeUserScramCredentialsRequest::default()).error_code
        }
        ApiKey::AlterUserScramCredentials => {
            let new = alter_user_scram_credentials_request::ScramCredentialUpsertion::default();
            let new = new.with_name("root".into()).with_mechanism(1).with_iterations(4096);
            let new = new.with_salt("salt".into()).with_salted_password(vec![0; 32].into());
            let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![new]);
            ask(client, 0, request).results[0].error_code
        }
        _ => return None,
    };
    assert_eq!(code, Code::ClusterAuthorizationFailed.code(), "{key:?}");
    Some(())
}

/// Requests that every authenticated client may make.
fn for_all(client: &mut Client, key: ApiKey) -> Option<()> {
    let code = match key {
        // The client has made these.
        ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate => 0,
        ApiKey::InitProducerId => {
            ask(client, 4, InitProducerIdRequest::default().with_transactional_id(None)).error_code
        }
        ApiKey::FindCoordinator => {
            ask(client, 3, FindCoordinatorRequest::default().with_key(RUNNING.into())).error_code
        }
        ApiKey::ListGroups => ask(client, 4, ListGroupsRequest::default()).error_code,
        ApiKey::DescribeCluster => ask(client, 0, DescribeClusterRequest::default()).error_code,
        _ => return None,
    };
    assert_eq!(code, 0, "{key:?}");
    Some(())
}

#[test]
fn on_the_kafka_port_it_achieves_nothing() {
    try_every_kafka_request(
        "nobody",
        GroupCodes { with_topic: &[GROUP_DENIED, TOPIC_DENIED], described: &[GROUP_DENIED] },
    );
}

#[test]
fn a_rule_for_groups_alone_achieves_nothing_either() {
    try_every_kafka_request("joiner", GroupCodes { with_topic: &[TOPIC_DENIED], described: &[0] });
}

fn try_every_kafka_request(name: &str, codes: GroupCodes) {
    let scene = Scene::new();
    let before = scene.state();
    let client = &mut signed_in(&scene.issuer, &scene.node, name);
    for offered in block_on(versions(client)).api_keys {
        let key = ApiKey::try_from(offered.api_key).unwrap();
        let tried = for_records(&scene, client, key)
            .or_else(|| for_topics(&scene, client, key))
            .or_else(|| for_groups(&scene, client, key, codes))
            .or_else(|| for_group_state(&scene, client, key, codes))
            .or_else(|| super::kafka_rules::for_operators(client, key))
            .or_else(|| for_shares(&scene, client, key, codes))
            .or_else(|| for_users(client, key))
            .or_else(|| super::transactions::without_rules(client, key))
            .or_else(|| for_all(client, key));
        assert!(tried.is_some(), "{key:?} is answered, and not tried here");
    }
    assert_eq!(scene.state(), before);
}

/// A request whose first fields are these texts.
fn naming(texts: &[&str]) -> Vec<u8> {
    let mut message = Vec::new();
    for (field, text) in (1..).zip(texts) {
        prost::encoding::string::encode(field, &(*text).to_owned(), &mut message);
    }
    message
}

/// A request of this method that aims at the scene.
fn message(scene: &Scene, path: &str) -> Bytes {
    let (service, method) = path.rsplit_once('/').unwrap();
    let message = match (service.strip_prefix("/duramen.v1.").unwrap_or_default(), method) {
        ("Log", "Metadata") | ("Queue", "ListNamespaces") => Vec::new(),
        ("Log" | "Keys", _) => naming(&[TOPIC]),
        ("Admin", method) if method.ends_with("Topic") || method.ends_with("Compaction") => {
            naming(&[TOPIC])
        }
        ("Groups", "DescribeGroup") => naming(&[RUNNING]),
        ("Groups", "CommitPositions" | "DeleteGroup") => naming(&[STOPPED]),
        ("Groups", "Join") => {
            let group = RUNNING.into();
            let topics = vec![TOPIC.into()];
            let id = scene.member.member_id.to_string();
            let join = pb::member_request::JoinAs { group, topics, id, ..Default::default() };
            let request = Some(pb::member_request::Request::Member(join));
            pb::MemberRequest { request }.encode_to_vec()
        }
        ("Schemas", _) => naming(&["GET", "/subjects"]),
        ("Queue", "Settle") => {
            let verdict = Some(pb::settled_message::Verdict::Done(true));
            let done = pb::SettledMessage { id: scene.job.clone(), verdict, ..Default::default() };
            pb::SettleRequest { messages: vec![done] }.encode_to_vec()
        }
        ("Queue", method) if method.ends_with("Namespace") || method == "Enqueue" => {
            naming(&[NAMESPACE])
        }
        ("Queue", method) if method.ends_with("Message") => naming(&["", "", &scene.job]),
        ("Queue", _) => naming(&[NAMESPACE, "q"]),
        _ => Vec::new(),
    };
    message.into()
}

#[test]
fn by_grpc_it_achieves_nothing() {
    let scene = Scene::new();
    let before = scene.state();
    let token = [("authorization", format!("Bearer {}", scene.issuer.token("nobody")))];
    let channel = block_on(raw::channel(scene.node.rpc_addr()));
    for path in raw::methods() {
        let answer = block_on(raw::call(channel.clone(), &path, &token, message(&scene, &path)));
        let code = match answer {
            Ok(Some(answer)) if path == "/duramen.v1.Log/Produce" => {
                pb::ProduceResponse::decode(answer).unwrap().error.map(|error| error.code.into())
            }
            Ok(answer) => {
                assert!(!format!("{answer:?}").contains(SECRET), "{path}: {answer:?}");
                None
            }
            Err(status) => Some(status.code()),
        };
        let is_open = OPEN_TO_THE_KNOWN.contains(&&*path) && !path.ends_with("/Settle");
        assert_eq!(code, (!is_open).then_some(tonic::Code::PermissionDenied), "{path}");
    }
    assert_eq!(scene.state(), before);
}

/// The requests to a route: method, path, body, and the status that they get.
fn http_requests(scene: &Scene, route: &str) -> Vec<(&'static str, String, String, u16)> {
    let get = |path: &str, status| ("GET", path.to_owned(), String::new(), status);
    let post = |path: &str, body: &str| ("POST", path.to_owned(), body.to_owned(), 403);
    let queue = format!(r#"{{"namespace":"{NAMESPACE}","topic":"q"}}"#);
    match route {
        "/" => {
            let read = ("GET", route.to_owned(), r#"{"offset":0}"#.to_owned(), 403);
            vec![read, post(route, r#"{"record":{"value":"aGk="}}"#)]
        }
        "/livez" | "/readyz" | "/openapi.json" => vec![get(route, 200)],
        "/metrics" | "/observe/tree" | "/observe/explain" | "/observe/alerts" => {
            vec![get(route, 403)]
        }
        "/observe/{*report}" => vec![get("/observe/settings", 403), get("/observe/crashes", 403)],
        "/v1/services" => {
            let end = ("DELETE", route.to_owned(), r#"{"name":"a"}"#.to_owned(), 403);
            vec![post(route, r#"{"name":"a","address":"127.0.0.1:1","ttl_ms":1000}"#), end]
        }
        "/v1/faults" => {
            vec![get(route, 403), post(route, r#"{"request":"produce","disconnect":true}"#)]
        }
        "/ns" => vec![get(route, 200), post(route, r#"{"name":"new"}"#)],
        "/ns/resize" => vec![post(route, &format!(r#"{{"namespace":"{NAMESPACE}","shards":2}}"#))],
        "/ns/delete" | "/queue/stats" => {
            vec![post(route, &format!(r#"{{"namespace":"{NAMESPACE}"}}"#))]
        }
        "/message/enqueue" => vec![post(route, &queue), post(route, &format!("[{queue}]"))],
        "/message/dequeue" | "/queue/peek" | "/queue/purge" | "/queue/redrive" => {
            vec![post(route, &queue)]
        }
        "/queue/list" => vec![post(route, &queue.replace('}', r#","state":"leased"}"#))],
        "/message/get" | "/message/redrive" | "/message/delete" => {
            vec![post(route, &format!(r#"{{"id":"{}"}}"#, scene.job))]
        }
        "/message/extend" => vec![post(route, &format!(r#"[{{"id":"{}"}}]"#, scene.job))],
        "/message/ack" => vec![post(route, &format!(r#"[{{"id":"{}","ack":true}}]"#, scene.job))],
        "/v1/topics/{topic}/records" => {
            let path = route.replace("{topic}", TOPIC);
            let records = r#"{"records":[{"value":"aGk="}]}"#;
            let by_key = post(&format!("{path}?partition=key"), records);
            vec![get(&path, 403), post(&path, records), by_key]
        }
        "/v1/topics/{topic}/keys/{*key}" => {
            let path = format!("/v1/topics/{TOPIC}/keys/k");
            ["GET", "PUT", "DELETE"].map(|method| (method, path.clone(), String::new(), 403)).into()
        }
        _ => panic!("{route} is served, and not tried here"),
    }
}

#[test]
fn on_the_http_port_it_achieves_nothing() {
    let scene = Scene::new();
    let before = scene.state();
    let token = format!("authorization: Bearer {}\r\n", scene.issuer.token("nobody"));
    let routes =
        [duramen_frontends::http::route_paths(), duramen_admin::http::route_paths()].concat();
    let address = scene.node.http_addr().to_string();
    let ask =
        |method, path: &str, body: &str| binary::http_with(&address, method, path, &token, body);
    for requests in routes.iter().map(|route| http_requests(&scene, route)) {
        for (method, path, body, expected) in &requests {
            let (status, text) = ask(*method, path, body);
            assert_eq!(status, *expected, "{method} {path}: {text}");
            assert!(status != 200 || !text.contains(SECRET), "{method} {path}: {text}");
        }
        let path = &requests[0].1;
        for method in ["GET", "POST", "PUT", "PATCH", "DELETE"] {
            let is_tried = requests.iter().any(|request| request.0 == method);
            let is_refused = || [403, 405].contains(&ask(method, path, "").0);
            assert!(is_tried || is_refused(), "{method} {path} is served, and not tried here");
        }
    }
    assert_eq!(scene.state(), before);
}
