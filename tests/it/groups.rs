// Consumer groups by the commands of the real binary: members share partitions, and positions survive them.

use crate::harness::binary::{Binary, EXE, run};
use crate::harness::process::Process;
use duramen::testing::{Cluster, until};
use duramen_supervision::Fault;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// A node with the topic `orders`.
struct World {
    node: Binary,
    directory: tempfile::TempDir,
}

impl World {
    fn new(partitions: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let world = Self { node: Binary::start(&directory.path().join("node")), directory };
        world.ok(&["topic", "create", "orders", "--partitions", partitions]);
        world
    }

    fn run(&self, arguments: &[&str], input: &str) -> std::process::Output {
        run(&[arguments, &["--addr", &self.node.rpc]].concat(), input.as_bytes())
    }

    fn ok(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments, "");
        assert!(output.status.success(), "{arguments:?}: {}", text(&output.stderr));
        text(&output.stdout)
    }

    fn fails(&self, code: i32, arguments: &[&str]) -> String {
        let output = self.run(arguments, "");
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {}", text(&output.stderr));
        text(&output.stderr)
    }

    fn produce(&self, partition: &str, lines: &str) {
        let output = self.run(&["produce", "orders", "--partition", partition], lines);
        assert!(output.status.success(), "{}", text(&output.stderr));
    }

    fn describe(&self, group: &str) -> Value {
        serde_json::from_str(&self.ok(&["group", "describe", group])).unwrap()
    }

    /// The state of a group, and the member of each partition.
    fn members(&self, group: &str) -> (String, Vec<String>) {
        let described = self.describe(group);
        let partitions = described["partitions"].as_array().unwrap();
        let members = partitions.iter().map(|at| at["member"].as_str().unwrap().to_owned());
        (described["state"].as_str().unwrap().to_owned(), members.collect())
    }

    fn member(&self, group: &str, name: &str) -> Member {
        self.member_from("start", group, name)
    }

    fn member_from(&self, position: &str, group: &str, name: &str) -> Member {
        let output = self.directory.path().join(name);
        let child = Process::spawn(
            Command::new(EXE)
                .args(["consume", "orders", "--follow", "--group", group, "--addr", &self.node.rpc])
                .args(["-o", position])
                .stdout(File::create(&output).unwrap())
                .stderr(Stdio::null()),
        );
        Member { child, output }
    }
}

/// A running `duramen consume --group`. Killed when dropped.
struct Member {
    child: Process,
    output: PathBuf,
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn lines(output: &Path) -> Vec<String> {
    fs::read_to_string(output).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn members_share_partitions_and_the_others_go_on_where_one_was_killed() {
    let world = World::new("2");
    let one = world.member("billing", "one");
    let two = world.member("billing", "two");
    until("each has a partition", || {
        let output = world.run(&["group", "describe", "billing"], "");
        output.status.success() && {
            let (state, members) = world.members("billing");
            let members: BTreeSet<_> = members.into_iter().filter(|id| !id.is_empty()).collect();
            state == "Stable" && members.len() == 2
        }
    });
    world.produce("0", "a\nb\n");
    world.produce("1", "c\nd\n");
    until("all is read, and committed", || {
        // Not the lag, which leaves out a partition whose member has committed nothing yet.
        let unread = &world.describe("billing")["unread"];
        lines(&one.output).len() + lines(&two.output).len() == 4 && *unread == 0
    });
    assert_eq!(lines(&one.output).len(), 2, "each has read one partition");
    let read_by_two = lines(&two.output);
    drop(two);
    world.produce("0", "e\n");
    world.produce("1", "f\n");
    until("the other one has read the rest", || lines(&one.output).len() == 4);
    let read = [lines(&one.output), read_by_two].concat();
    assert_eq!(read.iter().map(String::as_str).collect::<BTreeSet<_>>().len(), 6, "{read:?}");
    assert_eq!(read.len(), 6, "nothing was read twice: {read:?}");
    one.child.signal("INT");
    until("it has left", || world.members("billing").0 == "Empty");
    assert_eq!(world.describe("billing")["lag"], 0, "it has committed before");
    let cause = world.describe("billing")["rebalanced_because"].to_string();
    assert!(cause.contains("its stream ended"), "{cause}");
}

#[test]
fn a_group_continues_where_it_stopped_and_its_positions_can_be_set() {
    let world = World::new("1");
    world.produce("0", "a\nb\nc\nd\n");
    let consume = ["consume", "orders", "--group", "billing"];
    assert_eq!(world.ok(&[&consume[..], &["-n", "1"]].concat()), "a\n");
    assert_eq!(world.ok(&consume), "b\nc\nd\n");
    assert_eq!(world.ok(&consume), "");
    let back = ["group", "reset", "billing", "--to", "-2"];
    let shown: Value =
        serde_json::from_str(&world.ok(&[&back[..], &["--dry-run"]].concat())).unwrap();
    assert_eq!(
        (&shown["positions"][0]["before"], &shown["positions"][0]["after"]),
        (&4.into(), &2.into())
    );
    assert_eq!(world.describe("billing")["lag"], 0, "nothing was changed");
    world.ok(&back);
    let listed = world.ok(&["group", "list", "--table"]);
    let row = listed.lines().nth(1).unwrap();
    assert!(row.starts_with("billing  classic  Empty  0        2    2 "), "{listed}");
    assert!(row.ends_with(" no_members"), "{listed}");
    assert_eq!(world.ok(&consume), "c\nd\n");
    world.ok(&["group", "reset", "new", "--topic", "orders:0", "--to", "start"]);
    assert_eq!(world.describe("new")["lag"], 4);
    let member = world.member("new", "member");
    until("it has a member", || world.members("new").0 == "Stable");
    for change in [&["group", "reset", "new", "--to", "end"][..], &["group", "delete", "new"]] {
        assert!(world.fails(1, change).contains("the group has members"), "{change:?}");
    }
    drop(member);
    until("it has left", || world.members("new").0 == "Empty");
    let cause = world.describe("new")["rebalanced_because"].to_string();
    assert!(cause.contains("its connection was lost"), "{cause}");
    // `consume --group` would take the backlog from the group's real consumers.
    let described = world.describe("new").to_string();
    assert!(
        described.contains("start its consumers") && !described.contains("--group"),
        "{described}"
    );
    world.ok(&["group", "delete", "new", "--yes"]);
    assert!(world.fails(64, &["group", "describe", "new"]).contains("no such group"));
    assert!(world.fails(64, &["consume", "nope", "--group", "g"]).contains("no topic"));
}

#[test]
fn a_reset_from_a_file_is_undone_and_audited() {
    let world = World::new("2");
    world.produce("0", "a\nb\nc\nd\n");
    let reset = |more: &[&'static str]| [&["group", "reset", "billing"], more].concat();
    let offsets = |output: String| {
        let shown: Value = serde_json::from_str(&output).unwrap();
        let positions = shown["positions"].as_array().unwrap().iter();
        positions.map(|it| format!("{}>{}", it["before"], it["after"])).collect::<Vec<_>>()
    };
    assert!(world.fails(64, &reset(&["--undo"])).contains("no such group"));
    world.ok(&reset(&["--topic", "orders:0", "--to", "3"]));
    let from = |text| world.run(&reset(&["--from-file", "-"]), text);
    assert!(text(&from("orders,0,1\norders;1").stderr).contains("-:2: expected the three"));
    let done = from("Topic;Partition;Offset\r\norders;0;1\r\norders;1;99\r\n");
    assert_eq!(offsets(text(&done.stdout)), ["3>1", "null>0"]);
    for flags in [&["--undo", "--dry-run"][..], &["--undo"]] {
        assert_eq!(offsets(world.ok(&reset(flags))), ["1>3", "0>null"]);
    }
    assert_eq!(offsets(world.ok(&reset(&["--undo"]))), ["3>1", "null>0"]);
    until("both values are audited", || {
        let audit =
            std::fs::read_to_string(world.directory.path().join("node/audit/current.jsonl"));
        audit.is_ok_and(|lines| lines.contains("orders/0 from 1 to 3, orders/1 from 0 to none"))
    });
}

#[test]
fn partitions_without_a_position_count_and_have_an_age_whichever_node_leads_them() {
    let cluster = Cluster::start(3);
    cluster.create_topic("orders", 3, 1);
    let address = cluster.node(1).rpc_addr().to_string();
    let ok = |line: &str| {
        let output = run(&line.split(' ').chain(["--addr", &address]).collect::<Vec<_>>(), b"");
        assert!(output.status.success(), "{line}: {}", text(&output.stderr));
        output.stdout
    };
    for partition in 0..3 {
        ok(&format!("produce orders a b --partition {partition}"));
    }
    ok("group reset billing --topic orders:0 --to 1");
    until("all three partitions have an age", || {
        let group: Value = serde_json::from_slice(&ok("group describe billing")).unwrap();
        let all = ["partitions", "other_partitions"].map(|name| group[name].as_array().unwrap());
        let with_age = all.into_iter().flatten().filter(|at| at["oldest_unread_ms"].is_u64());
        with_age.count() == 3 && {
            assert_eq!((&group["lag"], &group["unread"]), (&1.into(), &5.into()));
            let named = &group["findings"][1]["partitions"];
            assert_eq!(*named, serde_json::json!(["orders/1", "orders/2"]), "{group}");
            true
        }
    });
}

#[test]
fn a_member_that_begins_at_the_end_reads_new_partitions_from_their_start() {
    let world = World::new("1");
    world.produce("0", "old\n");
    let member = world.member_from("end", "billing", "member");
    until("it has a position", || {
        let output = world.run(&["group", "describe", "billing"], "");
        output.status.success() && world.describe("billing")["lag"] == 0
    });
    world.ok(&["topic", "alter", "orders", "--partitions", "2"]);
    world.produce("1", "new\n");
    until("it has read the new partition", || !lines(&member.output).is_empty());
    assert_eq!(lines(&member.output), ["new"]);
}

#[test]
fn a_member_that_ends_after_one_record_leaves_a_position_in_every_partition() {
    let cluster = Cluster::start(3);
    cluster.create_topic("orders", 3, 1);
    let near = cluster.leader_of("orders", 0);
    let late = cluster.leader_of("orders", 1);
    let address = cluster.node(near).rpc_addr().to_string();
    let ok = |line: &str| {
        let output = run(&line.split(' ').chain(["--addr", &address]).collect::<Vec<_>>(), b"");
        assert!(output.status.success(), "{line}: {}", text(&output.stderr));
        output.stdout
    };
    ok("produce orders a b c --partition any");
    ok("consume orders --group first");
    cluster.until_healthy();
    // The position in this partition is found long after the others can be read.
    cluster.node(late).inject("orders/1/raft", Fault::Hang(Duration::from_secs(2)));
    ok("consume orders --group billing --count 1");
    cluster.until_healthy();
    until("the lag counts all partitions", || {
        serde_json::from_slice::<Value>(&ok("group describe billing")).unwrap()["lag"] == 2
    });
}

#[test]
fn a_reset_creates_a_share_group_on_request() {
    let world = World::new("1");
    world.produce("0", "a\nb\n");
    world.ok(&["group", "reset", "workers", "--topic", "orders", "--to", "1", "--share"]);
    let described = world.describe("workers");
    assert_eq!(described["group_type"], "share");
    assert_eq!(described["partitions"][0]["position"], 1);

    world.ok(&["group", "reset", "billing", "--topic", "orders", "--to", "1"]);
    let error = world.fails(64, &["group", "reset", "billing", "--to", "0", "--share"]);
    assert!(error.contains("a consumer group has this name"), "{error}");
}
