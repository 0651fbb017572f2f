//! Converts batches from another broker's log into the form that a node stores.

use super::cursor::RecordCursor;
use super::{BatchError, BatchHeader, BatchLimits, DecompressedBatch, HEADER_BYTES, verify_crc};
use crate::Offset;
use bytes::Bytes;

/// The attribute bit that Kafka's log cleaner sets. The base timestamp then holds the delete horizon, and the records'
/// timestamps are still relative to it.
const DELETE_HORIZON_BIT: u16 = 0b100_0000;

/// Fully validates a data batch from another broker, and drops its records before the offset `from`. Returns `None` if
/// no record remains. The batch must not be a transaction marker.
///
/// The batch is returned unchanged, unless `from` splits it or Kafka's log cleaner has modified it. In those cases it
/// is rebuilt, so that its offset range starts at its first remaining record and ends at its last.
///
/// # Errors
/// Returns the first defect or exceeded limit.
pub fn imported(
    batch: &Bytes,
    from: Offset,
    limits: &BatchLimits,
) -> Result<Option<Bytes>, BatchError> {
    let batch_bytes = batch.len();
    let batch_bytes_max = limits.batch_bytes_max;
    if batch_bytes > batch_bytes_max {
        return Err(BatchError::BatchTooLarge { batch_bytes, batch_bytes_max });
    }
    let found = verify_crc(batch)?;
    let header = BatchHeader { attributes: found.attributes & !DELETE_HORIZON_BIT, ..found };
    if header.has_special_attributes() || header.is_control() {
        return Err(BatchError::UnsupportedAttributes { attributes: found.attributes });
    }
    if header.record_count == 0 || header.next_offset() <= from {
        return Ok(None);
    }
    let packed = batch.slice(HEADER_BYTES..);
    let records = header.compression()?.decompress(&packed, limits.decompressed_bytes_max)?;
    let mut cursor = RecordCursor::new(&header, limits.record_bytes_max);
    while !cursor.is_done() {
        cursor.next(&records)?;
    }
    cursor.finish(&records)?;
    let is_dense = header.record_count == header.last_offset_delta + 1;
    if header == found && is_dense && header.base_offset >= from {
        return Ok(Some(batch.clone()));
    }
    DecompressedBatch::new(&header, batch)?.starting_at(from)
}
