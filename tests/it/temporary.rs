//! `duramen serve --temporary`: one line when it is ready, and nothing left when its standard input closes.

use crate::harness::binary::{http, run};
use crate::harness::process::{EXE, Process};
use duramen::testing::{until, until_ok};
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdin, ChildStdout, Command, Output, Stdio};
use tempfile::TempDir;

/// The program with a `TMPDIR` of its own.
struct Temporary {
    process: Process,
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
    line: Value,
    tmp: TempDir,
}

fn command(flags: &[&str], tmp: &Path) -> Command {
    let mut command = Command::new(EXE);
    command.args(["serve", "--temporary", "--log=warn"]).args(flags).env("TMPDIR", tmp);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command
}

fn is_empty(directory: &Path) -> bool {
    std::fs::read_dir(directory).unwrap().next().is_none()
}

/// Runs a start that must fail, with its standard input open. Returns the exit code and the message.
fn failure(flags: &[&str]) -> (Option<i32>, String) {
    let tmp = tempfile::tempdir().unwrap();
    let mut process = Process::spawn(command(flags, tmp.path()).stderr(Stdio::piped()));
    let _open = process.stdin();
    let Output { status, stdout, stderr } = process.output();
    assert!(stdout.is_empty() && is_empty(tmp.path()), "{flags:?}");
    (status.code(), String::from_utf8(stderr).unwrap())
}

#[test]
fn a_disk_without_room_for_records_fails_the_start_at_once() {
    let tmp = tempfile::tempdir().unwrap();
    let mut command = command(&[], tmp.path());
    command.env("DURAMEN_LOG_RESERVE_FREE_BYTES", "1000000GiB").stderr(Stdio::piped());
    let mut process = Process::spawn(&mut command);
    let _open = process.stdin();
    let output = process.output();
    let message = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(73), "{message}");
    assert!(message.contains("too little free space") && message.contains("TMPDIR"), "{message}");
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no text"))
}

fn partitions(rpc: &Value, topic: &str) -> Vec<Value> {
    let described = run(&["topic", "describe", topic, "--json", "--addr", text(rpc)], b"");
    assert!(described.status.success(), "{described:?}");
    let described: Value = serde_json::from_slice(&described.stdout).unwrap();
    described["partitions"].as_array().unwrap().clone()
}

fn append(node: &Value) -> (u16, String) {
    http(text(&node["http"]), "POST", "/v1/topics/log/records", r#"{"records":[{"value":"kept"}]}"#)
}

fn until_kept(node: &Value) {
    until_ok("the record is read", || {
        let (_, read) = http(text(&node["http"]), "GET", "/v1/topics/log/records", "");
        if read.contains("kept") { Ok(()) } else { Err(read) }
    });
}

impl Temporary {
    fn start(flags: &[&str]) -> Self {
        let tmp = tempfile::tempdir().unwrap();
        let mut command = command(flags, tmp.path());
        Self::start_as(&mut command, tmp)
    }

    fn start_as(command: &mut Command, tmp: TempDir) -> Self {
        let mut process = Process::spawn(command);
        let input = Some(process.stdin());
        let output = BufReader::new(process.stdout());
        let mut started = Self { process, input, output, line: Value::Null, tmp };
        started.line = started.next_line();
        started
    }

    fn next_line(&mut self) -> Value {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap_or_else(|error| panic!("{line:?}: {error}"))
    }

    fn ask(&mut self, command: &str) -> Value {
        writeln!(self.input.as_ref().unwrap(), "{command}").unwrap();
        self.next_line()
    }

    fn close(mut self) {
        self.input = None;
        assert!(self.process.wait().success());
        assert!(is_empty(self.tmp.path()));
    }
}

#[test]
fn a_node_prints_its_addresses_when_its_topics_exist_and_leaves_nothing() {
    let flags = ["--topic=orders:12", "--topic=plain", "--kafka-listener=a=127.0.0.1:0"];
    let node = Temporary::start(&flags);
    let line = &node.line;
    assert_eq!(line["pid"], node.process.pid());
    assert!(Path::new(text(&line["data_dir"])).starts_with(node.tmp.path()));
    assert_ne!(text(&line["kafka"]), text(&line["kafka.a"]));
    assert_eq!(["orders", "plain"].map(|name| partitions(&line["rpc"], name).len()), [12, 1]);
    assert_eq!(http(text(&line["http"]), "GET", "/v1/faults", "").0, 200);
    node.close();
}

#[test]
fn a_directory_of_the_caller_stays_and_one_of_a_variable_is_not_used() {
    let own = tempfile::tempdir().unwrap();
    let data_dir = format!("--data-dir={}", own.path().display());
    let node = Temporary::start(&[&data_dir, "--topic=orders:2"]);
    assert_eq!(append(&node.line).0, 200);
    node.close();

    let tmp = tempfile::tempdir().unwrap();
    let mut with_variable = command(&[], tmp.path());
    let other = Temporary::start_as(with_variable.env("DURAMEN_DATA_DIR", own.path()), tmp);
    let (_, read) = http(text(&other.line["http"]), "GET", "/v1/topics/log/records", "");
    assert!(read.contains(r#""records":[]"#), "{read}");
    other.close();

    let (code, said) = failure(&[&data_dir, "--topic=orders:3"]);
    assert!(code == Some(64) && said.contains("--topic orders:2"), "{said}");
    let node = Temporary::start(&[&data_dir, "--topic=orders:2"]);
    until_kept(&node.line);
    node.close();
}

#[test]
fn without_a_pipe_a_signal_ends_it_and_nothing_is_left() {
    for flags in [&[][..], &["--nodes=1"]] {
        let tmp = tempfile::tempdir().unwrap();
        let mut process = Process::spawn(command(flags, tmp.path()).stdin(Stdio::null()));
        let mut line = String::new();
        BufReader::new(process.stdout()).read_line(&mut line).unwrap();
        partitions(&serde_json::from_str::<Value>(&line).unwrap()["rpc"], "log");
        assert!(process.stop("TERM").success() && is_empty(tmp.path()), "{flags:?}");
    }
}

#[test]
fn three_nodes_survive_a_kill_at_once_and_come_back_at_their_addresses() {
    let mut cluster = Temporary::start(&["--nodes=3", "--topic=orders:3"]);
    let line = cluster.line.clone();
    let nodes = cluster.line["nodes"].as_array().unwrap().clone();
    assert_eq!(text(&line["kafka"]).split(',').count(), 3);
    assert_eq!(cluster.ask("kill 1")["nodes"][0]["pid"], Value::Null);
    until("the others store a record", || append(&nodes[1]).0 == 200);
    let replicas = |partition: &Value| partition["replicas"].as_array().unwrap().len();
    assert_eq!(partitions(&nodes[2]["rpc"], "orders").iter().map(replicas).sum::<usize>(), 9);

    for (command, reason) in [("start 2", "is running"), ("kill 4", "from 1 to 3"), ("", "kill N")]
    {
        assert!(text(&cluster.ask(command)["error"]).contains(reason), "{command}");
    }
    for command in ["stop 2", "kill 3", "start 1", "start 2", "start 3"] {
        let answer = cluster.ask(command);
        assert!(answer["kafka"] == line["kafka"] && answer["rpc"] == line["rpc"], "{answer}");
    }
    until_kept(&nodes[0]);
    cluster.close();
    for node in &nodes {
        assert!(std::net::TcpStream::connect(text(&node["kafka"])).is_err(), "{node}");
    }
}

#[test]
fn each_node_of_a_cluster_with_tls_has_its_own_certificate() {
    let tls = tempfile::tempdir().unwrap();
    let dir = tls.path().join("tls").display().to_string();
    let make =
        |words: &[&str]| assert!(run(&[words, &["--dir", &dir]].concat(), b"").status.success());
    make(&["tls", "init", "--node-name", "n1"]);
    make(&["tls", "node", "n2"]);
    let flags = ["--nodes=3", "--topic=orders", "--tls-dir", &dir];
    let (code, said) = failure(&flags);
    assert!(code == Some(78) && said.contains("n3 has no certificate"), "{said}");
    make(&["tls", "node", "n3"]);
    let cluster = Temporary::start(&flags);
    let produce =
        ["produce", "orders", "x", "--tls-dir", &dir, "--addr", text(&cluster.line["rpc"])];
    let produced = run(&produce, b"");
    assert!(produced.status.success(), "{produced:?}");
    cluster.close();
}

#[test]
fn nodes_end_when_the_process_that_runs_them_is_killed() {
    let Temporary { process, line, tmp: _tmp, input: _open, .. } = Temporary::start(&["--nodes=1"]);
    let ports = Path::new(text(&line["nodes"][0]["data_dir"])).join("ports.json");
    assert!(ports.exists());
    process.kill();
    until("the node has stopped", || !ports.exists());
}

#[test]
fn a_start_that_fails_says_why_and_leaves_nothing() {
    for (flags, code, reason) in [
        (&["--topic=a:0"][..], 2, "1 or more partitions"),
        (&["--topic=a:99999"], 64, "cannot create the topic a"),
        (&["--durability=never"], 78, "log.durability"),
        (&["--nodes=3", "--durability=never"], 1, "log.durability"),
        (&["--nodes=3", "--kafka-addr=127.0.0.1:9092"], 78, "--kafka-addr cannot be used with"),
    ] {
        let (found, said) = failure(flags);
        assert!(found == Some(code) && said.contains(reason), "{flags:?}: {found:?}, {said}");
    }
}
