//! Reads the log by Raft index, to send entries to followers and to find the offset at which an entry ends. Queries
//! that need no entry content are served from the segment index in memory, unless a node's file cache has closed it.
//!
//! The writer may truncate and replace uncommitted entries while they are being read. It publishes a new list of
//! segments before it truncates, and a failed read is retried on that list, so the race is never reported as damage.

use super::entry::{ReadMode, StoredEntry};
use super::error::LogError;
use super::frame::{self, FrameHeader, FrameKind, HEADER_BYTES};
use super::segment::Segment;
use super::view::LogView;
use bytes::Bytes;
use duramen_model::{Offset, RaftIndex};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The maximum number of the newest entries whose end offsets [`LogView::keep_ends_from`] keeps.
const KEPT_ENDS_MAX: u64 = 1024;

type Segments = Vec<Arc<Segment>>;

impl LogView {
    /// Returns how many leading entries of `low..high` fit into `bytes_max`, including frame headers. The first entry
    /// always counts, so the result is 0 only if the range is empty or `low` is not in the log. Never blocks.
    ///
    /// In a node, the result may be too low for a segment whose files are closed. Reading an entry opens them.
    pub fn fit(&self, low: RaftIndex, high: RaftIndex, bytes_max: u64) -> u64 {
        let segments = self.segments.load();
        let mut next = low;
        let mut left = bytes_max;
        let mut count = 0;
        while next < high
            && let Some(segment) = segment_containing(&segments, next)
        {
            let extent = segment.extent();
            let number = next.0 - segment.first_index.0;
            let count_max = high.0 - next.0;
            let Some(index) = segment.index.get() else {
                // Without the index, only the size of the whole segment is known.
                if extent.bytes <= left {
                    count += count_max.min(extent.entries - number);
                }
                break;
            };
            let index = index.entries(extent.entries);
            let fits = index.fit(number, count_max, left, extent.bytes);
            if fits == 0 {
                break;
            }
            let end = index.end_of(number + fits - 1, extent.bytes);
            left = left.saturating_sub(end.saturating_sub(index.get(number).position_bytes));
            next = next.plus(fits);
            count += fits;
            if number + fits < extent.entries {
                break;
            }
        }
        let is_present = low < high && segment_containing(&segments, low).is_some();
        count.max(u64::from(is_present))
    }

    /// Returns the size of the entries from `first` to the end of the log. Returns `None` if `first` is not in the log,
    /// or if the files of its segment are closed. Never blocks.
    pub fn bytes_from(&self, first: RaftIndex) -> Option<u64> {
        let segments = self.segments.load();
        let segment = segment_containing(&segments, first)?;
        let extent = segment.extent();
        let index = segment.index.get()?;
        let number = first.0 - segment.first_index.0;
        let skipped_bytes = index.entries(extent.entries).get(number).position_bytes;
        let later = segments.iter().filter(|later| later.first_index > first);
        let later_bytes: u64 = later.map(|later| later.extent().bytes).sum();
        Some(extent.bytes.saturating_sub(skipped_bytes) + later_bytes)
    }

    /// Returns the offset that follows all records up to and including the entry at `index`. If `index` directly
    /// precedes the log's first entry, this is the first segment's base offset. Returns `None` for any other index
    /// outside the log. Served from memory, so it never blocks.
    ///
    /// In a node, the result may also be `None` in the middle of a segment whose files are closed.
    pub fn end_of(&self, index: RaftIndex) -> Option<Offset> {
        self.find_end(index, ReadMode::Cached)
    }

    /// Like [`LogView::end_of`], but reopens the segment's index if necessary, which blocks.
    pub fn load_end_of(&self, index: RaftIndex) -> Option<Offset> {
        self.find_end(index, ReadMode::Blocking)
    }

    /// Lets [`LogView::end_of`] find the ends of `commit` and of the newest entries after it, even if their files are
    /// closed. A restarted replica needs them to publish its high watermark without blocking. If it commits an entry in
    /// between, the high watermark follows with a later commit. Only the log's writer may call this, and it blocks.
    pub fn keep_ends_from(&self, commit: RaftIndex) {
        let last = self.last_index().0;
        let newest = commit.0.max(last.saturating_sub(KEPT_ENDS_MAX)).saturating_add(1)..=last;
        let indexes = std::iter::once(commit).chain(newest.map(RaftIndex));
        let ends = indexes.filter_map(|index| Some((index, self.load_end_of(index)?))).collect();
        *self.kept_ends.lock() = ends;
    }

    /// Forgets the kept end offsets of the entries after `index`, which are about to be replaced.
    pub(super) fn forget_ends_after(&self, index: RaftIndex) {
        self.kept_ends.lock().retain(|(kept, _)| *kept <= index);
    }

    fn kept_end(&self, index: RaftIndex) -> Option<Offset> {
        let ends = self.kept_ends.lock();
        let place = ends.binary_search_by_key(&index, |(kept, _)| *kept).ok()?;
        Some(ends[place].1)
    }

    fn find_end(&self, index: RaftIndex, mode: ReadMode) -> Option<Offset> {
        let segments = self.segments.load();
        let first = segments.first()?;
        if index.next() == first.first_index {
            return Some(first.base);
        }
        let segment = segment_containing(&segments, index)?;
        let extent = segment.extent();
        let next = index.next().0 - segment.first_index.0;
        if next >= extent.entries {
            return Some(extent.next);
        }
        let Ok(Some(segment_index)) = segment.index_for(mode) else { return self.kept_end(index) };
        let relative = segment_index.entries(extent.entries).get(next).relative_offset;
        Some(segment.base.plus(u64::from(relative)).min(extent.next))
    }

    /// Reads one Raft entry and verifies its checksums. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`LogError::IndexOutOfRange`], [`LogError::Corrupt`], [`LogError::ReadFailed`].
    pub fn entry(&self, index: RaftIndex) -> Result<StoredEntry, LogError> {
        self.read_with_retry(|segments| {
            let segment =
                segment_containing(segments, index).ok_or_else(|| out_of_range(segments, index))?;
            read_one(segment, index)
        })
    }

    /// Reads and verifies consecutive entries from `first` on. Stops at `count_max` entries, at about `bytes_max`
    /// stored bytes or at the end of the log, but returns at least one entry. Blocks on one disk read per segment.
    ///
    /// # Errors
    /// [`LogError::IndexOutOfRange`] if `first` is not in the log. [`LogError::Corrupt`] or [`LogError::ReadFailed`] if
    /// the first entry cannot be read. Later damage only shortens the result; a read that starts there returns the
    /// error.
    pub fn entries(
        &self,
        first: RaftIndex,
        count_max: u64,
        bytes_max: u64,
    ) -> Result<Vec<StoredEntry>, LogError> {
        let high = RaftIndex(first.0.saturating_add(count_max.max(1)));
        let wanted = self.fit(first, high, bytes_max);
        let mut found: Vec<StoredEntry> = Vec::new();
        while (found.len() as u64) < wanted.max(1) {
            let next = first.plus(found.len() as u64);
            let left = wanted.max(1) - found.len() as u64;
            match self.read_with_retry(|segments| read_run(segments, next, left, bytes_max)) {
                Ok(run) => found.extend(run),
                Err(error) if found.is_empty() => return Err(error),
                Err(_) => break,
            }
        }
        Ok(found)
    }

    /// Runs `read` on the current list of segments. If it fails, and the list has
    /// changed meanwhile, runs it again on the new list.
    pub(super) fn read_with_retry<T>(
        &self,
        read: impl Fn(&Segments) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        loop {
            let segments = self.segments.load();
            let outcome = read(&segments);
            if outcome.is_ok() || Arc::ptr_eq(&segments, &self.segments.load()) {
                return outcome;
            }
        }
    }
}

fn segment_containing(segments: &Segments, index: RaftIndex) -> Option<&Segment> {
    let place = segments.partition_point(|segment| segment.first_index <= index);
    let segment = &segments[place.checked_sub(1)?];
    (index <= segment.last_index()).then_some(segment)
}

fn out_of_range(segments: &Segments, index: RaftIndex) -> LogError {
    let first = segments.first().map_or(RaftIndex(1), |segment| segment.first_index);
    let last = segments.last().map_or(RaftIndex(0), |segment| segment.last_index());
    LogError::IndexOutOfRange { index, first, last }
}

/// Reads up to `count_max` entries of one segment with a single disk read. If the segment index turns out to be wrong, falls
/// back to [`read_one`] and returns only the first entry.
fn read_run(
    segments: &Segments,
    first: RaftIndex,
    count_max: u64,
    bytes_max: u64,
) -> Result<Vec<StoredEntry>, LogError> {
    let segment =
        segment_containing(segments, first).ok_or_else(|| out_of_range(segments, first))?;
    let extent = segment.extent();
    let number = first.0 - segment.first_index.0;
    let Some(index) = segment.index_for(ReadMode::Blocking)? else {
        return Ok(vec![read_one(segment, first)?]);
    };
    let index = index.entries(extent.entries);
    let count = index.fit(number, count_max, bytes_max, extent.bytes);
    let begin = index.get(number).position_bytes;
    let end = match count {
        // The first entry may exceed `bytes_max`, or the index may be wrong, so the entry's size is taken from its
        // frame header.
        0 | 1 => return Ok(vec![read_one(segment, first)?]),
        count => index.end_of(number + count - 1, extent.bytes),
    };
    if end < begin || end > extent.bytes {
        return Ok(vec![read_one(segment, first)?]);
    }
    let length = end - begin;
    // A pooled read buffer is not used here, because entries wait in queues and would keep all of its memory alive.
    let mut bytes = vec![0; length as usize];
    segment.read_at(&mut bytes, begin)?;
    let bytes = Bytes::from(bytes);
    let mut found = Vec::with_capacity(count as usize);
    let mut at = 0;
    while found.len() < count as usize {
        let wanted = first.plus(found.len() as u64);
        match frame::verify(&bytes[at..]) {
            Ok(header) if header.index == wanted => {
                let frame_end = at + header.frame_bytes as usize;
                found.push(to_stored_entry(&header, bytes.slice(at + HEADER_BYTES..frame_end)));
                at = frame_end;
            }
            // Return the good entries read so far. The next call starts at the bad entry, and reports the error.
            _ if !found.is_empty() => break,
            _ => return Ok(vec![read_one(segment, first)?]),
        }
    }
    Ok(found)
}

/// Reads one entry of a segment. Uses the index, and walks the frames if the index is wrong.
fn read_one(segment: &Segment, index: RaftIndex) -> Result<StoredEntry, LogError> {
    let hinted = segment.position_hint(index)?;
    let right = |header: &FrameHeader| header.index == index;
    let (position, header) = match segment.header_at(hinted) {
        Ok(header) if right(&header) => (hinted, header),
        _ => {
            let found = segment.walk(|_, _, header| right(header))?;
            segment.is_index_suspect.store(true, Ordering::Relaxed);
            let (_, position, header) = found.expect("the walk covers what is published");
            (position, header)
        }
    };
    if header.frame_bytes > segment.extent().bytes - position {
        return Err(segment.corrupt(position, "the frame extends past the segment"));
    }
    let mut bytes = vec![0; header.frame_bytes as usize];
    segment.read_at(&mut bytes, position)?;
    let header = frame::verify(&bytes).map_err(|fault| segment.corrupt(position, fault))?;
    if !right(&header) {
        return Err(segment.corrupt(position, "the frame is out of sequence"));
    }
    Ok(to_stored_entry(&header, Bytes::from(bytes).slice(HEADER_BYTES..)))
}

fn to_stored_entry(header: &FrameHeader, payload: Bytes) -> StoredEntry {
    StoredEntry {
        term: header.term,
        index: header.index,
        base: header.base,
        records: header.records,
        is_data: header.kind == FrameKind::Data,
        payload,
    }
}
