//! Inspects a log offline and read-only, to report what its files hold and whether they are intact. The `segment`
//! subcommands use it.

use super::checkpoint::LogRecoveryCheckpoint;
use super::disk::{Disk, DiskFile};
use super::error::LogError;
use super::frame::{self, FrameHeader, HEADER_BYTES};
use super::options::{INDEX_ENTRY_BYTES, LogOptions};
use super::recovery_plan::LogDirectoryInspector;
use super::scan::{self, FrameScanResult};
use super::segment::SegmentFileKind;
use bytes::Bytes;
use duramen_model::{Offset, RaftIndex, Term, Timestamp};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use super::scan::Tail;

/// The report on one store file, which is a segment's data file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreReport {
    /// The path of the store file.
    pub path: PathBuf,
    /// The segment's base offset, according to its file name.
    pub base: Offset,
    /// The length of the file in bytes.
    pub file_bytes: u64,
    /// The byte position at which the intact frames end. Unless `tail` is [`Tail::End`], invalid data begins here.
    pub end_bytes: u64,
    /// The number of intact frames.
    pub frames: u64,
    /// The number of record batches in the intact frames.
    pub batches: u64,
    /// The number of records in the intact frames.
    pub records: u64,
    /// The indexes of the file's first and last Raft entries, or `None` if it has no entries.
    pub entries: Option<(RaftIndex, RaftIndex)>,
    /// The offset after the last record.
    pub next: Offset,
    /// The state of the file after the intact frames.
    pub tail: Tail,
    /// Whether the index file matches the data file. A mismatch is harmless, because the log rebuilds its index.
    pub index_is_right: bool,
}

/// Verifies every frame and batch in a segment data file, or in all data files of a log's directory in offset order.
/// Blocks on disk I/O, but writes nothing.
///
/// In a directory, each file is also compared with the checkpoint and with the next file, and only the last file may
/// have a torn end. A file that recovery would reject is reported as corrupt. Files that it would remove are omitted.
///
/// # Errors
/// [`LogError::ReadFailed`], [`LogError::FileMissing`], or [`LogError::FileDamaged`] if the checkpoint is damaged.
/// Damage in a data file is not an error, and appears in that file's report.
pub fn verify(disk: &dyn Disk, path: &Path) -> Result<Vec<StoreReport>, LogError> {
    let mut reports: Vec<StoreReport> = Vec::new();
    let mut stores = match stores(disk, path) {
        Err(LogError::FileMissing { .. })
            if disk.exists(&LogRecoveryCheckpoint::path(path)).unwrap_or(false) =>
        {
            Vec::new()
        }
        found => found?,
    };
    let is_file = stores.first().is_some_and(|(_, store)| store == path);
    let checkpoint = if is_file { None } else { LogRecoveryCheckpoint::read(disk, path)? };
    if let Some(checkpoint) = &checkpoint {
        stores.retain(|(base, _)| checkpoint.keeps(*base));
    }
    let mark = checkpoint.map(|found| found.mark);
    for (place, (base, store)) in stores.iter().enumerate() {
        let before = reports.last().and_then(|report| report.entries);
        let durable = mark.filter(|mark| mark.base == *base).map(|mark| mark.index);
        let from = scan::FrameScanStart {
            position_bytes: 0,
            index: before.map(|(_, last)| last.next()),
            next: *base,
            term: Term(0),
            durable: durable.unwrap_or_default(),
            identity: None,
        };
        let is_open = place + 1 == stores.len();
        let written = is_open.then(|| last_checkpointed_index(disk, store));
        let mut report = report(disk, *base, store, from, written)?;
        if let Some((next, _)) = stores.get(place + 1) {
            let reason = match &report.tail {
                Tail::Torn { reason } => Some(reason.clone()),
                Tail::End if report.next != *next => {
                    Some(format!("it ends at offset {}, the next begins at {next}", report.next))
                }
                _ => None,
            };
            if let Some(reason) = reason {
                report.tail = Tail::Corrupt { reason };
            }
        }
        reports.push(report);
    }
    let is_sound = |report: &StoreReport| matches!(report.tail, Tail::End | Tail::Torn { .. });
    if !is_file && reports.iter().all(is_sound) {
        mark_rejected_store(disk, path, &mut reports)?;
    }
    Ok(reports)
}

/// If recovery would reject the log because of a segment data file, records that in the file's report. Adds an empty
/// report if the file is missing.
fn mark_rejected_store(
    disk: &dyn Disk,
    directory: &Path,
    reports: &mut Vec<StoreReport>,
) -> Result<(), LogError> {
    let surveyor = LogDirectoryInspector {
        disk,
        directory,
        segment_bytes: LogOptions::default().segment_bytes_max,
        now: Timestamp(0),
        progress: &mut |_, _| {},
        scanned_bytes: 0,
        identity: None,
    };
    let (file, position_bytes, reason) = match surveyor.survey() {
        Err(LogError::Corrupt { file, position_bytes, reason }) => (file, position_bytes, reason),
        surveyed => return surveyed.map(drop),
    };
    let path = PathBuf::from(&file);
    let Some((_, base)) = path.file_name().and_then(|name| SegmentFileKind::parse(name.to_str()?))
    else {
        return Err(LogError::Corrupt { file, position_bytes, reason });
    };
    let tail = Tail::Corrupt { reason };
    match reports.binary_search_by_key(&base, |report| report.base) {
        Ok(place) => reports[place].tail = tail,
        Err(place) => reports.insert(
            place,
            StoreReport {
                path,
                base,
                file_bytes: 0,
                end_bytes: 0,
                frames: 0,
                batches: 0,
                records: 0,
                entries: None,
                next: base,
                tail,
                index_is_right: false,
            },
        ),
    }
    Ok(())
}

/// One frame as found on disk.
#[derive(Debug, Clone)]
pub struct DumpedFrame {
    /// The path of the file that holds the frame.
    pub path: PathBuf,
    /// The frame's position in the file.
    pub position_bytes: u64,
    /// The frame's header.
    pub header: FrameHeader,
    /// The frame's record batches, for [`super::batch::batches`] and [`super::batch::records`], or the raw bytes of an
    /// internal frame.
    pub payload: Bytes,
}

/// Iterates over the frames of a segment data file, or of all data files in a directory. After an invalid frame it
/// skips the rest of that file, and [`verify`] can tell what is wrong there. Blocks on disk I/O, but writes nothing.
///
/// # Errors
/// [`LogError::FileMissing`], [`LogError::ReadFailed`].
pub fn dump(disk: Arc<dyn Disk>, path: &Path) -> Result<Dump, LogError> {
    let mut stores = stores(disk.as_ref(), path)?;
    stores.reverse();
    Ok(Dump { disk, stores, open: None })
}

/// The iterator that [`dump`] returns.
#[derive(Debug)]
pub struct Dump {
    disk: Arc<dyn Disk>,
    /// The segment data files that have not been read yet, in reverse order.
    stores: Vec<(Offset, PathBuf)>,
    open: Option<SegmentFileCursor>,
}

#[derive(Debug)]
struct SegmentFileCursor {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    len_bytes: u64,
    position: u64,
}

impl Iterator for Dump {
    type Item = Result<DumpedFrame, LogError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(open) = &mut self.open {
                match open.advance() {
                    Ok(None) => self.open = None,
                    Ok(Some(frame)) => return Some(Ok(frame)),
                    Err(error) => {
                        self.open = None;
                        return Some(Err(error));
                    }
                }
            }
            let (_, path) = self.stores.pop()?;
            match open(self.disk.as_ref(), &path) {
                Ok((file, len_bytes)) => {
                    self.open = Some(SegmentFileCursor { path, file, len_bytes, position: 0 });
                }
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

impl SegmentFileCursor {
    fn advance(&mut self) -> Result<Option<DumpedFrame>, LogError> {
        let position_bytes = self.position;
        let failed = |source| LogError::ReadFailed {
            file: self.path.display().to_string(),
            position_bytes,
            source,
        };
        let left = self.len_bytes - position_bytes;
        let mut head = [0; HEADER_BYTES];
        if left < HEADER_BYTES as u64 {
            return Ok(None);
        }
        self.file.read_at(&mut head, position_bytes).map_err(failed)?;
        let Some(header) = FrameHeader::parse(&head).ok().filter(|h| h.frame_bytes <= left) else {
            return Ok(None);
        };
        let mut bytes = vec![0; header.frame_bytes as usize];
        self.file.read_at(&mut bytes, position_bytes).map_err(failed)?;
        let Ok(header) = frame::verify(&bytes) else { return Ok(None) };
        self.position += header.frame_bytes;
        let payload = Bytes::from(bytes).slice(HEADER_BYTES..);
        Ok(Some(DumpedFrame { path: self.path.clone(), position_bytes, header, payload }))
    }
}

/// Returns the base offsets and paths of the segment data files at `path`, which is a segment file or a log directory.
fn stores(disk: &dyn Disk, path: &Path) -> Result<Vec<(Offset, PathBuf)>, LogError> {
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
    let parsed = name.as_deref().and_then(SegmentFileKind::parse);
    let missing = || LogError::FileMissing { file: path.display().to_string() };
    if let Some((part, base)) = parsed {
        let store = path.with_file_name(SegmentFileKind::Store.name(base));
        let exists = disk.exists(&store).unwrap_or(false);
        return if exists && part == SegmentFileKind::Store {
            Ok(vec![(base, store)])
        } else {
            Err(missing())
        };
    }
    let names = disk.list(path).map_err(|source| match source.kind() {
        std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory => missing(),
        _ => {
            let file = path.display().to_string();
            LogError::ReadFailed { file, position_bytes: 0, source }
        }
    })?;
    let found = names.iter().filter_map(|name| SegmentFileKind::parse(name));
    let stores = found.filter(|(part, _)| *part == SegmentFileKind::Store);
    let mut stores: Vec<_> =
        stores.map(|(_, base)| (base, SegmentFileKind::Store.path(path, base))).collect();
    stores.sort_unstable();
    if stores.is_empty() { Err(missing()) } else { Ok(stores) }
}

fn open(disk: &dyn Disk, path: &Path) -> Result<(Arc<dyn DiskFile>, u64), LogError> {
    let open = || {
        let file = disk.open(path)?;
        let length = file.len()?;
        Ok((file, length))
    };
    open().map_err(|source| LogError::ReadFailed {
        file: path.display().to_string(),
        position_bytes: 0,
        source,
    })
}

fn report(
    disk: &dyn Disk,
    base: Offset,
    path: &Path,
    from: scan::FrameScanStart,
    written: Option<RaftIndex>,
) -> Result<StoreReport, LogError> {
    let (file, file_bytes) = open(disk, path)?;
    let scan = scan::scan(file.as_ref(), file_bytes, from, &mut |_| {}).map_err(|source| {
        LogError::ReadFailed { file: path.display().to_string(), position_bytes: 0, source }
    })?;
    let first = scan.frames.first().map(|found| found.header.index);
    let last = scan.frames.last().map(|found| found.header.index);
    Ok(StoreReport {
        path: path.to_owned(),
        base,
        file_bytes,
        end_bytes: scan.end_bytes,
        frames: scan.frames.len() as u64,
        batches: scan.frames.iter().map(|found| u64::from(found.batches)).sum(),
        records: scan.frames.iter().map(|found| u64::from(found.header.records)).sum(),
        entries: first.zip(last),
        next: scan.frames.last().map_or(base, |found| found.header.next_offset()),
        index_is_right: index_is_right(disk, path, base, &scan, written),
        tail: scan.tail,
    })
}

/// Returns the last Raft index that the checkpoint in the directory of `store` covers, or 0 if none can be read.
fn last_checkpointed_index(disk: &dyn Disk, store: &Path) -> RaftIndex {
    let checkpoint =
        store.parent().and_then(|folder| LogRecoveryCheckpoint::read(disk, folder).ok()?);
    checkpoint.map_or(RaftIndex(0), |found| found.mark.index)
}

/// Returns whether a segment's index file matches the scanned frames. For the active segment, the newest entries after
/// the Raft index `written` are not compared, because the writer may still be buffering them.
fn index_is_right(
    disk: &dyn Disk,
    store: &Path,
    base: Offset,
    scan: &FrameScanResult,
    written: Option<RaftIndex>,
) -> bool {
    let path = store.with_file_name(SegmentFileKind::Index.name(base));
    let newest = scan.frames.iter().rev().take(super::index::BUFFERED_ENTRIES_MAX);
    let unwritten =
        newest.take_while(|found| written.is_some_and(|it| found.header.index > it)).count();
    let mut on_disk = vec![0; (scan.frames.len() - unwritten) * INDEX_ENTRY_BYTES];
    let read = disk.open(&path).and_then(|file| file.read_at(&mut on_disk, 0));
    read.is_ok()
        && on_disk.chunks_exact(INDEX_ENTRY_BYTES).zip(&scan.frames).all(|(on_disk, found)| {
            let entry = super::index::IndexEntry::decode(on_disk);
            u64::from(entry.relative_offset) == found.header.base.0 - base.0
                && entry.position_bytes == found.position_bytes
        })
}
