//! A node that runs twice, on a data directory and on a copy of it, is reported with both addresses.

use crate::harness::PATIENCE;
use crate::harness::binary::{Binary, run};
use std::fs::{self, File};
use std::process::Command;
use std::time::{Duration, Instant};

fn until<T>(what: &str, found: impl Fn() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(Instant::now() < deadline, "not in time: {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn the_log_and_explain_name_the_addresses_of_the_original_and_of_the_copy() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let log = |name: &str| fs::read_to_string(path(&format!("{name}.log"))).unwrap();
    let start = |name: &str, flags: &[&str]| {
        let file = File::create(path(&format!("{name}.log"))).unwrap();
        let node = Binary::start_logging_to(&path(name), flags, file);
        let gossip = until("it gossips", || {
            let log = log(name);
            let line = log.lines().find(|line| line.contains("\"gossips\""))?;
            let line: serde_json::Value = serde_json::from_str(line).ok()?;
            line["addr"].as_str().map(str::to_owned)
        });
        (node, gossip)
    };
    let (first, seed) = start("first", &["--node-name=n1"]);
    let flags = ["--node-name=n2", "--join", &seed];
    let (second, _) = start("original", &flags);
    until("it has joined", || (second.http("GET", "/readyz", "").0 == 200).then_some(()));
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
        until(&format!("the log of {name}"), || log(name).lines().any(says_it).then_some(()));
        until(&format!("explain at {name}"), || {
            let said = run(&["explain", "node", "--json", "--addr", &node.rpc], b"").stdout;
            let said = String::from_utf8(said).unwrap();
            (said.contains("duplicate_node") && says_it(&said)).then_some(())
        });
    }
}
