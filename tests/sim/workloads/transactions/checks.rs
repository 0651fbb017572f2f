//! Judges a run. A commit without an answer may have either outcome, but the same in all partitions and its group.

use super::history::{Commit, Output, Position, Run, Transaction};
use std::collections::{BTreeMap, BTreeSet};

pub const ABORTED_READ: &str = "aborted read";
pub const LOST: &str = "transaction lost";
pub const TORN: &str = "transaction torn";
pub const DUPLICATE: &str = "duplicate";
pub const TWO_AT_ONE_OFFSET: &str = "two records at one offset";
pub const WRONG_READ: &str = "wrong read";
pub const POSITION_AHEAD: &str = "position ahead of its output";
pub const POSITION_BEHIND: &str = "position behind its output";
pub const STABLE_BEHIND: &str = "stable offset stays behind";
pub const NOT_FENCED: &str = "zombie not fenced";
pub const DENIED: &str = "denied";

/// The cases that each check has found.
#[derive(Debug, Default)]
pub struct Findings(pub BTreeMap<&'static str, Vec<String>>);

impl Findings {
    fn add(&mut self, check: &'static str, case: String) {
        self.0.entry(check).or_default().push(case);
    }
}

pub fn check(run: &Run) -> Findings {
    let mut found = Findings::default();
    run.history.denials.iter().for_each(|denial| found.add(DENIED, denial.clone()));
    offsets(run, &mut found);
    reads(run, &mut found);
    for (partition, log) in run.logs.iter().enumerate().filter(|(_, log)| log.stable < log.end) {
        found.add(STABLE_BEHIND, format!("partition {partition}: {} of {}", log.stable, log.end));
    }
    // Otherwise it is not known what became of the later records.
    if !found.0.contains_key(STABLE_BEHIND) {
        let committed = run.logs.iter().flat_map(|log| &log.committed);
        let committed: Vec<Output> = committed.map(|(_, output)| *output).collect();
        transactions(run, &committed.iter().copied().collect(), &mut found);
        inputs(run, &committed, &mut found);
        positions(run, &committed, &mut found);
    }
    found
}

fn described(run: &Run, transaction: usize) -> String {
    let Transaction { origin, inputs, commit, .. } = &run.history.transactions[transaction];
    format!("transaction {transaction} ({origin}; inputs {inputs:?}, commit {commit:?})")
}

/// Whatever was acknowledged or read at an offset is there in the end.
fn offsets(run: &Run, found: &mut Findings) {
    let mut stored = BTreeMap::new();
    for (partition, log) in run.logs.iter().enumerate() {
        for (offset, output) in &log.all {
            if let Some(other) = stored.insert((partition, *offset), *output) {
                found.add(TWO_AT_ONE_OFFSET, format!("{other:?} and {output:?} at {offset}"));
            }
        }
    }
    let read = run.history.reads.iter().flat_map(|read| &read.records);
    let committed = run.logs.iter().flat_map(|log| &log.committed);
    for (offset, output) in run.history.stored.iter().chain(read).chain(committed) {
        let there = stored.get(&(output.partition(), *offset));
        if there != Some(output) {
            found.add(TWO_AT_ONE_OFFSET, format!("{output:?} was at {offset}, now {there:?}"));
        }
    }
}

fn reads(run: &Run, found: &mut Findings) {
    let read = run.history.reads.iter().flat_map(|read| &read.records);
    for (offset, output) in read.chain(run.logs.iter().flat_map(|log| &log.committed)) {
        let transaction = &run.history.transactions[output.transaction];
        if transaction.commit == Commit::NotAsked || transaction.is_fenced {
            found.add(ABORTED_READ, format!("at {offset}: {}", described(run, output.transaction)));
        }
    }
    for read in &run.history.reads {
        let committed = run.logs[read.partition].committed.iter();
        let due: Vec<_> = committed.filter(|(offset, _)| read.offsets.contains(offset)).collect();
        if !read.records.iter().eq(due.iter().copied()) {
            found.add(WRONG_READ, format!("{read:?}, but committed are {due:?}"));
        }
    }
}

fn transactions(run: &Run, committed: &BTreeSet<Output>, found: &mut Findings) {
    for (transaction, one) in run.history.transactions.iter().enumerate() {
        let (there, missing): (Vec<i64>, Vec<i64>) = one
            .inputs
            .clone()
            .partition(|input| committed.contains(&Output { transaction, input: *input }));
        if !there.is_empty() && !missing.is_empty() {
            found.add(TORN, format!("without {missing:?}: {}", described(run, transaction)));
        }
        match one.commit {
            Commit::Confirmed if one.is_fenced => {
                found.add(NOT_FENCED, described(run, transaction))
            }
            Commit::Confirmed if there.is_empty() => found.add(LOST, described(run, transaction)),
            _ => {}
        }
    }
}

/// The inputs before a group's last position have one output each, and the others none.
fn inputs(run: &Run, committed: &[Output], found: &mut Findings) {
    let mut processed = BTreeMap::new();
    for output in committed {
        let worker = run.history.transactions[output.transaction].worker;
        let this = || described(run, output.transaction);
        if let Some(first) = processed.insert((worker, output.input), output.transaction) {
            found.add(DUPLICATE, format!("{}, and {}", described(run, first), this()));
        }
        if output.input >= run.positions[worker] {
            found.add(POSITION_BEHIND, format!("{} after {}", run.positions[worker], this()));
        }
    }
    for (worker, position) in run.positions.iter().enumerate() {
        for input in (0..*position).filter(|input| !processed.contains_key(&(worker, *input))) {
            found.add(POSITION_AHEAD, format!("worker {worker}: input {input} has no output"));
        }
    }
}

/// Each position that was read is that of a committed transaction, and not older than a confirmed one.
fn positions(run: &Run, committed: &[Output], found: &mut Findings) {
    let committed: BTreeSet<usize> = committed.iter().map(|output| output.transaction).collect();
    for Position { worker, confirmed, found: read } in &run.history.positions {
        if let Some(read) = read.filter(|read| !committed.contains(&read.transaction)) {
            found.add(POSITION_AHEAD, format!("read that of {}", described(run, read.transaction)));
        }
        if read.map_or(0, |read| read.input) < *confirmed {
            found.add(POSITION_BEHIND, format!("worker {worker}: {read:?} after {confirmed}"));
        }
    }
}
