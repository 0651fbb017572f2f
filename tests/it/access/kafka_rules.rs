// Rules that Kafka's requests create, describe and delete, and what they do on all ports.

use super::kafka::signed_in;
use super::{Issuer, code};
use crate::frontends::kafka::{Client, range, versions};
use crate::frontends::kafka_fetch::Consumer;
use crate::frontends::kafka_groups::{self as kafka, topic};
use duramen::testing::{TestNode, block_on, until};
use duramen_client::wire::pb::duramen::v1 as pb;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::*;
use pb::change_access_request::Change;
use std::collections::BTreeSet;

const ANY: i8 = 1;
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const CLUSTER: i8 = 4;
const TRANSACTION: i8 = 5;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const READ: i8 = 3;
const WRITE: i8 = 4;
const CREATE: i8 = 5;
const DESCRIBE: i8 = 8;
const IDEMPOTENT_WRITE: i8 = 12;
const DENY: i8 = 2;
const ALLOW: i8 = 3;

fn allow(user: &str, operation: i8, resource: i8, name: &'static str) -> AclCreation {
    AclCreation::default()
        .with_principal(format!("User:{user}").into())
        .with_host("*".into())
        .with_operation(operation)
        .with_permission_type(ALLOW)
        .with_resource_type(resource)
        .with_resource_name(name.into())
        .with_resource_pattern_type(LITERAL)
}

fn create(client: &mut Client, version: i16, rules: &[AclCreation]) -> Vec<i16> {
    let request = CreateAclsRequest::default().with_creations(rules.to_vec());
    block_on(client.ask(version, &request)).results.iter().map(|one| one.error_code).collect()
}

/// All rules for a type of resource.
pub fn all_of(resource: i8) -> DescribeAclsRequest {
    DescribeAclsRequest::default()
        .with_resource_type_filter(resource)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY)
}

/// Reads back as the Terraform provider for Kafka does: one request for each type of resource, and all seven fields.
fn read_back(client: &mut Client, version: i16) -> Vec<AclCreation> {
    let mut found = Vec::new();
    for resource in [TOPIC, GROUP, CLUSTER, TRANSACTION] {
        let answer = block_on(client.ask(version, &all_of(resource)));
        assert_eq!(answer.error_code, 0);
        for of in answer.resources {
            found.extend(of.acls.into_iter().map(|entry| {
                AclCreation::default()
                    .with_principal(entry.principal)
                    .with_host(entry.host)
                    .with_operation(entry.operation)
                    .with_permission_type(entry.permission_type)
                    .with_resource_type(of.resource_type)
                    .with_resource_name(of.resource_name.clone())
                    .with_resource_pattern_type(of.pattern_type)
            }));
        }
    }
    found
}

fn destroy(client: &mut Client, version: i16, rule: &AclCreation) -> usize {
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(rule.resource_type)
        .with_resource_name_filter(Some(rule.resource_name.clone()))
        .with_pattern_type_filter(rule.resource_pattern_type)
        .with_principal_filter(Some(rule.principal.clone()))
        .with_host_filter(Some(rule.host.clone()))
        .with_operation(rule.operation)
        .with_permission_type(rule.permission_type);
    let answer =
        block_on(client.ask(version, &DeleteAclsRequest::default().with_filters(vec![filter])));
    assert_eq!(answer.filter_results[0].error_code, 0);
    answer.filter_results[0].matching_acls.len()
}

/// The provider compares a topic's partitions, the replicas of each, and the settings whose source is no default.
fn apply_and_plan_topic(client: &mut Client) {
    const DEFAULT_SOURCES: [i8; 2] = [4, 5];
    let settings = [("cleanup.policy", "compact"), ("retention.ms", "-1"), ("segment.ms", "20000")];
    let configs = settings.map(|(name, value)| {
        CreatableTopicConfig::default().with_name(name.into()).with_value(Some(value.into()))
    });
    let new = CreatableTopic::default().with_name(topic("orders")).with_configs(configs.into());
    let new = vec![new.with_num_partitions(2).with_replication_factor(1)];
    let created = block_on(client.ask(2, &CreateTopicsRequest::default().with_topics(new)));
    assert_eq!(created.topics[0].error_code, 0);
    let partitions =
        block_on(client.ask(7, &kafka::metadata("orders"))).topics.remove(0).partitions;
    assert_eq!(partitions.iter().map(|one| one.replica_nodes.len()).collect::<Vec<_>>(), [1, 1]);
    let of = DescribeConfigsResource::default().with_configuration_keys(None);
    let of = vec![of.with_resource_type(TOPIC).with_resource_name("orders".into())];
    let answer = block_on(client.ask(1, &DescribeConfigsRequest::default().with_resources(of)));
    let own = answer.results[0].configs.iter();
    let own = own.filter(|config| !DEFAULT_SOURCES.contains(&config.config_source));
    let own: BTreeSet<_> = own.map(|one| (&*one.name, one.value.as_deref().unwrap())).collect();
    assert_eq!(own, settings.into());
}

#[test]
fn topics_and_rules_that_were_applied_leave_nothing_to_plan() {
    let node = TestNode::start();
    node.until_settled();
    let client = &mut block_on(Client::connect(node.kafka_addr()));
    apply_and_plan_topic(client);
    let wanted = [
        allow("ada", WRITE, TOPIC, "orders"),
        allow("ada", DESCRIBE, TOPIC, "orders"),
        allow("ada", CREATE, TOPIC, "orders").with_resource_pattern_type(PREFIXED),
        allow("*", READ, TOPIC, "*").with_permission_type(DENY),
        allow("bob", READ, GROUP, "shop: eu").with_resource_pattern_type(PREFIXED),
        allow("ada", WRITE, TRANSACTION, "*"),
        allow("ada", IDEMPOTENT_WRITE, CLUSTER, "kafka-cluster"),
    ];
    let unenforceable = [
        allow("ada", READ, TOPIC, "orders").with_host("10.0.0.1".into()),
        allow("ada", READ, TOPIC, "orders").with_principal("Group:staff".into()),
        allow("CN=ada", READ, TOPIC, "orders"),
        allow("ada\np, eve, *, *", READ, TOPIC, "orders"),
    ];
    for version in range(&block_on(versions(client)), ApiKey::CreateAcls) {
        assert_eq!(read_back(client, version), [], "an answer, although access control is off");
        let codes = create(client, version, &[&wanted[..], &unenforceable].concat());
        assert_eq!(codes, [&[0; 7][..], &[Code::InvalidRequest.code(); 4]].concat());
        assert_eq!(create(client, version, &wanted[..1]), [0], "a second time changes nothing");
        let found = read_back(client, version);
        assert!(found.len() == wanted.len() && wanted.iter().all(|rule| found.contains(rule)));
        assert!(wanted.iter().all(|rule| destroy(client, version, rule) == 1));
        assert_eq!(destroy(client, version, &wanted[0]), 0);
    }
}

#[test]
fn a_group_admits_only_the_clients_that_an_acl_names_on_all_ports() {
    let issuer = Issuer::new();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer.enforce(node.rpc_addr(), "p, bob, log, consume\np, bob, group:own, Read");
    let [mut root, mut ada, mut bob] =
        ["root", "ada", "bob"].map(|subject| signed_in(&issuer, &node, subject));
    let rules = [
        allow("ada", READ, TOPIC, "log"),
        allow("ada", DESCRIBE, TOPIC, "log"),
        allow("ada", READ, GROUP, "shop"),
    ];
    assert_eq!(create(&mut root, 3, &rules), [0; 3]);
    until("ada has a position", || kafka::commit(&mut ada, "shop", None, ("log", 0)) == 0);
    until("bob has one too", || kafka::commit(&mut bob, "own", None, ("log", 0)) == 0);

    let denied = Code::GroupAuthorizationFailed.code();
    assert_eq!(kafka::commit(&mut bob, "shop", None, ("log", 0)), denied);
    assert_eq!(kafka::commit(&mut bob, "without-an-acl", None, ("log", 0)), denied);
    assert_eq!(block_on(bob.ask(3, &kafka::join("shop", "log"))).error_code, denied);
    assert_eq!(kafka::delete_position(&mut ada, "shop", "log"), denied, "that needs Delete");
    until("bob sees only his group", || {
        let listed = block_on(bob.ask(4, &ListGroupsRequest::default())).groups;
        listed.iter().map(|one| &**one.group_id).eq(["own"])
    });
    let by_grpc = issuer.client(node.rpc_addr(), "bob");
    let described = block_on(by_grpc.groups().describe("shop"));
    assert_eq!(code(&described), Some(tonic::Code::PermissionDenied));
    assert_eq!(block_on(by_grpc.groups().list()).unwrap().len(), 1);
    let subject = "bob".into();
    let action = "consume".into();
    let object = "group:shop".into();
    let case = pb::TestAccessRequest { subject, action, object };
    let tested = block_on(issuer.admin(node.rpc_addr()).test_access(case)).unwrap();
    let line = "p, ada, group:shop, Read, allow";
    assert_eq!((tested.permitted, tested.passes, tested.rules), (false, false, vec![]));

    issuer.change(node.rpc_addr(), Change::Remove(line.into()));
    for client in [&mut ada, &mut bob] {
        assert_eq!(kafka::commit(client, "shop", None, ("log", 0)), denied);
    }
    assert_eq!(read_back(&mut root, 3).len(), 3);
    until("the change and the denial are audited", || {
        // The directory is created with the first entry.
        let Ok(files) = std::fs::read_dir(node.data_dir().join("audit")) else { return false };
        let read = |file: std::fs::DirEntry| std::fs::read_to_string(file.path()).ok();
        let lines: String = files.flatten().filter_map(read).collect();
        lines.contains("Read topic:log") && lines.contains("consume group:shop")
    });
}

/// The numbers of the client's operations on the topic `log`, the group `shop` and the cluster.
fn operations(client: &mut Client) -> [Vec<i8>; 3] {
    let request = kafka::metadata("log").with_include_topic_authorized_operations(true);
    let request = request.with_include_cluster_authorized_operations(true);
    let metadata = block_on(client.ask(10, &request));
    let of_topic = metadata.topics[0].topic_authorized_operations;
    let paged = block_on(client.ask(0, &DescribeTopicPartitionsRequest::default())).topics;
    assert_eq!(paged.last().unwrap().topic_authorized_operations, of_topic);
    let request =
        DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
    let of_cluster = block_on(client.ask(0, &request)).cluster_authorized_operations;
    assert_eq!(metadata.cluster_authorized_operations, of_cluster);
    let request = DescribeGroupsRequest::default().with_groups(vec![kafka::group("shop")]);
    let groups = block_on(client.ask(5, &request.with_include_authorized_operations(true))).groups;
    let all = [of_topic, groups[0].authorized_operations, of_cluster];
    all.map(|bits| (0..32_i8).filter(|bit| (bits >> *bit) & 1 == 1).collect())
}

#[test]
fn permitted_operations_follow_the_rules() {
    let issuer = Issuer::new();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer.enforce(node.rpc_addr(), "p, bob, log, produce");
    let [mut root, mut ada, mut bob] =
        ["root", "ada", "bob"].map(|subject| signed_in(&issuer, &node, subject));
    let rules = [
        allow("ada", READ, TOPIC, "log"),
        allow("ada", READ, GROUP, "shop"),
        allow("ada", CREATE, CLUSTER, "kafka-cluster"),
        allow("bob", DESCRIBE, GROUP, "shop"),
    ];
    assert_eq!(create(&mut root, 3, &rules), [0; 4]);
    until("ada has a position", || kafka::commit(&mut ada, "shop", None, ("log", 0)) == 0);
    let all = [&[3, 4, 5, 6, 7, 8, 10, 11][..], &[3, 6, 8, 10, 11], &[5, 7, 8, 9, 10, 11, 12]];
    assert_eq!(operations(&mut root), all);
    assert_eq!(operations(&mut ada), [&[3, 5, 8, 10][..], &[3, 8, 10], &[5, 12]]);
    assert_eq!(operations(&mut bob), [&[4, 8][..], &[8, 10], &[12]]);
}

/// Makes a request that needs a permission on the cluster, as a client that has none.
pub fn for_operators(client: &mut Client, key: ApiKey) -> Option<()> {
    use crate::frontends::kafka_operators::{move_of, quorum};
    let code = block_on(async {
        Some(match key {
            ApiKey::ListConfigResources => {
                client.ask(1, &ListConfigResourcesRequest::default()).await.error_code
            }
            ApiKey::CreateAcls => {
                let rules = vec![allow("nobody", READ, TOPIC, "*")];
                let request = CreateAclsRequest::default().with_creations(rules);
                client.ask(3, &request).await.results[0].error_code
            }
            ApiKey::DeleteAcls => {
                let request = DeleteAclsRequest::default().with_filters(vec![Default::default()]);
                client.ask(3, &request).await.filter_results[0].error_code
            }
            ApiKey::DescribeAcls => client.ask(3, &all_of(ANY)).await.error_code,
            ApiKey::DescribeLogDirs => {
                let request = DescribeLogDirsRequest::default().with_topics(None);
                assert_eq!(client.ask(2, &request).await.results, []);
                client.ask(4, &request).await.error_code
            }
            ApiKey::ElectLeaders => client.ask(2, &ElectLeadersRequest::default()).await.error_code,
            ApiKey::ListPartitionReassignments => {
                client.ask(0, &ListPartitionReassignmentsRequest::default()).await.error_code
            }
            ApiKey::AlterPartitionReassignments => {
                client.ask(0, &move_of("log")).await.responses[0].partitions[0].error_code
            }
            ApiKey::DescribeQuorum => client.ask(2, &quorum()).await.error_code,
            ApiKey::UpdateFeatures => {
                client.ask(2, &UpdateFeaturesRequest::default()).await.error_code
            }
            ApiKey::DescribeClientQuotas => {
                client.ask(1, &DescribeClientQuotasRequest::default()).await.error_code
            }
            ApiKey::AlterClientQuotas => {
                let request =
                    AlterClientQuotasRequest::default().with_entries(vec![Default::default()]);
                client.ask(1, &request).await.entries[0].error_code
            }
            ApiKey::DescribeTopicPartitions => {
                let all = DescribeTopicPartitionsRequest::default().with_cursor(None);
                assert_eq!(client.ask(0, &all).await.topics, []);
                let log = describe_topic_partitions_request::TopicRequest::default();
                let named = all.with_topics(vec![log.with_name(topic("log"))]);
                let code = client.ask(0, &named).await.topics[0].error_code;
                assert_eq!(code, Code::TopicAuthorizationFailed.code());
                Code::ClusterAuthorizationFailed.code()
            }
            _ => return None,
        })
    })?;
    assert_eq!(code, Code::ClusterAuthorizationFailed.code(), "{key:?}");
    Some(())
}

#[test]
fn a_waiting_fetch_session_loses_a_partition_with_its_permission_and_gets_it_back() {
    let issuer = Issuer::new();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer.enforce(node.rpc_addr(), "p, bob, log, consume");
    let [mut root, bob] = ["root", "bob"].map(|subject| signed_in(&issuer, &node, subject));
    let mut bob = Consumer::new(bob, "log");
    assert_eq!(bob.ask(&bob.request(&[(0, 0)])), [(0, 0, 0, false)]);
    let deny = [allow("bob", READ, TOPIC, "log").with_permission_type(DENY)];
    let denied = [(0, Code::TopicAuthorizationFailed.code(), -1, false)];
    assert_eq!(
        bob.ask_during(&node, "log", || assert_eq!(create(&mut root, 3, &deny), [0])),
        denied
    );
    node.append("secret").unwrap();
    assert_eq!(bob.ask(&bob.request(&[])), denied);
    assert_eq!(destroy(&mut root, 3, &deny[0]), 1);
    until("it may read again", || bob.ask(&bob.request(&[])) == [(0, 0, 1, true)]);
}

#[test]
fn alter_adds_partitions_and_alter_configs_changes_settings_on_all_ports() {
    let issuer = Issuer::new();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer
        .enforce(node.rpc_addr(), "p, scaler, topic:log, Alter\np, tuner, topic:log, AlterConfigs");
    for (subject, expected) in [("scaler", [true, false]), ("tuner", [false, true])] {
        let mut client = signed_in(&issuer, &node, subject);
        let grow =
            create_partitions_request::CreatePartitionsTopic::default().with_assignments(None);
        let grow = CreatePartitionsRequest::default()
            .with_topics(vec![grow.with_name(topic("log")).with_count(2)]);
        let config = incremental_alter_configs_request::AlterableConfig::default()
            .with_name("retention.ms".into())
            .with_value(Some("86400000".into()));
        let resource = incremental_alter_configs_request::AlterConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name("log".into())
            .with_configs(vec![config]);
        let tune = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let by_kafka = [
            block_on(client.ask(1, &grow)).results[0].error_code,
            block_on(client.ask(0, &tune)).responses[0].error_code,
        ];
        let denied = Code::TopicAuthorizationFailed.code();
        assert_eq!(by_kafka, expected.map(|may| if may { 0 } else { denied }), "{subject}");

        let values = [("retention_age".into(), "2d".into())].into();
        let by_grpc =
            [(3, None), (0, Some(pb::TopicSettings { values }))].map(|(partitions, settings)| {
                let request = pb::AlterTopicRequest {
                    name: "log".into(),
                    partitions,
                    settings,
                    ..Default::default()
                };
                code(&block_on(
                    issuer.client(node.rpc_addr(), subject).admin().alter_topic(request),
                ))
            });
        assert_eq!(by_grpc, expected.map(|may| (!may).then_some(tonic::Code::PermissionDenied)));
    }
}

#[test]
fn a_deny_for_a_principal_in_kafkas_notation_denies_and_hides_the_topic_from_the_status() {
    let issuer = Issuer::new();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    let deny = "p, User:bob, salaries, *, deny";
    issuer.enforce(node.rpc_addr(), &format!("p, *, *, describe\n{deny}"));
    let topic = pb::CreateTopicRequest {
        name: "salaries".into(),
        replication_factor: 2,
        ..Default::default()
    };
    block_on(issuer.admin(node.rpc_addr()).create_topic(topic)).unwrap();
    let status = |subject| {
        let mut admin = issuer.client(node.rpc_addr(), subject).admin();
        format!("{:?}", block_on(admin.cluster_status(pb::ClusterStatusRequest {})).unwrap())
    };
    assert!(status("ada").contains("the topic salaries has two replicas"));
    let hidden = status("bob");
    assert!(!hidden.contains("salaries") && hidden.contains("the topic (hidden-"), "{hidden}");
    issuer.change(node.rpc_addr(), Change::Remove(deny.into()));
    assert!(status("bob").contains("salaries"));
}
