//! Rejects new queue messages before the disk is completely full. Acknowledging a message also writes a record, so a
//! queue that had used up all the space could never be emptied.

use crate::replicas::partition::SharedReplicaDeps;
use crate::tree::task;
use duramen_api::queue::{NewMessage, QueueError};
use duramen_log::disk::Disk;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The number of bytes that may be enqueued before the free space is checked again.
const REFRESH_BYTES: u64 = 1 << 20;
/// The approximate size of a stored message, excluding its payload and metadata.
const OVERHEAD_BYTES: usize = 256;

pub struct QueueDiskReserve {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    /// The disk space that enqueueing must leave free. It is twice the free space at which all appends are rejected.
    reserved_bytes: u64,
    /// The number of bytes that may be enqueued without checking the free space again.
    budget_bytes: AtomicU64,
}

impl QueueDiskReserve {
    pub fn new(SharedReplicaDeps { settings, disk, .. }: &SharedReplicaDeps) -> Self {
        Self {
            disk: Arc::clone(disk),
            directory: settings.data_dir.clone(),
            reserved_bytes: settings.log.reserve_free_bytes.bytes().saturating_mul(2),
            budget_bytes: AtomicU64::new(0),
        }
    }

    /// Checks that enqueueing `messages` would leave the reserved disk space free, and returns an error if not.
    pub async fn admit(&self, messages: &[NewMessage]) -> Result<(), QueueError> {
        let size = |new: &NewMessage| new.payload.0.len() + new.metadata.0.len() + OVERHEAD_BYTES;
        let needed = messages.iter().map(size).sum::<usize>() as u64;
        if self.budget_bytes.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(needed)).is_ok()
        {
            return Ok(());
        }
        let disk = Arc::clone(&self.disk);
        let directory = self.directory.clone();
        // Ignore errors from the file system here, because the append will report them.
        let free = task::blocking(move || disk.free_bytes(&directory).unwrap_or(u64::MAX)).await;
        let left = free.saturating_sub(self.reserved_bytes).checked_sub(needed);
        self.budget_bytes.store(left.unwrap_or(0).min(REFRESH_BYTES), Relaxed);
        left.map(drop).ok_or(QueueError::DiskFull)
    }
}
