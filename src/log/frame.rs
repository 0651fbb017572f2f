//! Encodes and verifies frames. A frame is a Raft entry as stored on disk, with a header and a checksum. Does no I/O.
//!
//! Every byte is covered by exactly one checksum. The frame's checksum covers its header and the
//! first [`PREFIX_BYTES`] of each record batch. These include the batch's own checksum, which
//! covers the rest. A batch that was verified on receipt therefore needs no second checksum pass when it is written.

use super::batch::{self, PREFIX_BYTES};
use super::control::{InjectedLogBug, is_injected};
use super::entry::{Entry, EntryPayload};
use bytes::Bytes;
use crc32c::{crc32c, crc32c_append};
use duramen_model::{Offset, RaftIndex, Term, Timestamp};
use std::fmt;

/// The size of a frame's header, in bytes.
pub const HEADER_BYTES: usize = 56;
/// The frame format that this binary writes.
pub const VERSION: u8 = 1;
/// Batches below this size are copied into the encoder's buffer. Larger ones are written from their original buffer,
/// because copying them would cost more than adding a slice to the vectored write.
const COPY_BELOW_BYTES: usize = 4096;

/// The kind of payload that a frame holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameKind {
    /// Whole record batches.
    Data,
    /// The frame holds data that the raft module uses internally, and no records.
    Internal,
}

/// The parsed header of a frame, which is the on-disk form of one Raft entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameHeader {
    /// Bytes of the whole frame, header included.
    pub frame_bytes: u64,
    /// The checksum as stored.
    pub crc: u32,
    /// The kind of payload.
    pub kind: FrameKind,
    /// The format version.
    pub version: u8,
    /// The entry's term.
    pub term: Term,
    /// The entry's position in the Raft log.
    pub index: RaftIndex,
    /// The offset of the frame's first record. If the frame has no records, the offset that the next record will get.
    pub base: Offset,
    /// The number of records in the payload.
    pub records: u32,
    /// The id of the log that wrote the frame, chosen when the log was created. A user's record may contain frames of
    /// another log, and the id keeps recovery from mistaking those for this log's frames.
    pub identity: u32,
    /// The highest Raft index that the log knew to be synced to disk when it wrote this frame.
    pub durable: RaftIndex,
}

/// The reason why some bytes are not a valid frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the text of each variant names its fields")]
pub enum FrameFault {
    /// The input is shorter than a frame header, or than the frame length that the header states.
    Short,
    /// The header's fixed fields do not have values that this binary writes.
    NotAHeader,
    /// The frame length in the header is outside the valid range.
    Length { frame_bytes: u64 },
    /// The frame's checksum does not match.
    FrameChecksum,
    /// The checksum matches, but a newer version of duramen wrote the frame.
    Version { found: u8 },
    /// A batch's checksum or structure is wrong.
    Batch { at_bytes: usize },
    /// The offsets or record counts of the batches do not match the frame header.
    Sum,
}

impl fmt::Display for FrameFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Short => f.write_str("the file ends inside a frame"),
            Self::NotAHeader => f.write_str("no frame header"),
            Self::Length { frame_bytes } => write!(f, "impossible frame length {frame_bytes}"),
            Self::FrameChecksum => f.write_str("frame checksum mismatch"),
            Self::Version { found } => write!(f, "unknown frame version {found}"),
            Self::Batch { at_bytes } => {
                write!(f, "bad record batch {at_bytes} bytes into the frame")
            }
            Self::Sum => f.write_str("frame header and batches disagree"),
        }
    }
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(bytes[at..at + 8].try_into().expect("a slice of 8"))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(bytes[at..at + 4].try_into().expect("a slice of 4"))
}

impl FrameHeader {
    /// Reads a header. Checks the fixed fields, not the checksum.
    ///
    /// # Errors
    /// [`FrameFault::Short`], [`FrameFault::NotAHeader`] or [`FrameFault::Length`].
    pub fn parse(bytes: &[u8]) -> Result<Self, FrameFault> {
        let Some(bytes) = bytes.get(..HEADER_BYTES) else { return Err(FrameFault::Short) };
        let kind = match bytes[12] {
            1 => FrameKind::Data,
            2 => FrameKind::Internal,
            _ => return Err(FrameFault::NotAHeader),
        };
        let reserved_clear = bytes[14..16] == [0, 0];
        let header = Self {
            frame_bytes: u64_at(bytes, 0).saturating_add(8),
            crc: u32_at(bytes, 8),
            kind,
            version: bytes[13],
            term: Term(u64_at(bytes, 16)),
            index: RaftIndex(u64_at(bytes, 24)),
            base: Offset(u64_at(bytes, 32)),
            records: u32_at(bytes, 40),
            identity: u32_at(bytes, 44),
            durable: RaftIndex(u64_at(bytes, 48)),
        };
        if !reserved_clear || header.version == 0 || header.durable >= header.index {
            return Err(FrameFault::NotAHeader);
        }
        // This range check also keeps `next_offset` and the following index from overflowing.
        if header.base.0 > i64::MAX as u64 || header.index.0 > i64::MAX as u64 {
            return Err(FrameFault::NotAHeader);
        }
        let least = match kind {
            FrameKind::Data if header.records == 0 => return Err(FrameFault::NotAHeader),
            FrameKind::Internal if header.records != 0 => return Err(FrameFault::NotAHeader),
            FrameKind::Data => HEADER_BYTES + batch::HEADER_BYTES,
            FrameKind::Internal => HEADER_BYTES,
        };
        if header.frame_bytes < least as u64 || header.frame_bytes > 1 << 31 {
            return Err(FrameFault::Length { frame_bytes: header.frame_bytes });
        }
        Ok(header)
    }

    /// The offset after the frame's last record.
    pub fn next_offset(&self) -> Offset {
        self.base.plus(u64::from(self.records))
    }
}

/// The checksum of a header's own bytes, without its checksum field.
fn header_crc(header: &[u8]) -> u32 {
    crc32c_append(crc32c(&header[..8]), &header[12..HEADER_BYTES])
}

/// Returns the total size of a record batch, computed from the length field in its first 12 bytes.
fn batch_bytes(prefix: &[u8]) -> Option<usize> {
    let length = i32::from_be_bytes(prefix.get(8..12)?.try_into().expect("a slice of 4"));
    let whole = usize::try_from(length).ok()?.checked_add(12)?;
    (whole >= batch::HEADER_BYTES).then_some(whole)
}

/// Checks a whole frame: header, checksum, each batch, and that offsets and counts add up.
///
/// `bytes` begins with the frame; more may follow.
///
/// # Errors
/// The first [`FrameFault`].
pub fn verify(bytes: &[u8]) -> Result<FrameHeader, FrameFault> {
    let header = FrameHeader::parse(bytes)?;
    let Some(frame) = bytes.get(..header.frame_bytes as usize) else {
        return Err(FrameFault::Short);
    };
    verify_head(frame, &header)?;
    if header.kind == FrameKind::Internal {
        return Ok(header);
    }
    let mut at = HEADER_BYTES;
    let mut next = header.base;
    while at < frame.len() {
        let whole = batch_bytes(&frame[at..]).ok_or(FrameFault::Batch { at_bytes: at })?;
        let stored = &frame[at..at + whole];
        let facts = check_batch(stored).map_err(|_| FrameFault::Batch { at_bytes: at })?;
        if facts.base_offset != next {
            return Err(FrameFault::Sum);
        }
        next = next.plus(u64::from(facts.record_count));
        at += whole;
    }
    if next != header.next_offset() {
        return Err(FrameFault::Sum);
    }
    Ok(header)
}

/// Checks a stored batch against its own checksum.
pub(super) fn check_batch(stored: &[u8]) -> Result<batch::BatchHeader, batch::BatchError> {
    if is_injected(InjectedLogBug::IgnoreChecksums) {
        batch::BatchHeader::parse(stored)
    } else {
        batch::verify_crc(stored)
    }
}

/// Verifies only the frame's own checksum. It covers the header and the prefix of each batch, or the whole payload of
/// an internal frame. A match proves that the log wrote this frame, but not that its batches are intact.
fn verify_head(frame: &[u8], header: &FrameHeader) -> Result<(), FrameFault> {
    let mut crc = header_crc(frame);
    match header.kind {
        FrameKind::Internal => crc = crc32c_append(crc, &frame[HEADER_BYTES..]),
        FrameKind::Data => {
            let mut at = HEADER_BYTES;
            while at < frame.len() {
                let whole = batch_bytes(&frame[at..]).ok_or(FrameFault::FrameChecksum)?;
                if whole > frame.len() - at {
                    return Err(FrameFault::FrameChecksum);
                }
                crc = crc32c_append(crc, &frame[at..at + PREFIX_BYTES]);
                at += whole;
            }
        }
    }
    if crc != header.crc && !is_injected(InjectedLogBug::IgnoreChecksums) {
        return Err(FrameFault::FrameChecksum);
    }
    if header.version != VERSION {
        return Err(FrameFault::Version { found: header.version });
    }
    Ok(())
}

/// Verifies only the frame's own checksum. Unlike [`verify`], it reads just the bytes that this checksum covers, so
/// searching a damaged file for frames need not read the 32 MiB that a candidate header may claim.
///
/// `read` must fill its buffer from the given position within the frame, and return false if it cannot.
pub(super) fn is_head_checksum_valid(
    head: &[u8],
    header: &FrameHeader,
    mut read: impl FnMut(u64, &mut [u8]) -> bool,
) -> bool {
    let mut crc = header_crc(head);
    let mut at = HEADER_BYTES as u64;
    while at < header.frame_bytes {
        match header.kind {
            FrameKind::Data => {
                let mut prefix = [0; PREFIX_BYTES];
                if header.frame_bytes - at < batch::HEADER_BYTES as u64 || !read(at, &mut prefix) {
                    return false;
                }
                let Some(whole) = batch_bytes(&prefix) else { return false };
                crc = crc32c_append(crc, &prefix);
                at += whole as u64;
            }
            FrameKind::Internal => {
                let mut piece = [0; 1024];
                let take = (header.frame_bytes - at).min(piece.len() as u64) as usize;
                if !read(at, &mut piece[..take]) {
                    return false;
                }
                crc = crc32c_append(crc, &piece[..take]);
                at += take as u64;
            }
        }
    }
    at == header.frame_bytes && crc == header.crc
}

/// Returns the size of an entry's frame and its number of records.
pub fn measure(entry: &Entry) -> (u64, u64) {
    let (payload, records) = match &entry.payload {
        EntryPayload::Internal(bytes) => (bytes.len() as u64, 0),
        EntryPayload::Data(groups) => groups.iter().fold((0, 0), |(bytes, records), group| {
            (bytes + group.bytes().len() as u64, records + u64::from(group.record_count()))
        }),
    };
    (HEADER_BYTES as u64 + payload, records)
}

/// The metadata of an encoded frame, which the log needs besides the frame's bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct EncodedFrame {
    pub index: RaftIndex,
    pub base: Offset,
    pub records: u32,
    pub frame_bytes: u64,
    /// The highest timestamp of the frame's records, or `None` for an internal frame, which has no records.
    pub max_timestamp: Option<Timestamp>,
}

#[derive(Debug)]
enum VectoredWriteSlice {
    /// A range of the encoder's own buffer, `FrameEncoder::head`.
    Head { start: usize, end: usize },
    /// Payload bytes that are written directly from their original buffer.
    User(Bytes),
}

/// Encodes entries into the parts of one vectored write. Kept between writes to reuse its buffers.
#[derive(Debug, Default)]
pub(super) struct FrameEncoder {
    head: Vec<u8>,
    parts: Vec<VectoredWriteSlice>,
    frames: Vec<EncodedFrame>,
    bytes: u64,
    identity: u32,
}

impl FrameEncoder {
    /// Creates an encoder that writes the log id `identity` into each frame header.
    pub fn new(identity: u32) -> Self {
        Self { identity, ..Self::default() }
    }

    /// Returns the id of the log, which the encoder writes into each frame's header.
    pub fn identity(&self) -> u32 {
        self.identity
    }

    /// Drops the encoded frames and their user bytes, and shrinks an oversized buffer.
    pub fn clear(&mut self) {
        self.head.clear();
        self.head.shrink_to(1 << 20);
        self.parts.clear();
        self.frames.clear();
        self.bytes = 0;
    }

    /// As [`FrameEncoder::clear`], but frees all buffers.
    pub fn free_buffers(&mut self) {
        *self = Self::new(self.identity);
    }

    /// The frames encoded since [`FrameEncoder::clear`].
    pub fn frames(&self) -> &[EncodedFrame] {
        &self.frames
    }

    /// Returns the total size of the encoded frames.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the encoded frames as byte slices for one vectored write, in order.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().map(|part| match part {
            &VectoredWriteSlice::Head { start, end } => &self.head[start..end],
            VectoredWriteSlice::User(bytes) => &bytes[..],
        })
    }

    /// Encodes `entry` as the next frame. Its records get offsets from `base` on, and its batches get the entry's term
    /// as their leader epoch. `durable` is the index of the last synced entry, which the frame header records.
    pub fn push(&mut self, entry: &Entry, base: Offset, durable: RaftIndex) {
        let (frame_bytes, records) = measure(entry);
        let records = u32::try_from(records).expect("the log checks the count before it encodes");
        let at = self.head.len();
        self.head.extend_from_slice(&(frame_bytes - 8).to_be_bytes());
        self.head.extend_from_slice(&[0; 4]);
        let kind = if entry.payload.is_data() { 1 } else { 2 };
        self.head.extend_from_slice(&[kind, VERSION, 0, 0]);
        self.head.extend_from_slice(&entry.term.0.to_be_bytes());
        self.head.extend_from_slice(&entry.index.0.to_be_bytes());
        self.head.extend_from_slice(&base.0.to_be_bytes());
        self.head.extend_from_slice(&records.to_be_bytes());
        self.head.extend_from_slice(&self.identity.to_be_bytes());
        self.head.extend_from_slice(&durable.0.to_be_bytes());
        let mut crc = header_crc(&self.head[at..]);
        self.close_head_part(at);
        let mut max_timestamp = None;
        match &entry.payload {
            EntryPayload::Internal(bytes) => {
                crc = crc32c_append(crc, bytes);
                self.push_bytes(bytes, 0);
            }
            EntryPayload::Data(groups) => {
                let mut next = base;
                for group in groups {
                    max_timestamp = max_timestamp.max(Some(group.max_timestamp()));
                    crc = self.push_batches(group.bytes(), &mut next, entry.term, crc);
                }
                assert_eq!(next, base.plus(u64::from(records)), "batches hold what they declare");
            }
        }
        self.head[at + 8..at + 12].copy_from_slice(&crc.to_be_bytes());
        let index = entry.index;
        self.frames.push(EncodedFrame { index, base, records, frame_bytes, max_timestamp });
        self.bytes += frame_bytes;
    }

    /// Adds record batches to the current frame, and assigns their offsets by advancing `next`. Returns the running
    /// frame checksum `crc`, updated with the prefix of each batch.
    fn push_batches(&mut self, bytes: &Bytes, next: &mut Offset, term: Term, mut crc: u32) -> u32 {
        let mut at = 0;
        while at < bytes.len() {
            let whole = batch_bytes(&bytes[at..]).expect("validated batches have whole headers");
            let batch_data = bytes.slice(at..at + whole);
            let last_delta = u32_at(&batch_data, 23);
            let head = self.push_bytes(&batch_data, batch::HEADER_BYTES);
            // Kafka's leader epoch is a signed 32-bit number, so only the term's low 31 bits fit.
            let epoch = (term.0 & 0x7fff_ffff) as u32;
            let prefix = &mut self.head[head..head + PREFIX_BYTES];
            batch::stamp(prefix, *next, epoch);
            crc = crc32c_append(crc, prefix);
            *next = next.plus(u64::from(last_delta) + 1);
            at += whole;
        }
        crc
    }

    /// Adds `bytes` to the pending write. At least the first `owned` bytes are copied into `self.head`, so that the
    /// caller can modify them. Returns the position of that copy in `self.head`.
    fn push_bytes(&mut self, bytes: &Bytes, owned: usize) -> usize {
        let copied = if bytes.len() < COPY_BELOW_BYTES { bytes.len() } else { owned };
        let start = self.head.len();
        self.head.extend_from_slice(&bytes[..copied]);
        self.close_head_part(start);
        if copied < bytes.len() {
            self.parts.push(VectoredWriteSlice::User(bytes.slice(copied..)));
        }
        start
    }

    /// Adds `self.head[start..]` to the slices of the vectored write, merging it with the last slice if they adjoin.
    fn close_head_part(&mut self, start: usize) {
        let upto = self.head.len();
        match self.parts.last_mut() {
            Some(VectoredWriteSlice::Head { end, .. }) if *end == start => *end = upto,
            _ if start == upto => {}
            _ => self.parts.push(VectoredWriteSlice::Head { start, end: upto }),
        }
    }
}
