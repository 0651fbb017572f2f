//! The audit log, which records denied requests and administrative actions as hash-chained JSON lines in `audit/` below
//! the data directory. Start reading at `AuditLog`.
//!
//! Lines are written to local files first, because denials must be recorded even while no Raft group has a leader. They
//! are then copied to a topic ([`AuditLogTailer`]), so that an attacker who controls a node's disk cannot rewrite that
//! node's audit history.
//!
//! Identical events within a short time are merged into one line with a count. Each source (a client's name and
//! address) is rate limited, so that it cannot crowd out the others: its events above the limit are only counted. The
//! writer thread exists only while there is something to write. If its queue is full, events are dropped, and a later
//! line reports how many.

mod copy_progress;
mod read;
#[cfg(test)]
mod tests;

pub use copy_progress::{last_copied_line, set_copied};
pub use read::{AuditLogTailer, end, files, read};

use crate::data_dir::sync_directory;
use duramen_metadata::access::{
    AuditEntry, AuditEvent, AuditHashChain, AuditSink, AuditWriteCounts, verify_line,
};
use duramen_model::Clock;
use duramen_observe::metrics::Counter;
use parking_lot::{Condvar, Mutex, MutexGuard};
use read::{closed_name, last_line};
use slog::{Logger, error};
use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The log's directory, below the data directory.
pub const DIRECTORY: &str = "audit";
const CURRENT_FILE: &str = "current.jsonl";
/// The maximum number of distinct events that wait to be written.
const PENDING_EVENTS_MAX: usize = 1024;
/// The length at which each text field of a line is truncated.
const TEXT_BYTES_MAX: usize = 2048;
/// The rate limit for each source (a client's name and address): the maximum number of distinct denial and change
/// events per window. Further events are only counted, without their details.
const EVENTS_PER_SOURCE_MAX: u32 = 20;
const RATE_LIMIT_WINDOW_MS: i64 = 1_000;
/// The text that replaces the request's details when a source exceeds its rate limit.
const RATE_LIMITED_TEXT: &str = "more than its share of lines: what it asked for is only counted";
/// The time during which repeats of an audit event are merged into one line.
const MERGE_WINDOW: Duration = Duration::from_millis(100);
/// The idle time after which the writer thread exits.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
const DENIED: &str = "denied";
const CHANGE: &str = "change";
/// The size at which an audit log file is rotated.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// The maximum number of rotated files that are kept.
const FILES_MAX: usize = 64;

/// A handle for writing to the audit log. All clones share the same writer.
#[derive(Debug, Clone)]
pub struct AuditLog(Arc<AuditWriterState>);

#[derive(Debug)]
struct AuditWriterState {
    directory: PathBuf,
    clock: Arc<dyn Clock>,
    logger: Logger,
    pending: Mutex<PendingAuditEvents>,
    changed: Condvar,
    /// The number of the last line that this writer has stored, or 0 if it has stored none yet.
    last_stored_line: watch::Sender<u64>,
    written: Counter,
    lost: Counter,
    /// The size at which a file is rotated.
    file_bytes_max: u64,
    /// The maximum number of rotated audit log files that are kept.
    files_max: usize,
}

#[derive(Debug, Default)]
struct PendingAuditEvents {
    events: Vec<(AuditEvent, i64, u64)>,
    event_indexes: HashMap<AuditEvent, usize>,
    /// The state of the rate limit: the start of the current window in wall-clock milliseconds, and the event count of
    /// each source (a client's name and address) in that window.
    rate_limit_window: (i64, HashMap<(Option<String>, String), u32>),
    lost: u64,
    is_writing: bool,
}

impl PendingAuditEvents {
    /// Counts an event against its source's rate limit, and returns whether it is within the limit.
    fn try_admit(&mut self, note: &AuditEvent, now: i64) -> bool {
        let (since, counts) = &mut self.rate_limit_window;
        if !(0..RATE_LIMIT_WINDOW_MS).contains(&(now - *since)) {
            *since = now;
            *counts = HashMap::new();
        }
        // Limit the memory used for tracking sources. Once the map is full, treat new sources as over their rate limit.
        let source = (note.subject.clone(), note.peer.clone());
        if counts.len() >= PENDING_EVENTS_MAX && !counts.contains_key(&source) {
            return false;
        }
        let counts = counts.entry(source).or_default();
        *counts += 1;
        *counts <= EVENTS_PER_SOURCE_MAX
    }
}

impl AuditLog {
    /// Creates the audit log of a data directory. No file is created before the first event.
    pub fn new(data_dir: &Path, clock: Arc<dyn Clock>, logger: Logger) -> Self {
        Self::with_limits(data_dir, clock, logger, FILE_BYTES_MAX, FILES_MAX)
    }

    fn with_limits(
        data_dir: &Path,
        clock: Arc<dyn Clock>,
        logger: Logger,
        file_bytes_max: u64,
        files_max: usize,
    ) -> Self {
        let directory = data_dir.join(DIRECTORY);
        let pending = Mutex::default();
        let changed = Condvar::new();
        let stored = watch::Sender::new(0);
        let written = Counter::default();
        let lost = Counter::default();
        let shared = AuditWriterState {
            directory,
            clock,
            logger,
            pending,
            changed,
            last_stored_line: stored,
            written,
            lost,
            file_bytes_max,
            files_max,
        };
        Self(Arc::new(shared))
    }

    /// Returns the directory that contains the audit log's files.
    pub fn directory(&self) -> &Path {
        &self.0.directory
    }

    /// Returns a receiver that tracks the number of the last line that was stored in the audit log.
    pub fn stored(&self) -> watch::Receiver<u64> {
        self.0.last_stored_line.subscribe()
    }

    /// Returns a reader for the lines that follow line number `after`.
    pub fn tail(&self, after: u64) -> AuditLogTailer {
        AuditLogTailer { directory: self.0.directory.clone(), after, cursor: None }
    }

    /// Returns `true` if no events are waiting to be stored, or if the writer thread is not running.
    pub fn is_idle(&self) -> bool {
        let pending = self.0.lock_pending();
        !pending.is_writing || pending.is_empty()
    }

    /// Blocks until all events so far are stored, for at most `time`. Returns `true` if no event remains unstored.
    pub fn flush(&self, time: Duration) -> bool {
        let mut pending = self.0.lock_pending();
        let is_pending =
            |pending: &mut PendingAuditEvents| pending.is_writing && !pending.is_empty();
        self.0.changed.wait_while_for(&mut pending, is_pending, time);
        pending.is_empty()
    }
}

impl AuditSink for AuditLog {
    fn record_event(&self, mut note: AuditEvent) {
        let subject = note.subject.iter_mut();
        for text in [&mut note.call, &mut note.what, &mut note.outcome].into_iter().chain(subject) {
            if text.len() > TEXT_BYTES_MAX {
                let end = (0..=TEXT_BYTES_MAX).rev().find(|at| text.is_char_boundary(*at));
                text.truncate(end.unwrap_or(0));
            }
        }
        let now = self.0.clock.wall().0;
        let mut pending = self.0.lock_pending();
        let is_known = pending.event_indexes.contains_key(&note);
        if matches!(note.kind, DENIED | CHANGE) && !is_known && !pending.try_admit(&note, now) {
            note = AuditEvent {
                call: String::new(),
                what: RATE_LIMITED_TEXT.into(),
                outcome: if note.kind == DENIED { DENIED } else { "not known" }.into(),
                ..note
            };
        }
        match pending.event_indexes.get(&note).copied() {
            Some(index) => pending.events[index].2 += 1,
            None if pending.events.len() >= PENDING_EVENTS_MAX => {
                pending.lost += 1;
                self.0.lost.one();
            }
            None => {
                let index = pending.events.len();
                pending.event_indexes.insert(note.clone(), index);
                pending.events.push((note, now, 1));
            }
        }
        if !pending.is_writing {
            pending.is_writing = true;
            let shared = Arc::clone(&self.0);
            let thread = std::thread::Builder::new().name("duramen-audit".into());
            if let Err(error) = thread.spawn(move || shared.run_writer()) {
                pending.is_writing = false;
                error!(self.0.logger, "cannot start the audit log's writer thread";
                    "error" => %error);
            }
        }
        drop(pending);
        self.0.changed.notify_all();
    }

    fn counts(&self) -> AuditWriteCounts {
        AuditWriteCounts { written: self.0.written.get(), lost: self.0.lost.get() }
    }
}

impl PendingAuditEvents {
    fn is_empty(&self) -> bool {
        self.events.is_empty() && self.lost == 0
    }
}

impl AuditWriterState {
    fn lock_pending(&self) -> MutexGuard<'_, PendingAuditEvents> {
        self.pending.lock()
    }

    /// Runs the writer thread, which writes events as they arrive and exits when it has been idle for `IDLE_TIMEOUT`.
    fn run_writer(&self) {
        let mut file = None;
        loop {
            let mut pending = self.lock_pending();
            let waited = self.changed.wait_while_for(
                &mut pending,
                |pending| pending.is_empty(),
                IDLE_TIMEOUT,
            );
            if waited.timed_out() && pending.is_empty() {
                pending.is_writing = false;
                drop(pending);
                self.changed.notify_all();
                return;
            }
            drop(pending);
            // Wait briefly, so that repeats of an event are merged into one line.
            std::thread::sleep(MERGE_WINDOW);
            let (notes, lost) = {
                let mut pending = self.lock_pending();
                pending.event_indexes.clear();
                (pending.events.clone(), pending.lost)
            };
            let count = notes.len();
            let times: u64 = notes.iter().map(|(.., times)| times).sum();
            let appended = self.append(&mut file, notes, lost);
            let mut pending = self.lock_pending();
            pending.events.drain(..count);
            pending.event_indexes = {
                let places = pending.events.iter().enumerate();
                places.map(|(index, (note, ..))| (note.clone(), index)).collect()
            };
            match &appended {
                Ok(()) => pending.lost -= lost,
                // The next event starts a new writer thread. Once the disk works again, a line reports how many events
                // were lost.
                Err(_) => {
                    pending.lost += times;
                    pending.is_writing = false;
                    self.lost.add(times);
                }
            }
            drop(pending);
            self.changed.notify_all();
            if let Err(error) = appended {
                error!(self.logger, "the audit log cannot be written"; "error" => %error,
                    "directory" => %self.directory.display(), "lines" => count);
                return;
            }
        }
    }

    fn append(
        &self,
        open: &mut Option<(File, AuditHashChain, u64)>,
        notes: Vec<(AuditEvent, i64, u64)>,
        lost: u64,
    ) -> io::Result<()> {
        let (file, chain, bytes) = match open {
            Some(open) => open,
            None => open.insert(self.open()?),
        };
        let lines = notes.len() as u64 + u64::from(lost > 0);
        let mut text = String::new();
        for (note, at_ms, times) in notes {
            text.push_str(&chain.append(AuditEntry { at_ms, times, ..entry_of(note) }));
            text.push('\n');
        }
        if lost > 0 {
            let at_ms = self.clock.wall().0;
            let note = AuditEvent {
                kind: "lost",
                what: "there was no room for these".into(),
                ..AuditEvent::default()
            };
            text.push_str(&chain.append(AuditEntry { at_ms, times: lost, ..entry_of(note) }));
            text.push('\n');
        }
        file.write_all(text.as_bytes())?;
        duramen_model::sync_data(file)?;
        self.written.add(lines);
        *bytes += text.len() as u64;
        let number = chain.number;
        if *bytes >= self.file_bytes_max {
            *open = None;
            self.rotate(number)?;
        }
        self.last_stored_line.send_replace(number);
        Ok(())
    }

    /// Opens the current audit log file for appending. If a crash has left its last line incomplete, removes that line.
    #[allow(clippy::disallowed_methods, reason = "writes the audit log")]
    fn open(&self) -> io::Result<(File, AuditHashChain, u64)> {
        fs::create_dir_all(&self.directory)?;
        let path = self.directory.join(CURRENT_FILE);
        let mut file = File::options().read(true).append(true).create(true).open(&path)?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        // Search bytes instead of text, because the file may end in the middle of a character.
        let whole = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        if whole < bytes.len() {
            file.set_len(whole as u64)?;
        }
        file.seek(SeekFrom::End(0))?;
        let last = match String::from_utf8_lossy(&bytes[..whole]).lines().last() {
            Some(line) => Some(line.to_owned()),
            None => files(&self.directory)?.into_iter().rev().find_map(|file| last_line(&file)),
        };
        let mut chain = None;
        let begins = last.is_none_or(|line| verify_line(&mut chain, &line).is_ok());
        if !begins {
            return Err(io::Error::other(
                "its last line was changed: see `duramen audit verify`; stop the node, move the \
                 file aside and start it again",
            ));
        }
        sync_directory(&self.directory)?;
        Ok((file, chain.unwrap_or_default(), whole as u64))
    }

    #[allow(clippy::disallowed_methods, reason = "writes the audit log")]
    fn rotate(&self, last: u64) -> io::Result<()> {
        let closed = self.directory.join(closed_name(last));
        fs::rename(self.directory.join(CURRENT_FILE), closed)?;
        let all = files(&self.directory)?;
        for old in all.iter().take(all.len().saturating_sub(self.files_max)) {
            fs::remove_file(old)?;
        }
        sync_directory(&self.directory)
    }
}

/// Converts an event into a log entry. `AuditHashChain` fills in the line number and the previous line's hash later.
fn entry_of(note: AuditEvent) -> AuditEntry {
    let AuditEvent { kind, subject, peer, call, what, outcome } = note;
    let kind = kind.into();
    let previous = String::new();
    AuditEntry { number: 0, at_ms: 0, kind, subject, peer, call, what, outcome, times: 1, previous }
}
