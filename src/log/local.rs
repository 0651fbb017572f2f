//! Reads the records on a replica's own disk. This is the only module that decides whether an offset is read from the
//! log or from the cold files that precede it.
//!
//! Background work reads a fixed list of cold files, with `LocalRecordReader`. Clients read with `LogAndColdFileReader`,
//! which follows changes of the list and of the log's start.

use super::batch::{self, BatchHeader};
use super::cold::{ColdFileStore, ColdView};
use super::{LogError, LogView, ReadMode, ReadOutcome};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use duramen_model::{Offset, Timestamp};
use std::ops::Range;
use std::sync::Arc;

/// The records on a replica's own disk.
#[derive(Debug, Clone)]
pub struct Local {
    /// The log.
    pub log: Arc<LogView>,
    /// The cold files with the records before the log's start.
    pub cold: Arc<ColdView>,
}

impl Local {
    /// Returns the first offset that is stored locally.
    pub fn start(&self) -> Offset {
        self.cold.start_with(self.log.start())
    }

    /// Returns the offset at which the closed segments end, which is the base offset of the active segment.
    pub fn closed_end(&self) -> Offset {
        self.log.segments.load().last().map_or(Offset(0), |open| open.base)
    }

    /// Returns the end offset and the newest timestamp of each cold file and closed segment. Skips segments whose time
    /// index is not in memory, until retention has reached them.
    pub fn closed_files(&self) -> Vec<(Offset, Timestamp)> {
        let cold = self.cold.list().files.iter().map(|file| (file.end, file.newest));
        let segments = self.log.segments.load();
        let closed = segments[..segments.len() - 1]
            .iter()
            .filter_map(|segment| Some((segment.extent().next, segment.time_index()?.newest()?)));
        cold.chain(closed).collect()
    }

    /// Estimates the size in bytes of the locally stored records from offset `from` on.
    pub fn bytes_from(&self, from: Offset) -> u64 {
        let files = self.cold.list().files.iter();
        let cold: u64 = files.map(|file| bytes_from(from, file.base..file.end, file.bytes)).sum();
        let from = from.max(self.cold.end());
        let segments = self.log.segments.load();
        let log = segments.iter().map(|segment| {
            let extent = segment.extent();
            bytes_from(from, segment.base..extent.next, extent.bytes)
        });
        cold + log.sum::<u64>()
    }

    /// Estimates the size of the records after the cold files. Excludes segments that are still in the log although
    /// compaction has already moved their records to cold files.
    pub fn bytes_after_cold(&self) -> u64 {
        self.bytes_from(self.cold.end())
    }

    /// Returns a reader of the cold files and the log together.
    pub fn reader(&self) -> LocalRecordReader<'_> {
        LocalRecordReader { log: &self.log, cold: &self.cold }
    }
}

/// A blocking reader of a replica's local records. It reads offsets below the end of `cold` from the cold files, and
/// later offsets from the log.
#[derive(Debug, Clone, Copy)]
pub struct LocalRecordReader<'l> {
    /// The replica's log.
    pub log: &'l LogView,
    pub cold: &'l ColdView,
}

/// Batches that were read, and the offsets that they cover.
pub struct LocallyReadBatches {
    /// The offsets that were read, including those without a record.
    pub offsets: Range<Offset>,
    /// The batches, as they are stored.
    pub bytes: Bytes,
}

impl LocalRecordReader<'_> {
    /// Reads about `bytes_max` of batches, starting at the one that holds `from`. The result is empty if it covers only
    /// a gap in the offsets, and `None` at the end of the log.
    pub fn read(
        self,
        from: Offset,
        bytes_max: usize,
    ) -> Result<Option<LocallyReadBatches>, LogError> {
        // The log is read without an end offset, because an end offset inside a frame would exclude that whole frame.
        let outcome = if from < self.cold.end() {
            self.cold.read(from, self.cold.end(), bytes_max, ReadMode::Blocking)
        } else {
            self.log.read(from, Offset(u64::MAX), bytes_max, ReadMode::Blocking)
        };
        let ReadOutcome::Chunk(chunk) = outcome? else { return Ok(None) };
        Ok(Some(LocallyReadBatches { offsets: chunk.base..chunk.next, bytes: chunk.batches }))
    }

    /// Estimates the number of bytes that the log has in `range`.
    pub fn log_bytes(self, range: Range<Offset>) -> u64 {
        let segments = self.log.segments.load();
        let within = segments.iter().map(|segment| {
            let extent = segment.extent();
            let after = |offset| bytes_from(offset, segment.base..extent.next, extent.bytes);
            after(range.start).saturating_sub(after(range.end))
        });
        within.sum()
    }

    /// Returns the end offset of the segment that holds `offset`.
    pub fn segment_end(self, offset: Offset) -> Offset {
        let segments = self.log.segments.load();
        segments
            .iter()
            .map(|parsed| parsed.extent().next)
            .find(|end| *end > offset)
            .unwrap_or(offset)
    }
}

/// A reader of a replica's local records that always uses the current cold files.
#[derive(Debug, Clone, Copy)]
pub struct LogAndColdFileReader<'l> {
    /// The replica's log.
    pub log: &'l LogView,
    /// The replica's cold files, or `None` until the log has been recovered for the first time.
    pub cold: &'l ArcSwapOption<ColdFileStore>,
}

/// The reason why a [`LogAndColdFileReader`] returned no records.
#[derive(Debug)]
pub enum LogOrColdFileReadError {
    /// The log's start offset advanced past the requested offset during the read. The caller should retry, because the
    /// records may have moved, for example into a cold file.
    Moved,
    /// There is a gap between the cold files and the log, as happens during a reset. This does not prove that the
    /// records in the gap were deleted.
    Gap,
    /// Reading the cold files failed.
    Cold(LogError),
    /// Reading the log failed.
    Log(LogError),
}

impl LogAndColdFileReader<'_> {
    /// Reads batches up to `until`, starting at the one that holds `from`. The result exceeds `max_bytes` only if its
    /// first batch alone does. The chunk is empty if it covers only a gap in the offsets.
    pub fn read(
        self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
        mode: ReadMode,
    ) -> Result<ReadOutcome, LogOrColdFileReadError> {
        let cold_end = self.cold_end(from);
        if from >= cold_end {
            return self.log.read_within(from, until, max_bytes, mode).map_err(
                |error| match error {
                    LogError::OffsetOutOfRange { .. } if from < self.log.start() => {
                        LogOrColdFileReadError::Moved
                    }
                    error => LogOrColdFileReadError::Log(error),
                },
            );
        }
        let store = self.cold.load_full().ok_or(LogOrColdFileReadError::Gap)?;
        let until = until.min(cold_end);
        match store.read(from, until, max_bytes, mode).map_err(LogOrColdFileReadError::Cold)? {
            ReadOutcome::AtEnd if from < until => Err(LogOrColdFileReadError::Gap),
            outcome => Ok(outcome),
        }
    }

    /// Returns the offset at which a read that starts at `from` switches from the cold files to the log.
    fn cold_end(self, from: Offset) -> Offset {
        self.log.start().max(self.compacted_end(from))
    }

    /// Returns the end of the cold files if they hold the compacted form of `offset`, and otherwise zero.
    ///
    /// Compacted segments stay in the log until the next housekeeping run, which a restart or a backup can delay. They
    /// must not be read, because other replicas may already have removed the tombstones for their old values.
    fn compacted_end(self, offset: Offset) -> Offset {
        let Some(view) = self.cold.load().as_ref().map(|store| store.view()) else {
            return Offset(0);
        };
        let list = view.list();
        if (list.start..list.compacted).contains(&offset) { list.end } else { Offset(0) }
    }

    /// Finds the first record in `range` whose timestamp is `at` or later, and returns `range.end` if there is
    /// none. The result is never below `range.start`. Blocks.
    pub fn find_time(self, at: Timestamp, range: Range<Offset>) -> Result<Offset, LogError> {
        loop {
            let cold_end = self.cold_end(range.start);
            if range.start < cold_end
                && let Some(store) = self.cold.load_full()
                && let Some(found) =
                    store.find_time_from(at, range.start, range.end.min(cold_end))?
            {
                return Ok(found);
            }
            let found = self.log.find_time_from(at, range.start.max(cold_end), range.end)?;
            // Retry if the boundary has changed. Records may have moved to cold files between the two
            // searches, and both searches would have missed them.
            if self.cold_end(range.start) == cold_end {
                return Ok(found.max(range.start));
            }
        }
    }
}

impl LocallyReadBatches {
    /// Returns an iterator over the batches and their headers.
    pub fn each(&self) -> impl Iterator<Item = Result<(BatchHeader, Bytes), LogError>> {
        let mut offset = self.offsets.start;
        batch::batches(&self.bytes).map(move |parsed| {
            let parsed = parsed.map_err(|source| LogError::Undecodable { offset, source })?;
            offset = parsed.0.next_offset();
            Ok(parsed)
        })
    }
}

/// Estimates the size of the records at or after `from`, assuming that `bytes` are spread evenly over `offsets`. Rounds
/// up, so that a non-empty remainder is never estimated as zero.
pub(super) fn bytes_from(from: Offset, offsets: Range<Offset>, bytes: u64) -> u64 {
    let after = offsets.end.0.saturating_sub(from.max(offsets.start).0);
    let all = (offsets.end.0 - offsets.start.0).max(1);
    (u128::from(bytes) * u128::from(after)).div_ceil(u128::from(all)) as u64
}
