//! Which records a read of a partition sees, and what it returns where offsets have no record.

use super::partition::PartitionApi;
use duramen_model::{Offset, Record};
use tokio::sync::watch;

/// What a read sees of transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    /// Up to the stable offset, without markers and aborted batches.
    Committed,
    /// Up to the stable offset, with markers and without aborted batches: Kafka's `read_committed`.
    CommittedWithMarkers,
    /// All that is stored, up to the high watermark: Kafka's `read_uncommitted`.
    Everything,
}

/// Decoded, committed records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// In the order of their offsets, which need not follow each other. May be empty at a hole.
    pub records: Vec<(Offset, Record)>,
    /// Where the next read continues: above the requested offset, if that is below the stable offset.
    pub next: Offset,
}

/// Waits until `is_reached` holds for the stable offset. `moves` is from [`PartitionApi::watch`].
///
/// # Errors
/// The partition was removed.
pub async fn until_stable<P: PartitionApi>(
    partition: &P,
    moves: &mut watch::Receiver<Offset>,
    is_reached: impl Fn(Offset) -> bool,
) -> Result<(), watch::error::RecvError> {
    loop {
        // Not `wait_for`: it would hold the channel's lock while the partition is asked.
        moves.mark_unchanged();
        if is_reached(partition.stable_offset()) {
            return Ok(());
        }
        moves.changed().await?;
    }
}
