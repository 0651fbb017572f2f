// A cluster of 0.5.0 that was recovered in place (tests/fixtures/make-recovered), with the other state of protocol 17.

use super::storage::{assert_kept, file, restore_backup, start_cluster};
use super::{ask, fixture, lines};
use crate::harness::binary::Binary;
use duramen::testing::until;
use serde_json::{Value, json};
use std::path::Path;

fn ask_json(node: &Binary, command: &str) -> Value {
    let arguments: Vec<_> = command.split(' ').chain(["--json"]).collect();
    lines(&ask(node, &arguments)).remove(0)
}

/// Checks the state that both the data directories and the backup hold.
fn assert_data_is_kept(node: &Binary, fixture: &Path) {
    for topic in ["orders", "pinned", "future"] {
        assert_kept(node, fixture, topic, 0);
    }
    assert_eq!(ask_json(node, "quota list"), file(fixture, "quotas.json"));
    // The group's committed offset lies before the gap.
    assert_eq!(ask(node, &["consume", "orders", "--group", "billing"]), b"unread\nafter-the-gap\n");
    for group in ["classic", "consumer"] {
        let described = ask_json(node, &format!("group describe {group}"));
        assert_eq!(described["partitions"][0]["position"], 1, "{described}");
    }
}

/// Returns the given fields of each element of a list.
fn select(list: &Value, fields: [&str; 3]) -> Vec<[Value; 3]> {
    let elements = list.as_array().unwrap().iter();
    elements.map(|element| fields.map(|field| element.get(field).unwrap().clone())).collect()
}

#[test]
fn a_recovered_cluster_of_0_5_0_keeps_its_gap_pins_and_maintenance() {
    let fixture = fixture("0.5.0/recovered");
    let nodes = start_cluster(fixture.path());
    let node = &nodes[0];
    assert_data_is_kept(node, fixture.path());
    let pins = |listed: Value| select(&listed["moves"], ["topic", "state", "target"]);
    assert_eq!(pins(ask_json(node, "partition moves")), pins(file(fixture.path(), "moves.json")));
    let states = |listed: Value| select(&listed, ["name", "state", "maintenance"]);
    assert_eq!(states(ask_json(node, "node list")), states(file(fixture.path(), "nodes.json")));

    let mut retained = std::fs::read_dir(fixture.path().join("n1/retained")).unwrap();
    let survivor = retained.next().unwrap().unwrap().path();
    ask(node, &["cluster", "recover", "--release", "--yes"]);
    until("the survivor's old files are deleted", || !survivor.exists());
}

#[test]
fn a_backup_of_0_5_0_is_restored_with_its_gap_and_without_pins() {
    let fixture = fixture("0.5.0/recovered");
    let node = restore_backup(fixture.path());
    assert_data_is_kept(&node, fixture.path());
    assert_eq!(ask_json(&node, "partition moves")["moves"], json!([]));
}
