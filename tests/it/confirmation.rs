// Commands ask for confirmation only at a terminal. Without one they act at once, and say so.

use crate::harness::binary::{Binary, run};

#[test]
fn deleting_a_topic_without_a_terminal_says_that_it_was_not_confirmed() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(directory.path());
    let duramen = |arguments: &[&str]| {
        let output = run(&[arguments, &["--rpc-addr", &node.rpc]].concat(), b"");
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (output.status.code(), text(output.stdout), text(output.stderr))
    };
    for name in ["one", "two"] {
        assert_eq!(duramen(&["topic", "create", name]).0, Some(0));
    }
    let (code, out, told) = duramen(&["topic", "delete", "one"]);
    assert_eq!((code, out.as_str()), (Some(0), "{\"deleted\":\"one\"}\n"), "as it was released");
    for part in ["without confirmation", "topic one was deleted with all its records", "--yes"] {
        assert!(told.contains(part), "{told}");
    }
    assert_eq!(duramen(&["topic", "delete", "two", "--yes"]).2, "", "it was said on purpose");
    let (code, _, told) = duramen(&["topic", "delete", "one"]);
    assert_eq!(code, Some(64));
    assert!(!told.contains("without confirmation"), "nothing went: {told}");
    let (code, _, told) = duramen(&["node", "leave", "1"]);
    assert!(
        code != Some(0) && !told.contains("without confirmation"),
        "the last node stays: {told}"
    );
}

#[test]
fn a_lone_node_that_is_ready_knows_its_topics() {
    let directory = tempfile::tempdir().unwrap();
    let list = |node: &Binary| {
        let output = run(&["topic", "list", "--json", "--rpc-addr", &node.rpc], b"");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let listed: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        listed["topics"].as_array().unwrap().len()
    };
    let node = Binary::start(directory.path());
    assert_eq!(list(&node), 1);
    let made = run(&["topic", "create", "orders", "--rpc-addr", &node.rpc], b"");
    assert!(made.status.success());
    drop(node);
    for _ in 0..10 {
        let node = Binary::start_unsettled(directory.path());
        assert_eq!((node.http("GET", "/readyz", "").0, list(&node)), (200, 2));
        node.stop("TERM");
    }
}
