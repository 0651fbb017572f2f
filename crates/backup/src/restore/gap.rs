//! Chooses the offset at which a partition continues after it has lost an unknown number of records.

use crate::Manifest;
use crate::kafka::KafkaBackupKind;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_metadata::cluster::recovery::OFFSET_MARGIN;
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

/// The offsets that a restore allows for each millisecond, which is more than a partition uses on average.
const OFFSETS_PER_MS: u64 = 1_000;
/// The beginning of 2027, from which [`OffsetGap::floor`] grows.
const FLOOR_EPOCH: Timestamp = Timestamp(1_798_761_600_000);
/// The largest gap. With it, offsets stay within the integers that JavaScript can represent.
pub const OFFSET_GAP_MAX: u64 = 1 << 50;

/// The offsets that a partition leaves unused, because lost records may have had them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OffsetGap {
    /// The least number of unused offsets.
    pub size: u64,
    /// The least offset of the first new record. By default it grows with the time, so that each restore or recovery
    /// continues above the records of all earlier ones, whichever data they began with.
    pub floor: u64,
}

impl OffsetGap {
    /// Returns the default for a backup that is restored at `now`.
    pub fn for_backup(manifest: &Manifest, now: Timestamp) -> Self {
        if KafkaBackupKind::of(manifest) == Some(KafkaBackupKind::Final) {
            return Self::default();
        }
        let size = OFFSET_MARGIN + offsets_between(Timestamp(manifest.taken_ms), now);
        Self { size: size.min(OFFSET_GAP_MAX), ..Self::for_survivors(now) }
    }

    /// Returns the default for a recovery at `now`.
    pub fn for_survivors(now: Timestamp) -> Self {
        Self { size: OFFSET_MARGIN, floor: offsets_between(FLOOR_EPOCH, now) }
    }

    /// Returns the offset of the first new record in a partition that ends at `end`.
    pub(crate) fn after(self, end: Offset) -> Offset {
        first_new_offset(end, Offset(0), self.size).max(Offset(self.floor))
    }
}

fn offsets_between(from: Timestamp, to: Timestamp) -> u64 {
    let time_ms = to.0.saturating_sub(from.0).max(0).unsigned_abs();
    time_ms.saturating_mul(OFFSETS_PER_MS).min(OFFSET_GAP_MAX)
}
