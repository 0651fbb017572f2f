// A node that has missed `acl on` lets no stranger in at its start, and one of an open cluster rejects nobody.

use super::Issuer;
use super::cluster::start_with;
use crate::frontends::kafka::Client as Kafka;
use crate::frontends::kafka_groups::metadata;
use crate::harness::binary::{http, run};
use duramen::testing::{block_on, until};
use duramen_client::wire::pb::duramen::v1::change_access_request::Change;
use duramen_model::AUDIT_TOPIC;
use duramen_net::authenticator::START_HOLD_MAX;
use std::time::Instant;

#[test]
fn acl_on_names_a_node_that_is_down_and_that_node_holds_clients_back_at_its_start() {
    let issuer = Issuer::new();
    let mut cluster = start_with(&issuer, 3, |_| {});
    issuer.change(cluster.node(1).rpc_addr(), Change::Load("p, root, *, *".into()));
    cluster.until_healthy();
    let away = cluster
        .node(3)
        .cluster()
        .control
        .catalogue()
        .node_name(cluster.node(3).cluster().control.node().unwrap());
    cluster.stop_node(3);
    let address = cluster.node(1).rpc_addr().to_string();
    let token = issuer.token("root");
    let command = ["acl", "on", "--addr", &address, "--token", &token];
    for flags in [&[][..], &["--require-all"]] {
        until("the command fails because of that node alone", || {
            let output = run(&[&command, flags].concat(), b"");
            assert!(!output.status.success(), "{output:?}");
            let error = String::from_utf8_lossy(&output.stderr);
            output.status.code() == Some(69)
                && error.contains(&format!("if it was off, {away} may"))
        });
    }
    until("--force succeeds", || run(&[&command[..], &["--force"]].concat(), b"").status.success());

    // Alone, it cannot learn of the change: it serves, but only after it has waited for the others.
    cluster.crash(1);
    cluster.crash(2);
    let began = Instant::now();
    cluster.restart_unsettled(3);
    let node = cluster.node(3);
    let rpc = node.rpc_addr();
    let web = node.http_addr().to_string();
    let kafka = node.kafka_addr();
    let clients: [&(dyn Fn() + Sync); 3] = [
        &|| assert_eq!(http(&web, "GET", "/observe/settings", "").0, 200),
        &|| assert!(run(&["ps", "--addr", &rpc.to_string()], b"").status.success()),
        &|| drop(block_on(async { Kafka::connect(kafka).await.ask(9, &metadata("log")).await })),
    ];
    std::thread::scope(|scope| {
        for (number, client) in clients.into_iter().enumerate() {
            scope.spawn(move || {
                client();
                assert!(began.elapsed() >= START_HOLD_MAX, "client {number} has not waited");
            });
        }
    });
    cluster.restart_unsettled(1);
    until("it has heard", || http(&web, "GET", "/observe/settings", "").0 == 401);
}

#[test]
fn a_member_of_an_open_cluster_answers_its_first_request_and_gets_no_audit_topic() {
    let mut cluster = start_with(&Issuer::new(), 1, |_| {});
    let ask = |cluster: &duramen::testing::Cluster, words: [&str; 3]| {
        let address = cluster.node(1).rpc_addr().to_string();
        let output = run(&[&words[..], &["--addr", &address]].concat(), b"");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    ask(&cluster, ["topic", "create", "audited"]);
    cluster.stop_node(1);
    cluster.restart_unsettled(1);
    assert_eq!(http(&cluster.node(1).http_addr().to_string(), "GET", "/metrics", "").0, 200);
    cluster.until_settled();
    assert!(!ask(&cluster, ["topic", "list", "--json"]).contains(AUDIT_TOPIC));
}
