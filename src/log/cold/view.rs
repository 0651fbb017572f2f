//! The cold files of a replica at one moment, for any number of readers.

use super::open_files::ListedFile;
use super::reader::{STEP_BYTES, hole};
use super::{Change, ColdList, is_older};
use crate::log::batch::{self, Unpacked};
use crate::log::disk::Disk;
use crate::log::{LogError, ReadMode, ReadOutcome};
use bytes::Bytes;
use duramen_model::{Offset, Timestamp};
use std::sync::Arc;
use std::time::Duration;

/// An immutable list, and its files. A file that a later list replaced may be gone:
/// [`super::ColdStore::read`] then tries the newer view.
#[derive(Debug)]
pub struct ColdView {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) list: ColdList,
    /// One for each file of the list.
    pub(super) files: Vec<Arc<ListedFile>>,
    /// Grows with each view of a store.
    pub(in crate::log) generation: u64,
}

impl ColdView {
    /// The list.
    pub fn list(&self) -> &ColdList {
        &self.list
    }

    /// The first offset that may be read.
    pub fn start(&self) -> Offset {
        self.list.start
    }

    /// The offset from which on the log is needed.
    pub fn end(&self) -> Offset {
        self.list.end
    }

    /// The size of all files.
    pub fn size_bytes(&self) -> u64 {
        self.list.size_bytes()
    }

    /// True when it covers no offset. Only then may retention remove segments.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// The start of a partition whose log starts at `log_start`.
    pub fn start_with(&self, log_start: Offset) -> Offset {
        if self.list.end >= log_start { self.list.start } else { log_start }
    }

    /// Reads whole batches, from the first that ends after `from`, up to `until`. The chunk may
    /// have holes. It has no batch only when none lies between `from` and its `next`, which is then
    /// `until` or the end.
    ///
    /// # Errors
    /// [`LogError::OffsetOutOfRange`] below the start; as [`super::ColdReader::open`].
    pub fn read(
        &self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
        mode: ReadMode,
    ) -> Result<ReadOutcome, LogError> {
        let ColdList { start, end, .. } = self.list;
        if from < start {
            return Err(LogError::OffsetOutOfRange { offset: from, start, next: end });
        }
        let until = until.min(end);
        for listed in self.files_within(from, until) {
            let reader = match mode {
                ReadMode::Blocking => Some(listed.open(self.disk.as_ref())?),
                ReadMode::Cached => listed.reader(),
            };
            let Some(reader) = reader else { return Ok(ReadOutcome::NeedsBlocking) };
            if let Some(outcome) = reader.read(from, until, max_bytes, mode)? {
                return Ok(outcome);
            }
        }
        Ok(hole(from, until))
    }

    /// The offset of the first record below `until` whose timestamp is `at` or later. Blocks.
    ///
    /// # Errors
    /// As [`ColdView::read`], and [`LogError::Undecodable`].
    pub fn find_time(&self, at: Timestamp, until: Offset) -> Result<Option<Offset>, LogError> {
        for listed in self.files_within(self.start(), until).filter(|one| one.file.newest >= at) {
            let reader = listed.open(self.disk.as_ref())?;
            let mut from = reader.skip_older(at, self.start())?;
            while from < until
                && let Some(ReadOutcome::Chunk(chunk)) =
                    reader.read(from, until, STEP_BYTES, ReadMode::Blocking)?
            {
                if let Some(found) = first_since(&chunk.batches, at, from)? {
                    return Ok(Some(found));
                }
                from = reader.skip_older(at, chunk.next)?;
            }
        }
        Ok(None)
    }

    /// The change that removes the oldest files, while all their records are older than `age_max`, or at least
    /// `bytes_max` remain without them. That is Kafka's rule: a restored file can be larger than the limit, and hold all
    /// records. `log_bytes` are those of the records after the files. `None` when nothing is to go.
    pub fn retain(
        &self,
        age_max: Option<Duration>,
        bytes_max: Option<u64>,
        log_bytes: u64,
        now: Timestamp,
    ) -> Option<Change> {
        if age_max.is_none() && bytes_max.is_none() {
            return None;
        }
        let is_surplus = |size: u64, file_bytes: u64| {
            bytes_max.is_some_and(|max| size.saturating_sub(file_bytes) >= max)
        };
        self.remove_oldest(age_max, log_bytes, now, &is_surplus)
    }

    /// As [`ColdView::retain`], for a tiered replica. Its records stay in the store, so files go for as long as files and
    /// log together are larger than `bytes_max`.
    pub(crate) fn evict(
        &self,
        age_max: Option<Duration>,
        bytes_max: Option<u64>,
        log_bytes: u64,
        now: Timestamp,
    ) -> Option<Change> {
        if age_max.is_none() && bytes_max.is_none() {
            return None;
        }
        self.remove_oldest(age_max, log_bytes, now, &|size, _| {
            bytes_max.is_some_and(|max| size > max)
        })
    }

    /// `is_surplus` gets the size of all that is left, and that of the oldest file in it.
    fn remove_oldest(
        &self,
        age_max: Option<Duration>,
        log_bytes: u64,
        now: Timestamp,
        is_surplus: &dyn Fn(u64, u64) -> bool,
    ) -> Option<Change> {
        let mut size = self.size_bytes().saturating_add(log_bytes);
        let mut start = self.start();
        for file in &self.list.files {
            let is_expired = age_max.is_some_and(|age| is_older(file.newest, age, now));
            if !is_expired && !is_surplus(size, file.bytes) {
                return self.remove_before(start);
            }
            size = size.saturating_sub(file.bytes);
            start = file.end;
        }
        self.remove_before(self.end())
    }

    /// The change that moves the start up to `offset`, at most to the end. `None` when it is there already.
    pub fn remove_before(&self, offset: Offset) -> Option<Change> {
        let offset = offset.min(self.end());
        (offset > self.start()).then(|| {
            let mut list = self.list.clone();
            list.remove_before(offset);
            Change::new(self, list, None)
        })
    }

    fn files_within(&self, from: Offset, until: Offset) -> impl Iterator<Item = &Arc<ListedFile>> {
        let first = self.files.partition_point(|listed| listed.file.end <= from);
        self.files[first..].iter().take_while(move |listed| from.max(listed.file.base) < until)
    }
}

/// The offset of the first record in `batches`, from `from` on, whose timestamp is `at` or later.
///
/// # Errors
/// [`LogError::Undecodable`].
pub fn first_since(
    batches: &Bytes,
    at: Timestamp,
    from: Offset,
) -> Result<Option<Offset>, LogError> {
    let undecodable = |source| LogError::Undecodable { offset: from, source };
    for one in batch::batches(batches) {
        let (header, bytes) = one.map_err(undecodable)?;
        if header.newest() < at {
            continue;
        }
        let mut found = None;
        let unpacked = Unpacked::new(&header, &bytes).map_err(undecodable)?;
        let walked = unpacked.each(&mut |record| {
            let is_match = record.timestamp >= at && record.offset >= from;
            found = found.or(is_match.then_some(record.offset));
        });
        walked.map_err(undecodable)?;
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}
