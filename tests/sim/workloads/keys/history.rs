//! What the clients of a table have seen, and whether that is linearizable. Offsets give the order of a key's writes,
//! so no order has to be searched for.

use crate::workloads::CheckResult;
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Unknown,
    Stored,
    /// Rejected, in conflict, or aborted.
    Void,
}

/// What a conditional write requires of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Precondition {
    Absent,
    Present,
    AtOffset(u64),
}

impl Precondition {
    /// `current` is the offset of the key's value, if it has one.
    pub fn holds(self, current: Option<u64>) -> bool {
        match self {
            Self::Absent => current.is_none(),
            Self::Present => current.is_some(),
            Self::AtOffset(offset) => current == Some(offset),
        }
    }
}

/// Its place in the history is its value.
#[derive(Debug, Clone)]
pub struct Write {
    pub key: u64,
    pub is_tombstone: bool,
    pub expected: Option<Precondition>,
    pub fate: Fate,
    pub offset: Option<u64>,
    /// In a transaction: when the commit was asked for.
    pub began: Duration,
    /// When it was acknowledged, if it was.
    pub ended: Duration,
}

/// A read, or a conflict.
#[derive(Debug, Clone)]
pub struct Read {
    pub key: u64,
    pub offset: Option<u64>,
    /// A conflict does not tell it.
    pub value: Option<usize>,
    pub began: Duration,
    pub ended: Duration,
}

#[derive(Debug, Clone, Default)]
pub struct History {
    pub writes: Vec<Write>,
    pub reads: Vec<Read>,
}

const NEVER_WRITTEN: &str = "an aborted or rejected value is never read";
const STALE: &str = "a read by key sees all that was acknowledged or read before";
const RETURNED: &str = "a deleted key never returns";
const UNMET: &str = "a write is stored only if its condition holds";

impl History {
    pub fn check(mut self) -> CheckResult {
        for read in &self.reads {
            let Some(write) = read.value.map(|value| &mut self.writes[value]) else { continue };
            let is_same =
                write.key == read.key && write.offset.is_none_or(|at| Some(at) == read.offset);
            if !is_same || write.fate == Fate::Void || write.began > read.ended {
                return Err((NEVER_WRITTEN, format!("{read:?} has the value of {write:?}")));
            }
            write.fate = Fate::Stored;
            write.offset = read.offset;
        }
        self.reads.iter().try_for_each(|read| self.check_read(read))?;
        self.writes.iter().try_for_each(|write| self.check_condition(write))
    }

    fn stored(&self, key: u64) -> impl Iterator<Item = (u64, &Write)> {
        let stored = self.writes.iter().filter(move |it| it.key == key && it.fate == Fate::Stored);
        stored.filter_map(|write| Some((write.offset?, write)))
    }

    /// The newest record of a key that any client knew of at a time, and whether it is a tombstone.
    fn known(&self, key: u64, at: Duration) -> Option<(u64, bool)> {
        let written = self.stored(key).filter(|(_, write)| write.ended < at);
        let read = self.reads.iter().filter(|read| read.key == key && read.ended < at);
        let read = read.filter_map(|read| Some((read.offset?, false)));
        written.map(|(offset, write)| (offset, write.is_tombstone)).chain(read).max()
    }

    fn may_be_deleted(&self, key: u64, between: std::ops::Range<u64>, by: Duration) -> bool {
        let mut deletes = self
            .writes
            .iter()
            .filter(|it| it.key == key && it.is_tombstone && it.fate != Fate::Void);
        deletes.any(|it| it.began <= by && it.offset.is_none_or(|offset| between.contains(&offset)))
    }

    fn check_read(&self, read: &Read) -> CheckResult {
        let known = self.known(read.key, read.began);
        let broken = |rule| Err((rule, format!("{read:?}, after {known:?}")));
        let Some(offset) = read.offset else {
            return match known {
                Some((offset, false))
                    if !self.may_be_deleted(read.key, offset..u64::MAX, read.ended) =>
                {
                    broken(STALE)
                }
                _ => Ok(()),
            };
        };
        if let Some((_, is_tombstone)) = known.filter(|(newest, _)| *newest > offset) {
            return broken(if is_tombstone { RETURNED } else { STALE });
        }
        let was_gone = |other: &Read| {
            let is_earlier =
                other.key == read.key && other.offset.is_none() && other.ended < read.began;
            is_earlier
                && self.known(read.key, other.began).is_some_and(|(newest, _)| newest >= offset)
        };
        if self.reads.iter().any(was_gone) { broken(RETURNED) } else { Ok(()) }
    }

    fn check_condition(&self, write: &Write) -> CheckResult {
        let (Fate::Stored, Some(offset), Some(expected)) =
            (write.fate, write.offset, write.expected)
        else {
            return Ok(());
        };
        let before =
            self.stored(write.key).filter(|(at, _)| *at < offset).max_by_key(|(at, _)| *at);
        let holds = match (expected, before) {
            (Precondition::Present, _) => {
                let may_have_created = |it: &Write| {
                    it.key == write.key && !it.is_tombstone && it.fate == Fate::Unknown
                };
                before.is_some_and(|(_, it)| !it.is_tombstone)
                    || self.writes.iter().any(may_have_created)
            }
            (_, None) => true,
            (Precondition::AtOffset(expected), Some((at, _))) => at <= expected,
            (Precondition::Absent, Some((at, _))) => {
                self.may_be_deleted(write.key, at..offset, write.ended)
            }
        };
        if holds { Ok(()) } else { Err((UNMET, format!("{write:?}, after {before:?}"))) }
    }
}

/// Shows that each rule can fail.
pub fn prove() {
    let at = Duration::from_secs;
    let write = |offset: u64, is_tombstone, expected| Write {
        key: 0,
        is_tombstone,
        expected,
        fate: Fate::Stored,
        offset: Some(offset),
        began: at(10 * offset),
        ended: at(10 * offset + 1),
    };
    let read = |time, found: Option<usize>| Read {
        key: 0,
        offset: found.map(|it| it as u64),
        value: found,
        began: at(time),
        ended: at(time + 1),
    };
    let writes = vec![
        write(0, false, Some(Precondition::Absent)),
        write(1, false, Some(Precondition::AtOffset(0))),
        write(2, true, None),
        write(3, false, Some(Precondition::Absent)),
    ];
    let sound = History {
        writes,
        reads: vec![read(5, Some(0)), read(15, Some(1)), read(25, None), read(35, Some(3))],
    };
    let broken = |change: &dyn Fn(&mut History)| {
        let mut history = sound.clone();
        change(&mut history);
        history.check().err().map(|(rule, _)| rule)
    };
    assert_eq!(broken(&|_| {}), None);
    assert_eq!(broken(&|it| it.writes[1].fate = Fate::Void), Some(NEVER_WRITTEN));
    assert_eq!(broken(&|it| it.reads[1] = read(15, Some(0))), Some(STALE));
    assert_eq!(broken(&|it| it.reads[1] = read(15, None)), Some(STALE));
    assert_eq!(broken(&|it| it.reads[2] = read(25, Some(1))), Some(RETURNED));
    let unacknowledged = |it: &mut History| {
        it.writes[2].ended = Duration::MAX;
        it.reads.push(read(27, Some(1)));
    };
    assert_eq!(broken(&unacknowledged), Some(RETURNED));
    assert_eq!(broken(&|it| it.writes[3].expected = Some(Precondition::AtOffset(1))), Some(UNMET));
    assert_eq!(broken(&|it| it.writes[3].expected = Some(Precondition::Present)), Some(UNMET));
    assert_eq!(broken(&|it| it.writes[1].expected = Some(Precondition::Absent)), Some(UNMET));
}
