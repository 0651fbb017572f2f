//! Reads the records of a file in a backup.

use crate::history::read_file;
use crate::{BackupError, Partition, StoredFile, load};
use duramen_log::batch::{self, BatchLimits};
use duramen_model::{Offset, Record};
use duramen_store::Store;

/// Loads a data file of a backup, and calls `visit` with each record whose offset is `start` or higher.
pub(super) async fn visit_records(
    store: &Store,
    partition: &Partition,
    file: &StoredFile,
    start: Offset,
    mut visit: impl FnMut(Record),
) -> Result<(), BackupError> {
    let bytes = load(store, partition, file).await?;
    let mut is_whole = true;
    let read = read_file(file, bytes, start, &mut |batches| {
        for record in batch::records(batches, BatchLimits::STORED) {
            match record {
                Ok((offset, record)) if offset >= start => visit(record),
                Ok(_) => {}
                Err(_) => {
                    is_whole = false;
                    break;
                }
            }
        }
    });
    if read.is_some() && is_whole {
        return Ok(());
    }
    let object = store.name(&partition.key(file));
    Err(BackupError::Damaged { object, reason: "its records cannot be read".into() })
}
