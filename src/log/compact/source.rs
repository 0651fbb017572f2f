//! The batches that a step reads: from the cold files below their end, and from the log after it.

use super::Progress;
use crate::log::batch::{self, BatchError, BatchHeader};
use crate::log::cold::ColdView;
use crate::log::{LogError, LogView, ReadMode, ReadOutcome};
use crate::model::Offset;
use bytes::Bytes;
use std::ops::Range;

/// How much is read at a time, and between two reports of progress.
const STEP_BYTES: usize = 256 << 10;

/// Why a step ends without a result.
pub(super) enum Stop {
    Cancelled,
    Failed(LogError),
}

impl From<LogError> for Stop {
    fn from(error: LogError) -> Self {
        Self::Failed(error)
    }
}

/// Takes a batch, or returns false to end the scan before it.
pub(super) type Take<'t> = &'t mut dyn FnMut(&BatchHeader, &Bytes) -> Result<bool, LogError>;

pub(super) struct Source<'s> {
    pub log: &'s LogView,
    pub cold: &'s ColdView,
    pub is_aborted: &'s dyn Fn(&BatchHeader) -> bool,
    pub go_on: &'s mut dyn FnMut(Progress) -> bool,
    pub progress: Progress,
}

impl Source<'_> {
    /// Gives `take` the batches that end within `range`, in order. Returns the offset that was reached:
    /// the end of `range`, or the start of the first batch that was not taken.
    pub fn scan(&mut self, range: Range<Offset>, take: Take<'_>) -> Result<Offset, Stop> {
        let mut from = range.start;
        while from < range.end {
            self.progress.total_bytes = self.progress.total_bytes.max(self.progress.done_bytes);
            if !(self.go_on)(self.progress) {
                return Err(Stop::Cancelled);
            }
            // The log would leave out a whole frame for a bound between its batches.
            let outcome = match from < self.cold.end() {
                true => self.cold.read(from, self.cold.end(), STEP_BYTES, ReadMode::Blocking),
                false => self.log.read(from, Offset(u64::MAX), STEP_BYTES, ReadMode::Blocking),
            };
            let ReadOutcome::Chunk(chunk) = outcome? else { return Ok(from) };
            for one in batch::batches(&chunk.batches) {
                let (header, batch) = one.map_err(undecodable(from))?;
                if header.next_offset() > range.end || !take(&header, &batch)? {
                    return Ok(header.base_offset.clamp(from, range.end));
                }
                from = header.next_offset();
                self.progress.done_bytes += batch.len() as u64;
            }
            from = chunk.next;
        }
        Ok(from.min(range.end))
    }

    /// About how many bytes the log has in `range`.
    pub fn log_bytes(&self, range: Range<Offset>) -> u64 {
        let segments = self.log.segments.load();
        let within = segments.iter().map(|segment| {
            let extent = segment.extent();
            let after = |offset| bytes_from(offset, segment.base..extent.next, extent.bytes);
            after(range.start).saturating_sub(after(range.end))
        });
        within.sum()
    }

    /// The end of the segment that holds `offset`.
    pub fn segment_end(&self, offset: Offset) -> Offset {
        let segments = self.log.segments.load();
        segments.iter().map(|one| one.extent().next).find(|end| *end > offset).unwrap_or(offset)
    }
}

/// About how many of the `bytes` that hold `offsets` lie from `from` on; zero only if no offset does.
pub(in crate::log) fn bytes_from(from: Offset, offsets: Range<Offset>, bytes: u64) -> u64 {
    let after = offsets.end.0.saturating_sub(from.max(offsets.start).0);
    let all = (offsets.end.0 - offsets.start.0).max(1);
    (u128::from(bytes) * u128::from(after)).div_ceil(u128::from(all)) as u64
}

pub(super) fn undecodable(offset: Offset) -> impl Fn(BatchError) -> LogError + Copy {
    move |source| LogError::Undecodable { offset, source }
}
