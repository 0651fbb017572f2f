//! A test that the machine does not allow fails in CI, unless it is listed with its reason.

use crate::harness::process::run_command;
use crate::harness::skip::skip;
use std::path::Path;
use std::process::Command;

const NEEDS_STRACE: &str =
    "untrusted::names::no_call_of_the_system_leads_out_of_the_data_directory";

/// Runs one test of this program with an empty `PATH`. Returns whether it passed, and what it printed.
fn run_without_programs(test: &str, is_ci: bool) -> (bool, String) {
    let empty = tempfile::tempdir().unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test, "--nocapture"]).env("PATH", empty.path());
    command.env_remove("SKIPS_FAIL").envs(is_ci.then_some(("SKIPS_FAIL", "1")));
    let output = run_command(&mut command, b"");
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn a_missing_strace_is_a_skip_but_fails_in_ci() {
    let (has_passed, text) = run_without_programs(NEEDS_STRACE, false);
    assert!(has_passed && text.contains("skipped: "), "{text}");
    let (has_passed, text) = run_without_programs(NEEDS_STRACE, true);
    assert!(!has_passed && text.contains("cannot run: strace is not installed"), "{text}");
}

#[test]
fn a_listed_test_may_be_skipped_in_ci() {
    if std::env::var_os("SKIPS_FAIL").is_some() {
        return skip("rolling-upgrade", "no released program");
    }
    let (has_passed, text) =
        run_without_programs("skips::a_listed_test_may_be_skipped_in_ci", true);
    assert!(has_passed && text.contains("rolling-upgrade: skipped: no released program"), "{text}");
}

#[test]
fn the_checks_of_ci_make_skips_fail() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(".ci/check");
    let script = std::fs::read_to_string(path).unwrap();
    assert!(script.lines().any(|line| line == "export SKIPS_FAIL=1"), ".ci/check lets skips pass");
}
