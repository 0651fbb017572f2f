//! The first half of recovery: inspects every file of a log and decides which repairs are needed, without changing
//! anything. A directory that cannot be recovered stays byte for byte as it was.

use super::checkpoint::{DurableLogPosition, LogRecoveryCheckpoint};
use super::control::{InjectedLogBug, is_injected};
use super::disk::Disk;
use super::error::LogError;
use super::frame::{self, FrameHeader, HEADER_BYTES};
use super::index::IndexEntry;
use super::options::INDEX_ENTRY_BYTES;
use super::producers;
use super::scan::{self, FrameScanResult, ScannedFrame, Tail};
use super::segment::{SegmentEndPosition, SegmentFileKind, StoreFile};
use super::spare;
use super::time_index::TimeIndex;
use duramen_model::{Offset, RaftIndex, Term, Timestamp};
use std::io;
use std::path::{Path, PathBuf};

/// The content of one segment, and the repairs that its files need.
#[derive(Debug)]
pub(super) struct SegmentRecoveryFindings {
    pub base: Offset,
    pub first_index: RaftIndex,
    pub extent: SegmentEndPosition,
    /// The path of the data file. The file is not kept open, because a log may have any number of segments.
    pub path: PathBuf,
    /// The length of the data file. It exceeds `extent.bytes` if zeros or a torn write follow the last frame.
    pub store_bytes: u64,
    /// The index entries as rebuilt during the inspection, or `None` if the existing index file can be used as it is.
    pub rebuilt_index: Option<Vec<IndexEntry>>,
    pub time_index: Option<TimeIndex>,
    pub terms: Vec<(RaftIndex, Term)>,
}

impl SegmentRecoveryFindings {
    pub fn open_store(&self, disk: &dyn Disk) -> Result<StoreFile, LogError> {
        let file = disk.open(&self.path).map_err(|source| read_failed(&self.path, 0, source))?;
        Ok((self.path.clone(), file))
    }

    pub fn last_index(&self) -> RaftIndex {
        RaftIndex(self.first_index.0 + self.extent.entries - 1)
    }
}

/// The result of inspecting a log's directory, which lists the repairs that recovery has to make.
#[derive(Debug)]
pub(super) struct LogRecoveryPlan {
    pub checkpoint: Option<LogRecoveryCheckpoint>,
    pub log_start: Offset,
    pub previous_term: Term,
    /// The segments in order, of which the last is active. The list is empty only for a new log or an interrupted
    /// reset.
    pub segments: Vec<SegmentRecoveryFindings>,
    /// The byte range of the active segment's frames that may not have been synced. Recovery writes them again.
    pub unsynced: Option<(u64, u64)>,
    /// True when a torn tail must be cut off the active segment.
    pub torn: bool,
    pub clean: bool,
    /// Files that belong to no segment any more.
    pub leftovers: Vec<PathBuf>,
    pub scanned_bytes: u64,
    /// The log's identity, if a checkpoint or a frame states it.
    pub identity: Option<u32>,
}

/// Inspects the files in a log's directory to plan its recovery.
pub(super) struct LogDirectoryInspector<'a> {
    pub disk: &'a dyn Disk,
    pub directory: &'a Path,
    pub segment_bytes: u64,
    pub now: Timestamp,
    pub progress: &'a mut dyn FnMut(u64, u64),
    pub scanned_bytes: u64,
    pub identity: Option<u32>,
}

impl LogDirectoryInspector<'_> {
    /// Reads the directory, and decides what recovery has to do.
    ///
    /// # Errors
    /// [`LogError::Corrupt`], [`LogError::UnknownVersion`], [`LogError::FileDamaged`] (the
    /// checkpoint), [`LogError::ReadFailed`].
    pub fn survey(mut self) -> Result<LogRecoveryPlan, LogError> {
        let checkpoint = LogRecoveryCheckpoint::read(self.disk, self.directory)?;
        self.identity = checkpoint.as_ref().map(|found| found.identity);
        let (bases, leftovers) = self.list(checkpoint.as_ref())?;
        let previous_term = checkpoint.as_ref().map_or(Term(0), |found| found.previous_term);
        let first = bases.first().copied();
        let log_start = checkpoint.as_ref().map_or(first.unwrap_or_default(), |c| c.log_start);
        self.check_presence(&bases, checkpoint.as_ref(), log_start)?;
        let mut survey = LogRecoveryPlan {
            previous_term,
            log_start,
            segments: Vec::new(),
            unsynced: None,
            torn: false,
            clean: checkpoint.is_none() && bases.is_empty(),
            leftovers,
            scanned_bytes: 0,
            identity: self.identity,
            checkpoint,
        };
        let Some((active, sealed)) = bases.split_last() else { return Ok(survey) };
        let mut expected = match (&survey.checkpoint, log_start) {
            (Some(checkpoint), _) => Some(checkpoint.first_index),
            (None, Offset(0)) => Some(RaftIndex(1)),
            (None, _) => None,
        };
        for (place, base) in sealed.iter().enumerate() {
            let inspection = self.inspect_sealed_segment(*base, expected)?;
            if inspection.extent.next != bases[place + 1] {
                let reason = format!(
                    "records end at {}, the next segment begins at {}",
                    inspection.extent.next,
                    bases[place + 1]
                );
                return Err(self.corrupt(*base, inspection.extent.bytes, reason));
            }
            expected = Some(inspection.last_index().next());
            survey.segments.push(inspection);
        }
        self.inspect_active_segment(*active, expected, &mut survey)?;
        survey.scanned_bytes = self.scanned_bytes;
        survey.identity = self.identity;
        Ok(survey)
    }

    /// Lists the log's directory. Returns the base offsets of its segments in ascending order, and the paths of
    /// leftover files that recovery should remove.
    fn list(
        &self,
        checkpoint: Option<&LogRecoveryCheckpoint>,
    ) -> Result<(Vec<Offset>, Vec<PathBuf>), LogError> {
        let names = self.disk.list(self.directory).map_err(|source| LogError::ReadFailed {
            file: self.directory.display().to_string(),
            position_bytes: 0,
            source,
        })?;
        let parts: Vec<_> = names.iter().filter_map(|name| SegmentFileKind::parse(name)).collect();
        let stores = parts.iter().filter(|(part, _)| *part == SegmentFileKind::Store);
        let mut bases: Vec<Offset> = stores.map(|(_, base)| *base).collect();
        bases.sort_unstable();
        if let Some(checkpoint) = checkpoint {
            bases.retain(|base| checkpoint.keeps(*base));
        }
        let mut leftovers: Vec<PathBuf> = parts
            .iter()
            .filter(|(_, base)| bases.binary_search(base).is_err())
            .map(|(part, base)| part.path(self.directory, *base))
            .collect();
        // A snapshot's producer table and cold file list are saved before a reset. Keep them if the checkpoint shows a
        // reset in progress, and remove them otherwise.
        let is_reset = checkpoint.is_some_and(|found| found.is_resetting);
        let mut scraps = vec![spare::NAME, "checkpoint.tmp"];
        if !is_reset {
            scraps.extend([producers::PENDING_TABLE_NAME, super::cold::PENDING_LIST_NAME]);
        }
        let present = scraps.into_iter().filter(|scrap| names.iter().any(|name| name == scrap));
        leftovers.extend(present.map(|scrap| self.directory.join(scrap)));
        Ok((bases, leftovers))
    }

    /// Checks that no segment named in the checkpoint is missing.
    fn check_presence(
        &self,
        bases: &[Offset],
        checkpoint: Option<&LogRecoveryCheckpoint>,
        log_start: Offset,
    ) -> Result<(), LogError> {
        let Some(checkpoint) = checkpoint else { return Ok(()) };
        let missing = |base: Offset| !bases.contains(&base);
        let is_new = checkpoint.is_resetting || checkpoint.mark == DurableLogPosition::default();
        if is_new && bases.is_empty() {
            return Ok(());
        }
        for base in [log_start, checkpoint.mark.base] {
            if missing(base) {
                return Err(self.corrupt(base, 0, "the checkpoint lists it, but it is missing"));
            }
        }
        Ok(())
    }

    /// Inspects a sealed segment. It was fully synced before its successor was created, so even a torn tail counts as
    /// corruption.
    fn inspect_sealed_segment(
        &mut self,
        base: Offset,
        expected: Option<RaftIndex>,
    ) -> Result<SegmentRecoveryFindings, LogError> {
        let (store, store_bytes) = self.open_store(base)?;
        let summary = self.summarize_segment(base, &store, store_bytes, None);
        if let Some(SegmentSummary { first_index, entries, last: end, terms }) = summary
            && expected.is_none_or(|index| index == first_index)
            && self.identity.is_none_or(|identity| identity == end.identity)
        {
            self.identity = Some(end.identity);
            let extent =
                SegmentEndPosition { entries, bytes: store_bytes, next: end.next_offset() };
            let rebuilt = None;
            let times = None;
            return Ok(SegmentRecoveryFindings {
                base,
                first_index,
                extent,
                path: store.0,
                store_bytes,
                rebuilt_index: rebuilt,
                time_index: times,
                terms,
            });
        }
        let from = scan::FrameScanStart {
            position_bytes: 0,
            index: expected,
            next: base,
            term: Term(0),
            durable: RaftIndex(0),
            identity: self.identity,
        };
        let scan = self.scan(&store, store_bytes, from)?;
        if scan.tail != Tail::End {
            let reason = match scan.tail {
                Tail::Torn { reason } | Tail::Corrupt { reason } => reason,
                Tail::UnknownVersion { found } => {
                    return Err(unknown_version_error(&store.0, found));
                }
                Tail::End => unreachable!("checked above"),
            };
            return Err(self.corrupt(base, scan.end_bytes, reason));
        }
        let Some(first) = scan.frames.first() else {
            return Err(self.corrupt(base, 0, "the sealed segment has no frame"));
        };
        Ok(self.build_inspection(base, first.header.index, store, store_bytes, scan, None))
    }

    /// Inspects the active segment, which may end in a torn write, and adds the result to `survey`.
    fn inspect_active_segment(
        &mut self,
        base: Offset,
        expected: Option<RaftIndex>,
        survey: &mut LogRecoveryPlan,
    ) -> Result<(), LogError> {
        let (store, store_bytes) = self.open_store(base)?;
        let checkpoint = survey.checkpoint.clone();
        let mark = checkpoint.as_ref().map(|checkpoint| checkpoint.mark);
        let mark = mark.filter(|mark| mark.base == base);
        if let Some(mark) = mark.filter(|mark| mark.position_bytes > store_bytes) {
            let reason = format!("it ends here, but was durable to byte {}", mark.position_bytes);
            return Err(self.corrupt(base, store_bytes, reason));
        }
        let before =
            survey.segments.last().map_or(RaftIndex(0), SegmentRecoveryFindings::last_index);
        let floor = checkpoint.as_ref().map_or(before, |found| found.mark.index.max(before));
        let shortcut =
            mark.and_then(|mark| self.checkpointed_prefix(base, &store, mark, &checkpoint));
        let known = shortcut.as_ref().map(|(mark, ..)| *mark);
        let from = match &shortcut {
            Some((mark, _, terms, _)) => scan::FrameScanStart {
                position_bytes: mark.position_bytes,
                index: Some(mark.index.next()),
                next: mark.next,
                term: terms.last().map_or(Term(0), |(_, term)| *term),
                durable: floor,
                identity: self.identity,
            },
            None => scan::FrameScanStart {
                position_bytes: 0,
                index: expected,
                next: base,
                term: survey.segments.last().map_or(survey.previous_term, last_term),
                durable: floor,
                identity: self.identity,
            },
        };
        let scan = self.scan(&store, store_bytes, from)?;
        match &scan.tail {
            Tail::End => {}
            Tail::Torn { .. } => survey.torn = true,
            Tail::Corrupt { reason } => return Err(self.corrupt(base, scan.end_bytes, reason)),
            Tail::UnknownVersion { found } => return Err(unknown_version_error(&store.0, *found)),
        }
        let first = expected.or(scan.frames.first().map(|found| found.header.index));
        let Some(first) = first else {
            let reason = "it holds no entry and no checkpoint says which would be the first";
            return Err(self.corrupt(base, 0, reason));
        };
        let ends_clean = scan.frames.is_empty() && scan.tail == Tail::End;
        let at_mark = known.is_some() || mark.is_some_and(|mark| mark.entries == 0);
        survey.clean = ends_clean && checkpoint.is_some_and(|c| c.clean) && at_mark;
        let unsynced = scan.frames.iter().find(|found| found.header.index > scan.durable);
        survey.unsynced = unsynced.map(|found| (found.position_bytes, scan.end_bytes));
        let inspection = self.build_inspection(base, first, store, store_bytes, scan, shortcut);
        if floor > inspection.last_index() {
            let reason = format!(
                "entry {floor} was durable, but the log ends at {}",
                inspection.last_index()
            );
            return Err(self.corrupt(base, inspection.extent.bytes, reason));
        }
        survey.segments.push(inspection);
        Ok(())
    }

    /// Returns the prefix of the segment that the checkpoint covers, which recovery need not scan. Returns `None` if
    /// the index or the data file does not match the checkpoint.
    fn checkpointed_prefix(
        &self,
        base: Offset,
        store: &StoreFile,
        mark: DurableLogPosition,
        checkpoint: &Option<LogRecoveryCheckpoint>,
    ) -> Option<CheckpointedSegmentPrefix> {
        let checkpoint = checkpoint.as_ref()?;
        if mark.entries == 0 {
            return None;
        }
        let SegmentSummary { first_index, terms, .. } =
            self.summarize_segment(base, store, mark.position_bytes, Some(mark))?;
        (first_index.0 + mark.entries == mark.index.0 + 1).then_some(())?;
        let entries = self.read_index(base, Some(mark.entries))?;
        let bytes = mark.position_bytes;
        let times = TimeIndex::decode(&checkpoint.time_index, self.segment_bytes, bytes)
            .unwrap_or_else(|| TimeIndex::unknown(self.segment_bytes, bytes, self.now));
        Some((mark, entries, terms, times))
    }

    /// Summarises a segment from its index and a few frames, to avoid a full scan. Returns `None` unless the index
    /// entries and the terms ascend, the first and last frames match the index, and the last frame ends at `end_bytes`.
    fn summarize_segment(
        &self,
        base: Offset,
        store: &StoreFile,
        end_bytes: u64,
        mark: Option<DurableLogPosition>,
    ) -> Option<SegmentSummary> {
        let entries = self.read_index(base, mark.map(|mark| mark.entries))?;
        let ascends = entries.windows(2).all(|pair| {
            pair[0].position_bytes < pair[1].position_bytes
                && pair[0].relative_offset <= pair[1].relative_offset
        });
        let [begin, end] = [entries.first()?, entries.last()?].map(|entry| entry.position_bytes);
        // Reject an implausible index before reading the data file at the positions that it gives.
        if !ascends || begin != 0 || end >= end_bytes {
            return None;
        }
        let first = self.head(store, 0)?;
        if first.base != base {
            return None;
        }
        let header = |number: usize| {
            let header = self.head(store, entries[number].position_bytes)?;
            let right = header.index.0 == first.index.0 + number as u64
                && header.base.0 == base.0 + u64::from(entries[number].relative_offset);
            right.then_some(header)
        };
        let count = entries.len();
        let last = header(count - 1)?;
        let reaches_end = entries[count - 1].position_bytes + last.frame_bytes == end_bytes;
        if !reaches_end && !is_injected(InjectedLogBug::TrustShortIndex) {
            return None;
        }
        // A checkpoint whose durable position is not at the end of a frame cannot be used.
        if mark.is_some_and(|mark| mark.next != last.next_offset() || mark.index != last.index) {
            return None;
        }
        let mut terms = vec![(first.index, first.term)];
        term_changes(&header, (0, first.term), (count - 1, last.term), &mut terms)?;
        Some(SegmentSummary { first_index: first.index, entries: count as u64, last, terms })
    }

    /// Reads the first `count` entries of a segment's index file, or all entries if `count` is `None`.
    fn read_index(&self, base: Offset, count: Option<u64>) -> Option<Vec<IndexEntry>> {
        let path = SegmentFileKind::Index.path(self.directory, base);
        let file = self.disk.open(&path).ok()?;
        let length = file.len().ok()?;
        let wanted =
            count.map_or(Some(length), |count| count.checked_mul(INDEX_ENTRY_BYTES as u64))?;
        if wanted > length || !wanted.is_multiple_of(INDEX_ENTRY_BYTES as u64) {
            return None;
        }
        let mut bytes = vec![0; wanted as usize];
        file.read_at(&mut bytes, 0).ok()?;
        Some(bytes.chunks_exact(INDEX_ENTRY_BYTES).map(IndexEntry::decode).collect())
    }

    /// Reads the frame header at `position`. Returns `None` if it is unreadable or its checksum does not match.
    fn head(&self, store: &StoreFile, position: u64) -> Option<FrameHeader> {
        let mut bytes = [0; HEADER_BYTES];
        store.1.read_at(&mut bytes, position).ok()?;
        let header = FrameHeader::parse(&bytes).ok()?;
        let read = |at: u64, target: &mut [u8]| store.1.read_at(target, position + at).is_ok();
        frame::is_head_checksum_valid(&bytes, &header, read).then_some(header)
    }

    fn scan(
        &mut self,
        store: &StoreFile,
        store_bytes: u64,
        from: scan::FrameScanStart,
    ) -> Result<FrameScanResult, LogError> {
        let begin = from.position_bytes;
        let done = self.scanned_bytes;
        let total = done + store_bytes - begin;
        let mut reported = 0;
        let progress = &mut *self.progress;
        let scan = scan::scan(store.1.as_ref(), store_bytes, from, &mut |position| {
            let scanned = done + position - begin;
            if reported == 0 || scanned >= reported + (1 << 20) {
                reported = scanned.max(1);
                progress(scanned, total);
            }
        })
        .map_err(|source| read_failed(&store.0, begin, source))?;
        self.identity = self.identity.or(scan.frames.first().map(|f| f.header.identity));
        self.scanned_bytes = total;
        (self.progress)(total, total);
        Ok(scan)
    }

    /// Builds a segment's inspection result from the scanned frames and from `shortcut`, the checkpointed prefix that
    /// the scan skipped.
    fn build_inspection(
        &self,
        base: Offset,
        first_index: RaftIndex,
        store: StoreFile,
        store_bytes: u64,
        scan: FrameScanResult,
        shortcut: Option<CheckpointedSegmentPrefix>,
    ) -> SegmentRecoveryFindings {
        let (mut entries, mut terms, times, next) = match shortcut {
            Some((mark, entries, terms, times)) => (entries, terms, times, mark.next),
            None => (Vec::new(), Vec::new(), TimeIndex::new(self.segment_bytes), base),
        };
        let next = scan.frames.last().map_or(next, |found| found.header.next_offset());
        for ScannedFrame { position_bytes, header, newest, .. } in &scan.frames {
            let relative = (header.base.0 - base.0) as u32;
            entries.push(IndexEntry { relative_offset: relative, position_bytes: *position_bytes });
            if terms.last().is_none_or(|(_, term)| *term != header.term) {
                terms.push((header.index, header.term));
            }
            if let Some(newest) = newest {
                let relative = (header.next_offset().0 - base.0) as u32;
                times.note(*newest, relative, position_bytes + header.frame_bytes);
            }
        }
        let extent =
            SegmentEndPosition { entries: entries.len() as u64, bytes: scan.end_bytes, next };
        let rebuilt = Some(entries);
        let times = Some(times);
        SegmentRecoveryFindings {
            base,
            first_index,
            extent,
            path: store.0,
            store_bytes,
            rebuilt_index: rebuilt,
            time_index: times,
            terms,
        }
    }

    fn open_store(&self, base: Offset) -> Result<(StoreFile, u64), LogError> {
        let path = SegmentFileKind::Store.path(self.directory, base);
        let open = || {
            let file = self.disk.open(&path)?;
            let length = file.len()?;
            Ok((file, length))
        };
        let (file, length) = open().map_err(|source| read_failed(&path, 0, source))?;
        Ok(((path, file), length))
    }

    fn corrupt(&self, base: Offset, position_bytes: u64, reason: impl ToString) -> LogError {
        let file = SegmentFileKind::Store.path(self.directory, base).display().to_string();
        LogError::Corrupt { file, position_bytes, reason: reason.to_string() }
    }
}

/// A summary of a segment, derived from its index and a few of its frames.
struct SegmentSummary {
    first_index: RaftIndex,
    entries: u64,
    /// The last frame.
    last: FrameHeader,
    terms: Vec<(RaftIndex, Term)>,
}

/// A checkpoint's verified durable position, with the index entries, terms and time index up to that position.
type CheckpointedSegmentPrefix =
    (DurableLogPosition, Vec<IndexEntry>, Vec<(RaftIndex, Term)>, TimeIndex);

fn last_term(inspection: &SegmentRecoveryFindings) -> Term {
    inspection.terms.last().map_or(Term(0), |(_, term)| *term)
}

fn read_failed(path: &Path, position_bytes: u64, source: io::Error) -> LogError {
    LogError::ReadFailed { file: path.display().to_string(), position_bytes, source }
}

fn unknown_version_error(path: &Path, found: u8) -> LogError {
    LogError::UnknownVersion {
        file: path.display().to_string(),
        found: u32::from(found),
        supported: u32::from(frame::VERSION),
    }
}

/// Adds the first index of each term that begins between the frames `low` and `high` to `terms`. Terms never decrease,
/// so a binary search finds the changes.
fn term_changes(
    header: &impl Fn(usize) -> Option<FrameHeader>,
    low: (usize, Term),
    high: (usize, Term),
    terms: &mut Vec<(RaftIndex, Term)>,
) -> Option<()> {
    if low.1 > high.1 {
        return None;
    }
    if low.1 == high.1 {
        return Some(());
    }
    if high.0 == low.0 + 1 {
        terms.push((header(high.0)?.index, high.1));
        return Some(());
    }
    let middle = low.0 + (high.0 - low.0) / 2;
    let term = header(middle)?.term;
    term_changes(header, low, (middle, term), terms)?;
    term_changes(header, (middle, term), high, terms)
}
