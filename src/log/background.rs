//! Segment syncs, checkpoints and deletions that run on another thread while the log's writer continues to append.
//!
//! The first two have three steps: the writer captures a position (`begin_*`), any thread does the disk I/O (`run`), and the writer
//! adopts the result (`finish_*`). The result covers only the captured position.

use super::cancellable_write::CancellableWrite;
use super::checkpoint::{DurableLogPosition, LogRecoveryCheckpoint};
use super::commit_log::{Log, sync_failed, write_failed};
use super::control::{InjectedLogBug, is_injected};
use super::disk::{Disk, DiskFile};
use super::error::LogError;
use super::health::LogHealth;
use super::index::SegmentIndex;
use super::journal::PerLogJournalHandle;
use super::segment::Segment;
use super::space::SpaceAccount;
use duramen_hooks::coverage_point;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

/// The maximum number of sealed segments that one checkpoint syncs, because a truncation or a shutdown waits for them.
/// Only small segments fill faster than that, and recovery scans those quickly.
const SEALS_PER_CHECKPOINT_MAX: usize = 4;

/// A sync of the active segment that has yet to run.
pub struct SegmentSync {
    segment: Arc<Segment>,
    mark: DurableLogPosition,
    journal_position: u64,
    /// The segment's data file, or `None` if it is already durable up to `mark`.
    store: Option<Arc<dyn DiskFile>>,
    health: Arc<LogHealth>,
}

/// Proof that a segment was synced up to a position.
#[derive(Debug)]
pub struct SyncedPosition {
    segment: Weak<Segment>,
    mark: DurableLogPosition,
    journal_position: u64,
}

/// A checkpoint that has yet to be written.
pub struct CheckpointWrite {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    index: Arc<SegmentIndex>,
    /// The newest sealed segments whose trims and indexes are not synced yet.
    sealed: Vec<Arc<Segment>>,
    /// The new content of the checkpoint file, or `None` if it is unchanged.
    content: Option<LogRecoveryCheckpoint>,
    write: Arc<CancellableWrite>,
}

/// The writer's side of a [`CheckpointWrite`].
#[derive(Debug)]
pub(super) struct PendingCheckpoint {
    pub content: LogRecoveryCheckpoint,
    pub write: Arc<CancellableWrite>,
}

/// The deletion of segments that lie before the start in the log's checkpoint. If it is cut short, recovery completes it.
pub struct SegmentRemoval {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) space: Arc<SpaceAccount>,
    pub(super) directory: PathBuf,
    pub(super) segments: Vec<Arc<Segment>>,
}

impl SegmentRemoval {
    /// Deletes the segments' files for as long as `is_wanted` holds. Blocks on disk I/O.
    pub fn run(self, is_wanted: impl Fn() -> bool) -> Result<(), LogError> {
        let Self { disk, space, directory, segments } = self;
        for segment in segments.into_iter().take_while(|_| is_wanted()) {
            Segment::remove_files(disk.as_ref(), &directory, segment.base)
                .map_err(|source| write_failed("removal", &segment.path, source))?;
        }
        disk.sync_dir(&directory).map_err(|source| sync_failed(&directory, source))?;
        space.note_removal();
        Ok(())
    }
}

impl SegmentSync {
    /// Blocks on disk I/O. A failure poisons the log.
    pub fn run(self) -> Result<SyncedPosition, LogError> {
        if let Some(store) = &self.store {
            self.health.sync_store(store.as_ref(), &self.segment.path)?;
        }
        Ok(SyncedPosition {
            segment: Arc::downgrade(&self.segment),
            mark: self.mark,
            journal_position: self.journal_position,
        })
    }
}

impl CheckpointWrite {
    /// Blocks on disk I/O. [`Log::finish_checkpoint`] returns the outcome.
    pub fn run(self) {
        self.write.run(|| {
            self.sealed.iter().try_for_each(|segment| sync_seal(segment))?;
            // Recovery can start at the checkpoint's position only if the index up to there is on disk.
            self.index.sync().map_err(|source| sync_failed(&self.index.path, source))?;
            match &self.content {
                Some(content) => content.write(self.disk.as_ref(), &self.directory),
                None => Ok(()),
            }
        });
    }
}

/// Syncs the files of a sealed segment, so that recovery need not scan it after a power cut.
///
/// This does not go through [`LogHealth::sync_store`], where appends would wait for it. The segment's frames are already
/// durable, and whatever reopens or removes the segment cancels the checkpoint first.
fn sync_seal(segment: &Segment) -> Result<(), LogError> {
    // If the cache has closed a file and cannot reopen it, the next checkpoint tries again.
    let (Ok(index), Ok(store)) = (segment.open_index(), segment.open_store()) else {
        return Ok(());
    };
    index.sync().map_err(|source| sync_failed(&index.path, source))?;
    store.sync_data().map_err(|source| sync_failed(&segment.path, source))?;
    segment.has_unsynced_seal.store(false, Ordering::Relaxed);
    Ok(())
}

impl Log {
    /// Prepares a sync of the entries that have been appended so far.
    ///
    /// # Errors
    /// As [`Log::write_tail`].
    pub fn begin_sync(&mut self) -> Result<SegmentSync, LogError> {
        let store = self.written_store()?;
        let mark = self.active.mark();
        Ok(SegmentSync {
            segment: Arc::clone(&self.active.segment),
            mark,
            journal_position: self
                .journal_membership
                .as_ref()
                .map_or(0, PerLogJournalHandle::journal_position),
            store: (mark != self.durable).then_some(store),
            health: Arc::clone(&self.health),
        })
    }

    /// Advances the durable position, and lets the journal drop its copies of the entries before it.
    pub fn finish_sync(&mut self, synced: &SyncedPosition) {
        // A truncation, a reset and a roll each replace the active `Segment`, and leave the whole log durable.
        let is_current = std::ptr::eq(synced.segment.as_ptr(), Arc::as_ptr(&self.active.segment))
            || is_injected(InjectedLogBug::SyncOutlivesCut);
        if is_current && synced.mark.index > self.durable.index {
            coverage_point!("log.appended-during-sync", synced.mark.index < self.last_index());
            self.durable = synced.mark;
        }
        if is_injected(InjectedLogBug::SyncCoversLaterAppends) {
            self.durable = self.active.mark();
        }
        if let Some(member) = &mut self.journal_membership {
            member.segment_synced_upto(self.durable.index, synced.journal_position);
        }
    }

    /// Prepares a checkpoint at the durable position, or at the position of `sync`. That sync must have just been
    /// begun, and must run before the checkpoint does.
    ///
    /// # Errors
    /// As [`Log::checkpoint`].
    pub fn begin_checkpoint(
        &mut self,
        sync: Option<&SegmentSync>,
    ) -> Result<CheckpointWrite, LogError> {
        self.repair_indexes()?;
        let outcome = self.capture_checkpoint(sync.map_or(self.durable, |sync| sync.mark), false);
        self.poison_unless_full(outcome)
    }

    /// Adopts the pending checkpoint if it has been written, and cancels it otherwise. Blocks while it is being written.
    ///
    /// # Errors
    /// As [`Log::checkpoint`].
    pub fn finish_checkpoint(&mut self) -> Result<(), LogError> {
        let Some(pending) = self.pending_checkpoint.take() else { return Ok(()) };
        if self.poison_unless_full(pending.write.finish())? {
            self.persisted = pending.content;
        }
        Ok(())
    }

    /// Prepares a write of the producer table. A reset cancels it, because it would overwrite the snapshot's table.
    pub fn begin_table_write(&mut self) -> Arc<CancellableWrite> {
        let write = CancellableWrite::new(self);
        self.table_write = Arc::downgrade(&write);
        write
    }

    /// Like [`Log::finish_checkpoint`], but tolerates a full disk. Call this before using `persisted`, writing the
    /// checkpoint file, or removing entries.
    pub(super) fn cancel_checkpoint(&mut self) -> Result<(), LogError> {
        if is_injected(InjectedLogBug::CheckpointNotCancelled) {
            return Ok(());
        }
        match self.finish_checkpoint() {
            Err(error) if error.is_disk_full() => Ok(()),
            outcome => outcome,
        }
    }

    /// Writes the checkpoint that marks the log as closed cleanly. Blocks on disk I/O.
    pub(super) fn write_final_checkpoint(&mut self) -> Result<(), LogError> {
        self.capture_checkpoint(self.durable, true)?.run();
        self.finish_checkpoint()
    }

    /// Prepares a checkpoint at `mark`, which lies in the active segment.
    fn capture_checkpoint(
        &mut self,
        mark: DurableLogPosition,
        clean: bool,
    ) -> Result<CheckpointWrite, LogError> {
        self.check_alive()?;
        self.cancel_checkpoint()?;
        let index = Arc::clone(&self.active.index);
        index.flush().map_err(|source| self.io_error("write", &index.path, source))?;
        let relative_end = mark.next.0 - mark.base.0;
        let times = self.active.segment.time_index().map(|times| times.encode(relative_end));
        let content = LogRecoveryCheckpoint {
            mark,
            log_start: self.log_start(),
            first_index: self.first_index(),
            previous_term: self.previous_term,
            segment_created_at: self.active.created_at,
            identity: self.identity(),
            clean,
            is_resetting: false,
            time_index: times.unwrap_or_default(),
        };
        let segments = self.view.segments.load_full();
        let unsynced =
            segments.iter().filter(|segment| segment.has_unsynced_seal.load(Ordering::Relaxed));
        let write = CancellableWrite::new(self);
        let checkpoint = CheckpointWrite {
            disk: Arc::clone(&self.disk),
            directory: self.directory.clone(),
            index,
            sealed: unsynced.rev().take(SEALS_PER_CHECKPOINT_MAX).cloned().collect(),
            content: (content != self.persisted).then(|| content.clone()),
            write: Arc::clone(&write),
        };
        self.pending_checkpoint = Some(Box::new(PendingCheckpoint { content, write }));
        Ok(checkpoint)
    }
}
