//! Extracts the record batches from a *run*, which is a buffer of consecutive frames read from a segment.
//!
//! Each frame is verified once, and the frame headers are removed in place. The module does no I/O and no work per
//! record. The batches of the first frame stay where they are, so a run of one large frame is never copied.

use super::batch::BatchHeader;
use super::buffer::PooledReadBuffer;
use super::entry::Chunk;
use super::frame::{self, FrameFault, FrameKind, HEADER_BYTES};
use duramen_model::{Offset, RaftIndex, Timestamp};

/// The range of offsets to extract from a buffer of frames, and the Raft index at which the buffer must begin.
#[derive(Debug, Clone, Copy)]
pub(super) struct OffsetRangeToRead {
    /// The Raft index of the first frame.
    pub index: RaftIndex,
    /// The offset at which the read begins.
    pub from: Offset,
    /// Frames that end after this offset are not returned.
    pub until: Offset,
}

/// The result of extracting the batches from a buffer of frames.
#[derive(Debug)]
pub(super) struct BatchesReadFromFrames {
    /// The extracted record batches, or `None` if there were none.
    pub chunk: Option<Chunk>,
    /// The number of whole frames that were read.
    pub frames: u64,
    /// The position in the buffer and the defect of the frame that stopped the extraction. `None` if the whole buffer
    /// was read or the requested end offset was reached.
    pub fault: Option<(usize, FrameFault)>,
    /// Whether the extraction stopped because the next frame ends after the requested end offset.
    pub reached_limit: bool,
}

/// Verifies the frames in `run` and returns their batches as one contiguous chunk. The batches are moved within the
/// buffer to close the gaps that the frame headers leave.
pub(super) fn extract_batches(
    mut run: PooledReadBuffer,
    wanted: OffsetRangeToRead,
) -> BatchesReadFromFrames {
    let mut source = 0;
    let mut shown = 0..0;
    let mut out =
        BatchesReadFromFrames { chunk: None, frames: 0, fault: None, reached_limit: false };
    let mut base: Option<Offset> = None;
    let mut next: Option<Offset> = None;
    while source < run.len() {
        let header = match frame::verify(&run[source..]) {
            Ok(header) => header,
            Err(fault) => {
                out.fault = Some((source, fault));
                break;
            }
        };
        let follows = next.map_or(header.base <= wanted.from, |next| header.base == next);
        if header.index.0 != wanted.index.0 + out.frames || !follows {
            out.fault = Some((source, FrameFault::Sum));
            break;
        }
        if header.next_offset() > wanted.until {
            out.reached_limit = true;
            break;
        }
        let end = source + header.frame_bytes as usize;
        if header.kind == FrameKind::Data && header.next_offset() > wanted.from {
            let mut start = source + HEADER_BYTES;
            if base.is_none() {
                let (skip, first) = skip_below(&run[start..end], header.base, wanted.from);
                start += skip;
                base = Some(first);
                shown = start..start;
            }
            if start > shown.end {
                run.copy_within(start..end, shown.end);
            }
            shown.end += end - start;
        }
        next = Some(header.next_offset());
        out.frames += 1;
        source = end;
    }
    if let (Some(base), Some(next)) = (base, next) {
        let records = next.0 - base.0;
        out.chunk = Some(Chunk { batches: run.share(shown), base, next, records });
    }
    out
}

/// Truncates a verified chunk to the batches that fit into `max_bytes`. Keeps at least one batch.
pub(super) fn truncate_chunk(mut chunk: Chunk, max_bytes: usize) -> Chunk {
    if chunk.batches.len() <= max_bytes {
        return chunk;
    }
    let mut end = 0;
    while let Ok(header) = BatchHeader::parse(&chunk.batches[end..])
        && (end == 0 || end + header.length_bytes <= max_bytes)
    {
        end += header.length_bytes;
        chunk.next = header.next_offset();
    }
    chunk.batches.truncate(end);
    Chunk { records: chunk.next.0 - chunk.base.0, ..chunk }
}

/// Returns the total size of the verified batches that end at or below `from`, and the offset that follows them.
fn skip_below(batches: &[u8], base: Offset, from: Offset) -> (usize, Offset) {
    let mut at = 0;
    let mut first = base;
    while at < batches.len() {
        let header = BatchHeader::parse(&batches[at..]).expect("the frame was verified");
        if header.next_offset() > from {
            break;
        }
        at += header.length_bytes;
        first = header.next_offset();
    }
    (at, first)
}

/// Returns the newest timestamp in a verified data frame, and its number of batches.
pub(super) fn newest_timestamp_and_batch_count(frame: &[u8]) -> (Option<Timestamp>, u32) {
    let mut at = HEADER_BYTES;
    let mut newest = None;
    let mut count = 0;
    while at < frame.len() {
        let header = BatchHeader::parse(&frame[at..]).expect("the frame was verified");
        newest = newest.max(Some(header.newest()));
        at += header.length_bytes;
        count += 1;
    }
    (newest, count)
}
