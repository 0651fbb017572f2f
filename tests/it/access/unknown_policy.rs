// A node that does not know the policy says so. It neither denies a request for good nor leaves anything out.

use super::cluster::start_with;
use super::kafka::signed_in;
use super::{Issuer, code};
use crate::frontends::kafka_groups as kafka;
use crate::harness::binary::http;
use duramen::testing::{block_on, until};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_sim::simulate;
use kafka_protocol::error::ResponseError as KafkaCode;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{DescribeConfigsRequest, MetadataRequest};
use std::time::Duration;
use tonic::Code;

#[test]
fn without_a_majority_a_node_neither_denies_permission_nor_lists_no_topics() {
    simulate(|| {
        let issuer = Issuer::new();
        let mut cluster = start_with(&issuer, 3, |settings| {
            settings.access.stale_after = Some(Duration::from_secs(2));
        });
        let jobs = pb::CreateNamespaceRequest { name: "jobs".into(), shards: 1 };
        block_on(cluster.client(1).queue().create_namespace(jobs)).unwrap();
        issuer.enforce(cluster.node(1).rpc_addr(), "p, alice, log, *");
        cluster.crash(2);
        cluster.crash(3);
        let node = cluster.node(1);
        until("its policy is too old", || node.cluster().gate.waits_for().is_some());
        let (status, text) = http(&node.http_addr().to_string(), "GET", "/readyz?verbose", "");
        assert!(status == 200 && text.contains("[~] access degraded: policy_unknown"), "{text}");

        let mut client = signed_in(&issuer, node, "alice");
        for code in [
            kafka::commit(&mut client, "g", None, ("log", 0)),
            kafka::position(&mut client, "g", "log").unwrap_err(),
            kafka::delete_position(&mut client, "g", "log"),
        ] {
            let again = [KafkaCode::NotCoordinator, KafkaCode::CoordinatorLoadInProgress];
            assert!(again.iter().any(|again| again.code() == code), "{code}");
        }
        let named = block_on(client.ask(9, &kafka::metadata("log")));
        assert_eq!(named.topics[0].error_code, KafkaCode::LeaderNotAvailable.code());
        let mut all = signed_in(&issuer, node, "alice");
        let mut configs = signed_in(&issuer, node, "alice");
        block_on(async {
            all.send(9, 1, &MetadataRequest::default().with_topics(None)).await;
            let of = DescribeConfigsResource::default().with_resource_type(2);
            let of = vec![of.with_resource_name("log".into())];
            configs.send(4, 1, &DescribeConfigsRequest::default().with_resources(of)).await;
            assert!(all.is_closed().await && configs.is_closed().await);
        });

        let mut alice = issuer.client(node.rpc_addr(), "alice");
        let subject = "alice".into();
        let action = "consume".into();
        let object = "log".into();
        let test = pb::TestAccessRequest { subject, action, object };
        let codes = [
            code(&block_on(alice.metadata(Vec::new()))),
            code(&block_on(alice.admin().list_topics(pb::ListTopicsRequest {}))),
            code(&block_on(alice.queue().list_namespaces(pb::ListNamespacesRequest {}))),
            code(&block_on(issuer.admin(node.rpc_addr()).test_access(test))),
        ];
        assert_eq!(codes, [Some(Code::Unavailable); 4]);
    });
}
