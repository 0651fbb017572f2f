//! Chooses the offset at which a partition continues after it has lost an unknown number of records.

use duramen_metadata::cluster::recovery::OFFSET_MARGIN;
use duramen_metadata::injected::{InjectedBug, is_injected};
use duramen_model::Offset;

/// The highest committed offset that counts as evidence of records. A client can commit any number, and must not push a
/// partition's offsets beyond the integers that JavaScript can represent.
const COMMITTED_OFFSET_MAX: Offset = Offset(1 << 50);

/// Returns the offset of the first new record. `end` is the highest end offset that the partition is known to have had,
/// and `committed` is the highest offset that a group has committed in it.
pub(crate) fn first_new_offset(end: Offset, committed: Offset) -> Offset {
    if is_injected(InjectedBug::ReuseLostOffsets) {
        return end;
    }
    end.max(committed.min(COMMITTED_OFFSET_MAX)).plus(OFFSET_MARGIN)
}
