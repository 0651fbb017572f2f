//! Builds objects for tiered storage from the records in a replica's cold files and closed segments.

use crate::log::cold::{ColdEncoder, ColdFile};
use crate::log::producers::Aborted;
use crate::log::{Local, LogError};
use duramen_model::{Offset, Timestamp};
use std::ops::Range;

/// The number of bytes per read.
const STEP_BYTES: usize = 256 << 10;

impl Local {
    /// Builds the object for the beginning of `offsets`, whose transactions must all be complete. The object ends at
    /// the end of its segment, or once it has `bytes_max`. Returns `None` if the offsets hold only aborted records.
    /// Markers are kept, so that a mirror finds no hole after a commit. Blocks.
    ///
    /// # Errors
    /// Fails if the records cannot be read.
    pub fn object(
        &self,
        offsets: Range<Offset>,
        aborted: &Aborted,
        bytes_max: u64,
        now: Timestamp,
    ) -> Result<Option<(ColdFile, Vec<u8>)>, LogError> {
        let capacity = self.bytes_from(offsets.start).min(bytes_max) as usize + STEP_BYTES;
        let mut encoder = None::<ColdEncoder>;
        let mut from = offsets.start;
        'reading: while from < offsets.end && !(encoder.is_some() && self.begins_segment(from)) {
            let Some(batches) = self.reader().read(from, STEP_BYTES)? else { break };
            let aborted = aborted.within(batches.offsets.clone());
            for one in batches.each() {
                let (header, batch) = one?;
                let is_full = encoder.as_ref().is_some_and(|it| it.bytes() >= bytes_max);
                if is_full || header.next_offset() > offsets.end {
                    break 'reading;
                }
                if !aborted.holds(&header) {
                    // A client may have deleted records up to an offset in the middle of a batch.
                    let base = offsets.start.min(header.base_offset);
                    encoder.get_or_insert_with(|| ColdEncoder::new(base, capacity)).push(&batch)?;
                }
                from = header.next_offset();
            }
            from = batches.offsets.end;
        }
        Ok(encoder.and_then(|encoder| encoder.finish(from.min(offsets.end), now)))
    }

    fn begins_segment(&self, offset: Offset) -> bool {
        self.log.segments.load().binary_search_by_key(&offset, |segment| segment.base).is_ok()
    }
}
