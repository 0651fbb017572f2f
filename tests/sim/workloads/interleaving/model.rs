//! The exact state of the partitions and groups, and the rules for what a reader may find in them.

use crate::workloads::{CheckResult, ensure};
use duramen_model::Record;
use std::collections::BTreeMap;
use std::ops::Range;

/// The number of topics. The workload writes one partition of each.
pub const LOGS: usize = 3;
/// A few keys are in use at a time. They move on, so that old keys keep their state.
const OFFSETS_PER_KEY: i64 = 12;
const HOT_KEYS: i64 = 3;

const ONLY_COMMITTED: &str = "only committed records are read";
const ALL_COMMITTED: &str = "all committed records are read";

pub type TopicNames = [&'static str; LOGS];
/// Records with their offsets, in the order in which they were read.
pub type Records = Vec<(i64, Record)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicKind {
    Plain,
    Tiered,
    Table,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordState {
    NotTransactional,
    /// In the open transaction of the producer with this index.
    Open(usize),
    Committed,
    Aborted,
}

#[derive(Clone)]
pub struct LogModel {
    pub topic: &'static str,
    pub partition: usize,
    pub kind: TopicKind,
    pub start: i64,
    pub end: i64,
    records: BTreeMap<i64, (Record, RecordState)>,
}

#[derive(Debug, Clone, Copy)]
pub struct PendingOffset {
    pub producer: usize,
    pub offset: i64,
}

/// A consumer group without members, with its offsets for each log.
#[derive(Debug, Clone, Default)]
pub struct GroupModel {
    pub name: String,
    pub committed: [Option<i64>; LOGS],
    pub pending: [Option<PendingOffset>; LOGS],
}

#[derive(Clone)]
pub struct Model {
    pub logs: [LogModel; LOGS],
    pub groups: Vec<GroupModel>,
}

impl Model {
    pub fn end_transaction(&mut self, producer: usize, is_commit: bool) {
        let outcome = if is_commit { RecordState::Committed } else { RecordState::Aborted };
        for log in &mut self.logs {
            let mut has_marker = false;
            for (_, state) in log.records.values_mut() {
                if *state == RecordState::Open(producer) {
                    *state = outcome;
                    has_marker = true;
                }
            }
            log.end += i64::from(has_marker);
        }
        for group in &mut self.groups {
            for (pending, committed) in group.pending.iter_mut().zip(&mut group.committed) {
                if let Some(ended) = pending.take_if(|it| it.producer == producer)
                    && is_commit
                {
                    *committed = Some(ended.offset);
                }
            }
        }
    }

    /// Returns the state that a backup restores. It has no open transactions, and no committed offset beyond an end.
    pub fn restored(&self) -> Self {
        let mut model = self.clone();
        for (_, state) in model.logs.iter_mut().flat_map(|log| log.records.values_mut()) {
            if matches!(state, RecordState::Open(_)) {
                *state = RecordState::Aborted;
            }
        }
        for group in &mut model.groups {
            group.pending.fill(None);
            for (committed, log) in group.committed.iter_mut().zip(&self.logs) {
                *committed = committed.map(|offset| offset.min(log.end));
            }
        }
        model
    }
}

impl LogModel {
    pub fn new(topic: &'static str, partition: usize, kind: TopicKind) -> Self {
        Self { topic, partition, kind, start: 0, end: 0, records: BTreeMap::new() }
    }

    pub fn append(&mut self, records: Vec<Record>, state: RecordState) {
        for record in records {
            self.records.insert(self.end, (record, state));
            self.end += 1;
        }
    }

    /// Returns the numbers of the keys that new records may have.
    pub fn hot_keys(&self) -> Range<i64> {
        let first = self.end / OFFSETS_PER_KEY;
        first..first + HOT_KEYS
    }

    /// Returns the last stable offset.
    pub fn stable(&self) -> i64 {
        let open =
            self.records.iter().find(|(_, (_, state))| matches!(state, RecordState::Open(_)));
        open.map_or(self.end, |(offset, _)| *offset)
    }

    fn committed(&self, offsets: Range<i64>) -> impl DoubleEndedIterator<Item = (i64, &Record)> {
        let records = self.records.range(offsets.start..offsets.end.max(offsets.start));
        records
            .filter(|(_, (_, state))| {
                matches!(state, RecordState::NotTransactional | RecordState::Committed)
            })
            .map(|(offset, (record, _))| (*offset, record))
    }

    /// Returns the offset of the key's current value, if it has one.
    pub fn look_up(&self, key: &[u8]) -> Option<i64> {
        let mut records = self.committed(self.start..self.end);
        let (offset, record) = records.rfind(|(_, record)| record.key.as_deref() == Some(key))?;
        record.value.is_some().then_some(offset)
    }

    /// Returns whether a read of the key may wait for an open transaction.
    pub fn is_blocked(&self, key: &[u8]) -> bool {
        let mut unstable = self.records.range(self.stable()..).map(|(_, entry)| entry);
        let newest = unstable.rfind(|(record, _)| record.key.as_deref() == Some(key));
        newest.is_some_and(|(_, state)| *state != RecordState::NotTransactional)
    }

    /// Checks that `found` has the committed records at these offsets. Records before them are ignored, because a read
    /// returns whole batches.
    pub fn check_read(&self, offsets: Range<i64>, found: &[(i64, Record)]) -> CheckResult {
        let stable = self.stable();
        let describe = |offset: i64| {
            let state = self.records.get(&offset).map(|(_, state)| state);
            format!("{} at {offset} ({state:?}), in {offsets:?}, stable until {stable}", self.topic)
        };
        let may_be_compacted = |offset: i64, record: &Record| {
            let mut later = self.committed(offset + 1..stable);
            self.kind == TopicKind::Table
                && (record.value.is_none() || later.any(|(_, other)| other.key == record.key))
        };
        ensure(offsets.is_empty() || offsets.end <= stable, ONLY_COMMITTED, || describe(stable))?;
        let mut found = found.iter().skip_while(|(offset, _)| *offset < offsets.start).peekable();
        for (offset, record) in self.committed(offsets.clone()) {
            match found.next_if(|(at, _)| *at <= offset) {
                Some((at, read)) => {
                    ensure(*at == offset && read == record, ONLY_COMMITTED, || describe(*at))?
                }
                None => {
                    ensure(may_be_compacted(offset, record), ALL_COMMITTED, || describe(offset))?
                }
            }
        }
        found.next().map_or(Ok(()), |(at, _)| Err((ONLY_COMMITTED, describe(*at))))
    }

    /// Checks a copy of the whole log that compaction does not change any more.
    pub fn check_copy(&self, found: &[(i64, Record)]) -> CheckResult {
        self.check_read(self.start..self.end, found)?;
        let mut newest = BTreeMap::new();
        for (offset, record) in found.iter().filter(|(offset, _)| *offset >= self.start) {
            let key: &[u8] = record.key.as_deref().unwrap_or_default();
            newest.insert(key, record.value.is_some().then_some(*offset));
        }
        newest.into_iter().try_for_each(|(key, offset)| {
            ensure(offset == self.look_up(key), "a deleted key never returns", || {
                format!("{} has {offset:?}", self.topic)
            })
        })
    }
}
