//! Reads only some of a frame's batches, when the whole frame exceeds the reader's size limit.
//!
//! The frame's checksum cannot be verified without all batches, so the fields that it covers are checked in other ways.
//! The frame header is compared with the segment index, each batch's offset with the previous batch, and its leader
//! epoch with the frame's term. The batch's own checksum covers the rest. After any mismatch the caller reads the whole
//! frame, which finds and reports the damage.

use super::batch::{self, BatchHeader};
use super::buffer::PooledReadBuffer;
use super::entry::{Chunk, ReadMode, ReadOutcome};
use super::frame::{self, FrameHeader, HEADER_BYTES};
use super::segment::Segment;
use super::view::TRUSTED_BYTES_MAX;
use duramen_model::Offset;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// Frames up to this size are always read whole, because that is cheaper than the extra disk calls of a partial read.
const WHOLE_BYTES_MAX: usize = 64 << 10;
/// The number of bytes to read at a time while searching a frame for a batch.
const SEARCH_BYTES: usize = 4 << 10;
/// The number of recent reads whose end positions a segment's `ReadPositionCache` remembers.
const READ_ENDS_MAX: usize = 16;

/// Remembers where recent partial reads of a segment stopped, so that a consumer's next read need not search the frame
/// for its first batch. Each value packs a batch's offset relative to the segment's base into the high 32 bits, and the
/// batch's position in its frame into the low 32 bits.
#[derive(Debug, Default)]
pub(super) struct ReadPositionCache {
    ends: [AtomicU64; READ_ENDS_MAX],
    count: AtomicUsize,
}

impl ReadPositionCache {
    fn record_end(&self, relative: u64, at: usize) {
        let slot = self.count.fetch_add(1, Ordering::Relaxed) % READ_ENDS_MAX;
        self.ends[slot].store((relative << 32) | at as u64, Ordering::Relaxed);
    }

    /// Returns the closest cached batch at or before the offset `relative`, as its relative offset and its position in
    /// the frame.
    fn before(&self, relative: u64) -> Option<(u64, usize)> {
        let ends = self.ends.iter().map(|end| end.load(Ordering::Relaxed));
        let end = ends.filter(|end| end >> 32 <= relative).max()?;
        Some((end >> 32, end as u32 as usize))
    }
}

/// The reason why a partial read was abandoned.
enum PartialReadAbortReason {
    NeedsBlocking,
    ReadWhole,
}

/// Reads individual batches from one frame of a segment.
struct PartialFrameReader<'s> {
    segment: &'s Segment,
    position: u64,
    bytes: usize,
    mode: ReadMode,
}

/// Reads at most `max_bytes`, but at least one batch, starting at the batch that holds `from`. Returns `None` if the
/// caller should read whole frames instead.
pub(super) fn read(
    segment: &Segment,
    from: Offset,
    until: Offset,
    max_bytes: usize,
    mode: ReadMode,
) -> Option<ReadOutcome> {
    let extent = segment.extent();
    let index = segment.index_for(mode).ok().flatten()?;
    let entries = index.entries(extent.entries);
    let number = entries.entry_containing(u32::try_from(from.0 - segment.base.0).ok()?)?;
    let entry = entries.get(number);
    let end = entries.end_of(number, extent.bytes);
    let bytes = usize::try_from(end.checked_sub(entry.position_bytes)?).ok()?;
    if bytes <= max_bytes.max(WHOLE_BYTES_MAX) || end > extent.bytes {
        return None;
    }
    let frame = PartialFrameReader { segment, position: entry.position_bytes, bytes, mode };
    let is_wanted = |header: &FrameHeader| {
        (header.frame_bytes, header.version) == (bytes as u64, frame::VERSION)
            && header.index.0 == segment.first_index.0 + number
            && header.base == segment.base.plus(entry.relative_offset.into())
            && header.next_offset() <= until
    };
    let header = frame
        .header()
        .and_then(|it| Some(it).filter(is_wanted).ok_or(PartialReadAbortReason::ReadWhole));
    match header.and_then(|header| frame.read(&header, from, max_bytes)) {
        Ok(chunk) => Some(ReadOutcome::Chunk(chunk)),
        Err(PartialReadAbortReason::NeedsBlocking) => Some(ReadOutcome::NeedsBlocking),
        Err(PartialReadAbortReason::ReadWhole) => None,
    }
}

impl PartialFrameReader<'_> {
    fn header(&self) -> Result<FrameHeader, PartialReadAbortReason> {
        let mut bytes = [0; HEADER_BYTES];
        self.fill(&mut bytes, 0)?;
        FrameHeader::parse(&bytes).map_err(|_| PartialReadAbortReason::ReadWhole)
    }

    fn read(
        &self,
        header: &FrameHeader,
        from: Offset,
        max_bytes: usize,
    ) -> Result<Chunk, PartialReadAbortReason> {
        let (start, first) = self.find(header, from)?;
        let left = self.bytes - start;
        let first_bytes = first.length_bytes;
        if first_bytes > left || HEADER_BYTES + first_bytes == self.bytes {
            return Err(PartialReadAbortReason::ReadWhole);
        }
        if self.mode == ReadMode::Cached && first_bytes as u64 > TRUSTED_BYTES_MAX {
            return Err(PartialReadAbortReason::NeedsBlocking);
        }
        // Read a multiple of the first batch's size. Batches tend to have similar sizes, so few bytes are then wasted
        // on an incomplete batch at the end of the buffer.
        let mut bytes =
            PooledReadBuffer::take((first_bytes * (max_bytes / first_bytes).max(1)).min(left));
        self.fill(&mut bytes, start)?;
        let base = first.base_offset;
        let epoch = (header.term.0 & i32::MAX as u64) as u32;
        let mut end = 0;
        let mut next = base;
        while let Ok(batch) = frame::check_batch(&bytes[end..])
            && (batch.base_offset, batch.leader_epoch) == (next, epoch)
            && batch.length_bytes <= bytes.len() - end
            && batch.next_offset() <= header.next_offset()
        {
            end += batch.length_bytes;
            next = batch.next_offset();
        }
        if next <= from {
            return Err(PartialReadAbortReason::ReadWhole);
        }
        if end < left {
            self.segment.read_ends.record_end(next.0 - self.segment.base.0, start + end);
        }
        Ok(Chunk { batches: bytes.share(0..end), base, next, records: next.0 - base.0 })
    }

    /// Finds the batch that contains offset `from`, and returns its position and its header, which is not verified yet.
    fn find(
        &self,
        header: &FrameHeader,
        from: Offset,
    ) -> Result<(usize, BatchHeader), PartialReadAbortReason> {
        let Segment { base, read_ends, .. } = self.segment;
        let known = read_ends.before(from.0 - base.0).map(|(offset, at)| (base.plus(offset), at));
        let known = known.filter(|(offset, _)| *offset > header.base);
        let (mut offset, mut at) = known.unwrap_or((header.base, HEADER_BYTES));
        let mut window = [0; SEARCH_BYTES];
        let mut buffered = 0..0;
        while at + batch::HEADER_BYTES <= self.bytes {
            if at + batch::HEADER_BYTES > buffered.end {
                buffered = at..(at + SEARCH_BYTES).min(self.bytes);
                self.fill(&mut window[..buffered.len()], at)?;
            }
            let batch = BatchHeader::parse(&window[at - buffered.start..]).ok();
            let batch = batch
                .filter(|it| it.base_offset == offset)
                .ok_or(PartialReadAbortReason::ReadWhole)?;
            if batch.next_offset() > from {
                return Ok((at, batch));
            }
            offset = batch.next_offset();
            at += batch.length_bytes;
        }
        Err(PartialReadAbortReason::ReadWhole)
    }

    fn fill(&self, bytes: &mut [u8], at: usize) -> Result<(), PartialReadAbortReason> {
        match self.segment.fill(bytes, self.position + at as u64, self.mode) {
            Ok(true) => Ok(()),
            Ok(false) => Err(PartialReadAbortReason::NeedsBlocking),
            Err(_) => Err(PartialReadAbortReason::ReadWhole),
        }
    }
}
