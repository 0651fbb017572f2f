//! Scans a segment's data file for its intact frames, and classifies what follows them as a clean end, a torn write or
//! corruption. The scan changes nothing. Recovery and `segment verify` act on its result.
//!
//! Each frame records the last entry that was synced when the frame was written, which tells corruption from a torn
//! write. Suppose that entry `i` is the first unreadable one. If a later frame with a valid checksum records that `i`
//! was synced, the file is corrupt. Otherwise `i` may never have been acknowledged, and the tail counts as torn. Later
//! frames with an index below `i` are stale, and are ignored.

use super::chunk::newest_timestamp_and_batch_count;
use super::control::{InjectedLogBug, is_injected};
use super::disk::DiskFile;
use super::frame::{self, FrameFault, FrameHeader, FrameKind, HEADER_BYTES};
use duramen_model::{Offset, RaftIndex, Term, Timestamp};
use std::io;

const READ_BYTES: usize = 1 << 20;
static ZEROS: [u8; 4096] = [0; 4096];

/// The start position of a scan, and the frame that is expected there.
#[derive(Debug, Clone, Copy)]
pub(super) struct FrameScanStart {
    pub position_bytes: u64,
    /// The Raft index that the first scanned entry must have, or `None` if it is unknown.
    pub index: Option<RaftIndex>,
    pub next: Offset,
    /// The term of the entry before the scan's start.
    pub term: Term,
    /// The last entry that is known to have been synced.
    pub durable: RaftIndex,
    /// The log id that all frames must have. If it is `None`, the id of the first frame is used.
    pub identity: Option<u32>,
}

/// An intact frame that a scan has found.
#[derive(Debug, Clone, Copy)]
pub(super) struct ScannedFrame {
    pub position_bytes: u64,
    pub header: FrameHeader,
    /// The newest record's time.
    pub newest: Option<Timestamp>,
    pub batches: u32,
}

/// The content of a segment's store file after its last intact frame.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the doc of each variant describes its field")]
pub enum Tail {
    /// The file ends, or only zeros follow.
    End,
    /// A torn write: the invalid bytes belong to a write that is not known to have been synced.
    Torn { reason: String },
    /// Damage in bytes that had already been synced.
    Corrupt { reason: String },
    /// A frame that was written by a newer version of duramen.
    UnknownVersion { found: u8 },
}

/// The result of scanning the frames in a segment's store file.
#[derive(Debug)]
pub(super) struct FrameScanResult {
    pub frames: Vec<ScannedFrame>,
    /// The position at which the intact frames end.
    pub end_bytes: u64,
    /// The highest Raft index that any scanned frame records as synced.
    pub durable: RaftIndex,
    pub tail: Tail,
}

/// Scans the frames of a segment data file that is `len_bytes` long. Calls `progress` with the position reached so far.
pub(super) fn scan(
    file: &dyn DiskFile,
    len_bytes: u64,
    from: FrameScanStart,
    progress: &mut dyn FnMut(u64),
) -> io::Result<FrameScanResult> {
    let mut window = SlidingReadBuffer::new(file, len_bytes);
    let mut scan = FrameScanResult {
        frames: Vec::new(),
        end_bytes: from.position_bytes,
        durable: from.durable,
        tail: Tail::End,
    };
    let mut expected = from.index;
    let mut next = from.next;
    let mut term = from.term;
    let mut identity = from.identity;
    let fault = loop {
        progress(scan.end_bytes);
        if scan.end_bytes >= len_bytes {
            return Ok(scan);
        }
        let found = match window.frame(scan.end_bytes)? {
            Ok(found) => found,
            Err(fault) => break fault,
        };
        let header = found.header;
        let follows = expected.is_none_or(|index| header.index == index)
            && identity.is_none_or(|identity| header.identity == identity);
        let is_next = follows && header.base == next && header.term >= term;
        if !is_next && !is_injected(InjectedLogBug::TakeStaleFrames) {
            break FrameFault::Sum;
        }
        expected = Some(header.index.next());
        identity = Some(header.identity);
        next = header.next_offset();
        term = header.term;
        scan.durable = scan.durable.max(header.durable);
        scan.end_bytes += header.frame_bytes;
        scan.frames.push(found);
    };
    if is_injected(InjectedLogBug::DropWholeFrame)
        && let Some(dropped) = scan.frames.pop()
    {
        scan.end_bytes = dropped.position_bytes;
    }
    let wanted = ExpectedFrameHeader { index: expected, next, durable: scan.durable, identity };
    scan.tail = classify_tail(&mut window, scan.end_bytes, wanted, fault)?;
    Ok(scan)
}

/// The header values that a valid frame would have at the position where the scan found invalid bytes.
struct ExpectedFrameHeader {
    index: Option<RaftIndex>,
    next: Offset,
    durable: RaftIndex,
    identity: Option<u32>,
}

/// Decides whether the bytes after the last intact frame are a clean end, a torn write, corruption or a newer format.
fn classify_tail(
    window: &mut SlidingReadBuffer<'_>,
    place: u64,
    wanted: ExpectedFrameHeader,
    fault: FrameFault,
) -> io::Result<Tail> {
    if let FrameFault::Version { found } = fault {
        return Ok(Tail::UnknownVersion { found });
    }
    if let Some(index) = wanted.index.filter(|index| *index <= wanted.durable) {
        let reason = format!("{fault}, where entry {index} was durable");
        return Ok(Tail::Corrupt { reason });
    }
    if window.is_zero_from(place)? {
        return Ok(Tail::End);
    }
    if is_injected(InjectedLogBug::StopAtDamage) {
        return Ok(Tail::Torn { reason: fault.to_string() });
    }
    let later = |header: &FrameHeader| {
        let is_ours = wanted.identity.is_none_or(|identity| header.identity == identity);
        (is_ours || is_injected(InjectedLogBug::IgnoreIdentity))
            && wanted.index.is_none_or(|index| {
                header.index >= index && header.base >= wanted.next && header.durable >= index
            })
    };
    match window.find_head(place, later)? {
        None => Ok(Tail::Torn { reason: fault.to_string() }),
        Some((position, header)) => {
            let index = header.index;
            let durable = header.durable;
            let reason = format!(
                "{fault}, yet entry {index} at byte {position} says that all up to {durable} was durable"
            );
            Ok(Tail::Corrupt { reason })
        }
    }
}

/// A read buffer that slides over a file, so that a scan needs only a few large reads.
struct SlidingReadBuffer<'f> {
    file: &'f dyn DiskFile,
    len_bytes: u64,
    start: u64,
    bytes: Vec<u8>,
}

impl<'f> SlidingReadBuffer<'f> {
    fn new(file: &'f dyn DiskFile, len_bytes: u64) -> Self {
        Self { file, len_bytes, start: 0, bytes: Vec::new() }
    }

    /// Returns `count` bytes starting at `position`, or fewer if the file ends first.
    fn get(&mut self, position: u64, count: usize) -> io::Result<&[u8]> {
        let count = count.min((self.len_bytes - position) as usize);
        let is_buffered = position >= self.start
            && position + count as u64 <= self.start + self.bytes.len() as u64;
        if !is_buffered {
            let take = count.max(READ_BYTES).min((self.len_bytes - position) as usize);
            self.bytes.resize(take, 0);
            self.start = position;
            self.file.read_at(&mut self.bytes, position)?;
        }
        let at = (position - self.start) as usize;
        Ok(&self.bytes[at..at + count])
    }

    /// Reads the complete frame at byte `position`, and verifies it. The inner error says why the frame is invalid.
    fn frame(&mut self, position: u64) -> io::Result<Result<ScannedFrame, FrameFault>> {
        let header = match FrameHeader::parse(self.get(position, HEADER_BYTES)?) {
            Ok(header) => header,
            Err(fault) => return Ok(Err(fault)),
        };
        if header.frame_bytes > self.len_bytes - position {
            return Ok(Err(FrameFault::Short));
        }
        let bytes = self.get(position, header.frame_bytes as usize)?;
        Ok(frame::verify(bytes).map(|header| {
            let is_data = header.kind == FrameKind::Data;
            let (newest, batches) =
                if is_data { newest_timestamp_and_batch_count(bytes) } else { (None, 0) };
            ScannedFrame { position_bytes: position, header, newest, batches }
        }))
    }

    /// True when the file holds only zeros from `position` on.
    fn is_zero_from(&mut self, mut position: u64) -> io::Result<bool> {
        while position < self.len_bytes {
            let bytes = self.get(position, READ_BYTES)?;
            if bytes.chunks(ZEROS.len()).any(|chunk| chunk != &ZEROS[..chunk.len()]) {
                return Ok(false);
            }
            position += bytes.len() as u64;
        }
        Ok(true)
    }

    /// Finds the first frame from `position` on that has a valid frame checksum and that `wanted` accepts. Frame
    /// boundaries are unknown after damage, so every byte position is tried.
    fn find_head(
        &mut self,
        mut position: u64,
        wanted: impl Fn(&FrameHeader) -> bool,
    ) -> io::Result<Option<(u64, FrameHeader)>> {
        while position + HEADER_BYTES as u64 <= self.len_bytes {
            let file = self.file;
            let len_bytes = self.len_bytes;
            let bytes = self.get(position, READ_BYTES)?;
            let places = bytes.len() - (HEADER_BYTES - 1);
            let mut at = 0;
            while at < places {
                // Skip zeros 4 KiB at a time. Byte 12 of a header is the frame kind, which is never zero.
                let probe = at + 12;
                if bytes.get(probe..probe + ZEROS.len()) == Some(&ZEROS) {
                    at += ZEROS.len();
                    continue;
                }
                if bytes[at + 13] == frame::VERSION && bytes[at + 14] == 0 {
                    let begin = position + at as u64;
                    let head = &bytes[at..at + HEADER_BYTES];
                    if let Some(header) = verified_header_at(file, len_bytes, begin, head)
                        && wanted(&header)
                    {
                        return Ok(Some((begin, header)));
                    }
                }
                at += 1;
            }
            position += places as u64;
        }
        Ok(None)
    }
}

/// Returns the header at `begin` if the frame's own checksum matches.
fn verified_header_at(
    file: &dyn DiskFile,
    len_bytes: u64,
    begin: u64,
    head: &[u8],
) -> Option<FrameHeader> {
    let header = FrameHeader::parse(head).ok()?;
    if header.frame_bytes > len_bytes - begin {
        return None;
    }
    let read = |at: u64, target: &mut [u8]| file.read_at(target, begin + at).is_ok();
    frame::is_head_checksum_valid(head, &header, read).then_some(header)
}
