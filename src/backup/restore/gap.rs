//! Chooses the offset at which a partition continues after it has lost an unknown number of records.

use crate::backup::Manifest;
use crate::backup::kafka::KafkaBackupKind;
use duramen_metadata::cluster::recovery::OFFSET_MARGIN;
use duramen_metadata::injected::{InjectedBug, is_injected};
use duramen_model::{Offset, Timestamp};

/// The highest committed offset that counts as evidence of records. A client can commit any number, and must not push a
/// partition's offsets beyond the integers that JavaScript can represent.
const COMMITTED_OFFSET_MAX: Offset = Offset(1 << 50);

/// Returns the offset of the first new record. `end` is the highest end offset that the partition is known to have had,
/// and `committed` is the highest offset that a group has committed in it.
pub(crate) fn first_new_offset(end: Offset, committed: Offset, gap: u64) -> Offset {
    if is_injected(InjectedBug::ReuseLostOffsets) {
        return end;
    }
    end.max(committed.min(COMMITTED_OFFSET_MAX)).plus(gap)
}

/// The offsets that a restore skips for each millisecond of the backup's age, which is more than any partition uses.
/// A later restore of the same backup thus continues above all records of an earlier one.
const OFFSETS_PER_MS: u64 = 10_000;
/// The largest gap. With it, offsets stay within the integers that JavaScript can represent.
pub const OFFSET_GAP_MAX: u64 = 1 << 50;

/// Returns the number of offsets that each partition skips by default, when a backup is restored at `now`.
pub fn default_offset_gap(manifest: &Manifest, now: Timestamp) -> u64 {
    if KafkaBackupKind::of(manifest) == Some(KafkaBackupKind::Final) {
        return 0;
    }
    let age_ms = now.0.saturating_sub(manifest.taken_ms).max(0).unsigned_abs();
    age_ms.saturating_mul(OFFSETS_PER_MS).saturating_add(OFFSET_MARGIN).min(OFFSET_GAP_MAX)
}
