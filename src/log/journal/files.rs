//! Reads the journal's files without changing them, and locates the copies of each log's entries.
//!
//! The journal is written in *rounds* (group commits), and each round is synced before the next is written. Only the
//! last round can therefore be torn by a crash. An invalid round that is followed by a valid one is damage.

use super::list::{JournalFileList, JournalFileListEntry};
use super::round::{self, ALIGN_BYTES, HEADER_BYTES, JournalWriteHeader, JournaledLogEntry};
use super::{FILES_MAX, LogKey, file_path, marker};
use crate::disk::{Disk, DiskFile};
use crate::{Entry, LogError};
use duramen_model::RaftIndex;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The number of bytes that are read from a journal file at a time.
const READ_BYTES: u64 = 1 << 20;

/// The place in the journal's files at which a copy of a log entry is stored.
#[derive(Debug, Clone, Copy)]
pub(super) struct JournalEntryLocation {
    pub slot: u8,
    position_bytes: u32,
    len_bytes: u32,
    pub truncations: u64,
    pub index: RaftIndex,
}

/// An open journal file that the `JOURNAL` list names.
#[derive(Debug, Clone)]
pub(super) struct OpenJournalFile {
    pub listed: JournalFileListEntry,
    pub path: PathBuf,
    pub file: Arc<dyn DiskFile>,
}

/// The files of a journal, and the locations of the log entries that were copied into them.
#[derive(Debug, Default)]
pub struct JournalFiles {
    /// The journal files that the `JOURNAL` list names, oldest first.
    pub(super) files: Vec<OpenJournalFile>,
    /// For each log, the locations of its entries in the journal, in the order in which they were appended.
    pub(super) locations: HashMap<LogKey, Vec<JournalEntryLocation>>,
    /// The last salt that was issued, or `None` if there never was a journal. Each reuse of a file gets a new salt,
    /// which tells its data apart from older data in the same file.
    pub(super) salt: Option<u64>,
}

impl JournalFiles {
    /// Reads and verifies the journal of a data directory. The result is empty if there is no journal. Blocks on I/O.
    ///
    /// # Errors
    /// [`LogError::FileDamaged`] if a journal file or the `JOURNAL` list is missing or damaged, and
    /// [`LogError::ReadFailed`] for an I/O error.
    pub fn read(disk: &dyn Disk, data_dir: &Path) -> Result<Self, LogError> {
        let Some(list) = JournalFileList::read(disk, data_dir)? else {
            let mut paths = (0..FILES_MAX).map(|slot| file_path(data_dir, slot));
            return match paths.find(|path| disk.exists(path).unwrap_or(false)) {
                Some(_) => Err(damaged(&JournalFileList::path(data_dir), "it is missing")),
                None => marker::check(disk, data_dir).map(|()| Self::default()),
            };
        };
        let mut files = Vec::new();
        for listed in list.files {
            let path = file_path(data_dir, listed.slot);
            if !disk.exists(&path).map_err(|source| read_failed(&path, 0, source))? {
                return Err(damaged(&path, "it is missing"));
            }
            let file = disk.open(&path).map_err(|source| read_failed(&path, 0, source))?;
            files.push(OpenJournalFile { listed, path, file });
        }
        Ok(Self { salt: Some(list.salt), ..Self::scan(files, None)? })
    }

    /// Scans `files` to locate the entries of each log. If `only` is given, the entries of other logs are ignored.
    pub(super) fn scan(
        files: Vec<OpenJournalFile>,
        only: Option<LogKey>,
    ) -> Result<Self, LogError> {
        let mut places = HashMap::<LogKey, Vec<JournalEntryLocation>>::new();
        for file in &files {
            let mut found = |position_bytes: u64, copy: JournaledLogEntry<'_>| {
                if only.is_none_or(|key| key == copy.key) {
                    places.entry(copy.key).or_default().push(JournalEntryLocation {
                        slot: file.listed.slot as u8,
                        position_bytes: position_bytes as u32,
                        len_bytes: copy.len_bytes() as u32,
                        truncations: copy.truncations,
                        index: copy.index,
                    });
                }
            };
            JournalFileReader::new(file)?.scan(&mut found)?;
        }
        Ok(Self { files, locations: places, salt: None })
    }

    /// Returns each log that has entries in the journal, with the number of those entries.
    pub fn logs(&self) -> impl Iterator<Item = (LogKey, usize)> {
        self.locations.iter().map(|(key, places)| (*key, places.len()))
    }

    /// Reads the log entry at `location` from its journal file.
    pub(super) fn entry(&self, location: &JournalEntryLocation) -> Result<Entry, LogError> {
        let file = self.files.iter().find(|file| file.listed.slot == usize::from(location.slot));
        let OpenJournalFile { path, file, .. } = file.expect("the file is listed");
        let mut bytes = vec![0; location.len_bytes as usize];
        let at = u64::from(location.position_bytes);
        file.read_at(&mut bytes, at).map_err(|source| read_failed(path, at, source))?;
        let entry = JournaledLogEntry::parse(&bytes).and_then(|copy| copy.entry());
        let entry = entry.filter(|entry| entry.index == location.index);
        entry.ok_or_else(|| damaged(path, &format!("the entry at byte {at} is not readable")))
    }
}

/// A buffered reader that scans one journal file from its start.
struct JournalFileReader<'a> {
    open: &'a OpenJournalFile,
    len_bytes: u64,
    buffer: Vec<u8>,
    buffer_position: u64,
}

impl<'a> JournalFileReader<'a> {
    fn new(open: &'a OpenJournalFile) -> Result<Self, LogError> {
        let len_bytes = open.file.len().map_err(|source| read_failed(&open.path, 0, source))?;
        let len_bytes = len_bytes.min(open.listed.end_bytes.unwrap_or(u64::from(u32::MAX)));
        Ok(Self { open, len_bytes, buffer: Vec::new(), buffer_position: 0 })
    }

    /// Returns `count` bytes from `at`, or fewer at the end of the file.
    fn bytes(&mut self, at: u64, count: usize) -> Result<&[u8], LogError> {
        let end = (at + count as u64).min(self.len_bytes);
        let at = at.min(self.len_bytes);
        if at < self.buffer_position || end > self.buffer_position + self.buffer.len() as u64 {
            self.buffer.resize(((at + READ_BYTES).clamp(end, self.len_bytes) - at) as usize, 0);
            self.buffer_position = at;
            let read = self.open.file.read_at(&mut self.buffer, at);
            read.map_err(|source| read_failed(&self.open.path, at, source))?;
        }
        Ok(&self.buffer
            [(at - self.buffer_position) as usize..(end - self.buffer_position) as usize])
    }

    fn header(&mut self, at: u64) -> Result<Option<JournalWriteHeader>, LogError> {
        let salt = self.open.listed.salt;
        Ok(JournalWriteHeader::parse(self.bytes(at, HEADER_BYTES)?, salt, at))
    }

    fn scan(mut self, found: &mut dyn FnMut(u64, JournaledLogEntry<'_>)) -> Result<(), LogError> {
        let open = self.open;
        let mut at = 0;
        let bad_round = |at: u64| damaged(&open.path, &format!("the round at byte {at} is bad"));
        while let Some(header) = self.header(at)? {
            let body_at = at + HEADER_BYTES as u64;
            let body = self.bytes(body_at, header.body_bytes)?;
            if !header.matches_body(body) {
                break;
            }
            if !round::each_copy(body, |within, copy| found(body_at + within as u64, copy)) {
                return Err(bad_round(at));
            }
            at += round::round_bytes(header.body_bytes);
        }
        if let Some(end_bytes) = open.listed.end_bytes {
            return if at == end_bytes { Ok(()) } else { Err(bad_round(at)) };
        }
        for later in (at + ALIGN_BYTES..self.len_bytes).step_by(ALIGN_BYTES as usize) {
            if self.header(later)?.is_some() {
                return Err(bad_round(at));
            }
        }
        Ok(())
    }
}

fn read_failed(path: &Path, position_bytes: u64, source: std::io::Error) -> LogError {
    LogError::ReadFailed { file: path.display().to_string(), position_bytes, source }
}

fn damaged(path: &Path, what: &str) -> LogError {
    let reason = format!("{what}, and the journal may hold the only copy of acknowledged records");
    LogError::FileDamaged { file: path.display().to_string(), reason }
}
