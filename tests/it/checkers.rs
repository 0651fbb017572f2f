//! Tests the checkers of `tests/faults` and `tests/hostile`, because a plain `cargo test` builds neither program.

#[allow(dead_code, reason = "shared with another test program")]
#[path = "../faults/checker.rs"]
mod faults;
#[allow(dead_code, reason = "shared with another test program")]
#[path = "../hostile/verdict.rs"]
mod hostile;

#[test]
fn the_checker_of_the_fault_tests_detects_each_violation() {
    faults::prove();
}

#[test]
fn the_checker_of_the_attack_tests_detects_each_violation() {
    hostile::prove();
}
