//! Keeps a tiered source's offsets where its store has left out aborted records. Each missing offset gets a marker
//! that ends no transaction, which no consumer sees.

use crate::log::batch::{self, Marker};
use bytes::Bytes;
use duramen_client::Chunk;
use duramen_model::{Offset, Timestamp};

/// No producer gets this id.
const FILLER: Marker = Marker { producer_id: i64::MAX, epoch: 0, number: 1, is_commit: false };

/// The chunk's batches from `from` on with markers between them, up to `bytes_max` or at least one, and the offset
/// after them. `None` if the batch at `from` is damaged or has a hole inside.
pub(super) fn filled(chunk: &Chunk, from: Offset, bytes_max: usize) -> Option<(Bytes, Offset)> {
    // With the oldest time, so that no search for a time stops at it.
    let marker = FILLER.to_batch(Timestamp(0))?.into_bytes();
    let (mut bytes, mut next) = (Vec::new(), from);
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
