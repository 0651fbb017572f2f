// With default settings, a command that exits with 0 has lost nothing.

mod clusters;
mod records;
mod restores;

use crate::harness::binary::run;
use serde_json::Value;
use std::fmt::Display;

/// Runs a command that must exit with `code`, and returns all that it printed, on one line.
#[track_caller]
pub fn ends(code: i32, line: &str) -> String {
    let output = run(&line.split_whitespace().collect::<Vec<_>>(), b"");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {text}");
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Runs a command at a node, where it must succeed.
#[track_caller]
pub fn at(node: &dyn Display, line: &str) -> String {
    ends(0, &format!("{line} --addr {node}"))
}

/// Runs a command that must be refused with these words.
#[track_caller]
pub fn refused(line: &str, words: &str) {
    let output = run(&line.split_whitespace().collect::<Vec<_>>(), b"");
    let told = String::from_utf8(output.stderr).unwrap();
    let told = told.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(!output.status.success() && told.contains(words), "{line}: {told}");
}

#[track_caller]
fn records(node: &dyn Display, topic: &str) -> Vec<Value> {
    let export = at(node, &format!("consume {topic} --format json"));
    serde_json::Deserializer::from_str(&export).into_iter().map(Result::unwrap).collect()
}
