//! `duramen mcp` over standard input and output. `.ci/check mcp` calls every tool with the protocol's official client.

use crate::harness::binary::{Binary, EXE, run};
use crate::harness::process::Process;
use duramen::testing::until;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};

struct Session {
    process: Process,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Session {
    fn start(flags: &[&str]) -> Self {
        let mut command = Command::new(EXE);
        command.arg("mcp").args(flags).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(&mut command);
        let input = process.stdin();
        let output = BufReader::new(process.stdout());
        let mut session = Self { process, input, output };
        let client = json!({"name": "test", "version": "1"});
        let hello =
            json!({"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": client});
        assert_eq!(session.ask("initialize", hello)["result"]["serverInfo"]["name"], "duramen");
        let ready = json!({"jsonrpc": "2.0", "method": "notifications/initialized"});
        writeln!(session.input, "{ready}").unwrap();
        session
    }

    fn ask(&mut self, method: &str, params: Value) -> Value {
        let request = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
        self.input.write_all(format!("{request}\n").as_bytes()).unwrap();
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap()
    }

    fn call(&mut self, tool: &str, arguments: Value) -> Value {
        self.ask("tools/call", json!({"name": tool, "arguments": arguments}))
    }

    fn answer(&mut self, tool: &str, arguments: Value) -> Value {
        let answer = self.call(tool, arguments);
        assert_eq!(answer["result"]["isError"], false, "{tool}: {answer}");
        answer["result"]["structuredContent"].clone()
    }

    fn error(&mut self, tool: &str, arguments: Value) -> String {
        let answer = self.call(tool, arguments);
        assert_eq!(answer["result"]["isError"], true, "{tool}: {answer}");
        answer["result"]["content"][0]["text"].as_str().unwrap().into()
    }
}

#[test]
fn records_are_decoded_unless_their_bytes_are_asked_for() {
    let node = duramen::testing::TestNode::builder().start();
    crate::schemas::fill(&node);
    let mut session = Session::start(&["--addr", &node.rpc_addr().to_string()]);
    let found =
        session.answer("read_records", json!({"topic": "orders", "key": "1", "pattern": "9.50"}));
    assert_eq!(
        found["data"]["records"][0]["value"],
        crate::schemas::ORDERS.lines().next().unwrap()
    );
    crate::schemas::printed(
        &node,
        "produce orders --encode --key-field id",
        r#"{"id":3,"price":1}"#,
    );
    let newest = session.answer("get_key", json!({"topic": "orders", "key": "3"}));
    assert!(newest["data"]["value"].is_object(), "{newest}");
    assert_eq!(
        session.answer("get_key", json!({"topic": "orders", "key": "none"}))["data"]["found"],
        false
    );
    let raw = session.answer("read_records", json!({"topic": "orders", "raw": true}));
    assert!(raw["data"]["records"][0]["value_base64"].is_string(), "{raw}");
    assert_eq!(session.answer("schemas", json!({}))["data"]["subjects"][0]["subject"], "money");
    assert_eq!(session.answer("schemas", json!({"subject": "money"}))["data"]["id"], 1);
}

fn succeeds(node: &Binary, line: &str, input: &[u8]) {
    let words: Vec<&str> = line.split(' ').chain(["--addr", &node.rpc]).collect();
    let output = run(&words, input);
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn without_the_flag_tools_that_change_are_neither_listed_nor_called() {
    let dir = tempfile::tempdir().unwrap();
    let node = Binary::start(dir.path());
    let mut reader = Session::start(&["--addr", &node.rpc]);
    let mut writer = Session::start(&["--addr", &node.rpc, "--allow-changes"]);
    let all = writer.ask("tools/list", json!({}))["result"]["tools"].take();
    let only_reads = |tool: &&Value| tool["annotations"]["readOnlyHint"] == true;
    let (reading, changing): (Vec<_>, Vec<_>) =
        all.as_array().unwrap().iter().partition(only_reads);
    assert_eq!(reader.ask("tools/list", json!({}))["result"]["tools"], json!(reading));
    assert_eq!(changing.len(), 6);
    for tool in changing {
        let refused =
            reader.call(tool["name"].as_str().unwrap(), json!({"topic": "log", "values": ["x"]}));
        assert!(refused["error"]["message"].as_str().unwrap().contains("--allow-changes"));
    }
    assert_eq!(node.high_watermark(), 0);

    // Text stays text, and nothing is ignored.
    assert!(reader.error("describe_topic", json!({"topic": "--help"})).contains("--help"));
    assert!(reader.error("list_topics", json!({"addr": "x"})).contains("no parameter addr"));
    assert!(reader.error("list_alerts", json!({"node": node.rpc})).contains("list_nodes"));
    writer.error("produce", json!({"topic": "log", "values": [null]}));
    writer.answer(
        "produce",
        json!({"topic": "log", "values": ["--tombstones", "a\nb"], "key": "-f"}),
    );
    let read = reader.answer("read_records", json!({"topic": "log", "key": "-f"}));
    let records = &read["data"]["records"];
    assert_eq!([&records[0]["value"], &records[1]["value"]], ["--tombstones", "a\nb"]);

    let Session { mut process, input, .. } = reader;
    drop(input);
    assert!(process.wait().success());
}

#[test]
fn answers_are_bounded_and_continue_without_a_gap() {
    let dir = tempfile::tempdir().unwrap();
    let node = Binary::start(dir.path());
    succeeds(&node, "topic create t --partitions 3", b"");
    let lines: String = (0..30).map(|n| format!("{}{n:03000}\n", n % 2)).collect();
    succeeds(&node, "produce t --partition 0", lines.as_bytes());
    succeeds(&node, "produce t --partition 2", b"0\n1\xff\n");
    succeeds(&node, "produce log", format!("{}end", "x".repeat(100_000)).as_bytes());
    let mut session = Session::start(&["--addr", &node.rpc]);

    let mut next = json!({"topic": "t", "pattern": "^1", "limit": 100});
    let mut found = Vec::new();
    while !next.is_null() {
        let mut answer = session.answer("read_records", next);
        assert!(answer["data"].to_string().len() <= 32 << 10 && answer["notes"].is_null());
        let records = answer["data"]["records"].as_array().unwrap().iter();
        found.extend(records.map(|record| format!("{}/{}", record["partition"], record["offset"])));
        next = answer["next"].take();
    }
    let wanted: Vec<_> =
        (1..30).step_by(2).map(|n| format!("0/{n}")).chain(["2/1".into()]).collect();
    assert_eq!(found, wanted);

    let cut = session.answer("read_records", json!({"topic": "log"}));
    assert_eq!(
        cut["notes"],
        json!(["data.records[0].value is truncated after 8192 of 100003 bytes"])
    );
    let rest = session.answer("read_records", json!({"topic": "log", "skip_bytes": 99_999}));
    assert_eq!(rest["data"]["records"][0]["value"], "xend");
}

#[test]
fn a_user_changes_only_what_the_policy_permits_and_the_node_audits_it() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let password = dir.path().join("password");
    let node = Binary::start(&data);
    let secret = "a password of the test";
    std::fs::write(&password, secret).unwrap();
    let password = password.to_str().unwrap();
    succeeds(&node, "queue namespace create jobs", b"");
    for user in ["root", "agent"] {
        succeeds(&node, &format!("user add {user}"), secret.as_bytes());
    }
    for rule in ["root * *", "agent * describe,consume", "agent log produce", "agent group:g Read"]
    {
        succeeds(&node, &format!("acl add {rule}"), b"");
    }
    succeeds(&node, &format!("acl on --user root --password-file {password}"), b"");
    let flags =
        ["--allow-changes", "--addr", &node.rpc, "--user", "agent", "--password-file", password];
    let mut session = Session::start(&flags);

    let denied = session.error("create_topic", json!({"topic": "new"}));
    assert!(denied.contains("agent not permitted to create"), "{denied}");
    session.answer("produce", json!({"topic": "log", "values": ["x"]}));
    session.answer("reset_group", json!({"group": "g", "to": "end", "topics": ["log"]}));
    session.answer("redrive_dead_letters", json!({"queue": "jobs/mail.dead"}));
    for what in ["append to the topic log", "set positions of the group", "redrive the queue"] {
        until(what, || {
            let lines =
                std::fs::read_to_string(data.join("audit/current.jsonl")).unwrap_or_default();
            lines.lines().any(|line| line.contains(what) && line.contains("\"agent\""))
        });
    }
}

#[test]
fn calls_are_taken_as_models_write_them() {
    let dir = tempfile::tempdir().unwrap();
    let node = Binary::start(dir.path());
    // The second address is never asked, because the first answers.
    let mut session = Session::start(&["--allow-changes", "--addr", &format!("{0},{0}", node.rpc)]);
    session.answer("create_topic", json!({"topic": 2026, "partitions": "1", "settings": []}));
    session.answer("produce", json!({"topic": 2026, "values": "a", "key": 7, "headers": [""]}));
    session.answer("produce", json!({"topic": "2026", "values": [5, ""], "partition": ""}));
    for (mut arguments, values) in [
        (
            json!({"key": "", "from": "", "until": "", "pattern": "", "cursor": ""}),
            vec!["a", "5", ""],
        ),
        (json!({"limit": 2.0}), vec!["a", "5"]),
        (json!({"limit": "1", "partition": "0.0", "from": 1}), vec!["5"]),
        (json!({"from": -2, "limit": ""}), vec!["5", ""]),
        (json!({"key": 7.0}), vec!["a"]),
    ] {
        arguments["topic"] = 2026.into();
        let answer = session.answer("read_records", arguments.clone());
        let records = answer["data"]["records"].as_array().unwrap();
        let read: Vec<_> = records.iter().map(|record| record["value"].as_str().unwrap()).collect();
        assert_eq!(read, values, "{arguments}");
    }
    session.answer("explain", json!({"subject": "Node", "name": "", "node": ""}));
    session.answer("list_alerts", json!({"node": 1, "ended": "true"}));
    session.answer("list_alerts", json!("{}"));
    for unclear in [json!({"limit": 1.5}), json!({"limit": "many"}), json!({"key": 1.10})] {
        let mut arguments = unclear;
        arguments["topic"] = "log".into();
        assert!(session.error("read_records", arguments).contains("does not fit"));
    }
    session.error("produce", json!({"topic": "log", "values": "[\"a\", \"b\"]"}));
}

#[test]
fn a_client_of_each_version_connects_and_no_error_has_a_null_id() {
    for version in ["2024-11-05", "2025-03-26", "2025-06-18", "2025-11-25"] {
        let request = |id, method| json!({"jsonrpc": "2.0", "id": id, "method": method, "params": {"protocolVersion": version}});
        let ready = json!({"jsonrpc": "2.0", "method": "notifications/initialized"});
        let batch = json!([request(2, "ping"), ready, request(3, "none")]);
        let input = format!("{}\n{{broken\n7\n[]\n[{ready}]\n{batch}\n", request(1, "initialize"));
        let output = run(&["mcp"], input.as_bytes());
        let answers = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
        let answers: Vec<Value> = answers.map(Result::unwrap).collect();
        let hello = answers.iter().find(|answer| answer["id"] == 1).unwrap();
        assert_eq!(hello["result"]["protocolVersion"], version);
        let batch = answers.iter().find(|answer| answer.is_array()).unwrap();
        let ping = &batch[0];
        let unknown = &batch[1];
        assert!(ping["id"] == 2 && unknown["id"] == 3 && unknown["error"].is_object(), "{batch}");
        let errors: Vec<_> = answers.iter().filter(|answer| answer["error"].is_object()).collect();
        assert!(errors.iter().all(|error| error.get("id").is_none()), "{errors:?}");
        let warnings = String::from_utf8_lossy(&output.stderr).lines().count();
        assert_eq!((errors.len(), warnings), if version == "2025-11-25" { (3, 0) } else { (0, 3) });
    }
}

#[test]
fn every_page_of_the_manual_is_a_resource() {
    let mut session = Session::start(&[]);
    let listed = session.ask("resources/list", json!({}))["result"]["resources"].take();
    let docs = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    for folder in ["", "start/", "build/", "operate/", "reference/", "extras/"] {
        let files = docs.join(folder).read_dir().unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        for name in names.filter(|name| name.ends_with(".md") && name != "SUMMARY.md") {
            let page = listed.as_array().unwrap().iter().find(|page| page["name"] == name);
            let page = page.unwrap_or_else(|| panic!("add {name} to src/cli/manual.rs"));
            assert_eq!(page["uri"], format!("duramen://manual/{folder}{name}"));
            let read = session.ask("resources/read", json!({"uri": page["uri"]}));
            let text = read["result"]["contents"][0]["text"].as_str().unwrap();
            assert!(text.starts_with(&format!("# {}", page["title"].as_str().unwrap())), "{name}");
        }
    }
    // Released URIs have no folder.
    for name in ["kafka.md#java", "internals.md", "benchmarks.md"] {
        let uri = format!("duramen://manual/{name}");
        let read = session.ask("resources/read", json!({"uri": uri}));
        assert!(read["result"]["contents"][0]["text"].is_string(), "{read}");
    }
    let unknown = session.ask("resources/read", json!({"uri": "duramen://manual/none.md"}));
    assert!(unknown["error"].is_object(), "{unknown}");
}
