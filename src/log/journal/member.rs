//! A log's use of the journal: it copies appended entries into the journal, and replays them after a crash.
//!
//! The copies stay in the journal even after a *cut*, a truncation or reset, has removed their entries from the log.
//! Each copy therefore records the log's number of cuts, and only copies with the current number are replayed.

use super::writer::JournalSyncedFlag;
use super::{Journal, JournalFiles, LogKey};
use crate::control::{InjectedLogBug, is_injected};
use crate::disk::Disk;
use crate::tail::TailMemory;
use crate::{Appended, Entry, Log, LogError, Priority, Recovered, Synced, stable};
use duramen_hooks::coverage_point;
use duramen_model::{RaftIndex, Term};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const CUTS_NAME: &str = "cuts";
const CUTS_MAGIC: [u8; 4] = *b"DRct";
const CUTS_VERSION: u32 = 1;
/// The maximum number of entries per write when recovery replays entries from the journal into the log.
const REPLAYED_AT_ONCE: usize = 64;

/// One log's handle to the node's shared journal. It tracks the last entry that the log has copied there.
#[derive(Debug)]
pub(crate) struct PerLogJournalHandle {
    journal: Arc<Journal>,
    key: LogKey,
    truncations: u64,
    /// The last entry copied to the journal, and a flag that is set once the journal has synced it. Syncing the segment
    /// clears this field.
    staged: Option<(RaftIndex, JournalSyncedFlag)>,
}

impl PerLogJournalHandle {
    /// Tells the journal that it need no longer keep this log's entries. Call this once the segment is synced.
    pub fn segment_synced(&mut self) {
        if self.staged.take().is_some() {
            self.journal.release(self.key);
        }
    }

    /// Like [`PerLogJournalHandle::segment_synced`], but the journal keeps the entries after `durable`. `since_bytes`
    /// is the journal's position when the sync began.
    pub fn segment_synced_upto(&mut self, durable: RaftIndex, since_bytes: u64) {
        if self.staged.as_ref().is_some_and(|(last, _)| *last > durable) {
            self.journal.release_upto(self.key, durable, since_bytes);
        } else {
            self.staged = None;
            self.journal.release(self.key);
        }
    }

    pub(crate) fn tail_memory(&self) -> &TailMemory {
        &self.journal.tail_memory
    }

    /// Returns whether the journal is turned on, and not closed yet.
    pub fn is_allowed(&self) -> bool {
        self.journal.is_allowed.load(Ordering::SeqCst)
    }

    /// Returns the number of bytes that the journal has written since start-up.
    pub fn journal_position(&self) -> u64 {
        self.journal.state.lock().pins.written_bytes()
    }

    /// Returns the index of the last entry copied to the journal, or `None` if the journal has not synced it yet or the
    /// segment has been synced since.
    fn last_durable_index(&self) -> Option<RaftIndex> {
        let (index, ticket) = self.staged.as_ref()?;
        ticket.load(Ordering::Acquire).then_some(*index)
    }
}

impl Log {
    /// Attaches the log to the journal, and restores the entries that survived only in the journal. Those entries are
    /// appended, synced and added to `recovered`. Returns how many there were. Call this right after [`Log::open`].
    /// Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails like [`JournalFiles::replay_into`]. The journal then keeps its copies of the log's entries.
    pub fn join(
        &mut self,
        journal: &Arc<Journal>,
        key: LogKey,
        recovered: &mut Recovered,
    ) -> Result<u64, LogError> {
        let mut truncations = Self::read_truncation_count(self.disk.as_ref(), &self.directory)?;
        let before = self.last_index();
        if let Some((copies, has_staged)) = journal.copies_after(key, before)? {
            self.replay(&copies, key, truncations, &mut recovered.terms)?;
            // Invalidate the entries that this log staged before it was reopened. The journal may still be writing
            // them, and they may include entries that the log no longer has.
            if has_staged {
                truncations += 1;
                self.write_truncation_count(truncations)?;
            }
        }
        // The journal's copies are no longer needed, because recovery has synced all entries that it found.
        journal.release(key);
        self.journal_membership = Some(PerLogJournalHandle {
            journal: Arc::clone(journal),
            key,
            truncations,
            staged: None,
        });
        let replayed = self.last_index().0 - before.0;
        recovered.last_index = self.last_index();
        recovered.next_offset = self.next_offset();
        recovered.clean &= replayed == 0;
        journal.count_replayed(replayed);
        Ok(replayed)
    }

    /// Queues the entries that were just appended for the journal's next sync.
    ///
    /// If this returns true, call [`Journal::sync`] and then [`Log::sync_staged`]. It returns false if a journal sync
    /// could not make the whole log durable, in which case the caller must sync the segment.
    pub fn stage(&mut self, entries: &[Entry]) -> bool {
        let last = self.last_index();
        let durable = self.durable_index();
        let (Some(member), Some(first)) = (&mut self.journal_membership, entries.first()) else {
            return false;
        };
        // All earlier entries must be durable already. That may not hold if they were appended at a weaker durability
        // level, which uses neither a sync nor the journal.
        let is_rest_durable = durable.max(member.last_durable_index().unwrap_or_default()).next()
            >= first.index
            || is_injected(InjectedLogBug::JournalAfterGap);
        // The journal is also unsafe after an unsynced truncation. A power cut could bring the removed frames back, and
        // recovery would use them instead of the journal's entries.
        if !is_rest_durable
            || self.active.has_unsynced_truncation
            || entries.last().is_some_and(|entry| entry.index != last)
        {
            return false;
        }
        let Some(ticket) = member.journal.stage(member.key, member.truncations, entries) else {
            return false;
        };
        member.staged = Some((last, ticket));
        self.active.zero_step_bytes = 0;
        true
    }

    /// Returns whether the journal has made the log durable up to its last entry, so the segment needs no sync.
    pub fn is_covered(&self) -> bool {
        self.journal_membership.as_ref().and_then(PerLogJournalHandle::last_durable_index)
            == Some(self.last_index())
    }

    /// Returns whether the log has copied entries to the journal since it last synced its segment.
    pub fn needs_journal(&self) -> bool {
        self.journal_membership.as_ref().is_some_and(|member| member.staged.is_some())
    }

    /// Like [`Log::sync`], but skips the fsync if the entries are [already durable in the journal](Log::is_covered).
    ///
    /// # Errors
    /// As [`Log::sync`].
    pub fn sync_staged(&mut self) -> Result<Synced, LogError> {
        self.check_alive()?;
        if self.is_covered() {
            Ok(Synced::new(self.last_index(), self.next_offset()))
        } else {
            self.sync()
        }
    }

    /// Syncs the active segment, so that the journal can reuse the files that hold this log's entries. Blocks on I/O.
    ///
    /// # Errors
    /// As [`Log::sync`].
    pub fn release_copies(&mut self) -> Result<(), LogError> {
        let _synced = self.sync()?;
        // `sync` releases the journal's copies only if this `Log` staged any, so release those from before it was
        // reopened too.
        self.journal_membership.iter().for_each(|member| member.journal.release(member.key));
        Ok(())
    }

    /// Invalidates all of the log's copies in the journal. Call this before entries are removed from the log's end.
    pub(crate) fn record_truncation(&mut self) -> Result<(), LogError> {
        let member =
            self.journal_membership.as_ref().filter(|member| member.journal.may_hold_copies());
        let Some(truncations) = member.map(|member| member.truncations + 1) else { return Ok(()) };
        let _synced = self.sync()?;
        if is_injected(InjectedLogBug::CutsNotCounted) {
            return Ok(());
        }
        let written = self.write_truncation_count(truncations);
        self.poison_unless_full(written)?;
        if let Some(member) = &mut self.journal_membership {
            member.truncations = truncations;
        }
        Ok(())
    }

    /// Checks that a replay would restore exactly the entries that are durable only in the journal. This is a part of
    /// [`Log::compare_with_files`].
    pub(crate) fn compare_with_journal(
        &self,
        disk: &dyn Disk,
        translate: fn(&Path) -> &Path,
    ) -> Result<(), String> {
        let Some(member) = &self.journal_membership else { return Ok(()) };
        let truncations = Self::read_truncation_count(disk, translate(&self.directory))
            .map_err(|error| error.to_string())?;
        if truncations != member.truncations {
            return Err(format!(
                "{} cuts are counted, but {truncations} saved",
                member.truncations
            ));
        }
        if !self.is_covered() {
            return Ok(());
        }
        let files = JournalFiles::read(disk, translate(&member.journal.data_dir))
            .map_err(|error| error.to_string())?;
        let durable = self.durable_index();
        let locations = files.locations.get(&member.key).into_iter().flatten();
        let replayed: Vec<u64> = locations
            .filter(|at| at.truncations >= truncations && at.index > durable)
            .map(|at| at.index.0)
            .collect();
        let unsynced: Vec<u64> = (durable.next().0..=self.last_index().0).collect();
        if replayed != unsynced {
            return Err(format!(
                "the journal has the entries {replayed:?} instead of {unsynced:?}"
            ));
        }
        Ok(())
    }

    fn read_truncation_count(disk: &dyn Disk, directory: &Path) -> Result<u64, LogError> {
        let path = directory.join(CUTS_NAME);
        let truncations =
            stable::read_optional(disk, &path, CUTS_MAGIC, CUTS_VERSION, |_, content| {
                content.try_into().map(u64::from_be_bytes).map_err(|_| "it holds no number".into())
            });
        Ok(truncations?.unwrap_or(0))
    }

    fn write_truncation_count(&self, truncations: u64) -> Result<(), LogError> {
        let path = self.directory.join(CUTS_NAME);
        self.space.using_ballast(Priority::Commit, || {
            stable::write(
                self.disk.as_ref(),
                &path,
                CUTS_MAGIC,
                CUTS_VERSION,
                &truncations.to_be_bytes(),
            )
        })
    }

    fn replay(
        &mut self,
        copies: &JournalFiles,
        key: LogKey,
        truncations: u64,
        terms: &mut Vec<(RaftIndex, Term)>,
    ) -> Result<(), LogError> {
        let locations = copies.locations.get(&key).into_iter().flatten();
        let last = self.last_index();
        let missing: Vec<_> =
            locations.filter(|at| at.truncations >= truncations && at.index > last).collect();
        for some in missing.chunks(REPLAYED_AT_ONCE) {
            let entries = some.iter().map(|at| copies.entry(at)).collect::<Result<Vec<_>, _>>()?;
            // These entries were already acknowledged, so they must not be rejected. Let them use the disk reserve, and
            // lift the frame size limit, which may have been lowered since they were written.
            let frame_bytes_max = std::mem::replace(&mut self.options.frame_bytes_max, u64::MAX);
            let appended = self.with_priority(Priority::Freeing, |log| log.append_again(&entries));
            self.options.frame_bytes_max = frame_bytes_max;
            appended.map_err(|error| self.lost_before_replay(error))?;
            for entry in &entries {
                if terms.last().is_none_or(|(_, term)| *term != entry.term) {
                    terms.push((entry.index, entry.term));
                }
            }
        }
        coverage_point!("journal.replayed-before-sync", !missing.is_empty());
        self.sync().map(drop)
    }

    /// Appends entries of a lost tail. The space that was allocated for them is not claimed again, so this works on a
    /// full disk.
    fn append_again(&mut self, entries: &[Entry]) -> Result<Appended, LogError> {
        let bytes = self.check_entries(entries)?;
        let end = self.active.segment.extent().bytes + bytes;
        self.append_to_files(entries, bytes.min(end.saturating_sub(self.active.zeroed_bytes)))
    }

    /// Converts a replay error into `Corrupt` if the journal's entries do not follow the log's last entry, because the
    /// log must then have lost synced entries. Returns other errors unchanged.
    fn lost_before_replay(&self, error: LogError) -> LogError {
        if !matches!(error, LogError::NotContiguous { .. } | LogError::TermWentBack { .. }) {
            return error;
        }
        LogError::Corrupt {
            file: self.active.segment.path.display().to_string(),
            position_bytes: self.active.segment.extent().bytes,
            reason: format!("the journal does not continue it: {error}"),
        }
    }
}

impl JournalFiles {
    /// Restores the entries that the journal has beyond the end of a newly opened `log`, and syncs the log. Returns the
    /// number of restored entries. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if the entries do not directly follow the log's end, and the errors of [`Log::append`].
    pub fn replay_into(&self, log: &mut Log, key: LogKey) -> Result<u64, LogError> {
        let before = log.last_index();
        log.replay(
            self,
            key,
            Log::read_truncation_count(log.disk.as_ref(), &log.directory)?,
            &mut Vec::new(),
        )?;
        Ok(log.last_index().0 - before.0)
    }
}
