//! The isolation levels of partition reads, and `Page`, a read result that tells the reader where to continue.

use super::partition::PartitionApi;
use duramen_model::batch::BatchHeader;
use duramen_model::{Offset, Record};
use std::ops::Range;
use tokio::sync::watch;

/// The number of consecutive offsets without a record after which a backward search calls [`gap_start`]. A search that
/// only kept doubling its steps would cross the gap of a recovery with one step that covers the whole log.
pub const WIDE_GAP_OFFSETS: u64 = 1 << 12;

/// The isolation level of a read, which decides which transactional records are visible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    /// Reads up to the last stable offset, and skips transaction markers and the batches of aborted transactions.
    Committed,
    /// Reads up to the stable offset, and skips aborted batches but not markers, like Kafka's `read_committed`.
    CommittedWithMarkers,
    /// Everything up to the high watermark, as with Kafka's `read_uncommitted`.
    Everything,
}

/// The offsets at which a partition's readers stop, at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadableEnds {
    pub high_watermark: Offset,
    /// The stable offset. It is below the high watermark only while a transaction is open.
    pub stable: Offset,
}

/// Decoded, committed records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The records in offset order. The offsets need not be consecutive, and the list may be empty at an offset gap.
    pub records: Vec<(Offset, Record)>,
    /// The offset at which the next read continues. It is greater than the requested offset, provided that the
    /// requested offset is below the stable offset.
    pub next: Offset,
}

/// Waits until the partition's last stable offset satisfies `is_reached`. `moves` must be a receiver that
/// [`PartitionApi::watch`] returned for this partition.
///
/// # Errors
/// Fails if the partition is removed during the wait.
pub async fn until_stable<P: PartitionApi>(
    partition: &P,
    moves: &mut watch::Receiver<Offset>,
    is_reached: impl Fn(Offset) -> bool,
) -> Result<(), watch::error::RecvError> {
    loop {
        // Avoid `wait_for`, which would hold the channel's lock while calling into the partition.
        moves.mark_unchanged();
        if is_reached(partition.stable_offset()) {
            return Ok(());
        }
        moves.changed().await?;
    }
}

/// Finds the start of the gap at the end of `offsets`, by bisection. No batch lies between the result and `offsets.end`.
/// A failed read makes the result higher than necessary, and is left for the caller's own reads to report.
pub async fn gap_start<P: PartitionApi>(partition: &P, mut offsets: Range<Offset>) -> Offset {
    while offsets.start < offsets.end {
        let middle = Offset(offsets.start.0.midpoint(offsets.end.0));
        let Ok(chunk) = partition.read_isolated(middle, 1, Isolation::Everything).await else {
            break;
        };
        let next_batch = BatchHeader::parse(&chunk.batches).map_or(chunk.next, |it| it.base_offset);
        if next_batch >= offsets.end {
            offsets.end = middle;
        } else {
            offsets.start = middle.next();
        }
    }
    offsets.end
}
