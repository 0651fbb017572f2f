//! Batches from another broker's log, made into batches as a node stores them.

use super::cursor::Cursor;
use super::{BatchError, BatchHeader, BatchLimits, HEADER_BYTES, Unpacked, verify_crc};
use crate::Offset;
use bytes::Bytes;

/// Set by Kafka's cleaner. The base timestamp is then that horizon, and the records' times still count from it.
const DELETE_HORIZON_BIT: u16 = 0b100_0000;

/// Checks all of a batch that is no marker, and returns its records from `from` on; `None` if there is none.
///
/// It stays as it is, unless `from` divides it or Kafka's cleaner has changed it. Then it is built again, from its first
/// record to its last.
///
/// # Errors
/// The first fault, or limit that is exceeded.
pub fn imported(
    batch: &Bytes,
    from: Offset,
    limits: &BatchLimits,
) -> Result<Option<Bytes>, BatchError> {
    let (batch_bytes, batch_bytes_max) = (batch.len(), limits.batch_bytes_max);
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
    let mut cursor = Cursor::new(&header, limits.record_bytes_max);
    while !cursor.is_done() {
        cursor.next(&records)?;
    }
    cursor.finish(&records)?;
    let is_dense = header.record_count == header.last_offset_delta + 1;
    if header == found && is_dense && header.base_offset >= from {
        return Ok(Some(batch.clone()));
    }
    Unpacked::new(&header, batch)?.starting_at(from)
}
