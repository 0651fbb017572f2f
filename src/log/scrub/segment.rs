//! Verifies the frames of a segment, and checks that the segment's indexes match those frames.

use super::uncached::PageCacheBypassingFile;
use super::{FileCheckOutcome, FileCheckStepOutcome, STEP_BYTES, damage_in};
use crate::buffer::PooledReadBuffer;
use crate::disk::DiskFile;
use crate::frame::{self, FrameFault, FrameHeader};
use crate::index::IndexEntry;
use crate::options::INDEX_ENTRY_BYTES;
use crate::segment::{Segment, SegmentEndPosition, SegmentFileKind, TIME_MAGIC, TIME_VERSION};
use crate::{LogError, LogView, seek, stable};
use duramen_model::Offset;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The maximum size of a time index file. A valid file is far smaller, so a longer one is damaged.
const TIMES_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct SegmentIntegrityCheck {
    log: Arc<LogView>,
    segment: Arc<Segment>,
    /// The extent to which the segment had been written when the check began. The check stops there.
    extent: SegmentEndPosition,
    store: Option<PageCacheBypassingFile>,
    /// The number of frames verified so far.
    frames: u64,
    /// The position in the data file at which the verified frames end.
    position_bytes: u64,
    /// The offset after the last verified record.
    pub next: Offset,
    has_wrong_index: bool,
    pub has_new_times: bool,
}

impl SegmentIntegrityCheck {
    pub fn new(log: &Arc<LogView>, base: Offset) -> Option<Self> {
        let segment = log.segments.load().iter().find(|segment| segment.base == base)?.clone();
        Some(Self {
            log: Arc::clone(log),
            extent: segment.written_extent(),
            segment,
            store: None,
            frames: 0,
            position_bytes: 0,
            next: base,
            has_wrong_index: false,
            has_new_times: false,
        })
    }

    /// Returns whether the log still has this segment, untruncated. Comparing pointers suffices, because the writer
    /// publishes a new list of segments before it truncates or removes one.
    pub fn is_current(&self) -> bool {
        self.log.segments.load().iter().any(|listed| Arc::ptr_eq(listed, &self.segment))
    }

    /// Checks the next frames of the segment. A failure leaves the check's position unchanged.
    pub fn step(&mut self) -> Result<FileCheckStepOutcome, LogError> {
        if self.position_bytes == self.extent.bytes {
            return Ok(FileCheckStepOutcome::Ended(self.finish()));
        }
        let start = self.position_bytes;
        let first = self.frames;
        let bytes = self.read_frames()?;
        let mut at = 0;
        let mut index = Vec::new();
        while at < bytes.len() {
            let header = match frame::verify(&bytes[at..])
                .and_then(|header| self.check_continuity(header))
            {
                Ok(header) => header,
                Err(fault) if at == 0 => return Err(self.segment.corrupt(start, fault)),
                // Stop before this frame. The next step reads it again, and reports it if it is damaged.
                Err(_) => break,
            };
            // Offsets relative to a segment's base fit into 32 bits: see `Log::append`.
            let relative = (header.base.0 - self.segment.base.0) as u32;
            index.extend(
                IndexEntry { relative_offset: relative, position_bytes: self.position_bytes }
                    .encode(),
            );
            at += header.frame_bytes as usize;
            self.position_bytes += header.frame_bytes;
            self.frames += 1;
            self.next = header.next_offset();
        }
        self.has_wrong_index = self.has_wrong_index || self.index_differs(first, &index);
        Ok(FileCheckStepOutcome::Read(at as u64))
    }

    fn check_continuity(&self, header: FrameHeader) -> Result<FrameHeader, FrameFault> {
        let is_next = header.index == self.segment.first_index.plus(self.frames)
            && header.base == self.next
            && self.frames < self.extent.entries;
        if is_next { Ok(header) } else { Err(FrameFault::Sum) }
    }

    /// Reads the next chunk of the segment to check. The chunk contains at least one whole frame.
    fn read_frames(&mut self) -> Result<PooledReadBuffer, LogError> {
        let segment = &self.segment;
        let start = self.position_bytes;
        let store = match &mut self.store {
            Some(store) => store,
            none => none.insert(PageCacheBypassingFile::open(&*self.log.disk, &segment.path)?),
        };
        let read = |count: u64| {
            let mut bytes = PooledReadBuffer::take(count as usize);
            let outcome = store.read_at(&mut bytes, start);
            outcome.map(|()| bytes).map_err(|source| segment.read_failed(start, source))
        };
        let left = self.extent.bytes - start;
        let bytes = read(left.min(STEP_BYTES as u64))?;
        match FrameHeader::parse(&bytes) {
            Ok(header) if (bytes.len() as u64 + 1..=left).contains(&header.frame_bytes) => {
                read(header.frame_bytes)
            }
            _ => Ok(bytes),
        }
    }

    /// Returns whether the index file differs from `expected`, the encoded index entries from number `first` on.
    /// Entries that the writer is still buffering are not compared.
    fn index_differs(&self, first: u64, expected: &[u8]) -> bool {
        let written = self.segment.index.peek().map_or(u64::MAX, |index| index.written());
        let written = written.saturating_sub(first);
        let written_bytes = written.saturating_mul(INDEX_ENTRY_BYTES as u64);
        let expected = &expected[..written_bytes.min(expected.len() as u64) as usize];
        let mut found = vec![0; expected.len()];
        let position_bytes = first * INDEX_ENTRY_BYTES as u64;
        match PageCacheBypassingFile::open(&*self.log.disk, &self.segment.index.path) {
            Ok(file) => file.read_at(&mut found, position_bytes).is_err() || found != expected,
            // Do not request a rewrite of a missing index file, because writing to the log's open handle would not
            // recreate it. Recovery rebuilds the file after the next restart.
            Err(_) => false,
        }
    }

    /// Returns whether the segment's time index file fails its checksum.
    fn has_invalid_times(&self) -> bool {
        let path = SegmentFileKind::Time.path(&self.log.directory, self.segment.base);
        let Ok(file) = PageCacheBypassingFile::open(&*self.log.disk, &path) else { return false };
        let mut bytes = vec![0; file.len().unwrap_or(0).min(TIMES_BYTES_MAX) as usize];
        match file.read_at(&mut bytes, 0) {
            Ok(()) => stable::decode(TIME_MAGIC, TIME_VERSION, &bytes).is_err(),
            Err(source) => damage_in(&self.segment.read_failed(0, source)).is_some(),
        }
    }

    /// Completes the check and returns its verdict. Flags any index that was wrong, so that the log rewrites it.
    fn finish(&mut self) -> FileCheckOutcome {
        let LogView { disk, directory, .. } = &*self.log;
        self.has_new_times =
            self.has_invalid_times() && seek::times_of(&**disk, &self.segment, directory).is_ok();
        self.segment.has_unsaved_time_index.fetch_or(self.has_new_times, Ordering::Relaxed);
        self.segment.is_index_suspect.fetch_or(self.has_wrong_index, Ordering::Relaxed);
        if self.has_wrong_index && self.is_current() {
            FileCheckOutcome::IndexDamaged
        } else {
            FileCheckOutcome::Intact
        }
    }
}
