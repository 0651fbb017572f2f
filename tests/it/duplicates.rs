//! A node that runs twice, on a data directory and on a copy of it, is reported with both addresses.

use crate::harness::binary::{Binary, run, serve};
use crate::harness::process::signal_to;
use duramen::testing::{Subnet, until};
use std::fs::{self, File};
use std::process::Command;

#[test]
fn the_log_and_explain_name_the_addresses_of_the_original_and_of_the_copy() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let log = |name: &str| fs::read_to_string(path(&format!("{name}.log"))).unwrap();
    let start = |name: &str, flags: &[&str]| {
        let file = File::create(path(&format!("{name}.log"))).unwrap();
        let mut node = Binary::start_logging_to(&path(name), flags, file);
        let line = node.until_logged(&path(&format!("{name}.log")), "gossips");
        let gossip = line["addr"].as_str().unwrap().to_owned();
        (node, gossip)
    };
    let (first, seed) = start("first", &["--node-name=n1"]);
    let flags = ["--node-name=n2", "--join", &seed];
    let (second, _) = start("original", &flags);
    until("it has joined", || second.http("GET", "/readyz", "").0 == 200);
    second.stop("TERM");
    let copied = Command::new("cp").arg("-a").args([path("original"), path("copy")]).status();
    assert!(copied.unwrap().success());
    let (original, one) = start("original", &flags);
    let (copy, other) = start("copy", &flags);

    let advice = "empty --data-dir";
    let says_it = |text: &str| {
        ["node n2 runs twice", &one, &other, advice].iter().all(|part| text.contains(part))
    };
    for (name, node) in [("first", &first), ("original", &original), ("copy", &copy)] {
        until(&format!("the log of {name}"), || log(name).lines().any(says_it));
        until(&format!("explain at {name}"), || {
            let said = run(&["explain", "node", "--json", "--addr", &node.rpc], b"").stdout;
            let said = String::from_utf8(said).unwrap();
            said.contains("duplicate_node") && says_it(&said)
        });
    }
}

#[test]
fn a_process_that_still_responds_at_its_old_address_is_no_duplicate() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let output = || File::options().create(true).append(true).open(&log).unwrap();
    let mut first =
        Binary::start_logging_to(&directory.path().join("n1"), &["--node-name=n1"], output());
    let seed = first.until_logged(&log, "gossips")["addr"].as_str().unwrap().to_owned();
    let port = std::net::TcpListener::bind("0.0.0.0:0").unwrap().local_addr().unwrap().port();
    let Some(hosts) = Subnet::try_allocate() else {
        crate::harness::skip::skip(
            "two-gossip-addresses",
            "this machine has only one loopback address",
        );
        return;
    };
    let start_second = |host| {
        let data_dir = directory.path().join("n2");
        let mut command =
            serve(&data_dir, &["--node-name=n2", "--join", &seed, "--insecure-listen"]);
        command.arg(format!("--gossip-addr=0.0.0.0:{port}"));
        command.env("DURAMEN_GOSSIP_ADVERTISE", format!("{}:{port}", hosts.host(host)));
        Binary::start_unsettled_as(&data_dir, command.stderr(output()))
    };
    let second = start_second(1);
    until("it has joined", || second.http("GET", "/readyz", "").0 == 200);

    // The first node is paused, so that it cannot declare the old address dead.
    signal_to(first.pid(), "STOP");
    second.kill();
    let _second = start_second(2);
    signal_to(first.pid(), "CONT");
    first.until_logged(&log, "one process responds at two gossip addresses");
    assert!(!fs::read_to_string(&log).unwrap().contains("runs twice"));
}
