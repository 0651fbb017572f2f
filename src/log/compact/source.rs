//! Reads the input batches of a compaction step, and reports the progress.

use super::CompactionRunProgress;
use crate::batch::{BatchError, BatchHeader};
use crate::{LocalRecordReader, LogError};
use bytes::Bytes;
use duramen_model::Offset;
use std::ops::Range;

/// The number of bytes that compaction reads at a time. It reports its progress after each read.
const STEP_BYTES: usize = 256 << 10;

/// The reason why a compaction step stopped without a result.
pub(super) enum CompactionStopReason {
    Cancelled,
    Failed(LogError),
}

impl From<LogError> for CompactionStopReason {
    fn from(error: LogError) -> Self {
        Self::Failed(error)
    }
}

/// A callback that consumes a batch, or returns false to stop the scan before that batch.
pub(super) type BatchConsumerFn<'t> =
    &'t mut dyn FnMut(&BatchHeader, &Bytes) -> Result<bool, LogError>;

pub(super) struct CompactionBatchScanner<'s> {
    pub records: LocalRecordReader<'s>,
    pub is_aborted: &'s dyn Fn(&BatchHeader) -> bool,
    pub should_continue: &'s mut dyn FnMut(CompactionRunProgress) -> bool,
    pub progress: CompactionRunProgress,
}

impl CompactionBatchScanner<'_> {
    /// Calls `take` with each batch that ends within `range`, in order, until `take` returns false. Returns the end of
    /// `range`, or the base offset of the first batch that was not taken.
    pub fn scan(
        &mut self,
        range: Range<Offset>,
        take: BatchConsumerFn<'_>,
    ) -> Result<Offset, CompactionStopReason> {
        let mut from = range.start;
        while from < range.end {
            self.progress.total_bytes = self.progress.total_bytes.max(self.progress.done_bytes);
            if !(self.should_continue)(self.progress) {
                return Err(CompactionStopReason::Cancelled);
            }
            let Some(batches) = self.records.read(from, STEP_BYTES)? else { return Ok(from) };
            for one in batches.each() {
                let (header, batch) = one?;
                if header.next_offset() > range.end || !take(&header, &batch)? {
                    return Ok(header.base_offset.clamp(from, range.end));
                }
                from = header.next_offset();
                self.progress.done_bytes += batch.len() as u64;
            }
            from = batches.offsets.end;
        }
        Ok(from.min(range.end))
    }
}

pub(super) fn undecodable(offset: Offset) -> impl Fn(BatchError) -> LogError + Copy {
    move |source| LogError::Undecodable { offset, source }
}
