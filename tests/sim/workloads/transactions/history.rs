//! What workers did, what readers saw, and what the topics hold in the end.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Partitions of the topic that the workers write.
pub const OUTPUTS: usize = 3;

/// The record that a transaction makes of one input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Output {
    /// An index into [`History::transactions`].
    pub transaction: usize,
    /// An offset in the worker's partition of the input.
    pub input: i64,
}

impl Output {
    pub fn partition(self) -> usize {
        self.input as usize % OUTPUTS
    }

    pub fn text(self) -> String {
        format!("{} {}", self.transaction, self.input)
    }

    pub fn parse(text: &str) -> Option<Self> {
        let (transaction, input) = text.split_once(' ')?;
        Some(Self { transaction: transaction.parse().ok()?, input: input.parse().ok()? })
    }
}

/// What a worker knows of the commit of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Commit {
    /// It was aborted or abandoned.
    NotAsked,
    /// It was asked for, and not confirmed.
    Unknown,
    Confirmed,
}

#[derive(Debug, Clone)]
pub struct Transaction {
    pub worker: usize,
    /// Its transactional id, and the script that made it.
    pub origin: String,
    /// It has one output for each, and sets the position to their end.
    pub inputs: Range<i64>,
    pub commit: Commit,
    /// A successor had taken over before the commit was asked for.
    pub is_fenced: bool,
}

/// Records with their offsets, in order.
pub type Records = Vec<(i64, Output)>;

/// What a reader of committed records got for these offsets.
#[derive(Debug, Clone, Default)]
pub struct Read {
    pub partition: usize,
    pub offsets: Range<i64>,
    pub records: Records,
}

/// An answer to `OffsetFetch`.
#[derive(Debug, Clone)]
pub struct Position {
    pub worker: usize,
    /// The end of the worker's commits that were confirmed before the question.
    pub confirmed: i64,
    /// The transaction that set it, and the position as `input`.
    pub found: Option<Output>,
}

#[derive(Debug, Clone, Default)]
pub struct History {
    pub transactions: Vec<Transaction>,
    /// Answers to `Produce`.
    pub stored: Records,
    pub reads: Vec<Read>,
    pub positions: Vec<Position>,
    /// Errors that the workers had no reason to expect.
    pub denials: Vec<String>,
    /// When each commit was confirmed, by transaction.
    pub confirmed_at: BTreeMap<usize, std::time::Duration>,
    /// The transactional ids with a lost `InitProducerId` request, which can fence their producer at any time.
    pub ids_with_lost_init: BTreeSet<String>,
    /// The offset in each partition before which the reader has requested to delete the records.
    pub deleted_before: [i64; OUTPUTS],
}

impl History {
    /// Returns the newest record in a partition whose commit was confirmed.
    pub fn last_committed(&self, partition: usize) -> Option<Output> {
        let is_committed =
            |output: &Output| self.transactions[output.transaction].commit == Commit::Confirmed;
        self.stored
            .iter()
            .map(|(_, output)| *output)
            .rfind(|output| output.partition() == partition && is_committed(output))
    }

    /// Returns the committed records that were deleted from a partition. All of them had been read.
    pub fn deleted_records(&self, partition: usize) -> Records {
        let reads = self.reads.iter().filter(|read| read.partition == partition);
        let records: BTreeSet<_> = reads.flat_map(|read| &read.records).copied().collect();
        records.into_iter().filter(|(offset, _)| *offset < self.deleted_before[partition]).collect()
    }

    /// The end of a worker's confirmed commits.
    pub fn confirmed(&self, worker: usize) -> i64 {
        let all = self.transactions.iter().rev();
        let mut own = all.filter(|one| one.worker == worker && one.commit == Commit::Confirmed);
        own.next().map_or(0, |last| last.inputs.end)
    }
}

/// A partition of the output after the run.
#[derive(Debug, Clone, Default)]
pub struct Log {
    pub committed: Records,
    /// Also those of aborted and open transactions.
    pub all: Records,
    pub stable: i64,
    pub end: i64,
}

/// All that the checks look at.
#[derive(Debug, Clone, Default)]
pub struct Run {
    pub history: History,
    pub logs: Vec<Log>,
    /// The last position of each worker's group.
    pub positions: Vec<i64>,
}
