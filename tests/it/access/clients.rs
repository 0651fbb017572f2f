// `duramen clients`, and the quotas for client ids and requests.

use super::cluster::{enforce_everywhere, log, start_with};
use super::kafka::signed_in;
use super::{FOLLOW, Issuer, batch, code};
use crate::frontends::kafka::{fetch, fetched};
use crate::frontends::kafka_groups::topic;
use crate::harness::binary;
use duramen::testing::{TestNode, block_on, until, until_ok};
use duramen_client::{Bearer, Client, ClientOptions};
use futures_util::future::join_all;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{MetadataRequest, ProduceRequest};
use serde_json::{Value, json};
use tonic::Code;

const POLICY: &str = "p, ada, log, produce\np, ada, log, consume\np, bob, log, produce\n\
    p, bob, log, consume\np, eve, log, consume";

/// Runs a command as `root`, and returns its output.
fn run(issuer: &Issuer, node: &TestNode, command: &str) -> String {
    let connection = format!("--addr {} --token {}", node.rpc_addr(), issuer.token("root"));
    let words: Vec<_> = command.split(' ').chain(connection.split(' ')).collect();
    let output = binary::run(&words, b"");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn clients(issuer: &Issuer, node: &TestNode, arguments: &str) -> Vec<Value> {
    let listing = run(issuer, node, &format!("clients --json {arguments}"));
    let listing: Value = serde_json::from_str(&listing).unwrap();
    assert_eq!(listing["unreachable"], json!([]));
    listing["clients"].as_array().unwrap().clone()
}

fn grpc(issuer: &Issuer, node: &TestNode, user: &str, client_id: &str) -> Client {
    let token = Bearer::new(&issuer.token(user)).unwrap().with_client_id(client_id).unwrap();
    let options = ClientOptions { token, ..ClientOptions::default() };
    block_on(Client::connect(&node.rpc_addr().to_string(), options)).unwrap()
}

fn get(
    issuer: &Issuer,
    node: &TestNode,
    [user, client_id]: [&str; 2],
    path: &str,
) -> (u16, String) {
    let token = issuer.token(user);
    let headers = format!("authorization: Bearer {token}\r\nduramen-client-id: {client_id}\r\n");
    binary::http_with(&node.http_addr().to_string(), "GET", path, &headers, "")
}

fn produce(bytes: usize) -> ProduceRequest {
    let part = PartitionProduceData::default().with_records(Some(batch(&"x".repeat(bytes))));
    let of = TopicProduceData::default().with_name(topic("log")).with_partition_data(vec![part]);
    ProduceRequest::default().with_acks(-1).with_timeout_ms(20_000).with_topic_data(vec![of])
}

#[test]
fn any_node_names_the_heaviest_clients_of_all_nodes_and_protocols() {
    let issuer = Issuer::new();
    let cluster = start_with(&issuer, 3, |_| {});
    cluster.until_healthy();
    cluster.until_settled();
    enforce_everywhere(&issuer, &cluster, POLICY);
    let leader = cluster.leader_of("log", 0);
    let [leader, follower] = [leader, leader % 3 + 1].map(|number| cluster.node(number));
    let idle = cluster.nodes().flat_map(|(_, node)| [node; 10]).map(|node| {
        let mut client = signed_in(&issuer, node, "bob");
        block_on(client.ask(9, &MetadataRequest::default()));
        client
    });
    let idle: Vec<_> = idle.collect();
    let mut writer = grpc(&issuer, follower, "ada", "import");
    let mut reader = signed_in(&issuer, leader, "eve");

    let mut top = Vec::new();
    until("each is named", || {
        block_on(writer.produce_once(&log(), batch(&"x".repeat(50_000)))).unwrap();
        assert_eq!(fetched(&block_on(reader.ask(12, &fetch(0, 0)))).0, 0);
        for _ in 0..50 {
            assert_eq!(get(&issuer, follower, ["bob", "poll"], "/v1/nothing").0, 404);
        }
        let first = |order| clients(&issuer, leader, &format!("--top 1 --sort {order}")).remove(0);
        top = ["write", "read", "requests", "errors"].map(first).to_vec();
        let names = top.iter().map(|it| json!([it["user"], it["client_id"], it["protocol"]]));
        let poller = ["bob", "poll", "http"];
        json!(names.collect::<Vec<_>>())
            == json!([["ada", "import", "grpc"], ["eve", "a test", "kafka"], poller, poller])
    });
    assert_eq!([&top[0]["topics"][0]["name"], &top[1]["topics"][0]["name"]], ["log", "log"]);
    assert!(top[0]["software"].as_str().unwrap().starts_with("duramen/"), "{}", top[0]);
    assert_eq!(top[0]["nodes"].as_array().unwrap().len(), 1, "a forwarded write counts once");

    let connections = || {
        let listed = clients(&issuer, follower, "KAFKA").into_iter();
        listed
            .filter(|it| it["user"] == "bob")
            .map(|it| it["connections"].as_u64().unwrap())
            .sum::<u64>()
    };
    assert_eq!(connections(), 30);
    drop(idle);
    until("closed connections no longer count", || connections() == 0);
    let users = clients(&issuer, follower, "--sort bytes").into_iter().map(|it| it["user"].clone());
    assert!(users.into_iter().all(|user| user != ""), "the nodes are no clients");
    let metrics = get(&issuer, follower, ["root", ""], "/metrics").1;
    assert!(metrics.contains(r#"duramen_user_errors_total{user="bob"}"#), "{metrics}");
}

#[test]
fn a_quota_of_requests_slows_one_client_id_on_every_protocol() {
    let issuer = Issuer::new();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer.enforce(node.rpc_addr(), POLICY);
    let status = |client| get(&issuer, &node, client, "/v1/topics/log/records").0;
    run(&issuer, &node, "quota set ada --client-id poll --requests 1");
    until("HTTP is limited", || status(["ada", "poll"]) == 429);
    for other in [["ada", "other"], ["ada", ""], ["bob", "poll"]] {
        assert_eq!([other; 5].map(status), [200; 5], "{other:?}");
    }
    let mut poller = grpc(&issuer, &node, "ada", "poll");
    until("gRPC calls that would wait too long are rejected", || {
        let calls = [(); 8].map(|()| async { code(&poller.clone().nodes().await) });
        block_on(join_all(calls)).contains(&Some(Code::ResourceExhausted))
    });
    let (mut sink, mut acks) = block_on(poller.produce_stream(log(), 4)).unwrap();
    until("a stream's requests are limited", || {
        block_on(sink.send(batch("x"))).unwrap();
        format!("{:?}", block_on(acks.next())).contains("1 requests per second")
    });
    let explained = get(&issuer, &node, ["root", ""], "/observe/explain").1;
    assert!(explained.contains(r#"poll\" of the user ada is throttled"#), "{explained}");

    run(&issuer, &node, "quota set --default --client-id * --requests 1");
    let mut kafka = signed_in(&issuer, &node, "bob");
    until("Kafka is delayed", || {
        block_on(kafka.ask(9, &MetadataRequest::default()));
        get(&issuer, &node, ["root", ""], "/metrics").1.contains(r#"client="bob/a test""#)
    });
    // The quota applies to the operator too, whose commands only take longer.
    run(&issuer, &node, "quota list");
    run(&issuer, &node, "quota delete --default --client-id *");
    run(&issuer, &node, "quota delete ada --client-id poll");
    assert_eq!([["ada", "poll"]; 5].map(status), [200; 5]);
    until_ok("a read works", || block_on(poller.fetch(&log(), FOLLOW)));
}

#[test]
fn users_share_the_bytes_of_a_client_id_unless_they_have_a_quota() {
    let issuer = Issuer::new();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer.enforce(node.rpc_addr(), POLICY);
    let write = |user, client_id| {
        let mut client = grpc(&issuer, &node, user, client_id);
        code(&block_on(client.produce_once(&log(), batch(&"x".repeat(10_000)))))
    };
    let over = Some(Code::ResourceExhausted);
    run(&issuer, &node, "quota set --client-id import --write-bytes 1B");
    assert_eq!([write("ada", "import"), write("bob", "import")], [None, over]);
    assert_eq!([write("ada", "other"), write("ada", "other")], [None, None]);
    run(&issuer, &node, "quota set bob --write-bytes 1GiB");
    assert_eq!([write("ada", "import"), write("bob", "import")], [over, None]);

    run(&issuer, &node, "quota set bob --client-id * --write-bytes 1B");
    let answer = block_on(signed_in(&issuer, &node, "bob").ask(9, &produce(10_000)));
    assert!(answer.throttle_time_ms > 0);
    assert_eq!([write("bob", "other"), write("bob", "other")], [None, over]);
}
