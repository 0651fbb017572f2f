//! The gRPC and HTTP requests that test permissions, each with the permissions that the manual demands for it.
//!
//! A permitted probe must do no harm, so it creates only what exists, and deletes only what does not.

use super::model::Requirement;
use super::{ABSENT, Features, GROUP, NAMESPACE, OTHER_TOPIC, TOPIC, kafka_probes};
use bytes::Bytes;
use duramen_client::wire::pb::duramen::v1 as pb;
use prost::Message;

/// Whether a node permitted a request, or `None` if the response does not tell.
pub type Decision = Option<bool>;
pub type Decoder = Box<dyn Fn(Bytes) -> Decision>;

pub struct Probe {
    pub name: String,
    pub requirement: Requirement,
    pub request: Request,
}

pub enum Request {
    Grpc {
        path: String,
        message: Bytes,
        decode: Decoder,
    },
    Kafka {
        frame: Bytes,
        decode: Decoder,
    },
    Http {
        line: String,
        body: String,
    },
    /// Writes a record on a stream that stays open.
    ProduceStream,
    /// Waits for a new record or job on a stream that stays open.
    Subscription(SubscriptionKind),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SubscriptionKind {
    Records,
    Jobs,
}

/// Returns the probes of a subject. The first [`DATA_PROBES`] write or read records.
pub fn all(subject: &str, features: Features) -> Vec<Probe> {
    let mut probes = vec![
        produce(TOPIC),
        stream(
            "an open produce stream",
            Requirement::topic("produce", TOPIC),
            Request::ProduceStream,
        ),
        stream(
            "an open fetch stream",
            Requirement::topic("consume", TOPIC),
            Request::Subscription(SubscriptionKind::Records),
        ),
        kafka_probes::produce(TOPIC),
        kafka_probes::fetch(TOPIC),
        produce(OTHER_TOPIC),
        kafka_probes::produce(OTHER_TOPIC),
        kafka_probes::fetch(OTHER_TOPIC),
    ];
    let topic = features.topic;
    probes.extend(records_and_keys(topic));
    if features.administration {
        probes.extend(topic_administration(topic));
        probes.extend(cluster_administration());
        probes.extend(kafka_probes::administration(topic));
    }
    if features.groups {
        probes.extend(groups(topic));
        probes.extend(kafka_probes::groups(topic, subject));
        probes.extend(kafka_probes::group_administration(topic));
    }
    if features.transactions {
        probes.extend(kafka_probes::transactions(topic, subject));
    }
    if features.queue {
        probes.extend(queue());
    }
    probes
}

pub const DATA_PROBES: usize = 8;

fn stream(name: &str, requirement: Requirement, request: Request) -> Probe {
    Probe { name: name.into(), requirement, request }
}

fn grpc(method: &str, requirement: Requirement, message: impl Message) -> Probe {
    grpc_with(method, requirement, message, Box::new(|_| Some(true)))
}

fn grpc_with(
    method: &str,
    requirement: Requirement,
    message: impl Message,
    decode: Decoder,
) -> Probe {
    let path = format!("/duramen.v1.{method}");
    let request = Request::Grpc { path, message: message.encode_to_vec().into(), decode };
    Probe { name: method.into(), requirement, request }
}

fn http(line: &str, requirement: Requirement, body: &str) -> Probe {
    Probe {
        name: line.into(),
        requirement,
        request: Request::Http { line: line.into(), body: body.into() },
    }
}

fn record(value: &str) -> pb::Record {
    pb::Record {
        key: Some("key".into()),
        value: Some(value.to_owned().into()),
        ..Default::default()
    }
}

pub fn produce_request(topic: &str, value: &str) -> pb::ProduceRequest {
    pb::ProduceRequest { topic: topic.into(), records: vec![record(value)], ..Default::default() }
}

pub fn enqueue_request(queue: &str, payload: &str) -> pb::EnqueueRequest {
    let job = pb::QueueMessage {
        queue: queue.into(),
        payload: payload.to_owned().into(),
        ..Default::default()
    };
    pb::EnqueueRequest { namespace: NAMESPACE.into(), messages: vec![job] }
}

pub fn decision_of(code: tonic::Code) -> Decision {
    use tonic::Code::{AlreadyExists, NotFound, PermissionDenied, Unauthenticated};
    match code {
        PermissionDenied | Unauthenticated => Some(false),
        AlreadyExists | NotFound => Some(true),
        _ => None,
    }
}

pub fn decode_produce(response: Bytes) -> Decision {
    let error = pb::ProduceResponse::decode(response).unwrap().error;
    error.map_or(Some(true), |error| decision_of(error.code.into()))
}

pub fn produce(topic: &'static str) -> Probe {
    let requirement = Requirement::topic("produce", topic);
    grpc_with(
        "Log/ProduceOnce",
        requirement,
        produce_request(topic, "probe"),
        Box::new(decode_produce),
    )
}

fn records_and_keys(topic: &'static str) -> Vec<Probe> {
    let needs = |action| Requirement::topic(action, topic);
    let position = Some(pb::fetch_request::Position::BeforeEnd(1));
    let fetch =
        pb::FetchRequest { topic: topic.into(), position, holes: true, ..Default::default() };
    let get =
        pb::GetKeysRequest { topic: topic.into(), keys: vec!["key".into()], ..Default::default() };
    let put = pb::PutKeyRequest {
        topic: topic.into(),
        record: Some(record("probe")),
        ..Default::default()
    };
    let conditional_put = pb::PutKeyRequest {
        topic: OTHER_TOPIC.into(),
        condition: Some(pb::put_key_request::Condition::IfAbsent(true)),
        ..put.clone()
    };
    let reads_and_writes =
        Requirement::topic("produce", OTHER_TOPIC).and(Requirement::topic("consume", OTHER_TOPIC));
    // Only nodes may act for somebody else, so the name must not add to the client's permissions.
    let as_root =
        pb::ProduceRequest { on_behalf_of: "root".into(), ..produce_request(topic, "probe") };
    let own_at_most = needs("produce").or_more();
    let is_in_metadata = move |response: Bytes| {
        let metadata = pb::MetadataResponse::decode(response).unwrap();
        let is_listed = metadata.topics.iter().any(|listed| listed.name == topic);
        (is_listed || !metadata.incomplete).then_some(is_listed)
    };
    let records = r#"{"records":[{"key":"key","value":"probe"}]}"#;
    vec![
        grpc("Log/FetchOnce", needs("consume"), fetch),
        grpc("Log/Describe", needs("describe"), pb::DescribeRequest { topic: topic.into() }),
        grpc("Keys/GetKeys", needs("consume"), get),
        grpc("Keys/PutKey", needs("produce"), put),
        grpc("Keys/PutKey", reads_and_writes, conditional_put),
        grpc_with("Log/ProduceOnce", own_at_most, as_root, Box::new(decode_produce)),
        grpc_with("Log/Metadata", Requirement::visible(topic), (), Box::new(is_in_metadata)),
        kafka_probes::metadata(topic),
        kafka_probes::list_offsets(topic),
        kafka_probes::describe_producers(topic),
        http(&format!("POST /v1/topics/{topic}/records"), needs("produce"), records),
        http(&format!("GET /v1/topics/{topic}/records"), needs("consume"), ""),
        http(&format!("GET /v1/topics/{topic}/keys/key"), needs("consume"), ""),
        http(&format!("DELETE /v1/topics/{topic}/keys/other"), needs("produce"), ""),
    ]
}

fn topic_administration(topic: &'static str) -> Vec<Probe> {
    let needs = |action| Requirement::topic(action, topic);
    let create = pb::CreateTopicRequest { name: topic.into(), ..Default::default() };
    let alter = crate::settings_changes::request(topic, ("segment.jitter.ms", "5"));
    let is_listed = move |response: Bytes| {
        let topics = pb::ListTopicsResponse::decode(response).unwrap().topics;
        Some(topics.iter().any(|listed| listed.name == topic))
    };
    let or_admin = |requirement: Requirement| requirement.or(Requirement::cluster("admin"));
    vec![
        grpc("Admin/CreateTopic", needs("create"), create),
        grpc("Admin/AlterTopic", needs(super::model::ALTER_CONFIGS), alter),
        grpc(
            "Admin/DeleteTopic",
            Requirement::topic("delete", ABSENT),
            pb::DeleteTopicRequest { name: ABSENT.into() },
        ),
        grpc(
            "Admin/CompactTopic",
            Requirement::topic("alter", ABSENT),
            pb::CompactTopicRequest { name: ABSENT.into() },
        ),
        grpc(
            "Admin/DescribeTopic",
            needs("describe"),
            pb::DescribeTopicRequest { name: topic.into() },
        ),
        grpc_with("Admin/ListTopics", needs("describe"), (), Box::new(is_listed)),
        http(
            &format!("GET /subjects/{topic}-value/versions"),
            or_admin(Requirement::visible(topic)),
            "",
        ),
        http(&format!("DELETE /subjects/{topic}-value"), or_admin(needs("delete")), ""),
    ]
}

fn cluster_administration() -> Vec<Probe> {
    let needs = Requirement::cluster;
    let change =
        Some(pb::change_access_request::Change::Remove(format!("p, nobody, {ABSENT}, consume")));
    let abort = pb::AbortTransactionRequest { id: ABSENT.into(), ..Default::default() };
    let transfer = pb::TransferLeaderRequest { topic: ABSENT.into(), ..Default::default() };
    vec![
        grpc("Admin/ListQuotas", needs("describe"), ()),
        grpc("Admin/GetAccess", needs("admin"), ()),
        grpc("Admin/ListUsers", needs("admin"), ()),
        grpc("Admin/ChangeAccess", needs("admin"), pb::ChangeAccessRequest { change, force: true }),
        grpc("Admin/DeleteUser", needs("admin"), pb::DeleteUserRequest { name: ABSENT.into() }),
        grpc("Admin/TransferLeader", needs("admin"), transfer),
        grpc("Transactions/AbortTransaction", needs("admin"), abort),
        grpc("Observe/Alerts", needs("observe"), ()),
        grpc("Log/Describe", needs("observe"), pb::DescribeRequest { topic: "_audit".into() }),
        Probe { requirement: Requirement::Impossible, ..produce("_audit") },
    ]
}

fn groups(topic: &'static str) -> Vec<Probe> {
    let reads = || Requirement::topic("consume", topic);
    let offset = pb::PartitionPosition { topic: topic.into(), partition: 0, offset: Some(0) };
    let commit = pb::CommitPositionsRequest {
        group: GROUP.into(),
        positions: vec![offset],
        ..Default::default()
    };
    let shows_offset = move |response: Bytes| {
        let group = pb::GroupDescription::decode(response).unwrap();
        Some(group.partitions.iter().chain(&group.other_partitions).any(|it| it.topic == topic))
    };
    vec![
        grpc("Groups/CommitPositions", Requirement::group("consume", GROUP).and(reads()), commit),
        grpc(
            "Groups/DeleteGroup",
            Requirement::group("delete", ABSENT).and(reads().or_less()),
            pb::DeleteGroupRequest { group: ABSENT.into() },
        ),
        grpc_with(
            "Groups/DescribeGroup",
            Requirement::group("describe", GROUP).and(reads()),
            pb::DescribeGroupRequest { group: GROUP.into() },
            Box::new(shows_offset),
        ),
    ]
}

fn queue() -> Vec<Probe> {
    const QUEUE: &str = "probes";
    let needs = |action| Requirement::topic(action, NAMESPACE);
    let dequeue = pb::DequeueRequest {
        namespace: NAMESPACE.into(),
        queue: QUEUE.into(),
        limit: 1,
        ..Default::default()
    };
    let peek = pb::PeekQueueRequest { namespace: NAMESPACE.into(), queue: QUEUE.into(), limit: 1 };
    let redrive =
        pb::SweepQueueRequest { namespace: NAMESPACE.into(), queue: format!("{QUEUE}.dead") };
    let purge = pb::SweepQueueRequest { namespace: NAMESPACE.into(), queue: QUEUE.into() };
    vec![
        grpc("Queue/Enqueue", needs("produce"), enqueue_request(QUEUE, "probe")),
        grpc("Queue/Dequeue", needs("consume"), dequeue),
        grpc("Queue/PeekQueue", needs("consume"), peek),
        grpc("Queue/RedriveQueue", needs("consume"), redrive),
        grpc("Queue/PurgeQueue", needs("consume"), purge),
        grpc(
            "Queue/CreateNamespace",
            needs("create"),
            pb::CreateNamespaceRequest { name: NAMESPACE.into(), shards: 1 },
        ),
        grpc(
            "Queue/ResizeNamespace",
            needs("alter"),
            pb::ResizeNamespaceRequest { name: NAMESPACE.into(), shards: 1 },
        ),
        grpc(
            "Queue/DeleteNamespace",
            Requirement::topic("delete", ABSENT),
            pb::DeleteNamespaceRequest { name: ABSENT.into() },
        ),
        http("POST /queue/stats", needs("consume"), &format!(r#"{{"namespace":"{NAMESPACE}"}}"#)),
        stream(
            "an open dequeue stream",
            needs("consume"),
            Request::Subscription(SubscriptionKind::Jobs),
        ),
    ]
}

/// Returns the probes that name only a job, and not its namespace.
pub fn by_job_id(job_id: &str, topic: &'static str) -> Vec<Probe> {
    let settle = |requirement, produce| {
        let verdict = Some(pb::settled_message::Verdict::Done(true));
        let job = pb::SettledMessage { id: job_id.into(), verdict, produce, ..Default::default() };
        grpc("Queue/Settle", requirement, pb::SettleRequest { messages: vec![job] })
    };
    let works = Requirement::topic("consume", NAMESPACE);
    let result = pb::ProducedResult {
        topic: topic.into(),
        partition: Some(0),
        key: Some("key".into()),
        value: Some("result".into()),
    };
    let job = pb::MessageRequest { id: job_id.into(), ..Default::default() };
    vec![
        grpc("Queue/GetMessage", works.clone(), job.clone()),
        grpc("Queue/DeleteMessage", works.clone(), job),
        settle(works.clone(), None),
        settle(works.and(Requirement::topic("produce", topic)), Some(result)),
    ]
}
