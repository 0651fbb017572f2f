//! Rolls segments before they reach `segment_bytes_max` if the log's retention size is small. Retention removes only
//! whole segments, so it could not enforce a small limit with large segments.
//!
//! A segment that already exceeds the reduced size is exempt, and grows to its full size.

use super::commit_log::Log;
use super::view::LogView;
use duramen_model::{Offset, RaftIndex};
use std::sync::Arc;

/// The minimum number of files into which the retention size is divided, because retention removes only whole files.
pub const FILES_PER_RETENTION: u64 = 4;
/// The minimum size at which a segment is closed early. It equals the lowest `log.segment_bytes_max`.
const EARLY_ROLL_BYTES_MIN: u64 = 64 << 10;

/// Returns the size at which to roll segments, so that retention can keep the log close to `retention_bytes`.
pub fn segment_bytes_for(retention_bytes: u64) -> u64 {
    (retention_bytes / FILES_PER_RETENTION).max(EARLY_ROLL_BYTES_MIN)
}

/// Returns whether retention by size should delete the oldest file of a partition whose total size is `size_bytes`.
///
/// Normally it should as soon as the partition exceeds its limit. A file that is larger than a segment for this limit
/// may hold most of the records. As in Kafka, it is deleted only if the whole limit remains afterwards.
pub fn is_surplus(oldest_bytes: u64, size_bytes: u64, limit_bytes: u64) -> bool {
    if oldest_bytes <= segment_bytes_for(limit_bytes) {
        size_bytes > limit_bytes
    } else {
        size_bytes.saturating_sub(oldest_bytes) >= limit_bytes
    }
}

/// Like [`is_surplus`], for a segment. A limit below the smallest segment size cannot keep any closed segment, so it is
/// a request to empty the partition, and spares no large segment either.
pub fn is_surplus_segment(oldest_bytes: u64, size_bytes: u64, limit_bytes: u64) -> bool {
    limit_bytes < EARLY_ROLL_BYTES_MIN && size_bytes > limit_bytes
        || is_surplus(oldest_bytes, size_bytes, limit_bytes)
}

#[derive(Debug, Clone, Copy)]
pub(super) struct EarlySegmentRollThreshold {
    bytes: u64,
    /// The base offset of the segment that is exempt from the threshold, because it was already larger than `bytes`
    /// when the threshold was set.
    exempt_segment: Option<Offset>,
}

impl Log {
    /// Makes the log roll its segments at a size of `bytes`. An entry larger than that gets a segment of its own.
    pub(crate) fn roll_early(&mut self, bytes: u64) {
        if self.view.early_roll().is_some_and(|early| early.bytes == bytes) {
            return;
        }
        let except = self.has_outgrown(bytes).then_some(self.active.segment.base);
        self.view
            .early_roll
            .store(Some(Arc::new(EarlySegmentRollThreshold { bytes, exempt_segment: except })));
    }

    /// The size at which the active segment is closed.
    pub(super) fn active_bytes_max(&self) -> u64 {
        self.view.bytes_max_of(self.active.segment.base, self.options.segment_bytes_max)
    }

    /// The size at which the next segment will be closed.
    pub(super) fn next_bytes_max(&self) -> u64 {
        let early = self.view.early_roll().map_or(u64::MAX, |early| early.bytes);
        self.options.segment_bytes_max.min(early)
    }

    /// Returns whether the active segment grew beyond `bytes` before that limit was set, and is thus exempt from it.
    ///
    /// A segment with a single oversized data entry is not exempt, because the limit would have produced it too. The
    /// exception is the log's very first segment, where that entry holds all the records ever written.
    fn has_outgrown(&self, bytes: u64) -> bool {
        let segment = &self.active.segment;
        let extent = self.active.segment.extent();
        let records = extent.next.0 - segment.base.0;
        let mut end_bytes = extent.bytes;
        let entries = self.active.index.entries(extent.entries);
        for place in (0..extent.entries).rev().map(|number| entries.get(number)) {
            if u64::from(place.relative_offset) < records {
                return end_bytes > bytes
                    && (place.relative_offset > 0 || segment.base == Offset(0));
            }
            end_bytes = place.position_bytes;
        }
        false
    }
}

impl LogView {
    /// Returns the current size of the active segment, and the size at which it will be rolled.
    pub fn open_segment(&self, segment_bytes_max: u64) -> (u64, u64) {
        self.segments.load().last().map_or((0, segment_bytes_max), |open| {
            (open.extent().bytes, self.bytes_max_of(open.base, segment_bytes_max))
        })
    }

    /// Returns the size of the oldest segment, if it is closed.
    pub fn oldest_closed_bytes(&self) -> Option<u64> {
        let segments = self.segments.load();
        (segments.len() > 1).then(|| segments[0].extent().bytes)
    }

    /// Returns the last entry and the end offset of the oldest segment, if it is closed.
    pub fn oldest_closed_end(&self) -> Option<(RaftIndex, Offset)> {
        let segments = self.segments.load();
        (segments.len() > 1).then(|| (segments[0].last_index(), segments[0].extent().next))
    }

    fn early_roll(&self) -> Option<EarlySegmentRollThreshold> {
        self.early_roll.load().as_deref().copied()
    }

    fn bytes_max_of(&self, base: Offset, segment_bytes_max: u64) -> u64 {
        let early = self.early_roll().filter(|early| early.exempt_segment != Some(base));
        early.map_or(segment_bytes_max, |early| early.bytes.min(segment_bytes_max))
    }
}
