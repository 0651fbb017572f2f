// A cluster of a release before 0.5.0 migrates by itself, whatever interrupts it.

use super::storage::{assert_kept, store};
use super::{ask, assert_whole, fixture, protocols, start_members};
use crate::harness::binary::{Binary, run};
use crate::harness::kill::{can_kill, full_at, killed_at};
use crate::harness::settle::until_settled;
use duramen::testing::{GossipAddresses, until, until_ok};
use duramen_metadata::cluster::PROTOCOL;
use std::path::Path;

fn format(data_dir: &Path) -> String {
    std::fs::read_to_string(data_dir.join("VERSION")).unwrap()
}

/// Waits until the node has caught up, and says that only the third member is missing.
fn until_waiting_for_the_third(node: &Binary) {
    until_ok("the status names the missing member", || {
        let status = run(&["cluster", "status", "--json", "--addr", &node.rpc], b"").stdout;
        let status = String::from_utf8(status).unwrap();
        if status.contains("once the new binary runs on node-2 ") { Ok(()) } else { Err(status) }
    });
}

#[test]
fn no_partition_starts_before_the_last_member_and_a_stop_or_kill_meanwhile_loses_nothing() {
    // These nodes were killed with entries in their journals.
    let fixture = fixture("0.4.0/cluster");
    let (path, network) = (fixture.path(), GossipAddresses::allocate());
    let store = store(path);
    let start = |numbers| start_members(path, &[("DURAMEN_STORE_URL", &store)], &network, numbers);
    for is_killed in [false, true] {
        let nodes = start(&[0, 1]);
        nodes.iter().for_each(until_waiting_for_the_third);
        assert_eq!(protocols(&nodes[0]).0, 16);
        let (status, reason) = nodes[0].http("GET", "/readyz?verbose", "");
        assert!(status == 503 && reason.contains("migrating"), "{status} {reason}");
        let (status, text) = nodes[0].http("GET", "/v1/topics/ticks/records", "");
        assert!(status != 200 && status != 404, "{status} {text}");
        for node in nodes {
            if is_killed {
                node.kill();
            } else {
                assert!(node.stop("TERM").success());
            }
        }
        assert_eq!(format(&path.join("n0")), "3\n", "the node can still go back");
    }
    let nodes = start(&[0, 1, 2]);
    until_settled(&nodes.iter().map(|node| node.rpc.as_str()).collect::<Vec<_>>());
    for (number, node) in nodes.iter().enumerate() {
        (0..4).for_each(|partition| assert_kept(node, path, "busy", partition));
        assert_eq!((protocols(node).0, &*format(&path.join(format!("n{number}")))), (17, "4\n"));
    }
}

#[test]
fn the_migration_continues_once_a_lost_member_is_removed() {
    let fixture = fixture("0.4.0/cluster");
    let (path, network) = (fixture.path(), GossipAddresses::allocate());
    let nodes = start_members(path, &[("DURAMEN_STORE_URL", &store(path))], &network, &[0, 1]);
    until_waiting_for_the_third(&nodes[0]);
    until_ok("the node is removed", || {
        let removed = run(&["node", "remove", "node-2", "--yes", "--addr", &nodes[0].rpc], b"");
        if removed.status.success() { Ok(()) } else { Err(String::from_utf8(removed.stderr)) }
    });
    until_settled(&[&nodes[0].rpc, &nodes[1].rpc]);
    (0..4).for_each(|partition| assert_kept(&nodes[1], path, "busy", partition));
}

#[test]
fn a_node_can_be_killed_between_each_new_protocol_and_its_disk_format() {
    if !can_kill("a_node_can_be_killed_between_each_new_protocol_and_its_disk_format") {
        return;
    }
    let fixture = fixture("0.1.0/killed");
    let data_dir = fixture.path().join("n0");
    assert!(!killed_at(&data_dir, &[], "VERSION.new").output().unwrap().status.success());
    assert_eq!(format(&data_dir), "2\n");
    let node = Binary::start(&data_dir);
    assert_whole(&node, fixture.path());
    assert_eq!((protocols(&node).0, &*format(&data_dir)), (17, "4\n"));
    node.kill();

    let mut node =
        Binary::start_unsettled_as(&data_dir, &mut killed_at(&data_dir, &[], "VERSION.new"));
    until_ok("the node is killed", || {
        let asked = run(&["cluster", "finish-upgrade", "--addr", &node.rpc], b"");
        if node.is_running() { Err(asked.status) } else { Ok(()) }
    });
    assert_eq!(format(&data_dir), "4\n");
    let node = Binary::start(&data_dir);
    assert_whole(&node, fixture.path());
    assert_eq!(protocols(&node).0, u64::from(PROTOCOL));
    until("the format is raised", || format(&data_dir) == "5\n");
}

#[test]
fn a_migration_that_meets_a_full_disk_continues_when_there_is_room() {
    if !can_kill("a_migration_that_meets_a_full_disk_continues_when_there_is_room") {
        return;
    }
    let fixture = fixture("0.1.0/stopped");
    let data_dir = fixture.path().join("n0");
    let node = Binary::start_unsettled_as(&data_dir, &mut full_at(&data_dir, "VERSION.new"));
    until_ok("the protocol is raised", || {
        let status = run(&["cluster", "status", "--json", "--addr", &node.rpc], b"").stdout;
        let status = String::from_utf8(status).unwrap();
        if status.contains(r#""protocol":17"#) { Ok(()) } else { Err(status) }
    });
    assert_eq!((node.http("GET", "/readyz", "").0, &*format(&data_dir)), (503, "2\n"));
    assert!(node.stop("TERM").success());
    let node = Binary::start(&data_dir);
    assert_whole(&node, fixture.path());
    ask(&node, &["produce", "orders", "new"]);
}
