// A node is killed while it finishes an upgrade.

use super::{assert_whole, fixture, protocols};
use crate::harness::binary::{Binary, run};
use crate::harness::kill::{can_kill, killed_at};
use duramen::testing::until_ok;
use duramen_metadata::cluster::PROTOCOL;

#[test]
fn a_node_can_be_killed_between_the_new_protocol_and_the_new_disk_format() {
    if !can_kill("a_node_can_be_killed_between_the_new_protocol_and_the_new_disk_format") {
        return;
    }
    let fixture = fixture("0.1.0/killed");
    let data_dir = fixture.path().join("n0");
    let format = || std::fs::read_to_string(data_dir.join("VERSION")).unwrap();
    let mut node =
        Binary::start_unsettled_as(&data_dir, &mut killed_at(&data_dir, &[], "VERSION.new"));
    until_ok("the node is killed", || {
        let asked = run(&["cluster", "finish-upgrade", "--addr", &node.rpc], b"");
        if node.is_running() { Err(asked.status) } else { Ok(()) }
    });
    assert_eq!(format(), "2\n");
    let node = Binary::start(&data_dir);
    assert_whole(&node, fixture.path());
    assert_eq!(protocols(&node).0, u64::from(PROTOCOL));
    until_ok("the format is raised", || if format() == "5\n" { Ok(()) } else { Err(format()) });
}
