//! `consume` with filters: over all partitions, with a count, in a group and while following.

use crate::harness::binary::{Binary, EXE, run};
use crate::harness::process::Process;
use std::process::{Command, Stdio};

/// The output of a command that succeeds.
fn printed(node: &Binary, line: &str, input: &str) -> String {
    let words: Vec<&str> = line.split(' ').chain(["--addr", &node.rpc]).collect();
    let output = run(&words, input.as_bytes());
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn filters_read_all_partitions_and_a_count_is_of_printed_records() {
    let dir = tempfile::tempdir().unwrap();
    let node = Binary::start(dir.path());
    printed(&node, "topic create t --partitions 2", "");
    printed(&node, "produce t --partition 0 --key-separator :", "a:new\nb:paid 1\na:paid 2\n");
    printed(&node, "produce t --partition 1 --key-separator :", "b:=1+1\na:paid 3\n");
    let consume = |flags: &str| printed(&node, &format!("consume t {flags}"), "");
    assert_eq!(consume("--where-key a --grep ^paid"), "paid 2\npaid 3\n");
    assert_eq!(consume("--grep paid -n 2"), "paid 1\npaid 2\n");
    let header = "partition,offset,timestamp,key,value,headers\n";
    assert_eq!(consume("--where-key c --format csv"), header);
    let csv = consume("--grep = --format csv");
    assert!(csv.starts_with(&format!("{header}1,0,")) && csv.ends_with("Z,b,'=1+1,\n"), "{csv}");
    assert_eq!(run(&["consume", "--grep", "(", "--addr", &node.rpc], b"").status.code(), Some(2));

    let mut command = Command::new(EXE);
    command.args(["consume", "t", "--follow", "--grep", "late", "-n", "1", "--addr", &node.rpc]);
    let mut follower = Process::spawn(command.stdout(Stdio::piped()));
    printed(&node, "produce t --partition 1", "other\nlate\n");
    assert!(follower.wait().success());
    assert_eq!(follower.output().stdout, b"late\n");
}

#[test]
fn a_group_passes_filtered_records_but_none_after_its_count() {
    let dir = tempfile::tempdir().unwrap();
    let node = Binary::start(dir.path());
    printed(&node, "produce log", "a\nb1\nc\nb2\nd\n");
    let consume = |flags: &str| printed(&node, &format!("consume log --group g {flags}"), "");
    assert_eq!(consume("--grep b -n 1"), "b1\n");
    assert_eq!(consume("-n 1"), "c\n");
    assert_eq!(consume("--grep nothing"), "");
    assert_eq!(consume("-n 9"), "");
}
