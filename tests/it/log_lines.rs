// What a node logs about its messages, and how to change that while it runs.

use crate::harness::binary::{Binary, run, signal_to};
use duramen::testing::{until, until_ok};
use serde_json::Value;
use std::fs::File;
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;

const LOG: &str = "node/partitions/log/0/log";
const CANARY: &str = "user-bytes-that-nobody-else-may-see";

fn lines(file: &Path) -> Vec<Value> {
    let text = std::fs::read_to_string(file).unwrap();
    assert!(!text.contains(CANARY), "what users store is not logged");
    // The last line may be incomplete.
    let whole = text.rsplit_once('\n').map_or("", |(whole, _)| whole);
    whole.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn wait_for(file: &Path, what: &str, is_it: impl Fn(&Value) -> bool) -> Value {
    until_ok(what, || lines(file).into_iter().find(|line| is_it(line)).ok_or("no such line"))
}

fn actor(line: &Value) -> &str {
    line["actor"].as_str().unwrap_or_default()
}

fn produce(node: &Binary) {
    let output = run(&["produce", "log", "--rpc-addr", &node.rpc], CANARY.as_bytes());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn levels_hold_for_actors_messages_and_libraries_and_change_with_sighup() {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("node.toml");
    let log = directory.path().join("log");
    let spec = |spec: &str| {
        std::fs::write(&config, format!("[logger]\nspec = \"{spec}\"\nformat = \"json\"\n"))
            .unwrap();
    };
    spec("info,partitions/*/log:trace,*/Report:off");
    let flags = ["--config", config.to_str().unwrap()];
    let data_dir = directory.path().join("data");
    let node = Binary::start_logging_to(&data_dir, &flags, File::create(&log).unwrap());

    produce(&node);
    // A client's mistakes are logged without the data that it sent, whichever interface it used.
    let body = format!(r#"{{"records":[{{"{CANARY}":1}}]}}"#);
    let query = format!("/v1/topics/log/records?{CANARY}=1");
    let offset = format!(r#"{{"record":{{"offset":"{CANARY}"}}}}"#);
    for (method, path, body) in
        [("POST", "/v1/topics/log/records", &*body), ("POST", "/", &*offset), ("GET", &*query, "")]
    {
        let (status, told) = node.http(method, path, body);
        assert!(status == 400 && told.contains(CANARY), "the client is told all: {told}");
    }
    wait_for(&log, "the mistake", |line| {
        line["reason"].as_str().is_some_and(|reason| reason.contains("not a valid request (line 1"))
    });
    let mut stream = TcpStream::connect(&node.http).unwrap();
    stream.write_all(format!("{CANARY}\r\n\r\n").as_bytes()).unwrap();
    let mistake = "it does not speak HTTP/1.1";
    let told = until_ok("the mistake is noted", || {
        let (_, told) = node.http("GET", "/observe/explain", "");
        if told.contains(mistake) { Ok(told) } else { Err(told) }
    });
    assert!(told.contains("bad_client") && !told.contains(CANARY), "{told}");

    let append = wait_for(&log, "an append", |line| line["message"] == "Append");
    assert_eq!((actor(&append), &append["level"]), (LOG, &"trace".into()));
    assert_eq!((&append["msg"], &append["outcome"]), (&"message".into(), &"done".into()));
    for field in ["id", "cause", "elapsed_us"] {
        assert!(append[field].is_u64(), "{field} of {append}");
    }
    assert!(append["shown"].as_str().unwrap().starts_with("Append("), "{append}");
    let all = lines(&log);
    assert!(!all.iter().any(|line| line["message"] == "Report"), "its own level is off");
    assert!(!all.iter().any(|line| line["message"] == "Propose"), "of another actor");
    assert!(!all.iter().any(|line| actor(line).starts_with("library/")), "they are not named");

    spec("info,*/Propose:trace,library/h2:debug");
    signal_to(node.pid(), "HUP");
    wait_for(&log, "the reload", |line| line["taken_over"] == "logger.spec");
    produce(&node);
    let line = wait_for(&log, "a library's", |line| actor(line).starts_with("library/h2/"));
    assert_eq!(line["level"], "debug");
    // The controller's group has proposals of its own.
    wait_for(&log, "the proposal", |line| {
        line["message"] == "Propose" && actor(line) == "node/partitions/log/0/raft"
    });

    spec("info");
    signal_to(node.pid(), "HUP");
    let reloads = |line: &&Value| line["taken_over"] == "logger.spec";
    until("the second reload", || lines(&log).iter().filter(reloads).count() >= 2);
    // The logger's thread writes lines in order: all from before the change are in the file by now.
    let before = lines(&log).len();
    produce(&node);
    assert_eq!(node.stop("TERM").code(), Some(0));
    let after = lines(&log);
    let detailed = |line: &&Value| line["level"] == "trace" || line["level"] == "debug";
    assert_eq!(after[before..].iter().filter(detailed).count(), 0, "{:#?}", &after[before..]);
}
