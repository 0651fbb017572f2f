//! `duramen apply` and `duramen export`, and the limits of prefixes through each protocol.

use crate::frontends::kafka_settings::Admin;
use crate::harness::binary::{EXE, run};
use crate::harness::process::Process;
use duramen::testing::{Cluster, TestNode, until};
use kafka_protocol::error::ResponseError as Code;
use serde_json::Value;
use std::net::SocketAddr;
use std::process::{Command, Stdio};

const OF_EACH_KIND: &str = "\
prefixes: ['*']
limits:
  a.*: {topics_max: 9, retention_age_max: 30d}
users:
  a.app: {password_file: password}
roles:
  a.team: [User:a.app]
acls:
  - {subject: role:a.team, object: a.*, actions: [produce, consume]}
  - {subject: '*', object: group:a.secret, actions: read, effect: deny}
quotas:
  '*': {read_bytes: 1.5MiB}
client_quotas:
  - {user: a.app, client_id: '*', requests: 500}
  - {client_id: import, write_bytes: 1MiB}
topics:
  a.orders:
    partitions: 2
    settings: {retention.ms: 604800000, min.insync.replicas: 1}
  a.table:
    settings: {cleanup.policy: compact, key_index: true}
  forever:
    settings: {retention_age: none, retention_bytes: none}
  kafka:
    settings: {retention.ms: -1, retention.bytes: -1, segment.bytes: 1}
namespaces:
  a.jobs: {shards: 2}
";

/// Runs commands against one node, with the files in a directory of its own.
struct Operator {
    address: String,
    directory: tempfile::TempDir,
}

#[derive(Debug)]
struct Outcome {
    code: i32,
    output: String,
    errors: String,
}

impl Outcome {
    /// Returns the plan's steps, as in `create topic a`. A step that destroys data ends with `!`.
    fn steps(&self) -> Vec<String> {
        let plan: Value = serde_json::from_str(&self.output).unwrap_or_else(|_| panic!("{self:?}"));
        let steps = plan["steps"].as_array().unwrap().iter().map(|step| {
            let [action, kind, name] =
                ["action", "kind", "name"].map(|key| step[key].as_str().unwrap());
            format!("{action} {kind} {name}{}", if step["destroys"].is_null() { "" } else { "!" })
        });
        steps.collect()
    }

    #[track_caller]
    fn succeeded(self) -> Self {
        assert_eq!(self.code, 0, "{self:?}");
        self
    }

    #[track_caller]
    fn assert_failed(&self, code: i32, parts: &[&str]) {
        assert!(
            self.code == code && parts.iter().all(|part| self.errors.contains(part)),
            "{self:#?}"
        );
    }
}

impl Operator {
    fn at(address: SocketAddr) -> Self {
        let operator =
            Self { address: address.to_string(), directory: tempfile::tempdir().unwrap() };
        operator.write("password", "first\n");
        operator
    }

    fn write(&self, name: &str, text: &str) -> String {
        let path = self.directory.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().into()
    }

    fn run(&self, line: &str) -> Outcome {
        let arguments: Vec<_> = line.split_whitespace().chain(["--addr", &self.address]).collect();
        let output = run(&arguments, b"");
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Outcome {
            code: output.status.code().unwrap(),
            output: text(output.stdout),
            errors: text(output.stderr),
        }
    }

    fn apply(&self, manifest: &str, flags: &str) -> Outcome {
        self.run(&format!("apply -f {} {flags}", self.write("cluster.yaml", manifest)))
    }

    fn export(&self) -> String {
        self.run("export").succeeded().output
    }
}

#[test]
fn a_second_run_and_an_export_change_nothing() {
    let node = TestNode::start();
    let operator = Operator::at(node.rpc_addr());
    let empty = operator.export();
    let planned = operator.apply(OF_EACH_KIND, "--dry-run").succeeded().steps();
    assert_eq!(planned.len(), 14, "{planned:?}");
    operator.apply(OF_EACH_KIND, "--check").assert_failed(3, &["by 14 changes"]);
    operator.apply("", "--check").assert_failed(64, &["are empty"]);
    assert_eq!(operator.export(), empty);

    let applied = operator.apply(OF_EACH_KIND, "--table").succeeded();
    assert!(
        applied.output.contains("retention_age: 7d") && !applied.output.contains("first"),
        "{applied:?}"
    );
    operator.apply(OF_EACH_KIND, "--prune --check").succeeded();
    operator
        .apply(&OF_EACH_KIND.replace("retention.ms: 604800000", "retention_age: 168h"), "--check")
        .succeeded();

    Admin(node.kafka_addr())
        .create("inexact", "retention.ms=-5 segment.bytes=99 cleanup.policy=compact,delete");
    let exported = operator.export();
    operator.apply(&exported, "--prune --check").succeeded();
    operator
        .apply(&operator.run("export --json").succeeded().output, "--prune --check")
        .succeeded();
    let other_node = TestNode::start();
    let other = Operator::at(other_node.rpc_addr());
    other.apply(&exported, "").assert_failed(64, &["a.app is new"]);
    other.apply(&exported.replace("a.app: {}", "a.app: {password_file: password}"), "").succeeded();
    assert_eq!(other.export(), exported);

    operator.write("password", "second\n");
    operator.run("topic alter a.orders --set durability=os").succeeded();
    operator.run("quota set --default --write-bytes 1MiB").succeeded();
    let steps =
        operator.apply(&OF_EACH_KIND.replace("shards: 2", "shards: 3"), "").succeeded().steps();
    assert_eq!(
        steps,
        ["alter quota *", "alter user a.app", "alter topic a.orders", "alter namespace a.jobs"]
    );
    assert_eq!(operator.export(), exported.replace("shards: 2", "shards: 3"));
}

#[test]
fn all_problems_are_reported_with_their_lines_before_anything_changes() {
    let node = TestNode::start();
    let operator = Operator::at(node.rpc_addr());
    operator.run("topic create wide --partitions 3").succeeded();
    let before = operator.export();
    let manifest = "\
limits:
  a*: {partitions_max: 3}
topics:
  a1: {partitions: 2}
  a2: {partitions: 2}
  wide: {partitions: 2}
  no/name:
  _audit:
  b:
    settings:
      retention_age: 7
  c:
    settings: {retention.ms: 1000, retention_age: 1s}
  d:
    settings: {local.retention.ms: 1000}
  e:
    settings: {min.insync.replicas: 3}
namespaces:
  a1:
acls:
  - {subject: b*, object: a1, actions: consume}
";
    let outcome = operator.apply(manifest, "");
    let problems = [
        ":5: a2 is among the topics a*",
        ":6: the topic wide has 3 partitions",
        ":7: ",
        ":8: _audit is the name of",
        ":11: retention_age is",
        ":13: retention_age is also set by retention.ms",
        ":15: local.retention.ms needs",
        ":16: min.insync.replicas cannot be 3",
        ":19: the name a1 is also declared at",
        ":21: \"b*\" would match no client",
    ];
    outcome.assert_failed(64, &problems);
    assert_eq!(outcome.errors.matches("cluster.yaml:").count(), problems.len() + 1, "{outcome:#?}");
    assert_eq!(operator.export(), before);
}

#[test]
fn pruning_stays_within_a_files_prefixes_and_sections_and_needs_confirmation() {
    let node = TestNode::start();
    let operator = Operator::at(node.rpc_addr());
    operator.apply(OF_EACH_KIND, "").succeeded();
    operator.run("topic create a.streams-1 --set retention_age=1d").succeeded();
    let before = operator.export();
    operator.apply("topics: {}", "--prune").assert_failed(64, &["prefixes"]);

    operator.write("teams/.git/old.yaml", "not a manifest");
    operator.write("teams/README.md", "not a manifest");
    operator.write("teams/a/topics.YML", "prefixes: [a.*]\nignore: [a.streams-*]\ntopics: {}\n");
    let directory = operator
        .write("teams/platform.yaml", "prefixes: ['*']\nquotas: {}\n")
        .replace("platform.yaml", "");
    let apply = |flags: &str| operator.run(&format!("apply -f {directory} {flags}"));
    let unpruned = apply("").succeeded();
    assert!(unpruned.steps().is_empty() && unpruned.output.contains("a.orders"), "{unpruned:?}");
    apply("--prune").assert_failed(64, &["2 changes", "--yes"]);
    assert_eq!(operator.export(), before);
    let steps = apply("--prune --yes").succeeded().steps();
    assert_eq!(
        steps,
        [
            "delete topic a.orders!",
            "delete topic a.table!",
            "delete quota *",
            "delete quota a.app, client id *",
            "delete quota client id import"
        ]
    );

    let nothing =
        "prefixes: ['*']\ntopics: {}\nnamespaces: {}\nusers: {}\nroles: {}\nacls: []\nlimits: {}\n";
    operator.run("limit set a.* --deletion-protection").succeeded();
    operator
        .apply(nothing, "--prune --yes")
        .assert_failed(64, &["cannot delete the namespace a.jobs", "protected"]);
    operator.run("limit set a.* --deletion-protection false").succeeded();
    operator.apply(nothing, "--prune --yes").succeeded();
    assert_eq!(operator.export(), Operator::at(TestNode::start().rpc_addr()).export());
}

#[test]
fn a_setting_that_would_delete_records_needs_confirmation() {
    let node = TestNode::start();
    let operator = Operator::at(node.rpc_addr());
    let manifest =
        |age: &str| format!("topics:\n  orders:\n    settings: {{retention_age: {age}}}\n");
    operator.apply(&manifest("7d"), "").succeeded();
    operator.run("produce orders one").succeeded();
    assert_eq!(operator.apply(&manifest("6d"), "").succeeded().steps(), ["alter topic orders"]);
    operator.apply(&manifest("7m"), "").assert_failed(64, &["--yes"]);
    operator.apply(&manifest("6d"), "--check").succeeded();
    assert_eq!(
        operator.apply(&manifest("7m"), "--yes").succeeded().steps(),
        ["alter topic orders!"]
    );
}

#[test]
fn a_user_applies_and_exports_only_what_it_may() {
    let node = TestNode::start();
    let operator = Operator::at(node.rpc_addr());
    let platform = "\
prefixes: ['*']
users: {root: {password_file: password}, team: {password_file: password}}
acls:
  - {subject: root, object: '*', actions: '*'}
  - {subject: team, object: a.*, actions: [create, describe]}
topics: {b.secret: }
";
    operator.apply(platform, "").succeeded();
    let password = operator.write("password", "first\n");
    let [root, team] =
        ["root", "team"].map(|user| format!("--user {user} --password-file {password}"));
    operator.run(&format!("acl on {root}")).succeeded();

    let own = "prefixes: ['*']\ntopics: {a.one: }\n";
    assert_eq!(
        operator.apply(own, &format!("--prune {team}")).succeeded().steps(),
        ["create topic a.one"]
    );
    for (manifest, cause) in [
        ("topics: {a.two: , b.secret: }", "b.secret"),
        ("topics: {a.two: , a.one: {partitions: 2}}", "alter"),
        ("prefixes: [a.*]\ntopics: {a.two: }", "cannot delete the topic a.one"),
        ("topics: {a.two: }\nusers: {root: {password_file: password}}", "only an administrator"),
    ] {
        let manifest = format!("{manifest}\n---\nprefixes: [none*]\ntopics: {{}}");
        operator.apply(&manifest, &format!("--prune --yes {team}")).assert_failed(77, &[cause]);
    }
    let exported = operator.run(&format!("export {team}")).succeeded();
    assert!(
        exported.output.contains("a.one")
            && exported.output.contains("prefixes: []")
            && exported.errors.contains("left out"),
        "{exported:?}"
    );
    assert!(
        ["a.two", "b.secret", "root"].iter().all(|name| !exported.output.contains(name)),
        "{exported:?}"
    );

    let as_root = format!("--prune --yes {root}");
    let other_admin = platform.replace("subject: root", "subject: team");
    operator.apply(&other_admin, &as_root).assert_failed(64, &["locked out"]);
    let without_root = platform.replace("root: {password_file: password}, ", "");
    operator.apply(&without_root, &as_root).assert_failed(64, &["signed in as this user"]);
    operator.write("new", "second");
    let new_password = platform.replacen("file: password", "file: new", 1).replace("b.secret", "c");
    assert_eq!(
        operator.apply(&new_password, &root).succeeded().steps(),
        ["create topic c", "alter user root"]
    );
}

#[test]
fn the_next_run_completes_one_that_was_killed() {
    let cluster = Cluster::start(3);
    let operator = Operator::at(cluster.node(2).rpc_addr());
    let topics: String =
        (0..60).map(|number| format!("  t{number}: {{replication_factor: 1}}\n")).collect();
    let manifest = format!("topics:\n{topics}");
    let file = operator.write("cluster.yaml", &manifest);
    let mut command = Command::new(EXE);
    command.args(["apply", "-f", &file, "--addr", &operator.address]).stdout(Stdio::null());
    let first_run = Process::spawn(&mut command);
    until("a topic is created", || {
        cluster.node(2).cluster().control.catalogue().topics.contains_key("t0")
    });
    drop(first_run);
    operator.apply(&manifest, "").succeeded();
    operator.apply(&manifest, "--check").succeeded();
}

#[test]
fn limits_hold_for_concurrent_requests_of_all_protocols() {
    let cluster = Cluster::start(3);
    let operator = Operator::at(cluster.node(2).rpc_addr());
    operator.run("limit set a* --topics-max 4").succeeded();
    operator.run("limit set a* --deletion-protection").succeeded();
    let created: usize = std::thread::scope(|scope| {
        let requests = cluster.nodes().flat_map(|(number, node)| {
            let kafka = Admin(node.kafka_addr());
            let operator = |address| move |line: String| Operator::at(address).run(&line);
            let run = operator(node.rpc_addr());
            let by_command = move |line: String| {
                let outcome = run(line);
                assert!(
                    outcome.code == 0 || outcome.errors.contains("limited to 4 topics"),
                    "{outcome:?}"
                );
                outcome.code == 0
            };
            [
                scope.spawn(move || by_command(format!("topic create a-topic{number} --no-wait"))),
                scope.spawn(move || by_command(format!("queue namespace create a-queue{number}"))),
                scope.spawn(move || {
                    let created = kafka.try_create_named(&format!("a-kafka{number}"), false);
                    created.map_err(|code| assert_eq!(code, Code::PolicyViolation)).is_ok()
                }),
            ]
        });
        requests.collect::<Vec<_>>().into_iter().map(|it| usize::from(it.join().unwrap())).sum()
    });
    assert_eq!(created, 4);
    let listed: Value =
        serde_json::from_str(&operator.run("limit list").succeeded().output).unwrap();
    assert_eq!(listed["prefixes"][0]["topics"], 4, "{listed}");
    let kafka = Admin(cluster.node(2).kafka_addr());
    assert_eq!(kafka.try_create_named("a-trial", true), Err(Code::PolicyViolation));

    operator.run("limit set a* --topics-max none").succeeded();
    kafka.create("a-more", "");
    operator.run("topic delete a-more").assert_failed(1, &["protected"]);
    operator.run("limit delete a*").succeeded();
    operator.run("topic delete a-more").succeeded();
    operator.run("limit delete a*").assert_failed(64, &["no limits"]);
}
