// Quotas of users: set at any node, in force on every port of all nodes, for one user and one direction.

use super::cluster::{enforce_everywhere, log, start_with};
use super::kafka::signed_in;
use super::{FOLLOW, Issuer, batch, code};
use crate::frontends::kafka::{Client as Kafka, fetch, fetched};
use crate::frontends::kafka_groups::topic;
use crate::harness::binary;
use duramen::testing::{Cluster, PATIENCE, TestNode, block_on, until, until_ok};
use duramen_client::FetchOptions;
use duramen_client::wire::pb::duramen::v1 as pb;
use kafka_protocol::error::ResponseError as KafkaCode;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, DescribeClientQuotasRequest, DescribeConfigsRequest,
    IncrementalAlterConfigsRequest, ProduceRequest,
};
use tonic::Code;

const POLICY: &str = "p, ada, log, produce\np, ada, log, consume\np, bob, log, produce\n\
    p, bob, log, consume\np, olga, *, describe";
const WRITE: &str = "producer_byte_rate";
const READ: &str = "consumer_byte_rate";

/// Takes far longer than a test at one byte per second.
fn large() -> String {
    "x".repeat(10_000)
}

fn three_nodes(issuer: &Issuer) -> Cluster {
    let cluster = start_with(issuer, 3, |_| {});
    cluster.until_healthy();
    cluster.until_settled();
    enforce_everywhere(issuer, &cluster, POLICY);
    cluster
}

/// The number of a node that leads neither the controller nor `log`.
fn follower(cluster: &Cluster) -> usize {
    let leader = cluster.leader_of("log", 0);
    let follows = |node: &TestNode| {
        let control = &node.cluster().control;
        control.leader() != control.node()
    };
    cluster.nodes().find(|(number, node)| *number != leader && follows(node)).unwrap().0
}

fn rates(user: &str, write: Option<u64>, read: Option<u64>) -> pb::SetQuotaRequest {
    pb::SetQuotaRequest {
        user: user.into(),
        is_default: user.is_empty(),
        write_bytes_per_second: write,
        read_bytes_per_second: read,
        ..Default::default()
    }
}

fn http(issuer: &Issuer, node: &TestNode, user: &str, request: &str, body: &str) -> (u16, String) {
    let (method, path) = request.split_once(' ').unwrap();
    let header = format!("authorization: Bearer {}\r\n", issuer.token(user));
    binary::http_with(&node.http_addr().to_string(), method, path, &header, body)
}

/// The status of an append over HTTP.
fn writes(issuer: &Issuer, node: &TestNode, user: &str) -> u16 {
    let body = format!(r#"{{"records": [{{"value": "{}"}}]}}"#, large());
    http(issuer, node, user, "POST /v1/topics/log/records", &body).0
}

fn reads(issuer: &Issuer, node: &TestNode, user: &str) -> u16 {
    http(issuer, node, user, "GET /v1/topics/log/records", "").0
}

#[test]
fn a_quota_set_at_a_follower_limits_one_direction_of_one_user_at_every_node() {
    let issuer = Issuer::new();
    let mut cluster = three_nodes(&issuer);
    let number = follower(&cluster);
    let node = cluster.node(number);
    let mut admin = issuer.admin(node.rpc_addr());
    let mut ada = issuer.client(node.rpc_addr(), "ada");
    let mut olga = issuer.client(node.rpc_addr(), "olga").admin();
    let denied = block_on(olga.set_quota(rates("ada", Some(1), None)));
    assert_eq!(code(&denied), Some(Code::PermissionDenied));
    let set = block_on(admin.set_quota(rates("ada", Some(1), None))).unwrap();
    assert_eq!(block_on(olga.list_quotas(pb::ListQuotasRequest {})).unwrap().quotas, [set]);

    assert_eq!([0; 2].map(|_| writes(&issuer, node, "ada")), [200, 429], "in force at once");
    let over = block_on(ada.produce_once(&log(), batch("x")));
    assert_eq!(code(&over), Some(Code::ResourceExhausted));
    assert_eq!([0; 3].map(|_| writes(&issuer, node, "bob")), [200; 3]);
    assert_eq!([0; 3].map(|_| reads(&issuer, node, "ada")), [200; 3]);
    let metrics = http(&issuer, node, "root", "GET /metrics", "").1;
    let series = r#"duramen_quota_throttled_total{client="ada",quota="write_bytes"} 2"#;
    assert!(metrics.contains(series) && !metrics.contains(r#"client="bob""#), "{metrics}");
    let explained = || http(&issuer, node, "root", "GET /observe/explain", "").1;
    assert!(explained().contains("the user ada is throttled"), "{}", explained());
    let audit = || std::fs::read_to_string(node.data_dir().join("audit/current.jsonl"));
    until("it is audited", || audit().is_ok_and(|log| log.contains("write 1 bytes per second")));

    let delete = pb::DeleteQuotaRequest { user: "ada".into(), ..Default::default() };
    block_on(admin.delete_quota(delete.clone())).unwrap();
    assert_eq!([0; 2].map(|_| writes(&issuer, node, "ada")), [200; 2]);
    assert!(!explained().contains("throttled"));
    assert_eq!(code(&block_on(admin.delete_quota(delete))), Some(Code::NotFound));
    let nameless = pb::SetQuotaRequest { is_default: false, ..rates("", Some(1), None) };
    assert_eq!(code(&block_on(admin.set_quota(nameless))), Some(Code::InvalidArgument));

    // The default counts for each client by itself, and not for what nodes forward.
    block_on(admin.set_quota(rates("", Some(1), None))).unwrap();
    block_on(admin.set_quota(rates("bob", Some(1 << 40), None))).unwrap();
    cluster.stop_node(number);
    cluster.restart(number);
    for (_, node) in cluster.nodes() {
        until("the default is in force", || writes(&issuer, node, "ada") == 429);
        for _ in 0..3 {
            until("bob has a rate of its own", || writes(&issuer, node, "bob") == 200);
        }
    }
}

#[test]
fn a_stream_that_waits_for_its_quota_goes_on_when_that_is_removed() {
    let issuer = Issuer::new();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer.enforce(node.rpc_addr(), POLICY);
    let mut admin = issuer.admin(node.rpc_addr());
    let mut ada = issuer.client(node.rpc_addr(), "ada");
    until_ok("it is stored", || block_on(admin.set_quota(rates("ada", None, Some(1)))));
    assert_eq!([0; 2].map(|_| writes(&issuer, &node, "ada")), [200; 2]);
    let one_by_one = FetchOptions { chunk_bytes_max: 1, ..FOLLOW };
    let mut stream = block_on(ada.fetch(&log(), one_by_one)).unwrap();
    block_on(stream.next()).unwrap();
    until("the stream waits", || {
        http(&issuer, &node, "root", "GET /observe/explain", "").1.contains("for reading")
    });
    assert_eq!(reads(&issuer, &node, "ada"), 429);
    block_on(admin.set_quota(rates("ada", None, Some(0)))).unwrap();
    let next = block_on(async { tokio::time::timeout(PATIENCE, stream.next()).await });
    assert!(matches!(next, Ok(Ok(Some(_)))));
}

/// Sets rates, or removes those that are negative.
fn entry(kind: &'static str, name: Option<&'static str>, ops: &[(&'static str, f64)]) -> EntryData {
    let entity = EntityData::default().with_entity_type(kind.into());
    let ops = ops.iter().map(|&(key, value)| {
        OpData::default().with_key(key.into()).with_value(value).with_remove(value < 0.0)
    });
    let entity = entity.with_entity_name(name.map(Into::into));
    EntryData::default().with_entity(vec![entity]).with_ops(ops.collect())
}

fn alter(client: &mut Kafka, entries: Vec<EntryData>, is_trial: bool) -> Vec<Option<KafkaCode>> {
    let request = AlterClientQuotasRequest::default().with_validate_only(is_trial);
    let results = block_on(client.ask(1, &request.with_entries(entries))).entries;
    results.iter().map(|one| KafkaCode::try_from_code(one.error_code)).collect()
}

/// The users that match, each with its rates.
fn described(client: &mut Kafka, kind: i8, name: Option<&'static str>) -> Vec<String> {
    let part = ComponentData::default().with_entity_type("user".into()).with_match_type(kind);
    let request = DescribeClientQuotasRequest::default()
        .with_components(vec![part.with_match(name.map(Into::into))]);
    let lines = block_on(client.ask(1, &request)).entries.unwrap().into_iter().map(|one| {
        let rates = one.values.iter().map(|rate| format!(" {}={}", rate.key, rate.value));
        let user = one.entity[0].entity_name.as_deref().unwrap_or("<default>");
        format!("{user}{}", rates.collect::<String>())
    });
    lines.collect()
}

#[test]
fn kafkas_requests_change_and_describe_the_same_quotas() {
    let issuer = Issuer::new();
    let cluster = three_nodes(&issuer);
    let node = cluster.node(follower(&cluster));
    let root = &mut signed_in(&issuer, node, "root");
    let changes = vec![
        entry("user", Some("ada"), &[(WRITE, 1000.0), (READ, 2000.0)]),
        entry("user", None, &[(READ, 3000.0), (WRITE, -1.0)]),
        entry("client-id", Some("app"), &[(WRITE, 1.0)]),
        entry("ip", None, &[("connection_creation_rate", 1.0)]),
        entry("user", Some("bob"), &[(WRITE, 1.0), ("request_percentage", 1.0)]),
        entry("user", Some("eve"), &[(WRITE, 1.5)]),
        entry("user", Some("eve"), &[(WRITE, f64::NAN)]),
        entry("user", Some(""), &[(WRITE, 1.0)]),
        entry("user", Some("ada"), &[(WRITE, 1.0)]),
    ];
    let unsupported = Some(KafkaCode::PolicyViolation);
    let wrong = Some(KafkaCode::InvalidRequest);
    let codes = [&[None; 3][..], &[unsupported; 2], &[wrong; 4]].concat();
    assert_eq!(alter(root, changes.clone(), true), codes);
    assert!(described(root, 2, None).is_empty(), "a trial changes nothing");
    assert_eq!(alter(root, changes, false), codes);
    let default = format!("<default> {READ}=3000");
    let ada = format!("ada {WRITE}=1000 {READ}=2000");
    assert_eq!(described(root, 2, None), [default.as_str(), &ada]);
    assert_eq!(described(root, 1, None), [default]);
    assert_eq!(described(root, 0, Some("ada")), [ada]);
    assert!(described(root, 0, Some("bob")).is_empty());
    assert_eq!(alter(root, vec![entry("user", Some("ada"), &[(READ, -1.0)])], false), [None]);
    let listed = block_on(issuer.admin(node.rpc_addr()).list_quotas(pb::ListQuotasRequest {}));
    let [_, ada, app] = &listed.unwrap().quotas[..] else { panic!("three quotas") };
    assert_eq!((&*app.client_id, app.write_bytes_per_second), ("app", Some(1)));
    assert_eq!((ada.write_bytes_per_second, ada.read_bytes_per_second), (Some(1000), None));

    let mut both = entry("user", Some("ada"), &[(READ, 7.0)]);
    both.entity
        .push(EntityData::default().with_entity_type("client-id".into()).with_entity_name(None));
    assert_eq!(alter(root, vec![both], false), [None]);
    assert_eq!(
        described(root, 0, Some("ada")),
        [format!("ada {WRITE}=1000"), format!("ada {READ}=7")]
    );
    let any_id = ComponentData::default()
        .with_entity_type("client-id".into())
        .with_match_type(2)
        .with_match(None);
    let filter = DescribeClientQuotasRequest::default().with_components(vec![any_id]);
    let found = [false, true].map(|is_strict| {
        block_on(root.ask(1, &filter.clone().with_strict(is_strict))).entries.unwrap().len()
    });
    assert_eq!(found, [2, 1]);
}

#[test]
fn produce_waits_for_a_quota_longer_than_its_deadline() {
    let node = TestNode::start();
    crate::schemas::printed(&node, "quota set --default --write-bytes 6KiB", "");
    // Each line is a batch that takes 1.6 s of the quota, and all five are sent at once.
    let lines = format!("{}\n", large()).repeat(5);
    let address = node.rpc_addr().to_string();
    let command = ["produce", "log", "--batch", "1", "--deadline", "5s", "--addr", &address];
    let output = binary::run(&command, lines.as_bytes());
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && errors.contains("over its quota"), "{errors}");
}

#[test]
fn kafkas_clients_are_slowed_down_and_not_failed() {
    let issuer = Issuer::new();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer.enforce(node.rpc_addr(), POLICY);
    let mut admin = issuer.admin(node.rpc_addr());
    until_ok("it is stored", || block_on(admin.set_quota(rates("ada", Some(1), None))));
    block_on(admin.set_quota(rates("bob", None, Some(1)))).unwrap();
    let part = PartitionProduceData::default().with_records(Some(batch(&large())));
    let of = TopicProduceData::default().with_name(topic("log")).with_partition_data(vec![part]);
    let produce = ProduceRequest::default().with_acks(-1).with_timeout_ms(20_000);
    let produce = produce.with_topic_data(vec![of]);
    for (user, is_slowed) in [("ada", true), ("bob", false)] {
        let answer = block_on(signed_in(&issuer, &node, user).ask(9, &produce));
        let code = answer.responses[0].partition_responses[0].error_code;
        assert_eq!((code, answer.throttle_time_ms > 0), (0, is_slowed), "{user}");
    }
    // A slowed reader gets one batch, however much it asks for.
    for (user, is_slowed, batches) in [("bob", true, 1), ("ada", false, 2)] {
        let answer = block_on(signed_in(&issuer, &node, user).ask(12, &fetch(0, 0)));
        let (code, _, bytes) = fetched(&answer);
        assert_eq!((code, bytes / large().len()), (0, batches), "{user}");
        assert_eq!(answer.throttle_time_ms > 0, is_slowed, "{user}");
    }
}

const THROTTLES: [&str; 2] =
    ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
const BROKER: i8 = 4;

/// Sets or deletes the brokers' default throttles, and returns the error code.
fn throttle(client: &mut Kafka, values: [Option<&'static str>; 2], is_trial: bool) -> i16 {
    // Kafka's reassignment tool deletes this throttle too.
    let of_log_dirs = [("replica.alter.log.dirs.io.max.bytes.per.second", None)];
    let configs = THROTTLES.into_iter().zip(values).chain(of_log_dirs).map(|(name, value)| {
        AlterableConfig::default()
            .with_name(name.into())
            .with_config_operation(i8::from(value.is_none()))
            .with_value(value.map(Into::into))
    });
    let resource =
        AlterConfigsResource::default().with_resource_type(BROKER).with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(is_trial);
    block_on(client.ask(1, &request)).responses[0].error_code
}

fn throttles(client: &mut Kafka) -> Vec<String> {
    let keys = THROTTLES.into_iter().map(Into::into).collect();
    let resource = DescribeConfigsResource::default()
        .with_resource_type(BROKER)
        .with_configuration_keys(Some(keys));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let configs = block_on(client.ask(4, &request)).results.remove(0).configs;
    configs.into_iter().map(|config| config.value.unwrap().to_string()).collect()
}

#[test]
fn kafkas_replication_throttles_are_the_quota_for_copies() {
    let issuer = Issuer::new();
    let cluster = three_nodes(&issuer);
    let node = cluster.node(follower(&cluster));
    let root = &mut signed_in(&issuer, node, "root");
    let olga = &mut signed_in(&issuer, node, "olga");
    let rates = [Some("9000000"), Some("7000000")];
    assert_eq!(throttle(olga, rates, false), KafkaCode::ClusterAuthorizationFailed.code());
    assert_eq!(throttle(root, [Some("0"), None], false), KafkaCode::InvalidConfig.code());
    assert_eq!(throttle(root, rates, true), 0);
    assert!(throttles(root).is_empty());

    assert_eq!(throttle(root, rates, false), 0);
    assert_eq!(throttles(root), ["7000000"; 2]);
    let listed = block_on(issuer.admin(node.rpc_addr()).list_quotas(pb::ListQuotasRequest {}));
    assert_eq!(listed.unwrap().copy_bytes_per_second, Some(7_000_000));
    let audit = || std::fs::read_to_string(node.data_dir().join("audit/current.jsonl"));
    until("it is audited", || audit().is_ok_and(|log| log.contains("quota for copies: 7000000")));

    assert_eq!(throttle(root, [None; 2], false), 0);
    assert!(throttles(root).is_empty());
}
