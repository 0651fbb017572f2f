//! The writing side of the log. It has a single owner, and its calls block on the disk. `append` reports what was
//! written; only `sync` reports what is durable.
//!
//! Invariants:
//! - Raft indexes and offsets are contiguous across all segments, and there are no gaps between frames.
//! - Readers see a frame only when it is complete, in the data file or in the segment's tail.
//! - After a failed write or sync, the log rejects all further changes.

use super::active::ActiveSegment;
use super::background::PendingCheckpoint;
use super::cancellable_write::CancellableWrite;
use super::checkpoint::{DurableLogPosition, LogRecoveryCheckpoint};
use super::disk::Disk;
use super::entry::{Appended, Entry, Placed, Recovered, Synced, Written};
use super::error::{LogError, is_full};
use super::frame::{self, FrameEncoder};
use super::health::LogHealth;
use super::index::IndexEntry;
use super::journal::PerLogJournalHandle;
use super::options::LogOptions;
use super::recovery;
use super::segment::{Segment, SegmentEndPosition};
use super::space::{Priority, SpaceAccount};
use super::spare::SpareSegmentFile;
use super::view::LogView;
use duramen_model::{Clock, Offset, RaftIndex, Term};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

/// A commit log that is open for writing. It has a single owner, and other threads read it through [`Log::view`].
#[derive(Debug)]
pub struct Log {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) directory: PathBuf,
    pub(super) options: LogOptions,
    pub(super) view: Arc<LogView>,
    pub(super) active: ActiveSegment,
    pub(super) last_term: Term,
    pub(super) previous_term: Term,
    /// The position up to which the log has been synced to disk.
    pub(super) durable: DurableLogPosition,
    /// The checkpoint that is currently stored in the log's checkpoint file.
    pub(super) persisted: LogRecoveryCheckpoint,
    /// The checkpoint with which another thread may be replacing `persisted`.
    pub(super) pending_checkpoint: Option<Box<PendingCheckpoint>>,
    /// The pending write of the producer table, if any.
    pub(super) table_write: Weak<CancellableWrite>,
    pub(super) space: Arc<SpaceAccount>,
    /// The priority of the current write, which determines how much of the disk reserve it may use.
    pub(super) priority: Priority,
    pub(super) spare: Option<SpareSegmentFile>,
    pub(super) encoder: FrameEncoder,
    /// The log's handle to the journal that the node's logs share, or `None` if this log has not joined the journal.
    pub(super) journal_membership: Option<PerLogJournalHandle>,
    /// The last entry that may be removed from the front of the log.
    pub(super) removable_index: RaftIndex,
    /// The removed segments whose files still exist, or `None` if files are deleted at once.
    pub(super) deferred_removals: Option<Vec<Arc<Segment>>>,
    pub(super) health: Arc<LogHealth>,
}

/// The state of a log as recovered from disk, from which writing resumes.
pub(super) struct RecoveredLogState {
    pub segments: Vec<Arc<Segment>>,
    pub active: ActiveSegment,
    pub persisted: LogRecoveryCheckpoint,
    pub previous_term: Term,
    pub identity: u32,
}

impl Log {
    /// Opens or creates the log in `directory`, and recovers it if it was not closed cleanly. The call blocks while
    /// recovery reads everything written since the last checkpoint, at about the speed of the disk.
    ///
    /// # Arguments
    /// - `progress`: called about once per MiB with the number of bytes read so far and the number to read.
    ///
    /// # Errors
    /// - [`LogError::Corrupt`], [`LogError::FileDamaged`], [`LogError::UnknownVersion`]: nothing
    ///   in the directory was changed.
    /// - [`LogError::InvalidOption`], [`LogError::DiskFull`], and I/O errors of the disk.
    pub fn open(
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        directory: &Path,
        options: LogOptions,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<(Self, Recovered), LogError> {
        Self::open_announcing_cut(disk, clock, directory, options, progress, &|| Ok(()))
    }

    /// Like [`Log::open`], but calls `before_cut` before recovery cuts an unreadable end off the log.
    pub fn open_announcing_cut(
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        directory: &Path,
        options: LogOptions,
        progress: &mut dyn FnMut(u64, u64),
        before_cut: &dyn Fn() -> Result<(), LogError>,
    ) -> Result<(Self, Recovered), LogError> {
        options.validate()?;
        let (ready, recovered) = recovery::recover(
            disk.as_ref(),
            clock.as_ref(),
            directory,
            &options,
            progress,
            before_cut,
        )?;
        let view =
            LogView::new(ready.segments, recovered.log_start, disk.clone(), directory.to_owned());
        let durable = ready.active.mark();
        let last_term = recovered.terms.last().map_or(ready.previous_term, |(_, term)| *term);
        let space = SpaceAccount::new(Arc::clone(&disk), directory, options.reserve_free_bytes);
        let log = Self {
            disk,
            clock,
            directory: directory.to_owned(),
            options,
            view: Arc::new(view),
            active: ready.active,
            last_term,
            previous_term: ready.previous_term,
            durable,
            persisted: ready.persisted,
            pending_checkpoint: None,
            table_write: Weak::new(),
            space: Arc::new(space),
            priority: Priority::Records,
            spare: None,
            encoder: FrameEncoder::new(ready.identity),
            journal_membership: None,
            removable_index: RaftIndex(u64::MAX),
            deferred_removals: None,
            health: Arc::default(),
        };
        Ok((log, recovered))
    }

    /// Returns the view through which the log is read.
    pub fn view(&self) -> Arc<LogView> {
        self.view.clone()
    }

    /// The offset that the next record gets.
    pub fn next_offset(&self) -> Offset {
        self.active.segment.extent().next
    }

    /// The first offset that may be read.
    pub fn log_start(&self) -> Offset {
        self.view.start()
    }

    /// Returns the index of the first Raft entry in the log. If the log is empty, this is `last_index` plus one.
    pub fn first_index(&self) -> RaftIndex {
        self.view.segments.load()[0].first_index
    }

    /// Returns the index of the last Raft entry that was written, whether or not it has been synced.
    pub fn last_index(&self) -> RaftIndex {
        self.active.segment.last_index()
    }

    /// Returns the index of the last Raft entry that has been synced to disk.
    pub fn durable_index(&self) -> RaftIndex {
        self.durable.index
    }

    /// The term of the last entry written.
    pub fn last_term(&self) -> Term {
        self.last_term
    }

    /// Returns whether a write or sync has failed. A poisoned log rejects all changes, but can still be read.
    pub fn is_poisoned(&self) -> bool {
        self.health.check().is_err()
    }

    /// Appends entries, and rolls to new segments as needed. The entries are not durable until they are synced. The
    /// call blocks while it writes, and also waits for a disk sync if it rolls a segment.
    ///
    /// # Errors
    /// - [`LogError::NotContiguous`], [`LogError::TermWentBack`], [`LogError::EmptyEntry`],
    ///   [`LogError::EntryTooLarge`]: nothing was written.
    /// - [`LogError::DiskFull`]: nothing was appended; call again when there is space.
    /// - [`LogError::WriteFailed`], [`LogError::SyncFailed`]: the log is poisoned.
    pub fn append(&mut self, entries: &[Entry]) -> Result<Appended, LogError> {
        let bytes = self.check_entries(entries)?;
        self.append_to_files(entries, bytes)
    }

    /// Like [`Log::append`], but may keep the entries in memory, where readers find them too. They reach the segment in
    /// one write with later entries, at the latest with the next sync. Until then, they are lost with the process unless
    /// the journal has them, so follow this call with [`Log::stage`].
    ///
    /// # Errors
    /// As [`Log::append`].
    pub fn append_to_tail(&mut self, entries: &[Entry]) -> Result<Appended, LogError> {
        let bytes = self.check_entries(entries)?;
        if self.fit_active_segment(entries) && self.make_room_in_tail(bytes)? {
            self.append_to_memory(entries)
        } else {
            self.append_to_files(entries, bytes)
        }
    }

    /// Like [`Log::append_to_tail`], but never touches the disk. Returns `None`, with nothing changed, if the append
    /// would have to, or if it is invalid.
    pub fn try_append_to_tail(&mut self, entries: &[Entry]) -> Option<Result<Appended, LogError>> {
        let bytes = self.check_entries(entries).ok()?;
        let is_ready = self.fit_active_segment(entries)
            && self.is_tail_ready_for(bytes)
            && self.active.index.can_buffer(self.active.segment.extent().entries, entries.len());
        is_ready.then(|| self.append_to_memory(entries))
    }

    fn fit_active_segment(&self, entries: &[Entry]) -> bool {
        !entries.is_empty() && self.count_fitting_entries(entries) == entries.len()
    }

    fn append_to_memory(&mut self, entries: &[Entry]) -> Result<Appended, LogError> {
        self.append_atomically(|log, out| log.append_run(entries, out, Self::push_to_tail))
    }

    /// Appends checked entries, for which it claims `new_bytes` of disk space.
    pub(super) fn append_to_files(
        &mut self,
        entries: &[Entry],
        new_bytes: u64,
    ) -> Result<Appended, LogError> {
        let _claim = self.space.claim(new_bytes, self.priority)?;
        self.append_atomically(|log, out| log.append_runs(entries, out))
    }

    fn append_atomically(
        &mut self,
        append: impl FnOnce(&mut Self, &mut Appended) -> Result<(), LogError>,
    ) -> Result<Appended, LogError> {
        let last = self.last_index();
        let last_term = self.last_term;
        let mut appended = Appended { placed: Vec::new(), bytes: 0 };
        let outcome = append(self, &mut appended);
        self.encoder.clear();
        match outcome {
            Ok(()) => Ok(appended),
            Err(error) if error.is_disk_full() => {
                self.space.forget();
                self.active.may_have_stale_index = true;
                // Some entries were written before the disk filled up. Remove them, because an append is all or
                // nothing.
                if self.last_index() > last {
                    self.cut_after(last).map_err(|error| {
                        let cause = self.poison(error).to_string();
                        LogError::Poisoned { cause }
                    })?;
                    self.last_term = last_term;
                }
                Err(error)
            }
            Err(error) => Err(self.poison(error)),
        }
    }

    /// Makes all written entries durable with one `fdatasync`. Blocks. Without a journal, this is the only way to get a
    /// [`Synced`].
    ///
    /// # Errors
    /// [`LogError::SyncFailed`]: the log is poisoned, and the sync is never retried.
    pub fn sync(&mut self) -> Result<Synced, LogError> {
        self.check_alive()?;
        if self.durable != self.active.mark() {
            self.sync_active().map_err(|error| self.poison(error))?;
        }
        self.journal_membership.iter_mut().for_each(PerLogJournalHandle::segment_synced);
        Ok(Synced::new(self.durable.index, self.durable.next))
    }

    /// Returns the position up to which the log has been written, but not necessarily synced. This suffices to
    /// acknowledge records at durability levels weaker than `fsync`.
    pub fn written(&self) -> Written {
        let segment = &self.active.segment;
        let SegmentEndPosition { entries, next, .. } = segment.written_extent();
        Written::new(RaftIndex(segment.first_index.0 + entries - 1), next)
    }

    /// Saves the durable position in the checkpoint file. The next recovery then has less to scan, and can tell damage
    /// before this position from an interrupted write. Also rebuilds segment indexes that were found to be wrong.
    /// Blocks on disk I/O, so call it when the log is idle.
    ///
    /// # Errors
    /// [`LogError::DiskFull`]: the old checkpoint stays valid. Other errors poison the log.
    pub fn checkpoint(&mut self) -> Result<(), LogError> {
        self.begin_checkpoint(None)?.run();
        self.finish_checkpoint()
    }

    /// Rebuilds the indexes that were found to be wrong, and saves rebuilt time indexes. Fails like [`Log::checkpoint`].
    pub fn repair_indexes(&mut self) -> Result<(), LogError> {
        self.check_alive()?;
        let outcome = self.rebuild_suspect_indexes().and_then(|()| self.save_times());
        self.poison_unless_full(outcome)
    }

    /// Syncs the log and writes a checkpoint, so that reopening the log needs no recovery scan. Blocks on disk I/O.
    ///
    /// # Errors
    /// Returns the same errors as [`Log::sync`] and [`Log::checkpoint`]. After an error, the next start has to scan the
    /// log to recover it.
    pub fn close(mut self) -> Result<(), LogError> {
        let _ = self.sync()?; // nobody waits for an acknowledgement any more
        self.drop_spare()?;
        self.save_times()?;
        self.write_final_checkpoint()
    }

    pub(super) fn identity(&self) -> u32 {
        self.encoder.identity()
    }

    pub(super) fn check_alive(&self) -> Result<(), LogError> {
        self.health.check()
    }

    /// Marks the log as failed because of `error`, so that it rejects all further writes. Returns `error` unchanged.
    pub(super) fn poison(&mut self, error: LogError) -> LogError {
        self.health.poison(&error);
        error
    }

    pub(super) fn poison_unless_full<T>(
        &mut self,
        outcome: Result<T, LogError>,
    ) -> Result<T, LogError> {
        outcome.map_err(|error| if error.is_disk_full() { error } else { self.poison(error) })
    }

    /// Checks that the log can take `entries`, and returns the disk space needed to append them.
    pub(super) fn check_entries(&self, entries: &[Entry]) -> Result<u64, LogError> {
        self.check_alive()?;
        let mut expected = self.last_index().next();
        let mut last = self.last_term;
        let mut needed = 0;
        for entry in entries {
            let index = entry.index;
            let found = entry.term;
            if index != expected {
                return Err(LogError::NotContiguous { expected, found: index });
            }
            if found < last {
                return Err(LogError::TermWentBack { index, last, found });
            }
            let (frame_bytes, records) = frame::measure(entry);
            let is_data = entry.payload.is_data();
            if is_data && records == 0 {
                return Err(LogError::EmptyEntry { index });
            }
            let frame_bytes_max = self.options.frame_bytes_max;
            if frame_bytes > frame_bytes_max || records > u64::from(u32::MAX) {
                return Err(LogError::EntryTooLarge { frame_bytes, frame_bytes_max });
            }
            expected = index.next();
            last = found;
            needed += frame_bytes;
        }
        Ok(needed)
    }

    fn append_runs(&mut self, entries: &[Entry], out: &mut Appended) -> Result<(), LogError> {
        let mut rest = entries;
        while !rest.is_empty() {
            let mut count = self.count_fitting_entries(rest);
            if count == 0 {
                self.roll()?;
                count = self.count_fitting_entries(rest).max(1);
            }
            self.append_run(&rest[..count], out, Self::write_parts)?;
            rest = &rest[count..];
        }
        Ok(())
    }

    /// Whether an entry needs a new segment. A segment without records accepts any entry, because a new segment would
    /// begin at the same offset and have the same name.
    fn is_full_for(&self, frame_bytes: u64, records: u64, extent: SegmentEndPosition) -> bool {
        let relative_end = extent.next.0 + records - self.active.segment.base.0;
        // An entry without records, such as a new leader's first entry, may use the full segment size. If it closed
        // the segment early, an election alone could let retention remove all of the log's records.
        let bytes_max =
            if records > 0 { self.active_bytes_max() } else { self.options.segment_bytes_max };
        extent.next > self.active.segment.base
            && (extent.bytes + frame_bytes > bytes_max
                || extent.entries >= u64::from(self.options.segment_entries_max)
                || relative_end > u64::from(u32::MAX))
    }

    /// Returns how many of `entries` fit into the active segment before a new one must begin.
    pub fn count_fitting_entries(&self, entries: &[Entry]) -> usize {
        // A write that may use the disk reserve does not roll a segment because of its age. The new segment would take
        // more space than the entries themselves.
        if self.is_aged() && self.priority == Priority::Records {
            return 0;
        }
        let mut extent = self.active.segment.extent();
        let fitting = entries.iter().take_while(|entry| {
            let (frame_bytes, records) = frame::measure(entry);
            let fits = !self.is_full_for(frame_bytes, records, extent);
            extent.bytes += frame_bytes;
            extent.entries += 1;
            extent.next = extent.next.plus(records);
            fits
        });
        fitting.count()
    }

    /// True when the active segment holds records and has reached its maximum age.
    pub fn is_aged(&self) -> bool {
        // A segment that was created while the clock was far ahead must not stay open until that day.
        let age_ms = || self.clock.wall().0.abs_diff(self.active.created_at.0);
        let holds_records = self.next_offset() > self.active.segment.base;
        let too_old = |max: std::time::Duration| i128::from(age_ms()) >= max.as_millis() as i128;
        holds_records && self.options.closing_age().is_some_and(too_old)
    }

    /// Encodes `entries` as frames into the encoder's buffer. The entries must all fit into the active segment.
    fn encode_run(&mut self, entries: &[Entry]) {
        self.encoder.clear();
        let mut next = self.next_offset();
        for entry in entries {
            self.encoder.push(entry, next, self.durable.index);
            next = next.plus(frame::measure(entry).1);
        }
    }

    /// Appends entries that all fit into the active segment with `write`, and publishes them to readers.
    fn append_run(
        &mut self,
        run: &[Entry],
        out: &mut Appended,
        write: fn(&mut Self, &Segment) -> Result<(), LogError>,
    ) -> Result<(), LogError> {
        self.encode_run(run);
        let segment = self.active.segment.clone();
        let mut extent = segment.extent();
        let mut position_bytes = extent.bytes;
        let entries = self.encoder.frames().iter().map(|frame| {
            let relative = (frame.base.0 - segment.base.0) as u32;
            let entry = IndexEntry { relative_offset: relative, position_bytes };
            position_bytes += frame.frame_bytes;
            entry
        });
        // Write the index before the frames, so that a full disk cannot fail the append once the frames are written.
        // If writing the frames fails, the next append simply overwrites the surplus index entries.
        self.active
            .index
            .append(extent.entries, entries)
            .map_err(|source| self.io_error("write", &segment.index.path, source))?;
        write(self, &segment)?;
        let times = segment.time_index().expect("the active segment's times are in memory");
        for frame in self.encoder.frames() {
            extent.entries += 1;
            extent.bytes += frame.frame_bytes;
            extent.next = frame.base.plus(u64::from(frame.records));
            if let Some(newest) = frame.max_timestamp {
                let relative_next = (extent.next.0 - segment.base.0) as u32;
                times.note(newest, relative_next, extent.bytes);
            }
            let index = frame.index;
            let base = frame.base;
            let records = frame.records;
            out.placed.push(Placed { index, base, records });
        }
        out.bytes += self.encoder.bytes();
        segment.publish(extent);
        self.last_term = run.last().map_or(self.last_term, |last| last.term);
        Ok(())
    }

    /// Syncs the active segment's data file and advances the durable position.
    pub(super) fn sync_active(&mut self) -> Result<(), LogError> {
        let mark = self.active.mark();
        let store = self.written_store()?;
        self.health.sync_store(store.as_ref(), &self.active.segment.path)?;
        self.durable = mark;
        self.active.has_unsynced_truncation = false;
        self.journal_membership.iter_mut().for_each(PerLogJournalHandle::segment_synced);
        Ok(())
    }

    /// Converts an I/O error, and reports a full disk as `DiskFull`.
    pub(super) fn io_error(
        &self,
        action: &'static str,
        path: &Path,
        source: io::Error,
    ) -> LogError {
        if !is_full(&source) {
            return write_failed(action, path, source);
        }
        LogError::DiskFull {
            needed_bytes: self.encoder.bytes(),
            free_bytes: self.disk.free_bytes(&self.directory).unwrap_or(0),
            reserve_bytes: self.space.floor_bytes(self.priority),
        }
    }
}

pub(super) fn write_failed(action: &'static str, path: &Path, source: io::Error) -> LogError {
    LogError::WriteFailed { action, file: path.display().to_string(), source }
}

pub(super) fn sync_failed(path: &Path, source: io::Error) -> LogError {
    LogError::SyncFailed { file: path.display().to_string(), source }
}
