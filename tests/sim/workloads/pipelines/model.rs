//! Everything that the clients know about one partition. Each response is compared with this model as it arrives, and
//! then becomes part of it. So two responses that contradict each other are noticed even if retention has since removed
//! their records.

use super::features::{RETENTION_BYTES, Retention, SEGMENT_BYTES};
use duramen_model::Record;
use std::collections::BTreeMap;

pub const STORED_ONCE: &str = "a batch is stored once";
pub const ONE_PER_OFFSET: &str = "an offset has one record";
pub const AS_SENT: &str = "a record is read as it was sent";
pub const REMOVAL: &str = "records are removed only when that is allowed";
pub const LOOKUP: &str = "a lookup by time finds the first match";

/// Upper bounds for the bytes that a log needs in addition to its batches: for each batch, and for Raft's own entries.
const BATCH_OVERHEAD_BYTES: usize = 128;
const LOG_OVERHEAD_BYTES: usize = 4 << 10;

#[derive(Debug)]
pub struct Violation {
    pub rule: &'static str,
    pub detail: String,
}

pub type CheckResult = Result<(), Violation>;

pub fn ensure(holds: bool, rule: &'static str, detail: impl FnOnce() -> String) -> CheckResult {
    if holds { Ok(()) } else { Err(Violation { rule, detail: detail() }) }
}

struct SentBatch {
    records: Vec<Record>,
    bytes: usize,
    /// Known once the batch has been acknowledged or read.
    base_offset: Option<i64>,
}

pub struct PartitionModel {
    retention: Retention,
    batches: Vec<SentBatch>,
    /// The timestamp of the record at each offset whose batch is known.
    timestamps: BTreeMap<i64, i64>,
    /// The highest end offset that any response has shown.
    pub end: i64,
    /// The highest start offset that any replica has shown.
    pub start: i64,
    /// The highest offset that was sent in a `DeleteRecords` request.
    pub deletion_requested: i64,
    /// Whether two leaders may have uploaded partly the same records, which then count twice towards the size limit.
    pub may_have_overlaps: bool,
}

impl PartitionModel {
    pub fn new(retention: Retention) -> Self {
        Self {
            retention,
            batches: Vec::new(),
            timestamps: BTreeMap::new(),
            end: 0,
            start: 0,
            deletion_requested: 0,
            may_have_overlaps: false,
        }
    }

    pub fn next_batch_number(&self) -> usize {
        self.batches.len()
    }

    /// Adds a batch that is about to be sent.
    pub fn add_batch(&mut self, records: Vec<Record>, bytes: usize) {
        self.batches.push(SentBatch { records, bytes, base_offset: None });
    }

    pub fn timestamp_at(&self, offset: i64) -> Option<i64> {
        self.timestamps.get(&offset).copied()
    }

    /// Records that a batch is stored at `base_offset`.
    pub fn observe_batch(&mut self, number: usize, base_offset: i64) -> CheckResult {
        let batch = &mut self.batches[number];
        if let Some(known) = batch.base_offset.replace(base_offset) {
            return ensure(known == base_offset, STORED_ONCE, || {
                format!("batch {number} is at {known} and at {base_offset}")
            });
        }
        for (offset, record) in (base_offset..).zip(&batch.records) {
            let is_free = self.timestamps.insert(offset, record.timestamp.0).is_none();
            ensure(is_free, ONE_PER_OFFSET, || {
                format!("batch {number} shares offset {offset} with another")
            })?;
            self.end = self.end.max(offset + 1);
        }
        Ok(())
    }

    /// Records that a reader got `record` at `offset`.
    pub fn observe_record(&mut self, offset: i64, record: &Record) -> CheckResult {
        let was_sent = |(number, index): &(usize, usize)| {
            self.batches.get(*number).and_then(|batch| batch.records.get(*index)) == Some(record)
        };
        let identity = identify(record);
        let Some((number, index)) = identity.filter(was_sent) else {
            return Err(Violation {
                rule: AS_SENT,
                detail: format!("offset {offset} has {identity:?}: {record:?}"),
            });
        };
        self.observe_batch(number, offset - index as i64)
    }

    /// Records that a replica has no records before `start`. No node's clock has shown a later time than `clock_ms`.
    pub fn observe_start(&mut self, start: i64, clock_ms: i64) -> CheckResult {
        ensure(self.may_start_at(start, clock_ms), REMOVAL, || {
            format!(
                "the start is {start} and the end {}, which leaves at most {} bytes; retention is {:?}, and records \
                 were deleted before {}",
                self.end,
                self.bytes_from(start),
                self.retention,
                self.deletion_requested
            )
        })?;
        self.start = self.start.max(start);
        Ok(())
    }

    /// Checks the offset and timestamp that a search for `timestamp` has found. `end` was known before the search.
    pub fn check_lookup(
        &self,
        timestamp: i64,
        found: Option<(i64, i64)>,
        end: i64,
        clock_ms: i64,
    ) -> CheckResult {
        if let Some((offset, reported)) = found {
            let actual = self.timestamp_at(offset).unwrap_or(reported);
            ensure(reported == actual && actual >= timestamp, LOOKUP, || {
                format!("the search for {timestamp} found {found:?}, and that record has {actual}")
            })?;
        }
        let searched = ..found.map_or(end, |(offset, _)| offset);
        let skipped = self.timestamps.range(searched).rfind(|(_, time)| **time >= timestamp);
        let is_explained =
            skipped.is_none_or(|(offset, _)| self.may_start_at(offset + 1, clock_ms));
        ensure(is_explained, LOOKUP, || {
            format!("the search for {timestamp} found {found:?}, and skipped {skipped:?}")
        })
    }

    /// Checks that the partition has no more offsets than records were sent.
    pub fn check_length(&self) -> CheckResult {
        let sent: usize = self.batches.iter().map(|batch| batch.records.len()).sum();
        ensure(self.end <= sent as i64, STORED_ONCE, || {
            format!("{sent} records were sent, and the end is {}", self.end)
        })
    }

    /// Returns whether retention still has to remove a closed segment from a partition that starts at `start`.
    pub fn is_retention_due(&self, start: i64, clock_ms: i64) -> bool {
        let stored_bytes = |end: i64| -> usize {
            let is_within = |batch: &&SentBatch| {
                batch.base_offset.is_some_and(|base| (start..end).contains(&base))
            };
            self.batches.iter().filter(is_within).map(|batch| batch.bytes).sum()
        };
        match self.retention {
            Retention::Unlimited => false,
            Retention::BySize => stored_bytes(self.end) > RETENTION_BYTES,
            Retention::ByAge { age_ms } => {
                let is_expired = |offset: &i64| {
                    self.timestamp_at(*offset).is_some_and(|time| clock_ms - time > age_ms)
                };
                let first_live = (start..self.end).find(|offset| !is_expired(offset));
                stored_bytes(first_live.unwrap_or(self.end)) > 2 * SEGMENT_BYTES
            }
        }
    }

    fn may_start_at(&self, start: i64, clock_ms: i64) -> bool {
        let explained = self.start.max(self.deletion_requested);
        if start <= explained {
            return true;
        }
        match self.retention {
            Retention::Unlimited => false,
            Retention::BySize if self.may_have_overlaps => true,
            // The partition exceeded its limit until the last of the segments was removed.
            Retention::BySize => self.bytes_from(start) + SEGMENT_BYTES > RETENTION_BYTES,
            Retention::ByAge { age_ms } => {
                self.timestamps.range(explained..start).all(|(_, time)| clock_ms - time >= age_ms)
            }
        }
    }

    /// Returns an upper bound for the size of a log that starts at `start`, including its uncommitted batches.
    fn bytes_from(&self, start: i64) -> usize {
        let may_be_there = |batch: &&SentBatch| {
            batch.base_offset.is_none_or(|base| base + batch.records.len() as i64 > start)
        };
        let sizes = self
            .batches
            .iter()
            .filter(may_be_there)
            .map(|batch| batch.bytes + BATCH_OVERHEAD_BYTES);
        sizes.sum::<usize>() + LOG_OVERHEAD_BYTES
    }
}

/// Returns the number of a record's batch, and its index in that batch.
fn identify(record: &Record) -> Option<(usize, usize)> {
    let mut fields = record.value.as_deref()?.split(|byte| *byte == b'/');
    let mut next_number = || std::str::from_utf8(fields.next()?).ok()?.parse::<usize>().ok();
    Some((next_number()?, next_number()?))
}
