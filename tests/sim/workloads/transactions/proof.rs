//! Small runs that show, before each real one, that every check can fail, and that what is allowed passes.

use super::checks::*;
use super::history::{Commit, Log, OUTPUTS, Output, Position, Read, Run, Transaction};
use std::ops::Range;

pub fn prove() {
    assert_finds(&correct(), &[]);
    outcomes();
    readers();
    positions();
}

#[track_caller]
fn assert_finds(run: &Run, checks: &[&str]) {
    let found = check(run);
    assert_eq!(found.0.keys().copied().collect::<Vec<_>>(), checks, "{found:?}");
}

/// Appends a transaction, of whose outputs readers see the first `seen`. Those move the position.
fn add(run: &mut Run, inputs: Range<i64>, commit: Commit, seen: usize) {
    let transaction = run.history.transactions.len();
    for (count, input) in inputs.clone().enumerate() {
        let output = Output { transaction, input };
        let log = &mut run.logs[output.partition()];
        run.history.stored.push((log.end, output));
        log.all.push((log.end, output));
        if count < seen {
            log.committed.push((log.end, output));
            run.positions[0] = input + 1;
        }
        // With the marker.
        log.stable = log.end + 2;
        log.end += 2;
    }
    let one = Transaction { worker: 0, origin: String::new(), inputs, commit, is_fenced: false };
    run.history.transactions.push(one);
}

fn with(change: impl FnOnce(&mut Run)) -> Run {
    let mut run = correct();
    change(&mut run);
    run
}

fn position(confirmed: i64, transaction: usize, input: i64) -> Position {
    Position { worker: 0, confirmed, found: Some(Output { transaction, input }) }
}

/// A commit, an abort, and two commits without an answer, of which the second took effect.
fn correct() -> Run {
    let mut run = Run { logs: vec![Log::default(); OUTPUTS], positions: vec![0], ..Run::default() };
    add(&mut run, 0..3, Commit::Confirmed, 3);
    add(&mut run, 3..6, Commit::NotAsked, 0);
    add(&mut run, 3..6, Commit::Unknown, 0);
    add(&mut run, 3..6, Commit::Unknown, 3);
    let records = run.logs[0].committed.clone();
    run.history.reads.push(Read { partition: 0, offsets: 0..8, records });
    run.history.positions.extend([position(3, 0, 3), position(3, 3, 6)]);
    run
}

fn outcomes() {
    let cases = [
        (ABORTED_READ, 6..8, Commit::NotAsked, 2),
        (LOST, 6..8, Commit::Confirmed, 0),
        (TORN, 6..8, Commit::Confirmed, 1),
        (TORN, 6..8, Commit::Unknown, 1),
        (DUPLICATE, 5..8, Commit::Confirmed, 3),
        (POSITION_AHEAD, 7..9, Commit::Confirmed, 2),
    ];
    for (check, inputs, commit, seen) in cases {
        assert_finds(&with(|run| add(run, inputs, commit, seen)), &[check]);
    }
    assert_finds(&with(|run| run.history.transactions[2].is_fenced = true), &[]);
    assert_finds(&with(|run| run.history.transactions[3].is_fenced = true), &[ABORTED_READ]);
    let run = with(|run| run.history.transactions[0].is_fenced = true);
    assert_finds(&run, &[ABORTED_READ, NOT_FENCED]);
    assert_finds(&with(|run| run.history.denials.push("InvalidTxnState".into())), &[DENIED]);
}

fn readers() {
    // The reader saw a record before its transaction was aborted.
    for (at, checks) in [(1, &[ABORTED_READ, WRONG_READ][..]), (2, &[WRONG_READ])] {
        assert_finds(
            &with(|run| run.history.reads[0].records.insert(1, run.logs[0].all[at])),
            checks,
        );
    }
    assert_finds(&with(|run| run.history.reads[0].records.truncate(1)), &[WRONG_READ]);
    assert_finds(&with(|run| run.history.stored[3].0 = 0), &[TWO_AT_ONE_OFFSET]);
    let twice = |run: &mut Run| run.logs[0].all.insert(0, (0, Output { transaction: 1, input: 3 }));
    assert_finds(&with(twice), &[TWO_AT_ONE_OFFSET]);
    assert_finds(&with(|run| run.logs[1].end += 1), &[STABLE_BEHIND]);
}

fn positions() {
    assert_finds(&with(|run| run.positions[0] = 7), &[POSITION_AHEAD]);
    assert_finds(&with(|run| run.positions[0] = 3), &[POSITION_BEHIND]);
    assert_finds(&with(|run| run.history.positions.push(position(3, 2, 6))), &[POSITION_AHEAD]);
    assert_finds(&with(|run| run.history.positions.push(position(6, 0, 3))), &[POSITION_BEHIND]);
}
