//! The cold files of a replica at one moment, for any number of readers.

use super::open_files::ColdFileHandle;
use super::reader::{STEP_BYTES, hole};
use super::{Change, ColdList, is_older};
use crate::batch::{self, DecompressedBatch};
use crate::disk::Disk;
use crate::{LogError, ReadMode, ReadOutcome};
use bytes::Bytes;
use duramen_model::{Offset, Timestamp};
use std::sync::Arc;
use std::time::Duration;

/// An immutable view of a replica's cold files. A file may be deleted while an old view still refers to it, in which
/// case [`super::ColdFileStore::read`] retries with the current view.
#[derive(Debug)]
pub struct ColdView {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) list: ColdList,
    /// The handles of the cold files, one for each file in `list`.
    pub(super) files: Vec<Arc<ColdFileHandle>>,
    /// The version of this view. Each view that the `ColdFileStore` publishes has a higher one.
    pub(crate) generation: u64,
}

impl ColdView {
    /// Returns the list of cold files.
    pub fn list(&self) -> &ColdList {
        &self.list
    }

    /// The first offset that may be read.
    pub fn start(&self) -> Offset {
        self.list.start
    }

    /// Returns the end of the offset range that the cold files cover. From this offset on, records are in the log.
    pub fn end(&self) -> Offset {
        self.list.end
    }

    /// Returns the total size of the cold files.
    pub fn size_bytes(&self) -> u64 {
        self.list.size_bytes()
    }

    /// Returns whether the view covers no offset. Cold files hold the oldest records, so retention may remove log
    /// segments only if this is true.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns the partition's start offset. This is the start of the cold files if they reach up to `log_start`, the
    /// log's first offset, and otherwise `log_start` itself.
    pub fn start_with(&self, log_start: Offset) -> Offset {
        if self.list.end >= log_start { self.list.start } else { log_start }
    }

    /// Reads whole batches up to `until`, starting with the first batch that ends after `from`.
    ///
    /// The offsets in the returned chunk may have gaps. The chunk is empty only if the requested range has no batch.
    /// Its `next` offset is then `until` or the end offset of the cold files.
    ///
    /// # Errors
    /// [`LogError::OffsetOutOfRange`] if `from` is below the start offset, and the errors of
    /// [`super::ColdFileReader::open`].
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

    /// Returns the offset of the first record in `first..until` whose timestamp is `at` or later. Blocks.
    ///
    /// # Errors
    /// As [`ColdView::read`], and [`LogError::Undecodable`].
    pub(super) fn find_time_from(
        &self,
        at: Timestamp,
        first: Offset,
        until: Offset,
    ) -> Result<Option<Offset>, LogError> {
        let first = first.max(self.start());
        for listed in self.files_within(first, until).filter(|one| one.file.newest >= at) {
            let reader = listed.open(self.disk.as_ref())?;
            let mut from = reader.skip_older(at, first)?;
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

    /// Returns the change that applies retention, or `None` if there is nothing to remove.
    ///
    /// Files are removed oldest first. A file is removed if all its records are older than `age_max`, or if the
    /// partition still holds at least `bytes_max` without it. As in Kafka, exceeding the size limit is not enough,
    /// because one restored file can exceed the limit and hold all records. `log_bytes` is the size of the records in
    /// the log that follow the cold files.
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

    /// Like [`ColdView::retain`], but for a tiered replica. Its records stay in the object store, so this function may
    /// leave less than `bytes_max` on the local disk, whereas `retain` always leaves at least that much.
    pub fn evict(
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

    /// Returns the change that removes the oldest files for as long as they are older than `age_max` or `is_surplus`
    /// returns true. `is_surplus` receives the remaining total size and the size of the oldest remaining file.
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

    /// Returns the change that advances the start offset to `offset`, or at most to the end offset of the cold files.
    /// Returns `None` if the start offset would not move.
    pub fn remove_before(&self, offset: Offset) -> Option<Change> {
        let offset = offset.min(self.end());
        (offset > self.start()).then(|| {
            let mut list = self.list.clone();
            list.remove_before(offset);
            Change::new(self, list, None)
        })
    }

    fn files_within(
        &self,
        from: Offset,
        until: Offset,
    ) -> impl Iterator<Item = &Arc<ColdFileHandle>> {
        let first = self.files.partition_point(|listed| listed.file.end <= from);
        self.files[first..].iter().take_while(move |listed| from.max(listed.file.base) < until)
    }
}

/// Returns the offset of the first record in `batches`, at or after `from`, whose timestamp is `at` or later.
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
        let unpacked = DecompressedBatch::new(&header, &bytes).map_err(undecodable)?;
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
