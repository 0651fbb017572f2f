//! The isolation levels of partition reads, and `Page`, a read result that tells the reader where to continue.

use super::partition::PartitionApi;
use duramen_model::{Offset, Record};
use tokio::sync::watch;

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
