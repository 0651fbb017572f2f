//! The history of all writes and reads, and the rules that compare it with the partitions after a recovery.

use super::clients::{KEYS, LOGS, TABLE};
use crate::workloads::{CheckResult, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

pub const UNIQUE_OFFSETS: &str = "no offset is given out twice";
pub const KEPT: &str = "a committed record that a survivor held stays at its offset";
pub const ATOMIC: &str = "a transaction is whole, or named in the report";
pub const NO_ABORTED: &str = "no aborted record appears";
pub const NO_SKIPS: &str = "a reader skips no record";
pub const NO_DUPLICATES: &str = "only recovered partitions store a retry twice";

/// Indexes into [`Ledger::writes`], by offset.
pub type Records = BTreeMap<i64, usize>;

/// A batch of one record.
#[derive(Debug, Clone, Default)]
pub struct Write {
    /// An index into [`LOGS`].
    pub log: usize,
    /// An index into [`Ledger::transactions`].
    pub transaction: Option<usize>,
    pub is_after_recovery: bool,
    /// Set by the acknowledgement.
    pub offset: Option<i64>,
}

#[derive(Debug, Clone, Default)]
pub struct Transaction {
    pub producer_id: i64,
    pub commit_sent_at: Option<Duration>,
    /// By this time, all of its markers were committed.
    pub confirmed_at: Option<Duration>,
}

/// The committed records that a consumer got for these offsets.
#[derive(Debug, Clone)]
pub struct Read {
    pub log: usize,
    pub offsets: Range<i64>,
    pub records: Records,
    pub ended_at: Duration,
}

/// The exceptions that apply to one recovered partition.
#[derive(Debug, Clone)]
pub struct Gap {
    /// From the end of the committed records that a survivor held, to the first new offset.
    pub lost: Range<i64>,
    /// The offsets of a deposed leader's uncommitted records, which a recovery cannot distinguish from committed ones.
    pub diverged: Range<i64>,
    /// Markers that were committed from this time on may be lost.
    pub since: Duration,
}

#[derive(Debug, Clone, Default)]
pub struct Ledger {
    pub writes: Vec<Write>,
    pub transactions: Vec<Transaction>,
    pub reads: Vec<Read>,
    /// The time of the loss. This and the following fields are set when the recovery has finished.
    pub lost_at: Option<Duration>,
    /// By index into [`LOGS`].
    pub gaps: BTreeMap<usize, Gap>,
    /// The producer ids of the transactions that the report names.
    pub named_producers: BTreeSet<i64>,
}

impl Ledger {
    pub fn acknowledge(&mut self, number: usize, offset: i64) -> CheckResult {
        let Write { log, is_after_recovery, .. } = self.writes[number];
        let earlier = self.writes.iter().position(|it| it.log == log && it.offset == Some(offset));
        self.writes[number].offset = Some(offset);
        let is_old =
            is_after_recovery && self.gaps.get(&log).is_some_and(|gap| offset < gap.lost.end);
        ensure(earlier.is_none() && !is_old, UNIQUE_OFFSETS, || {
            format!("after write {earlier:?}, {}", self.describe(number, offset))
        })
    }

    /// Returns whether the record at this offset was in a lost tail.
    pub fn is_lost(&self, log: usize, offset: i64) -> bool {
        self.gaps.get(&log).is_some_and(|gap| gap.lost.contains(&offset))
    }

    /// Checks the committed records of all [`LOGS`], while no transaction is open. They were copied from `copied_from`
    /// on. A consumer that read later may have got an abandoned write that the copy lacks.
    pub fn check(&self, logs: &[Records], copied_from: Duration) -> CheckResult {
        self.check_visible_records(logs)?;
        self.check_acknowledged_records(logs)?;
        self.check_reads(logs, copied_from)
    }

    pub fn check_duplicates(&self, logs: &[Records]) -> CheckResult {
        let mut seen = BTreeSet::new();
        logs.iter().flatten().try_for_each(|(offset, number)| {
            let is_allowed =
                seen.insert(number) || self.gaps.contains_key(&self.writes[*number].log);
            ensure(is_allowed, NO_DUPLICATES, || self.describe(*number, *offset))
        })
    }

    fn check_visible_records(&self, logs: &[Records]) -> CheckResult {
        let mut owners = BTreeMap::new();
        for (number, write) in self.writes.iter().enumerate() {
            owners.extend(write.offset.map(|offset| ((write.log, offset), number)));
        }
        for (&offset, &number) in self.reads.iter().map(|read| &read.records).chain(logs).flatten()
        {
            let write = &self.writes[number];
            let owner = *owners.entry((write.log, offset)).or_insert(number);
            ensure(
                owner == number || self.has_diverged(write.log, offset),
                UNIQUE_OFFSETS,
                || format!("after write {owner}, {}", self.describe(number, offset)),
            )?;
            let may_be_committed =
                self.transaction_of(write).is_none_or(|it| it.commit_sent_at.is_some());
            ensure(may_be_committed, NO_ABORTED, || self.describe(number, offset))?;
        }
        Ok(())
    }

    fn check_acknowledged_records(&self, logs: &[Records]) -> CheckResult {
        let visible: BTreeSet<_> =
            logs.iter().flatten().map(|(_, number)| self.writes[*number].transaction).collect();
        for (number, write) in self.writes.iter().enumerate() {
            let Some(offset) = write.offset else { continue };
            if self.is_kept(logs, number, offset) {
                continue;
            }
            let is_lost = self.is_lost(write.log, offset);
            let detail = || self.describe(number, offset);
            match self.transaction_of(write) {
                None => ensure(is_lost, KEPT, detail)?,
                Some(transaction) => {
                    let is_committed =
                        transaction.confirmed_at.is_some() || visible.contains(&write.transaction);
                    // A transaction that ended within a lost tail leaves no trace from which a recovery could name it.
                    let is_untraceable = is_lost && transaction.commit_sent_at <= self.lost_at;
                    ensure(
                        !is_committed || is_untraceable || self.is_named(write),
                        ATOMIC,
                        detail,
                    )?;
                }
            }
        }
        Ok(())
    }

    fn check_reads(&self, logs: &[Records], copied_from: Duration) -> CheckResult {
        let earlier_reads = self.reads.iter().filter(|read| read.ended_at <= copied_from);
        for Read { log, offsets, records, .. } in earlier_reads {
            for (&offset, &number) in records {
                let may_be_dropped =
                    self.gaps.contains_key(log) && self.is_named(&self.writes[number]);
                let holds = self.is_kept(logs, number, offset)
                    || self.is_lost(*log, offset)
                    || may_be_dropped;
                ensure(holds, KEPT, || {
                    format!("a consumer got {}", self.describe(number, offset))
                })?;
            }
            // Each replica of a table is compacted at its own time.
            for (&offset, &number) in logs[*log].range(offsets.clone()).filter(|_| *log != TABLE) {
                ensure(
                    records.contains_key(&offset) || self.has_diverged(*log, offset),
                    NO_SKIPS,
                    || format!("a read of {offsets:?} lacked {}", self.describe(number, offset)),
                )?;
            }
        }
        Ok(())
    }

    fn transaction_of(&self, write: &Write) -> Option<&Transaction> {
        write.transaction.map(|number| &self.transactions[number])
    }

    /// Returns whether the record is at its offset, or is superseded in the table.
    fn is_kept(&self, logs: &[Records], number: usize, offset: i64) -> bool {
        let log = self.writes[number].log;
        let is_superseded = log == TABLE
            && logs[log].range(offset + 1..).any(|(_, later)| later % KEYS == number % KEYS);
        is_superseded || logs[log].get(&offset) == Some(&number)
    }

    fn has_diverged(&self, log: usize, offset: i64) -> bool {
        self.gaps.get(&log).is_some_and(|gap| gap.diverged.contains(&offset))
    }

    /// The report names producers. That excuses neither their transactions whose markers have survived, nor later ones.
    fn is_named(&self, write: &Write) -> bool {
        let since = self.gaps.get(&write.log).map(|gap| gap.since).or(self.lost_at);
        self.transaction_of(write).is_some_and(|transaction| {
            self.named_producers.contains(&transaction.producer_id)
                && transaction.confirmed_at.is_none_or(|at| Some(at) >= since)
                && !write.is_after_recovery
        })
    }

    fn describe(&self, number: usize, offset: i64) -> String {
        let write = &self.writes[number];
        format!(
            "write {number} at {offset} of {:?}: {write:?} of {:?}; the loss at {:?} left {:?}, and the report names {:?}",
            LOGS[write.log],
            self.transaction_of(write),
            self.lost_at,
            self.gaps.get(&write.log),
            self.named_producers
        )
    }
}
