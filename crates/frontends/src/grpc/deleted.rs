//! Strips the records below a partition's start offset from batches before they are sent. A client that reads from the
//! beginning of a partition does not know the start offset, so it cannot skip these deleted records itself.

use duramen_api::partition::{Chunk, ReadError};
use duramen_model::Offset;
use duramen_model::batch::{self, BatchError, DecompressedBatch};

/// Returns the chunk without the records before `start`. A batch that spans `start` is rebuilt.
pub fn without_deleted(chunk: Chunk, start: Offset) -> Result<Chunk, ReadError> {
    if chunk.base >= start {
        return Ok(chunk);
    }
    let damaged = |error: BatchError| ReadError::Corrupt {
        message: format!("the batch at offset {start} cannot be decoded: {error}"),
    };
    let mut kept = Vec::new();
    let mut base = None;
    let mut records = 0;
    for stored in batch::batches(&chunk.batches) {
        let (mut header, mut bytes) = stored.map_err(damaged)?;
        if header.base_offset < start {
            // Verify the old checksum first, because the rebuilt batch's new checksum would hide corruption.
            batch::verify_crc(&bytes).map_err(damaged)?;
            let rest = DecompressedBatch::new(&header, &bytes).and_then(|it| it.starting_at(start));
            let Some(rest) = rest.map_err(damaged)? else { continue };
            header = batch::BatchHeader::parse(&rest).map_err(damaged)?;
            bytes = rest;
        }
        base.get_or_insert(header.base_offset);
        records += u64::from(header.record_count);
        kept.extend_from_slice(&bytes);
    }
    Ok(Chunk { batches: kept.into(), base: base.unwrap_or(chunk.next), next: chunk.next, records })
}
