// A client whose token file is renewed keeps working after its first token has become invalid.

use super::{FOLLOW, Issuer, batch, code};
use crate::harness::process::{EXE, Process};
use duramen::testing::{PATIENCE, TestNode, block_on, until};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{
    Bearer, Client, ClientOptions, ClusterClient, ClusterOptions, Partitioning, Target,
};
use std::fs;
use std::process::Command;
use std::time::Duration;
use tonic::Code;

/// Replaces the key of `first`. That invalidates a token as its expiry does, but at a moment that the test chooses.
fn trust_only(node: &TestNode, first: &Issuer, issuer: &Issuer) {
    fs::rename(issuer.keys_file(), first.keys_file()).unwrap();
    // The node throttles a token after failed attempts, so this one must differ from that of the client under test.
    let token = Bearer::new(&issuer.token_for("root", Duration::from_secs(600))).unwrap();
    let options = ClientOptions { token, ..ClientOptions::default() };
    let mut client = block_on(Client::connect(&node.rpc_addr().to_string(), options)).unwrap();
    until("the new key is in force", || block_on(client.describe("log")).is_ok());
}

#[test]
fn open_streams_continue_with_the_renewed_token_and_fail_without_one() {
    let first = Issuer::new();
    let node = TestNode::builder().settings(first.trusted()).start();
    first.enforce(node.rpc_addr(), "");
    let file = first.keys_file().with_file_name("token");
    let token = first.token("root");
    fs::write(&file, &token).unwrap();
    let token = Bearer::renewed_from(&token, file.clone()).unwrap();
    let options = ClientOptions { token, ..ClientOptions::default() };
    let address = node.rpc_addr().to_string();
    let client = block_on(Client::connect(&address, options.clone())).unwrap();
    let mut hold = block_on(client.admin().hold()).unwrap();
    let options = ClusterOptions { client: options, ..ClusterOptions::default() };
    let cluster = block_on(ClusterClient::connect(&[address], options, None)).unwrap();
    let mut chunks = block_on(cluster.fetch(&Target::topic("log"), FOLLOW, PATIENCE)).unwrap();
    let mut producer = cluster.producer("log", Default::default());
    let mut use_streams = |expected_end: u64| {
        let receipt = block_on(producer.send(Partitioning::Partition(0), batch("a"))).unwrap();
        block_on(receipt).unwrap();
        assert_eq!(block_on(chunks.next()).unwrap().unwrap().next.0, expected_end);
        let check = pb::HoldRequest { step: pb::HoldStep::Check.into(), ..Default::default() };
        block_on(hold.step(check)).unwrap();
    };
    use_streams(1);

    let second = Issuer::new();
    fs::write(&file, second.token("root")).unwrap();
    trust_only(&node, &first, &second);
    use_streams(2);

    fs::write(&file, "").unwrap();
    use_streams(3);

    trust_only(&node, &first, &Issuer::new());
    assert_eq!(code(&block_on(chunks.next())), Some(Code::Unauthenticated));
}

#[test]
fn a_benchmark_continues_with_the_renewed_token_and_fails_without_one() {
    let first = Issuer::new();
    let node = TestNode::builder().settings(first.trusted()).start();
    first.enforce(node.rpc_addr(), "");
    let file = first.keys_file().with_file_name("token");
    fs::write(&file, first.token("root")).unwrap();
    let line = format!("bench steady --rate 50 --seconds 3600 --rpc-addr {}", node.rpc_addr());
    let mut bench =
        Process::spawn(Command::new(EXE).args(line.split(' ')).arg("--token-file").arg(&file));
    let mut until_records_arrive = |issuer: &Issuer| {
        let mut client = issuer.client(node.rpc_addr(), "root");
        let mut end = || block_on(client.describe("log")).unwrap().partitions[0].high_watermark;
        let goal = end() + 20;
        until("records arrive", || {
            assert!(bench.is_running(), "the benchmark has failed");
            end() >= goal
        });
    };
    until_records_arrive(&first);

    let second = Issuer::new();
    fs::write(&file, second.token("root")).unwrap();
    trust_only(&node, &first, &second);
    until_records_arrive(&second);

    trust_only(&node, &first, &Issuer::new());
    assert!(!bench.wait().success());
}
