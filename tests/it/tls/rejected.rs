// Clients that no node accepts, or that accept no node, fail at once with the reason,
// and do not retry until their deadline. If one node accepts them, they use it.

use super::nodes::batch;
use super::{LoggedNode, Pki, options};
use crate::harness::binary::{Binary, EXE, run};
use crate::harness::process::Process;
use duramen::testing::block_on;
use duramen_client::{ClusterClient, ClusterOptions, Partitioning, ProducerOptions};
use std::process::Stdio;

/// The error message of a command that ends with 69.
fn rejection(arguments: &[&str]) -> String {
    let output = run(arguments, b"hello\n");
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(69), "{arguments:?}: {told}");
    told
}

#[test]
fn a_command_that_every_node_rejects_ends_with_the_reason_and_advice() {
    let pki = Pki::new();
    let other = Pki::new();
    let dir = pki.node("n1");
    let gone = pki.client("gone");
    let stranger = other.client("ada");
    pki.revoke(&gone, &dir);
    let data = tempfile::tempdir().unwrap();
    let flags = ["--tls-dir", dir.to_str().unwrap(), "--node-name", "n1"];
    let node = Binary::start_with(&data.path().join("n1"), &flags);
    let plain = Binary::start_with(&data.path().join("plain"), &[]);
    let gone = ["--tls-dir", gone.to_str().unwrap()];
    let stranger = ["--tls-dir", stranger.to_str().unwrap()];
    for (at, shown, why, advice) in [
        (&node, &[][..], "the port requires TLS", "duramen tls client NAME"),
        (&node, &gone, "the certificate presented to it is revoked", "duramen tls verify"),
        (&node, &stranger, "from a CA that is not trusted here", "where the node runs"),
        (&plain, &gone, "does not speak TLS", "remove --tls-dir"),
    ] {
        for command in [&["produce", "log"][..], &["consume", "log", "--follow"], &["ps"]] {
            let told = rejection(&[command, &["--rpc-addr", &at.rpc], shown].concat());
            assert!(told.contains(why) && told.contains(advice), "{command:?}: {told}");
        }
    }
}

#[test]
fn a_reader_that_waits_ends_when_its_certificate_is_revoked() {
    let pki = Pki::new();
    let dir = pki.node("n1");
    let ada = pki.client("ada");
    let data = tempfile::tempdir().unwrap();
    let flags = ["--tls-dir", dir.to_str().unwrap(), "--node-name", "n1"];
    let node = Binary::start_with(data.path(), &flags);
    let shown = ["--rpc-addr", &node.rpc, "--tls-dir", ada.to_str().unwrap()];
    let produced = run(&[&["produce", "log"][..], &shown].concat(), b"hello\n");
    assert!(produced.status.success());
    let mut reader = Process::spawn(
        std::process::Command::new(EXE)
            .args(["consume", "log", "--follow"])
            .args(shown)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped()),
    );
    let mut read = [0; 6];
    let mut stdout = reader.stdout();
    std::io::Read::read_exact(&mut stdout, &mut read).unwrap();
    assert_eq!(&read, b"hello\n");
    pki.revoke(&ada, &dir);
    reader.wait();
    let ended = reader.output();
    let told = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(69), "{told}");
    assert!(told.contains("the certificate presented to it is revoked"), "{told}");
}

#[test]
fn a_client_that_one_node_rejects_uses_another_that_accepts_it() {
    let pki = Pki::new();
    let first = pki.node("n1");
    let second = pki.node("n2");
    let ada = pki.client("ada");
    pki.revoke(&ada, &first);
    let nodes = [LoggedNode::start(&first, |_| {}), LoggedNode::start(&second, |_| {})];
    let addresses = nodes.each_ref().map(|told| told.node.rpc_addr().to_string());
    let at = |addresses: &[String]| {
        let options = ClusterOptions { client: options(&ada), ..ClusterOptions::default() };
        block_on(async {
            let cluster = ClusterClient::connect(addresses, options, None).await?;
            let mut producer = cluster.producer("log", ProducerOptions::default());
            let receipt = producer.send(Partitioning::Partition(0), batch(b"hello")).await?;
            receipt.await.map(|delivered| delivered.ack.base_offset.0)
        })
    };
    assert_eq!(at(&addresses).unwrap(), 0);
    assert_eq!(at(&addresses[1..]).unwrap(), 1, "it is the second node's");
    let refused = at(&addresses[..1]).unwrap_err();
    assert!(refused.turned_away().is_some() && refused.is_definite(), "{refused:?}");
}
