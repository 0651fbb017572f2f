// The stricter rules begin only with `finish-upgrade`, which first says what they would break.

use super::storage::{restore_backup, start_cluster};
use super::{fixture, protocols};
use crate::harness::binary::{Binary, EXE, run};
use crate::harness::process::run_command;
use duramen::testing::until;
use std::process::Command;

const PASSWORD: &str = "not a secret, only a fixture";

/// Runs a command as a user. Returns its exit code and its standard output.
fn run_as(node: &Binary, user: &str, line: &str) -> (i32, String) {
    let mut command = Command::new(EXE);
    command.args(line.split(' ')).args(["--user", user, "--addr", &node.rpc]);
    let output = run_command(command.env("DURAMEN_PASSWORD", PASSWORD), b"");
    eprint!("{line}: {}", String::from_utf8_lossy(&output.stderr));
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn a_group_without_an_acl_works_until_the_printed_command_has_granted_it() {
    let fixture = fixture("0.5.0/cluster");
    let nodes = start_cluster(fixture.path());
    let added = run(&["user", "add", "root", "--addr", &nodes[0].rpc], PASSWORD.as_bytes());
    assert!(added.status.success());
    let as_root = |node: usize, line: &str| run_as(&nodes[node], "root", line);
    assert_eq!(as_root(0, "acl on").0, 0);
    let reads =
        |group: &str| run_as(&nodes[0], "alice", &format!("consume users --group {group}")).0;
    assert_eq!(reads("reports"), 0);

    // At least two of the nodes do not coordinate the group.
    let grant = "acl add alice group:reports Read";
    for node in 0..nodes.len() {
        for (flags, expected) in [(" --dry-run", 0), ("", 1)] {
            let (code, script) = as_root(node, &format!("cluster finish-upgrade{flags}"));
            let commands: Vec<_> =
                script.lines().filter(|line| line.starts_with("duramen")).collect();
            assert_eq!(
                (code, commands),
                (expected, vec![&*format!("duramen {grant}")]),
                "{script}"
            );
        }
    }
    assert_eq!(as_root(0, grant).0, 0);
    // The fixture's own groups and transactional ids have no known client.
    let (code, script) = as_root(1, "cluster finish-upgrade");
    assert!(code == 1 && !script.contains("alice") && script.contains("has no ACL"), "{script}");
    assert_eq!(reads("another"), 0, "a refusal changes nothing");
    for line in ["acl add archive group:* Read", "acl add archive transaction:* Write"] {
        assert_eq!(as_root(0, line).0, 0);
    }
    assert_eq!(as_root(2, "cluster finish-upgrade").0, 0);
    assert_eq!(as_root(0, "acl remove archive group:* Read").0, 0);
    until("a group without an ACL is denied", || reads("another") == 77);
    assert_eq!(reads("reports"), 0);
}

#[test]
fn a_restore_leaves_an_upgrade_unfinished_and_force_finishes_it_despite_obstacles() {
    let fixture = fixture("0.5.0/recovered");
    let node = restore_backup(fixture.path());
    assert_eq!(protocols(&node), (17, 18));
    let format = || std::fs::read_to_string(fixture.path().join("restored/VERSION")).unwrap();
    assert_eq!(format(), "4\n");
    assert_eq!(run_as(&node, "root", "acl on").0, 0);
    assert_eq!(run_as(&node, "root", "cluster finish-upgrade").0, 1);
    assert_eq!(run_as(&node, "root", "cluster finish-upgrade --force").0, 0);
    until("0.5.0 cannot open the directory", || format() == "5\n");
}
