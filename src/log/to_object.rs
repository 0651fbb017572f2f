//! Makes objects from the records that a replica has, in its cold files and its closed segments.

use crate::log::cold::{ColdEncoder, ColdFile};
use crate::log::producers::Aborted;
use crate::log::{Local, LogError};
use duramen_model::{Offset, Timestamp};
use std::ops::Range;

/// How much is read at a time.
const STEP_BYTES: usize = 256 << 10;

impl Local {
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
            let Some(batches) = self.reader().read(from, STEP_BYTES)? else { break };
            let aborted = aborted.within(batches.offsets.clone());
            for one in batches.each() {
                let (header, batch) = one?;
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
            from = batches.offsets.end;
        }
        Ok(encoder.and_then(|encoder| encoder.finish(from.min(offsets.end), now)))
    }

    fn begins_segment(&self, offset: Offset) -> bool {
        self.log.segments.load().binary_search_by_key(&offset, |segment| segment.base).is_ok()
    }
}
