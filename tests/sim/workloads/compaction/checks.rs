//! Checks full reads of a compacted partition against the records that were written to it.
//!
//! The partition has a single idempotent producer, so each record's offset is known before it is sent. Every record
//! that a read lacks must therefore have a reason to be gone.

use duramen_model::Record;
use std::collections::BTreeMap;
use std::time::Duration;

pub const AS_SENT: &str = "a record stays as it was sent";
pub const LAST_VALUE: &str = "a key has its last value";
pub const MIN_LAG: &str = "young records are not compacted";
pub const TOMBSTONE_KEPT: &str = "a tombstone outlives its key's values";

/// The broken rule, and the details.
pub type Violation = (&'static str, String);

/// A record that was sent. Its index among the writes is its offset.
pub struct Write {
    pub record: Record,
    pub sent_at: Duration,
}

/// A read of a whole replica. Compaction may continue during the read.
pub struct FullRead {
    pub node: usize,
    pub began: Duration,
    pub ended: Duration,
    pub records: BTreeMap<usize, Record>,
    /// The read must cover the offsets below this one.
    pub end: usize,
    /// The replica cannot have had the records from this offset on.
    pub written_end: usize,
}

/// The times for which records are certain to stay.
#[derive(Clone, Copy)]
pub struct Guarantees {
    pub min_lag: Duration,
    pub tombstone_retention: Duration,
    /// The longest time that compaction can take to replace a file. A tombstone's retention starts before that.
    pub rewrite_time_max: Duration,
}

pub fn check(
    writes: &[Write],
    reads: &[FullRead],
    guarantees: Guarantees,
) -> Result<(), Violation> {
    let successors = successors(writes);
    // Cached by offset, because each search scans all reads.
    let mut older_value_read_at = vec![None; writes.len()];
    for read in reads {
        let node = read.node;
        for (offset, record) in &read.records {
            if writes.get(*offset).is_none_or(|write| write.record != *record) {
                return Err((AS_SENT, format!("n{node} has {record:?} at {offset}")));
            }
        }
        for offset in (0..read.end).filter(|offset| !read.records.contains_key(offset)) {
            let missing =
                || format!("n{node} lacks offset {offset} of {} at {:?}", read.end, read.ended);
            let write = writes.get(offset).ok_or_else(|| (AS_SENT, missing()))?;
            if read.ended < write.sent_at + guarantees.min_lag {
                return Err((MIN_LAG, missing()));
            }
            if successors[offset].is_some_and(|successor| successor < read.written_end) {
                continue;
            }
            // Even a tombstone stays if it is the partition's last record.
            if write.record.value.is_some() || offset + 1 == read.written_end {
                return Err((LAST_VALUE, missing()));
            }
            let retention = guarantees.tombstone_retention;
            let read_at = *older_value_read_at[offset]
                .get_or_insert_with(|| last_read_of_older_value(reads, offset, write));
            let after_value = read_at + retention.saturating_sub(guarantees.rewrite_time_max);
            let kept_until = after_value.max(write.sent_at + retention);
            if read.ended < kept_until {
                return Err((
                    TOMBSTONE_KEPT,
                    format!("{}, but must keep it until {kept_until:?}", missing()),
                ));
            }
        }
    }
    Ok(())
}

/// Returns, for each write, the offset of the next write with the same key.
pub fn successors(writes: &[Write]) -> Vec<Option<usize>> {
    let mut next_by_key = BTreeMap::new();
    let mut successors = vec![None; writes.len()];
    for (offset, write) in writes.iter().enumerate().rev() {
        successors[offset] = next_by_key.insert(write.record.key.as_deref(), offset);
    }
    successors
}

/// Returns the latest time at which some replica is known to have had a value that the tombstone at `offset` deletes.
fn last_read_of_older_value(reads: &[FullRead], offset: usize, tombstone: &Write) -> Duration {
    let is_deleted = |record: &Record| record.key == tombstone.record.key && record.value.is_some();
    let has_value =
        |read: &&FullRead| read.records.range(..offset).any(|(_, record)| is_deleted(record));
    reads.iter().filter(has_value).map(|read| read.began).max().unwrap_or_default()
}
