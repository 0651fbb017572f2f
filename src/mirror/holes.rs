//! Keeps a mirror's offsets equal to those of a tiered source. The source's object store omits aborted records, which
//! leaves gaps in the offsets. The mirror fills each missing offset with a transaction marker that ends no transaction
//! and is invisible to consumers.

use crate::log::batch::{self, Marker};
use bytes::Bytes;
use duramen_client::Chunk;
use duramen_model::{Offset, Timestamp};

/// The transaction marker that fills gaps. It ends no transaction, because no producer is ever given this producer id.
const FILLER: Marker = Marker { producer_id: i64::MAX, epoch: 0, number: 1, is_commit: false };

/// Returns the chunk's batches from offset `from` on, with offset gaps filled by transaction markers, and the offset
/// after the last returned batch. The result is limited to `bytes_max`, but contains at least one batch. Returns `None`
/// if the batch at `from` is damaged or has a gap inside it.
pub(super) fn fill_gaps(chunk: &Chunk, from: Offset, bytes_max: usize) -> Option<(Bytes, Offset)> {
    // Use the oldest possible timestamp, so that no lookup by time stops at the marker.
    let marker = FILLER.to_batch(Timestamp(0))?.into_bytes();
    let mut bytes = Vec::new();
    let mut next = from;
    let batches = batch::batches(&chunk.batches);
    let mut batches = batches
        .skip_while(|one| one.as_ref().is_ok_and(|(it, _)| it.base_offset < from))
        .peekable();
    while next < chunk.next {
        let (piece, after) = match batches.peek() {
            Some(Ok((header, batch))) if header.base_offset == next => {
                let after = next.plus(header.record_count.into());
                if after != header.next_offset() {
                    break;
                }
                let batch = batch.clone();
                batches.next();
                (batch, after)
            }
            Some(Err(_)) => break,
            _ => (marker.clone(), next.plus(1)),
        };
        if !bytes.is_empty() && bytes.len() + piece.len() > bytes_max {
            break;
        }
        bytes.extend_from_slice(&piece);
        next = after;
    }
    (next > from).then(|| (bytes.into(), next))
}
