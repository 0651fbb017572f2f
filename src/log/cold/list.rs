//! The list of a replica's cold files, and its encoding in the file named `cold`.

use super::file::{ColdFile, HEADER_BYTES, NUMBER_MAX};
use crate::commit_log::write_failed;
use crate::disk::Disk;
use crate::{LogError, stable};
use bytes::{Buf, BufMut};
use duramen_model::{Offset, Timestamp};
use std::path::Path;
use std::time::Duration;

pub(super) const NAME: &str = "cold";
/// The name of the file in which a Raft snapshot's list of cold files waits until the log is reset to that snapshot.
pub(crate) const PENDING_LIST_NAME: &str = "cold.ahead";
const MAGIC: [u8; 4] = *b"DCLS";
const VERSION: u32 = 1;
/// The maximum length of `tombstone_times`.
const TOMBSTONE_TIMES_MAX: usize = 32;
const NEVER: i64 = i64::MIN;

/// The list of a replica's cold files. An offset in `[start, end)` that no file covers has no record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ColdList {
    /// The files, in ascending order of offsets. The first may begin before `start`.
    pub files: Vec<ColdFile>,
    /// The first offset that may be read.
    pub start: Offset,
    /// The end of the offset range that the cold files cover. Records from this offset on are read from the log.
    pub end: Offset,
    /// Below this offset each key has at most one record.
    pub compacted: Offset,
    /// The number of bytes that compaction has reclaimed, excluding bytes that retention has removed.
    pub reclaimed_bytes: u64,
    /// The number of records and transaction markers that compaction has removed.
    pub removed_records: u64,
    /// The time at which a compaction run last changed the list.
    pub compacted_at: Option<Timestamp>,
    /// Tombstones below this offset have expired. An expired tombstone is still kept if it is the last record.
    pub(crate) expired_before: Offset,
    /// The times from which the retention of unexpired tombstones counts. A pair `(offset, time)` means that compaction
    /// had processed all tombstones below `offset` by `time`. The pairs are sorted by offset.
    pub(crate) tombstone_times: Vec<(Offset, Timestamp)>,
}

impl ColdList {
    /// Reads the list of cold files from a log's directory, or returns an empty list if none is stored. Blocks on disk
    /// I/O, but writes nothing.
    ///
    /// # Errors
    /// Fails like [`stable::read`], but returns [`LogError::FileMissing`] only if cold files exist without a list.
    pub fn load(disk: &dyn Disk, directory: &Path) -> Result<Self, LogError> {
        let path = directory.join(NAME);
        match stable::read(disk, &path, MAGIC, VERSION) {
            Ok((_, content)) => Self::decode(&content).map_err(|reason| LogError::FileDamaged {
                file: path.display().to_string(),
                reason: reason.into(),
            }),
            Err(LogError::FileMissing { .. })
                if !names(disk, directory)?.iter().any(|name| ColdFile::is_name(name)) =>
            {
                Ok(Self::default())
            }
            Err(error) => Err(error),
        }
    }

    /// Returns whether the list covers no offset.
    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Returns the total size of all files.
    pub fn size_bytes(&self) -> u64 {
        self.files.iter().fold(0, |sum, file| sum.saturating_add(file.bytes))
    }

    /// Returns the total number of records in all files.
    pub fn records(&self) -> u64 {
        self.files.iter().map(|file| file.records).sum()
    }

    /// Encodes the list in the format that is stored in the file named `cold` and sent in Raft snapshots.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for offset in [self.start, self.end, self.compacted, self.expired_before] {
            bytes.put_u64(offset.0);
        }
        bytes.put_u64(self.reclaimed_bytes);
        bytes.put_u64(self.removed_records);
        bytes.put_i64(self.compacted_at.map_or(NEVER, |at| at.0));
        bytes.put_u32(self.tombstone_times.len() as u32);
        bytes.put_u32(self.files.len() as u32);
        for (offset, time) in &self.tombstone_times {
            bytes.put_u64(offset.0);
            bytes.put_i64(time.0);
        }
        self.files.iter().for_each(|file| bytes.put_slice(&file.encode()));
        bytes
    }

    /// Reads what [`ColdList::encode`] wrote.
    ///
    /// # Errors
    /// Returns a human-readable reason if the bytes are invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        let (mut head, rest) = bytes.split_at_checked(64).ok_or("the list is too short")?;
        let [start, end, compacted, expired] = [(); 4].map(|()| Offset(head.get_u64()));
        let reclaimed_bytes = head.get_u64();
        let removed_records = head.get_u64();
        let compacted_at = Some(head.get_i64()).filter(|at| *at != NEVER).map(Timestamp);
        let times = u64::from(head.get_u32());
        let files = u64::from(head.get_u32());
        if rest.len() as u64 != times * 16 + files * HEADER_BYTES as u64 {
            return Err("the length of the list does not match");
        }
        let (times, files) = rest.split_at(times as usize * 16);
        let pair = |mut pair: &[u8]| (Offset(pair.get_u64()), Timestamp(pair.get_i64()));
        let list = Self {
            files: files.as_chunks().0.iter().map(ColdFile::decode).collect::<Result<_, _>>()?,
            start,
            end,
            compacted,
            reclaimed_bytes,
            removed_records,
            compacted_at,
            expired_before: expired,
            tombstone_times: times.chunks_exact(16).map(pair).collect(),
        };
        list.is_ordered().then_some(list).ok_or("the offsets of the list are out of order")
    }

    pub(super) fn is_ordered(&self) -> bool {
        let times = &self.tombstone_times;
        [self.start, self.compacted, self.end, Offset(NUMBER_MAX)].is_sorted()
            && self.expired_before <= self.compacted
            && self.files.iter().all(|file| self.start < file.end && file.end <= self.end)
            && self.files.is_sorted_by(|one, next| one.end <= next.base)
            && times.len() <= TOMBSTONE_TIMES_MAX
            && times.is_sorted_by(|one, next| one.0 < next.0)
            && times
                .iter()
                .all(|(offset, _)| self.expired_before < *offset && *offset <= self.compacted)
    }

    /// Advances the start offset to `offset`, and drops the files that lie entirely below it from the list. The end
    /// offset also advances if it is below `offset`.
    pub fn remove_before(&mut self, offset: Offset) {
        self.start = self.start.max(offset);
        self.end = self.end.max(offset);
        self.compacted = self.compacted.max(offset);
        self.files.retain(|file| file.end > offset);
        self.tombstone_times.retain(|(below, _)| *below > offset);
    }

    /// Records that compaction has reached `offset`. If `tombstones_at` is given, the retention of the newly compacted
    /// tombstones counts from that time.
    pub(crate) fn compact_to(&mut self, offset: Offset, tombstones_at: Option<Timestamp>) {
        if offset <= self.compacted {
            return;
        }
        self.compacted = offset;
        let times = &mut self.tombstone_times;
        times.extend(tombstones_at.map(|at| (offset, at)));
        if times.len() > TOMBSTONE_TIMES_MAX {
            // To stay within the length limit, drop the entry whose neighbours are closest in time. Its tombstones take
            // the next entry's time, so they can only expire later, never earlier.
            let span = |at: &usize| times[at + 1].1.0.abs_diff(times[at - 1].1.0);
            let closest = (1..times.len() - 1).min_by_key(span).expect("there are more than two");
            times.remove(closest);
        }
    }

    /// Returns the offset below which tombstones may be removed, because they have been kept for at least `retention`.
    pub(crate) fn expiring(&self, retention: Duration, now: Timestamp) -> Offset {
        let old = self.tombstone_times.iter().take_while(|(_, at)| is_older(*at, retention, now));
        old.last().map_or(self.expired_before, |(offset, _)| *offset)
    }

    /// Returns the offset below which this replica no longer needs any replica to keep tombstones. This replica removed
    /// the records that those tombstones delete at least `retention` ago.
    pub fn tombstones_due_before(&self, retention: Duration, now: Timestamp) -> Offset {
        let is_all = self.tombstone_times.iter().all(|(_, at)| is_older(*at, retention, now));
        if is_all { self.compacted } else { self.expiring(retention, now) }
    }

    /// Returns the offset in the oldest entry of `tombstone_times` if its tombstones have been kept for `retention`,
    /// and are therefore due to expire.
    pub fn oldest_due(&self, retention: Duration, now: Timestamp) -> Option<Offset> {
        let (offset, at) = self.tombstone_times.first()?;
        is_older(*at, retention, now).then_some(*offset)
    }

    /// Returns a copy of this list for a replica that adopts it at `now`. The retention of tombstones restarts at
    /// `now`, because the adopting replica may have served the deleted keys until then.
    pub fn adopted_at(&self, now: Timestamp) -> Self {
        let times = self.tombstone_times.iter().map(|(offset, at)| (*offset, now.max(*at)));
        Self { tombstone_times: times.collect(), ..self.clone() }
    }

    /// Records that the tombstones below `offset` were removed.
    pub(crate) fn expire_before(&mut self, offset: Offset) {
        self.expired_before = self.expired_before.max(offset);
        self.tombstone_times.retain(|(below, _)| *below > offset);
    }

    pub(super) fn write(&self, disk: &dyn Disk, path: &Path) -> Result<(), LogError> {
        assert!(self.is_ordered(), "only an ordered list can be read back");
        stable::write(disk, path, MAGIC, VERSION, &self.encode())
    }
}

/// True when at least `age` has passed since `at`.
pub fn is_older(at: Timestamp, age: Duration, now: Timestamp) -> bool {
    i128::from(now.0) - i128::from(at.0) >= age.as_millis() as i128
}

/// Makes the cold file list of a Raft snapshot the current list, as part of resetting the log. Does nothing if no such
/// list is waiting. The list's file is only renamed, so the caller must sync the directory.
pub(crate) fn install_snapshot_list(disk: &dyn Disk, directory: &Path) -> Result<(), LogError> {
    let ahead = directory.join(PENDING_LIST_NAME);
    match disk.exists(&ahead) {
        Ok(true) => disk.rename(&ahead, &directory.join(NAME)),
        other => other.map(drop),
    }
    .map_err(|source| write_failed("rename", &ahead, source))
}

pub(super) fn names(disk: &dyn Disk, directory: &Path) -> Result<Vec<String>, LogError> {
    disk.list(directory).map_err(|source| super::read_failed(directory, 0, source))
}
