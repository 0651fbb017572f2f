//! Builds objects for tiered storage from the records in a replica's cold files and closed segments.

use crate::cold::{ColdFile, ColdFileEncoder};
use crate::producers::Aborted;
use crate::{Local, LogError};
use duramen_model::{Offset, Timestamp};
use std::ops::Range;

/// The number of bytes of local records that are read at a time while an object is built.
const STEP_BYTES: usize = 256 << 10;

impl Local {
    /// Builds the next object to upload, from the first records in `offsets`. All transactions in that range must be
    /// complete. The object ends at a segment boundary, or once it reaches `bytes_max`. Blocks on disk I/O.
    ///
    /// Aborted records are left out, and the result is `None` if nothing remains. Transaction markers are kept, so
    /// that a mirror sees no offset gap after a commit.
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
        let mut encoder = None::<ColdFileEncoder>;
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
                    // The first batch begins before `offsets.start` if a client deleted records up to its middle.
                    let base = offsets.start.min(header.base_offset);
                    encoder
                        .get_or_insert_with(|| ColdFileEncoder::new(base, capacity))
                        .push(&batch)?;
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
