//! Names of new topics that a node rejects because of its file system.

use crate::harness::binary::run;
use duramen::testing::TestNode;
use std::process::Output;

fn create(node: &TestNode, name: &str) -> Output {
    run(&["topic", "create", name, "--addr", &node.rpc_addr().to_string()], b"")
}

/// A second spelling of the file `VERSION` plays a file system that ignores case.
#[test]
fn a_name_that_differs_only_in_case_is_rejected_if_the_file_system_ignores_case() {
    let mut node = TestNode::start();
    let other_spelling = node.data_dir().join("vERSION");
    if !other_spelling.exists() {
        assert!(create(&node, "LOG").status.success());
        std::fs::write(other_spelling, "").unwrap();
        node = node.stop().start();
    }
    let output = create(&node, "Log");
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("only in case"), "{output:?}");
    assert!(create(&node, "Orders").status.success());
}
