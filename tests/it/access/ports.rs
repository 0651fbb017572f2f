// Every method of every port: it needs an identity and a permission, and works with both.

use super::raw::OPEN_TO_THE_KNOWN;
use super::{Issuer, raw};
use crate::harness::binary;
use bytes::Bytes;
use duramen::testing::{PATIENCE, TestNode, block_on};
use duramen_client::wire::pb::duramen::v1::ProduceResponse;
use prost::Message;
use std::net::SocketAddr;
use std::time::Duration;
use tonic::Code;
use tonic::transport::Channel;

/// A message about the topic `other`, or the group of that name.
fn message(path: &str) -> Bytes {
    match path.strip_prefix("/duramen.v1.Groups/") {
        // Field 1 is the group, field 2 has the topic.
        Some("CommitPositions") => return Bytes::from_static(b"\x0a\x01g\x12\x07\x0a\x05other"),
        Some("Join") => return Bytes::from_static(b"\x0a\x0a\x0a\x01g\x12\x05other"),
        Some("DescribeGroup" | "DeleteGroup") => return Bytes::from_static(b"\x0a\x05other"),
        _ => {}
    }
    let names_topic = path.starts_with("/duramen.v1.Log/") && !path.ends_with("Metadata")
        || path.starts_with("/duramen.v1.Admin/") && path.ends_with("Topic")
        || path.ends_with("/DescribeCompaction")
        || path.starts_with("/duramen.v1.Keys/")
        || path.starts_with("/duramen.v1.Queue/") && !path.ends_with("Settle");
    // Not the topic `log`: nothing must be lost if the call succeeds.
    if names_topic { Bytes::from_static(b"\x0a\x05other") } else { Bytes::new() }
}

fn outcome(node: &TestNode, path: &str, token: Option<&str>) -> Option<Code> {
    let channel = raw::channel(node.rpc_addr());
    refusal(channel, path, token, PATIENCE).map(|(code, _)| code)
}

/// Asserts that a call passes access control. It may still fail, because its request makes no sense.
pub fn assert_permitted(channel: impl Future<Output = Channel>, path: &str, token: Option<&str>) {
    // A permitted stream may send nothing until there is data, so silence counts as permission.
    let code = refusal(channel, path, token, Duration::from_secs(2)).map(|(code, _)| code);
    let refused = [Some(Code::PermissionDenied), Some(Code::Unauthenticated)];
    assert!(!refused.contains(&code), "{path}: {code:?}");
}

/// How a call is refused over a connection; `None` if it succeeds, or is silent for `wait`.
pub fn refusal(
    channel: impl Future<Output = Channel>,
    path: &str,
    token: Option<&str>,
    wait: Duration,
) -> Option<(Code, String)> {
    let metadata: Vec<_> =
        token.iter().map(|token| ("authorization", format!("Bearer {token}"))).collect();
    let called = block_on(async {
        let call = raw::call(channel.await, path, &metadata, message(path));
        tokio::time::timeout(wait, call).await
    });
    match called {
        // This stream stays open when a request on it is refused. The error is in the response.
        Ok(Ok(Some(answer))) if path == "/duramen.v1.Log/Produce" => {
            let error = ProduceResponse::decode(answer).unwrap().error;
            error.map(|error| (Code::from(error.code), error.message))
        }
        called => {
            let refused = called.ok().and_then(|answered| answered.err());
            refused.map(|status| (status.code(), status.message().to_owned()))
        }
    }
}

#[test]
fn every_method_refuses_a_client_without_permission() {
    let issuer = Issuer::new();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer.enforce(node.rpc_addr(), "");
    raw::create_group(issuer.client(node.rpc_addr(), "root").groups());
    let root = issuer.token("root");
    let canary = issuer.token("canary");
    for (at, path) in raw::methods().into_iter().enumerate() {
        let is_of_nodes = raw::is_for_nodes(&path);
        if !is_of_nodes {
            assert_eq!(outcome(&node, &path, None), Some(Code::Unauthenticated), "{path}");
        }
        let expected = (!OPEN_TO_THE_KNOWN.contains(&&*path)).then_some(Code::PermissionDenied);
        assert_eq!(outcome(&node, &path, Some(&canary)), expected, "{path}");
        let damaged = format!("{}x", &canary[..canary.len() - 9]);
        // Only ten: after 20 invalid tokens the node makes this address wait.
        if at < 10 {
            let told = outcome(&node, &path, Some(&damaged));
            assert_eq!(told, Some(Code::Unauthenticated), "{path}");
        }
        // The control.
        if !is_of_nodes && !path.ends_with("LeaveNode") {
            assert_permitted(raw::channel(node.rpc_addr()), &path, Some(&root));
        }
    }
    assert_eq!(outcome(&node, "/grpc.health.v1.Health/Check", None), None);
    let reflection = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
    assert_eq!(outcome(&node, reflection, None), Some(Code::Unauthenticated));
    assert_eq!(outcome(&node, "/made.up.Service/Method", None), Some(Code::Unauthenticated));
}

pub fn http(
    address: SocketAddr,
    method: &str,
    path: &str,
    token: Option<&str>,
    body: &str,
) -> (u16, String) {
    let header = token.map_or(String::new(), |token| format!("authorization: Bearer {token}\r\n"));
    binary::http_with(&address.to_string(), method, path, &header, body)
}

#[test]
fn the_http_port_asks_as_well() {
    let issuer = Issuer::new();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer.enforce(
        node.rpc_addr(),
        "p, writer, log, produce\np, reader, log, consume\np, watcher, *, observe",
    );
    let address = node.http_addr();
    let record = r#"{"records":[{"value":"aGk="}]}"#;
    let proglog = r#"{"record":{"value":"aGk="}}"#;
    let calls = [
        ("POST", "/", proglog, "writer"),
        ("GET", "/", r#"{"offset":0}"#, "reader"),
        ("POST", "/v1/topics/log/records", record, "writer"),
        ("GET", "/v1/topics/log/records", "", "reader"),
        ("GET", "/metrics", "", "watcher"),
        ("GET", "/observe/tree", "", "watcher"),
        ("GET", "/observe/explain", "", "watcher"),
    ];
    let names = ["writer", "reader", "watcher", "canary"];
    for (method, path, body, entitled) in calls {
        let (status, text) = http(address, method, path, None, body);
        assert_eq!(status, 401, "{method} {path}: {text}");
        assert_eq!(http(address, method, path, Some("nonsense"), body).0, 401, "{method} {path}");
        for name in names {
            let (status, text) = http(address, method, path, Some(&issuer.token(name)), body);
            let expected = if name == entitled { 200 } else { 403 };
            assert_eq!(status, expected, "{name} {method} {path}: {text}");
        }
    }
    let (_, text) = http(address, "POST", "/", Some(&issuer.token("canary")), proglog);
    assert_eq!(text.trim(), "canary not permitted to produce to *");
    for path in ["/livez", "/readyz"] {
        assert_eq!(http(address, "GET", path, None, "").0, 200, "{path}");
    }
}

#[test]
fn a_client_that_keeps_failing_to_authenticate_is_throttled() {
    let issuer = Issuer::new();
    let good = issuer.token("root");
    for scheme in ["Bearer", "Basic"] {
        let node = TestNode::builder().settings(issuer.trusted()).start();
        issuer.enforce(node.rpc_addr(), "");
        assert_eq!(http(node.http_addr(), "GET", "/metrics", Some(&good), "").0, 200);
        let answers: Vec<u16> = (0..60)
            .map(|i| {
                let bad = format!("authorization: {scheme} {}.{i}\r\n", &good[..good.len() - 20]);
                binary::http_with(&node.http_addr().to_string(), "GET", "/metrics", &bad, "").0
            })
            .collect();
        assert!(answers[..20].iter().all(|status| *status == 401), "{scheme}: {answers:?}");
        assert!(answers.contains(&429), "{scheme}: {answers:?}");
        // A valid token still works: other clients at the same address do not lock it out.
        assert_eq!(http(node.http_addr(), "GET", "/metrics", Some(&good), "").0, 200);
    }
}
