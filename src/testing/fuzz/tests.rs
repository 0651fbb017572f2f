use super::disk::reference_log;
use super::log::{edit, index, recovery};
use duramen_log::control::{InjectedLogBug, with_injected};
use std::panic::catch_unwind;

/// Returns whether a target detects an injected bug with any of the inputs. Without the bug, all inputs must pass.
fn is_noticed(bug: InjectedLogBug, target: fn(&[u8]), inputs: &[Vec<u8>]) -> bool {
    inputs.iter().for_each(|input| target(input));
    // Catch panics here, so that the injected bug is switched off after each input.
    inputs.iter().any(|input| with_injected(bug, || catch_unwind(|| target(input)).is_err()))
}

/// Returns fuzz inputs that each make the same edit at a different position. They edit the last file of the reference
/// log whose name ends with `ending`.
fn everywhere(operation: u8, ending: &str, given: &[u8]) -> Vec<Vec<u8>> {
    let files = &reference_log().files;
    let place = files.keys().rposition(|name| name.ends_with(ending)).expect("there is one");
    let length = files.values().nth(place).expect("as before").len();
    let at = |position: usize| edit(operation, place as u8, position as u16, given);
    (0..length).step_by(61).map(at).collect()
}

#[test]
fn the_target_of_recovery_notices_a_log_that_shows_what_was_not_written() {
    let flips = everywhere(6, ".store", &[4]);
    assert!(
        is_noticed(InjectedLogBug::IgnoreChecksums, recovery, &flips),
        "it shows what was not written"
    );
}

#[test]
fn the_target_of_the_index_notices_a_recovery_that_trusts_a_short_index() {
    let files = &reference_log().files;
    let first = files.keys().filter(|name| name.ends_with(".index")).count();
    assert!(first >= 3, "{first} segments");
    let cuts: Vec<_> = (0..8).map(|entry| edit(1, 0, entry * 12, &[])).collect();
    assert!(
        is_noticed(InjectedLogBug::TrustShortIndex, index, &cuts),
        "it takes a part for the whole"
    );
}
