//! A process that reaches its limit of open files recovers, and no partition leaves service.

use crate::harness::binary::{Binary, run};
use duramen::testing::{until, until_ok};
use std::io::Write;
use std::net::TcpStream;

/// The first bytes of a gRPC client. The clients here send nothing else.
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

fn produce(node: &Binary, topic: &str, partition: &str, value: &str) -> Result<(), String> {
    let arguments = ["produce", topic, "--partition", partition, "--deadline", "5s"];
    let output = run(&[&arguments[..], &["--rpc-addr", &node.rpc]].concat(), value.as_bytes());
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() { Ok(()) } else { Err(said) }
}

fn until_produced(node: &Binary, topic: &str, partition: &str, value: &str) {
    until_ok(&format!("{topic}/{partition} takes a record"), || {
        produce(node, topic, partition, value)
    });
}

/// The sum of a metric's series that hold `label`.
fn metric(node: &Binary, name: &str, label: &str) -> f64 {
    let (status, text) = node.http("GET", "/metrics", "");
    assert_eq!(status, 200);
    let lines = text.lines().filter(|line| line.starts_with(name) && line.contains(label));
    lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

/// What a command says on standard error, and whether it succeeds.
fn admin(node: &Binary, arguments: &[&str]) -> (bool, String) {
    let output = run(&[arguments, &["--rpc-addr", &node.rpc]].concat(), b"");
    (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn connections_that_use_up_the_open_files_take_none_from_the_logs() {
    let home = tempfile::tempdir().unwrap();
    let node = Binary::start_with_files(home.path(), 160);
    until_produced(&node, "log", "0", "before");
    let idle: Vec<TcpStream> = (0..250)
        .filter_map(|_| {
            let mut stream = TcpStream::connect(&node.rpc).ok()?;
            stream.write_all(GREETING).ok()?;
            Some(stream)
        })
        .collect();
    assert!(idle.len() > 160, "the system takes connections whether or not the node does");
    for value in ["one", "two", "three"] {
        until_produced(&node, "log", "0", value);
    }
    assert!(metric(&node, "duramen_connections_short_of_files_total", "grpc") > 0.0);
    assert_eq!(metric(&node, "process_max_fds", ""), 160.0);
    drop(idle);
    until_produced(&node, "log", "0", "after");
    assert_eq!(node.describe()["state"], "serving");
    assert_eq!(node.describe()["restarts"], 0);
    assert!(node.high_watermark() >= 5);
}

/// Goal: partitions work as far as there are files for them; the others say why not, and open by themselves
/// later. Method: each partition needs two files of the 128 that the process may open; then most are deleted.
#[test]
fn partitions_beyond_the_open_files_wait_and_open_by_themselves() {
    let home = tempfile::tempdir().unwrap();
    let node = Binary::start_with_files(home.path(), 128);
    let (all_lead, said) = admin(&node, &["topic", "create", "many", "--partitions", "90"]);
    assert!(!all_lead && said.contains("no leader"), "{said}");
    let (is_created, said) = admin(&node, &["topic", "create", "late", "--no-wait"]);
    assert!(is_created, "{said}");
    until("logs are short of files", || metric(&node, "duramen_logs_short_of_files", "") >= 30.0);
    until_produced(&node, "log", "0", "others go on");
    until_produced(&node, "many", "0", "so does what was opened");
    assert_eq!(node.http("GET", "/readyz", "").0, 200, "most of the node works");
    let refused = produce(&node, "late", "0", "too early").unwrap_err();
    assert!(!refused.is_empty());
    assert_eq!(metric(&node, "duramen_actors_quarantined", ""), 0.0);
    // With so few files left, a connection may be refused for a moment.
    until_ok("the large topic is deleted", || {
        let (is_deleted, said) = admin(&node, &["topic", "delete", "many", "--yes"]);
        if is_deleted || said.contains("there is no topic") { Ok(()) } else { Err(said) }
    });
    until_produced(&node, "late", "0", "now");
    assert_eq!(metric(&node, "duramen_logs_short_of_files", ""), 0.0);
    assert_eq!(metric(&node, "duramen_actor_restarts_total", ""), 0.0);
}

#[test]
fn a_node_stores_and_recovers_more_segments_than_it_can_keep_open() {
    let home = tempfile::tempdir().unwrap();
    let node = Binary::start_with_files(home.path(), 160);
    let (is_created, said) =
        admin(&node, &["topic", "create", "events", "--set", "segment_bytes_max=64KiB"]);
    assert!(is_created, "{said}");
    // Each record needs a segment of its own.
    let records = format!("{}\n", "x".repeat(33_000)).repeat(85);
    let produce = ["produce", "events", "--batch=1", "--outstanding=1", "--rpc-addr", &node.rpc];
    let output = run(&produce, records.as_bytes());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(node.stop("TERM").success());

    let node = Binary::start_with_files(home.path(), 160);
    let output = run(&["consume", "events", "--rpc-addr", &node.rpc], b"");
    assert!(output.stdout == records.as_bytes(), "{}", String::from_utf8_lossy(&output.stderr));
}
