//! Makes objects from the records that a replica has, in its cold files and its closed segments.

use crate::log::batch;
use crate::log::cold::{ColdEncoder, ColdFile, ColdView};
use crate::log::compact::bytes_from;
use crate::log::producers::Aborted;
use crate::log::{LogError, LogView, ReadMode, ReadOutcome};
use crate::model::{Offset, Timestamp};
use std::ops::Range;
use std::sync::Arc;

/// How much is read at a time.
const STEP_BYTES: usize = 256 << 10;

/// The records on a replica's own disk.
#[derive(Debug, Clone)]
pub struct Local {
    /// The log.
    pub log: Arc<LogView>,
    /// The cold files before it.
    pub cold: Arc<ColdView>,
}

impl Local {
    /// The first offset that is here.
    pub fn start(&self) -> Offset {
        self.cold.start_with(self.log.start())
    }

    /// Where the open segment begins.
    pub fn closed_end(&self) -> Offset {
        self.log.segments.load().last().map_or(Offset(0), |open| open.base)
    }

    /// About how many bytes lie at and after an offset.
    pub fn bytes_from(&self, from: Offset) -> u64 {
        let files = self.cold.list().files.iter();
        let cold: u64 = files.map(|file| bytes_from(from, file.base..file.end, file.bytes)).sum();
        let (from, segments) = (from.max(self.cold.end()), self.log.segments.load());
        let log = segments.iter().map(|segment| {
            let extent = segment.extent();
            bytes_from(from, segment.base..extent.next, extent.bytes)
        });
        cold + log.sum::<u64>()
    }

    /// The object for the first of these offsets, whose transactions must have ended. It ends with its segment, or
    /// once it has `bytes_max`. `None` if they have nothing but aborted records. Markers stay, so that a mirror finds
    /// no hole after a commit. Blocks.
    ///
    /// # Errors
    /// Those of reads.
    pub fn object(
        &self,
        offsets: Range<Offset>,
        aborted: &Aborted,
        bytes_max: u64,
        now: Timestamp,
    ) -> Result<Option<(ColdFile, Vec<u8>)>, LogError> {
        let capacity = self.bytes_from(offsets.start).min(bytes_max) as usize + STEP_BYTES;
        let (mut encoder, mut from) = (None::<ColdEncoder>, offsets.start);
        'reading: while from < offsets.end && !(encoder.is_some() && self.begins_segment(from)) {
            // The log would leave out a whole frame for a bound between its batches.
            let outcome = match from < self.cold.end() {
                true => self.cold.read(from, self.cold.end(), STEP_BYTES, ReadMode::Blocking),
                false => self.log.read(from, Offset(u64::MAX), STEP_BYTES, ReadMode::Blocking),
            };
            let ReadOutcome::Chunk(chunk) = outcome? else { break };
            let aborted = aborted.within(chunk.base..chunk.next);
            for one in batch::batches(&chunk.batches) {
                let (header, batch) =
                    one.map_err(|source| LogError::Undecodable { offset: from, source })?;
                let is_full = encoder.as_ref().is_some_and(|it| it.bytes() >= bytes_max);
                if is_full || header.next_offset() > offsets.end {
                    break 'reading;
                }
                if !aborted.holds(&header) {
                    // A client may have deleted the records before one in the middle of a batch.
                    let base = offsets.start.min(header.base_offset);
                    encoder.get_or_insert_with(|| ColdEncoder::new(base, capacity)).push(&batch)?;
                }
                from = header.next_offset();
            }
            from = chunk.next;
        }
        Ok(encoder.and_then(|encoder| encoder.finish(from.min(offsets.end), now)))
    }

    fn begins_segment(&self, offset: Offset) -> bool {
        self.log.segments.load().binary_search_by_key(&offset, |segment| segment.base).is_ok()
    }
}
