//! Writes the journal. Any thread can stage copies of log entries. One thread at a time writes everything that is
//! staged and syncs it once; this is called a round.

use super::ages::JournalFileAges;
use super::files::{JournalFiles, OpenJournalFile};
use super::list::{JournalFileList, JournalFileListEntry};
use super::pins::JournalFilePins;
use super::round::{self, COPY_HEADER_BYTES, HEADER_BYTES, JournalWriteHeader};
use super::{FILES_MAX, FOLDER, JournalOptions, LogKey, file_path, marker};
use crate::commit_log::{sync_failed, write_failed};
use crate::control::{InjectedLogBug, is_injected};
use crate::disk::{Disk, DiskFile};
use crate::error::is_full;
use crate::tail::TailMemory;
use crate::{Entry, LogError, Priority, SpaceAccount, zeros};
use duramen_hooks::{coverage_point, knob};
use duramen_model::memory::MemoryPool;
use duramen_model::{RaftIndex, with_causes};
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The maximum size of a round, one group commit of the journal. A round is also limited to half of a journal file.
const ROUND_BYTES_MAX: u64 = 4 << 20;
/// A new journal file is extended with zeros in steps of this size, so that most syncs change no file metadata.
const ZERO_STEP_BYTES: u64 = 1 << 20;
/// A round of at least this size extends the file without zeros. They would double its writes, and serve few rounds.
const LARGE_ROUND_BYTES: u64 = ZERO_STEP_BYTES / 4;
/// The capacity that a round's buffer may keep even after a small round.
const BUFFER_BYTES_KEPT: usize = 1 << 20;
/// After a journal write has failed, this many appends sync their own segments before the journal is tried again.
const PAUSE_APPENDS: u32 = 256;

/// A reason why logs must sync their own segments instead of using the journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JournalTrouble {
    /// A write or sync of the journal has failed. The journal accepts no more log entries until the node restarts.
    Failed(String),
    /// The disk has too little free space.
    NoRoom,
    /// The next journal file cannot be opened, because the process has too many open files.
    ShortOfFiles,
    /// No journal file can be reused, because all hold entries that logs still need. The listed logs need the oldest.
    AllNeeded(Vec<LogKey>),
}

impl std::fmt::Display for JournalTrouble {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Failed(error) => write!(f, "the journal has failed: {error}"),
            Self::NoRoom => f.write_str("the disk has too little free space for the journal"),
            Self::ShortOfFiles => f.write_str("the journal has hit the open file limit"),
            Self::AllNeeded(_) => f.write_str("all files of the journal are still needed"),
        }
    }
}

/// The journal's counters since start-up, and its current state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JournalStatus {
    /// The number of times that the journal was synced.
    pub syncs: u64,
    /// The number of appends that the journal's syncs have covered.
    pub appends: u64,
    /// The bytes written to journal files.
    pub written_bytes: u64,
    /// The number of erased files that were used again.
    pub reused_files: u64,
    /// The number of entries that recovery copied from the journal into logs.
    pub replayed_entries: u64,
    /// The number of journal files that recovery would read if the node restarted now.
    pub files: usize,
    /// The number of logs with entries that are durable only in the journal.
    pub logs: usize,
    /// What keeps the journal from working, if anything.
    pub trouble: Option<JournalTrouble>,
}

/// A flag that is set once the journal has synced the entries that a log staged.
pub(super) type JournalSyncedFlag = Arc<AtomicBool>;

/// Copies of log entries that wait to be written and synced in the journal's next group commit.
#[derive(Debug, Default)]
struct PendingGroupCommit {
    body: Vec<u8>,
    logs: Vec<LogKey>,
    synced_flag: JournalSyncedFlag,
}

/// The journal's state that is shared between threads. Its lock is never held during disk I/O.
#[derive(Debug, Default)]
pub(super) struct JournalSharedState {
    staged: PendingGroupCommit,
    pub pins: JournalFilePins,
    pub ages: JournalFileAges,
    /// The files in the `JOURNAL` list, and the locations of the entries to replay into logs that are not open yet. The
    /// recorded length of the active file includes only synced data.
    pub contents: JournalFiles,
    /// Handles of the files that were erased. Closing them frees their space, which is slow, so a group commit leaves
    /// that to the next [`Journal::erase_expired`].
    pub unlinked: Vec<Arc<dyn DiskFile>>,
    /// The number of further appends to reject before the journal is tried again.
    paused_for: u32,
    status: JournalStatus,
}

/// The journal file that is currently being appended to. It is the last file in the `JOURNAL` list.
#[derive(Debug)]
pub(super) struct ActiveJournalFile {
    pub open: OpenJournalFile,
    end_bytes: u64,
    len_bytes: u64,
}

/// The state that is private to the thread that is currently writing to the journal.
#[derive(Debug, Default)]
pub(super) struct JournalWriterState {
    pub current: Option<ActiveJournalFile>,
    /// The buffer of the previous group commit, kept so that its allocation can be reused.
    spare: Vec<u8>,
    /// Whether a round has run since the last call of [`Journal::free_idle_buffers`].
    was_busy: bool,
}

/// A node's journal.
#[derive(Debug)]
pub struct Journal {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) data_dir: PathBuf,
    options: JournalOptions,
    space: Arc<SpaceAccount>,
    /// The memory in which logs keep the entries that only the journal has on disk.
    pub(super) tail_memory: TailMemory,
    pub(super) is_allowed: AtomicBool,
    files_begun: AtomicU64,
    /// The state of the thread that performs a group commit. To hold both locks, take this one before `state`.
    pub(super) writer: Mutex<JournalWriterState>,
    pub(super) state: Mutex<JournalSharedState>,
}

impl Journal {
    /// Opens the journal of a data directory, and reads its files if there are any. Ignores the entries of logs for
    /// which `exists` returns false. Blocks on disk I/O, but writes nothing.
    ///
    /// # Errors
    /// As [`JournalFiles::read`].
    pub fn open(
        disk: Arc<dyn Disk>,
        data_dir: &Path,
        options: JournalOptions,
        exists: impl Fn(LogKey) -> bool,
    ) -> Result<Self, LogError> {
        let mut state = JournalSharedState {
            contents: JournalFiles::read(&*disk, data_dir)?,
            ..JournalSharedState::default()
        };
        let has_file = |slot: &usize| disk.exists(&file_path(data_dir, *slot)).unwrap_or(true);
        let found = (0..FILES_MAX).filter(|slot| state.contents.salt.is_some() && has_file(slot));
        state.ages =
            JournalFileAges::from_existing_files(found.fold(0, |slots, slot| slots | 1 << slot));
        state.contents.locations.retain(|key, _| exists(*key));
        for (key, places) in &state.contents.locations {
            let slots = places.iter().fold(0, |slots, place| slots | 1 << place.slot);
            let last = places.iter().map(|place| place.index).max().unwrap_or_default();
            state.pins.add(*key, last, slots, options.bytes_max);
        }
        let space = SpaceAccount::new(Arc::clone(&disk), data_dir, options.reserve_free_bytes);
        Ok(Self {
            disk,
            space: Arc::new(space),
            tail_memory: TailMemory::within(&MemoryPool::default()),
            data_dir: data_dir.to_owned(),
            is_allowed: AtomicBool::new(options.bytes_max > 0),
            options,
            files_begun: AtomicU64::new(0),
            writer: Mutex::default(),
            state: Mutex::new(state),
        })
    }

    /// Makes the journal share the logs' accounting of free disk space instead of tracking it separately.
    #[must_use]
    pub fn with_space(self, space: Arc<SpaceAccount>) -> Self {
        Self { space, ..self }
    }

    /// Charges the entries that logs keep in memory to `pool`, of which they may take a part.
    #[must_use]
    pub fn with_memory(self, pool: &MemoryPool) -> Self {
        Self { tail_memory: TailMemory::within(pool), ..self }
    }

    pub(super) fn forbid(&self) {
        self.is_allowed.store(false, Ordering::SeqCst);
    }

    /// Returns whether the journal may hold any log entries, including entries that are still being written.
    pub(super) fn may_hold_copies(&self) -> bool {
        self.is_allowed.load(Ordering::SeqCst) || self.state.lock().contents.salt.is_some()
    }

    /// Returns how many times the journal has had to move on to another file.
    pub fn files_begun(&self) -> u64 {
        self.files_begun.load(Ordering::Relaxed)
    }

    /// Returns the journal's counters and state.
    pub fn status(&self) -> JournalStatus {
        let state = self.state.lock();
        let files = state.contents.files.len();
        let logs = state.pins.len();
        let mut status = JournalStatus { files, logs, ..state.status.clone() };
        let has_free_file = (state.pins.slots().count_ones() as usize) < FILES_MAX;
        status.trouble.take_if(|it| has_free_file && matches!(it, JournalTrouble::AllNeeded(_)));
        status
    }

    /// Queues copies of `entries` for the journal's next sync, and returns a flag that is set once they are durable.
    /// Returns `None` if the journal cannot accept them, in which case the log must sync its own segment.
    pub(super) fn stage(
        &self,
        key: LogKey,
        truncations: u64,
        entries: &[Entry],
    ) -> Option<JournalSyncedFlag> {
        if !self.is_allowed.load(Ordering::SeqCst) {
            return None;
        }
        let copy_bytes = |entry: &Entry| COPY_HEADER_BYTES as u64 + entry.payload.len_bytes();
        let bytes: u64 = entries.iter().map(copy_bytes).sum();
        let mut state = self.state.lock();
        if state.paused_for > 0 {
            state.paused_for -= 1;
            return None;
        }
        let bytes_max = ROUND_BYTES_MAX.min(self.options.file_bytes() / 2);
        if state.has_failed() || state.staged.body.len() as u64 + bytes > bytes_max {
            return None;
        }
        entries
            .iter()
            .for_each(|entry| round::push_copy(&mut state.staged.body, key, truncations, entry));
        state.staged.logs.push(key);
        state.pins.add(key, entries.last()?.index, 0, self.options.bytes_max);
        Some(Arc::clone(&state.staged.synced_flag))
    }

    /// Writes all staged entries, and blocks while one sync makes them durable. Returns the logs that should sync their
    /// segments soon, so that a journal file can be reused.
    ///
    /// If the write or sync fails, [`Journal::status`] reports why, and the affected logs sync their own segments.
    pub fn sync(&self) -> Vec<LogKey> {
        let mut writer = self.writer.lock();
        let next = PendingGroupCommit {
            body: std::mem::take(&mut writer.spare),
            ..PendingGroupCommit::default()
        };
        let (staged, has_failed) = {
            let mut state = self.state.lock();
            (std::mem::replace(&mut state.staged, next), state.has_failed())
        };
        let PendingGroupCommit { mut body, logs, synced_flag } = staged;
        let mut due = Vec::new();
        if !logs.is_empty() && !has_failed {
            let outcome = self.write_round(&mut writer, &body, &logs);
            synced_flag.store(outcome.is_ok(), Ordering::Release);
            let mut state = self.state.lock();
            due = state.pins.take_due();
            if let Err(trouble) = &outcome {
                writer.current = None;
                state.paused_for = knob!("journal.pause-appends", PAUSE_APPENDS, [2, 16]);
                if let JournalTrouble::AllNeeded(holders) = trouble {
                    due.extend(holders);
                }
            }
            state.status.trouble = outcome.err();
        }
        // The next rounds are likely to be as large as this one, and growing the buffer again would cause page faults.
        body.shrink_to(BUFFER_BYTES_KEPT.max(2 * body.len()));
        body.clear();
        writer.spare = body;
        writer.was_busy = true;
        due
    }

    /// Frees the buffers that earlier rounds have left, unless a round has begun since the last call. Does not block.
    pub fn free_idle_buffers(&self) {
        let Some(mut writer) = self.writer.try_lock() else { return };
        if std::mem::take(&mut writer.was_busy) {
            return;
        }
        let mut state = self.state.lock();
        if state.staged.body.is_empty() {
            state.staged.body = Vec::new();
            drop(state);
            writer.spare = Vec::new();
        }
    }

    fn write_round(
        &self,
        writer: &mut JournalWriterState,
        body: &[u8],
        logs: &[LogKey],
    ) -> Result<(), JournalTrouble> {
        let bytes = round::round_bytes(body.len());
        let file_bytes = self.options.file_bytes();
        let current = match writer.current.take() {
            Some(current) if current.end_bytes + bytes <= file_bytes => current,
            _ => self.next_file(writer)?,
        };
        let ActiveJournalFile { open, end_bytes, len_bytes } = writer.current.insert(current);
        let OpenJournalFile { listed, path, file } = open;
        let end = *end_bytes + bytes;
        let grown = end.next_multiple_of(ZERO_STEP_BYTES).min(file_bytes).max(end);
        let upto = if end > *len_bytes && bytes < LARGE_ROUND_BYTES { grown } else { end };
        let zeros = upto - *end_bytes - (HEADER_BYTES + body.len()) as u64;
        let claim =
            (upto > *len_bytes).then(|| self.space.claim(upto - *len_bytes, Priority::Optional));
        let _claim = claim.transpose().map_err(to_journal_failure)?;
        let header = JournalWriteHeader::encode(listed.salt, *end_bytes, body);
        zeros::write_after(&**file, &[&header, body], zeros, *end_bytes)
            .map_err(|source| to_journal_failure(write_failed("write", path, source)))?;
        if !is_injected(InjectedLogBug::JournalNotSynced) {
            file.sync_data().map_err(|source| to_journal_failure(sync_failed(path, source)))?;
        }
        *end_bytes = end;
        *len_bytes = upto.max(*len_bytes);
        let mut state = self.state.lock();
        for key in logs {
            state.pins.add(*key, RaftIndex(0), 1 << listed.slot, self.options.bytes_max);
        }
        state.pins.wrote(bytes);
        if let Some(last) = state.contents.files.last_mut() {
            last.listed.end_bytes = Some(end);
        }
        state.status.syncs += 1;
        state.status.appends += logs.len() as u64;
        state.status.written_bytes += bytes;
        Ok(())
    }

    /// Creates or reuses a journal file for the next writes. Rewrites the `JOURNAL` list to name that file and the
    /// files that logs still need.
    fn next_file(
        &self,
        writer: &mut JournalWriterState,
    ) -> Result<ActiveJournalFile, JournalTrouble> {
        self.files_begun.fetch_add(1, Ordering::Relaxed);
        let (mut files, last_salt) = self.needed_files();
        let is_free = |slot: &usize| files.iter().all(|file| file.listed.slot != *slot);
        let Some(slot) = (0..FILES_MAX).find(is_free) else {
            let oldest = 1 << files[0].listed.slot;
            coverage_point!("journal.all-files-needed");
            return Err(JournalTrouble::AllNeeded(
                self.state.lock().pins.holding(oldest).collect(),
            ));
        };
        // Erase the file if it has expired. Otherwise a busy journal might reuse it forever.
        let expired = self.state.lock().ages.expired();
        self.erase(writer, expired & 1 << slot).map_err(to_journal_failure)?;
        let disk = &*self.disk;
        let path = file_path(&self.data_dir, slot);
        let failed = |source| to_journal_failure(write_failed("creation", &path, source));
        let is_reused = disk.exists(&path).map_err(failed)?;
        let wanted_bytes = self.options.reserve_free_bytes + 2 * self.options.bytes_max;
        if !is_reused && disk.free_bytes(&self.data_dir).map_err(failed)? < wanted_bytes {
            return Err(JournalTrouble::NoRoom);
        }
        if last_salt.is_none() {
            // Create the `JOURNAL` list before the first journal file, because files without a list count as damage.
            JournalFileList::default().write(disk, &self.data_dir).map_err(to_journal_failure)?;
        }
        marker::create(disk, &self.data_dir).map_err(to_journal_failure)?;
        let folder = self.data_dir.join(FOLDER);
        disk.create_dir_all(&folder).map_err(failed)?;
        let file = if is_reused { disk.open(&path) } else { disk.create_new(&path) };
        let file = file.map_err(failed)?;
        // Sync even if the file already existed: a process may have exited before its name was durable.
        disk.sync_dir(&folder)
            .map_err(|source| to_journal_failure(sync_failed(&folder, source)))?;
        let len_bytes = file.len().map_err(failed)?;
        let salt = next_salt(last_salt.unwrap_or(0), self.options.seed);
        let open = OpenJournalFile {
            listed: JournalFileListEntry { slot, salt, end_bytes: None },
            path,
            file,
        };
        files.push(open.clone());
        self.state.lock().ages.write(slot);
        self.write_list(&files, salt).map_err(to_journal_failure)?;
        coverage_point!("journal.file-reused", is_reused);
        if let Some(last) = files.last_mut() {
            last.listed.end_bytes = Some(0);
        }
        let mut state = self.state.lock();
        state.contents.files = files;
        state.contents.salt = Some(salt);
        state.status.reused_files += u64::from(is_reused);
        drop(state);
        // Shrink a reused file if the configured size was lowered. This must follow the write of the new list, because
        // the previous list may have recorded the file's old length.
        let file_bytes = self.options.file_bytes();
        if len_bytes > file_bytes {
            let cut = open.file.set_len(file_bytes);
            cut.map_err(|source| to_journal_failure(write_failed("trim", &open.path, source)))?;
        }
        Ok(ActiveJournalFile { open, end_bytes: 0, len_bytes: len_bytes.min(file_bytes) })
    }

    /// Returns the journal files that logs still need, and the salt most recently assigned to a file.
    fn needed_files(&self) -> (Vec<OpenJournalFile>, Option<u64>) {
        let state = self.state.lock();
        let slots =
            if is_injected(InjectedLogBug::ReuseNeededFiles) { 0 } else { state.pins.slots() };
        let files = state.contents.files.iter().filter(|file| slots & 1 << file.listed.slot != 0);
        (files.cloned().collect(), state.contents.salt)
    }

    pub(super) fn write_list(&self, files: &[OpenJournalFile], salt: u64) -> Result<(), LogError> {
        let files = files.iter().map(|file| file.listed).collect();
        JournalFileList { salt, files }.write(&*self.disk, &self.data_dir)
    }

    /// Allows the journal to discard a log's entries. Call this after the log has synced its segment or was deleted.
    pub fn release(&self, key: LogKey) {
        let mut state = self.state.lock();
        state.pins.remove(key);
        state.contents.locations.remove(&key);
    }

    /// Allows the journal to discard an open log's entries up to `durable`. The others were written after the position
    /// `since_bytes`.
    pub(super) fn release_upto(&self, key: LogKey, durable: RaftIndex, since_bytes: u64) {
        self.state.lock().pins.remove_upto(key, durable, since_bytes, self.options.bytes_max);
    }

    /// Locates the journal entries to replay into a log that is being opened and ends at index `last`. Also returns
    /// whether the log has staged entries since the node started. Returns `None` if the journal has no entry after
    /// `last`. Blocks on disk I/O.
    pub(super) fn copies_after(
        &self,
        key: LogKey,
        last: RaftIndex,
    ) -> Result<Option<(JournalFiles, bool)>, LogError> {
        let state = self.state.lock();
        let Some(slots) = state.pins.slots_after(key, last) else { return Ok(None) };
        let files = state.contents.files.iter().filter(|file| slots & 1 << file.listed.slot != 0);
        let files = files.cloned().collect();
        let places = state.contents.locations.get(&key).cloned();
        drop(state);
        Ok(Some(match places {
            Some(places) => {
                (JournalFiles { files, locations: [(key, places)].into(), salt: None }, false)
            }
            None => (JournalFiles::scan(files, Some(key))?, true),
        }))
    }

    /// Returns whether the journal may hold entries that the log has not synced to its own files.
    pub fn is_needed_by(&self, key: LogKey) -> bool {
        self.state.lock().pins.slots_after(key, RaftIndex(0)).is_some()
    }

    pub(super) fn count_replayed(&self, entries: u64) {
        self.state.lock().status.replayed_entries += entries;
    }
}

impl JournalSharedState {
    fn has_failed(&self) -> bool {
        matches!(self.status.trouble, Some(JournalTrouble::Failed(_)))
    }
}

fn to_journal_failure(error: LogError) -> JournalTrouble {
    match &error {
        LogError::DiskFull { .. } => JournalTrouble::NoRoom,
        LogError::WriteFailed { source, .. } if is_full(source) => JournalTrouble::NoRoom,
        _ if error.is_out_of_files() => JournalTrouble::ShortOfFiles,
        _ => JournalTrouble::Failed(with_causes(&error)),
    }
}

/// Derives the next salt from the previous one, so that salts differ even if the node always starts with the same seed.
fn next_salt(last: u64, seed: u64) -> u64 {
    (last ^ seed).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29).wrapping_add(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EntryPayload;
    use crate::disk::SimDisk;
    use duramen_model::Term;

    #[test]
    fn only_an_idle_journal_frees_its_buffers() {
        let disk = Arc::new(SimDisk::new());
        let data_dir = Path::new("/data");
        disk.create_dir_all(data_dir).unwrap();
        let options = JournalOptions { bytes_max: 8192, reserve_free_bytes: 0, seed: 7 };
        let journal = Journal::open(disk, data_dir, options, |_| true).unwrap();
        for index in 1..=2 {
            let payload = EntryPayload::Internal(vec![7_u8; 100].into());
            let entry = Entry { term: Term(1), index: RaftIndex(index), payload };
            journal.stage(LogKey { group: 1, replica: 1 }, 0, &[entry]).unwrap();
            journal.free_idle_buffers();
            assert!(!journal.state.lock().staged.body.is_empty());
            let _due = journal.sync();
        }
        journal.free_idle_buffers();
        assert_ne!(journal.writer.lock().spare.capacity(), 0, "between two rounds");
        journal.free_idle_buffers();
        assert_eq!(journal.writer.lock().spare.capacity(), 0);
        assert_eq!(journal.state.lock().staged.body.capacity(), 0);
    }
}
