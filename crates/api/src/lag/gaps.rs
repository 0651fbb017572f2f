//! Keeps the offsets that recoveries have skipped out of a group's lag.
//!
//! *Closing* the gaps renumbers a partition's offsets as if none had been skipped. The results serve for counts, rates
//! and diagnoses, and must never be shown as offsets.

use super::GroupPartitionProgress;
use crate::end_offsets::{EndOffsetsApi, PartitionOffsetBounds};
use crate::groups::share::{ShareGroup, SharePartition};
use duramen_model::Offset;
use std::ops::Range;

/// Returns a consumer group's progress with all gaps closed.
pub fn close(
    api: &dyn EndOffsetsApi,
    measured: &[GroupPartitionProgress],
) -> Vec<GroupPartitionProgress> {
    let mut closed = measured.to_vec();
    for progress in &mut closed {
        // A group can commit offsets for a partition that does not exist.
        let Some(extent) = progress.extent else { continue };
        let numbering = GaplessNumbering {
            gaps: api.recovery_gaps(&progress.topic_partition),
            origin: Offset(0),
        };
        progress.extent = Some(numbering.extent(extent));
        if let Some(committed) = progress.committed() {
            progress.committed_offset = Some(numbering.offset(Offset(committed)).0.cast_signed());
        }
    }
    closed
}

/// Like [`close`], for a share group. `measured` must be in the order of the group's partitions.
pub fn close_for_share_group(
    api: &dyn EndOffsetsApi,
    group: &ShareGroup,
    measured: &[GroupPartitionProgress],
) -> Vec<GroupPartitionProgress> {
    let mut closed = measured.to_vec();
    for (progress, partition) in closed.iter_mut().zip(&group.partitions) {
        progress.extent = progress.extent.map(|extent| close_undelivered(api, partition, extent));
    }
    closed
}

/// Closes only the gaps that a share group has yet to pass, so that its own offsets stay comparable with `extent`.
pub fn close_undelivered(
    api: &dyn EndOffsetsApi,
    partition: &SharePartition,
    extent: PartitionOffsetBounds,
) -> PartitionOffsetBounds {
    let origin = Offset(partition.next.unwrap_or(0));
    GaplessNumbering { gaps: api.recovery_gaps(&partition.at), origin }.extent(extent)
}

struct GaplessNumbering {
    /// The skipped offsets, oldest first.
    gaps: Vec<Range<Offset>>,
    /// The offsets up to this one keep their numbers.
    origin: Offset,
}

impl GaplessNumbering {
    fn offset(&self, offset: Offset) -> Offset {
        let mut skipped = 0;
        let mut uncounted_end = offset;
        // A gap overlaps earlier ones if its recovery has used a survivor from before them.
        for gap in self.gaps.iter().rev() {
            skipped += gap.end.min(uncounted_end).0.saturating_sub(gap.start.max(self.origin).0);
            uncounted_end = uncounted_end.min(gap.start);
        }
        Offset(offset.0 - skipped)
    }

    fn extent(&self, extent: PartitionOffsetBounds) -> PartitionOffsetBounds {
        let renumber = |offset| self.offset(offset);
        PartitionOffsetBounds {
            start: extent.start.map(renumber),
            end: renumber(extent.end),
            uncommitted_end: extent.uncommitted_end.map(renumber),
            unreadable_before: extent.unreadable_before.map(renumber),
            ..extent
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_skipped_offset_after_the_origin_is_left_out_once() {
        let renumber = |origin| {
            let gaps =
                [(7, 100), (5, 200), (210, 300)].map(|(start, end)| Offset(start)..Offset(end));
            let numbering = GaplessNumbering { gaps: gaps.into(), origin: Offset(origin) };
            [3, 50, 204, 301].map(|offset| numbering.offset(Offset(offset)).0)
        };
        assert_eq!(renumber(0), [3, 5, 9, 16]);
        assert_eq!(renumber(150), [3, 50, 154, 161]);
    }
}
