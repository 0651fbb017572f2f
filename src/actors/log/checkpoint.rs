//! Runs a log's checkpoints, and the segment syncs that free the journal, on another pool thread while appends continue.
//!
//! A checkpoint is the first half of a housekeeping run. It syncs the segment if necessary, and then replaces three
//! files: the producer table, the checkpoint file and the vote file. Their content is captured before the first sync.

use super::SaveAndRetain;
use super::background::Work;
use super::jobs::Report;
use super::open_log::OpenLogWithJobState;
use super::saved_state::save_hard_state;
use super::worker::{LogWorker, LogWorkerFailure};
use crate::inspection::inspect_log;
use duramen_hooks::coverage_point;
use duramen_log::producers::{self, ProducerTable};
use duramen_log::{CancellableWrite, LogError, Priority, SegmentSync};
use duramen_model::RaftIndex;
use duramen_observe::Wait;
use duramen_raft::HardState;
use std::sync::Arc;

/// The disk space that the file of an empty producer table takes.
const TABLE_OVERHEAD_BYTES: u64 = 4096;

/// The open log's side of its latest checkpoint.
#[derive(Default)]
pub(super) struct CheckpointProgress {
    table: Option<Arc<CancellableWrite>>,
    /// The write of the vote file, and the commit index that it saves.
    commit: Option<(Arc<CancellableWrite>, RaftIndex)>,
    /// The last entry that retention may remove after this checkpoint. Later ones may have unsaved producers.
    removable_index: RaftIndex,
}

impl CheckpointProgress {
    /// Keeps the checkpoint from overwriting a newer vote. Blocks while it writes the vote file.
    pub fn cancel_commit_write(&mut self) {
        if let Some((write, _)) = self.commit.take() {
            write.cancel();
        }
    }
}

impl OpenLogWithJobState {
    /// Starts a sync of the active segment, which ends with [`Report::SegmentSynced`].
    pub(super) fn begin_segment_sync(&mut self) -> Result<(), LogWorkerFailure> {
        let fence = self.fence.clone();
        let _fenced = fence.enter()?;
        let sync = self.log.begin_sync()?;
        self.run_in_background(Work::SegmentSync, move |worker| run_sync(sync, worker));
        Ok(())
    }

    /// Starts a checkpoint, which ends with [`Report::CheckpointDone`]. That report returns `followers` to the actor.
    pub(super) fn begin_checkpoint(
        &mut self,
        SaveAndRetain { producers, committed_index, followers }: SaveAndRetain,
    ) -> Result<(), LogWorkerFailure> {
        let fence = self.fence.clone();
        let _fenced = fence.enter()?;
        self.set_wait_reason(Wait::Tend);
        self.bytes_since_housekeeping = 0;
        // A checkpoint covers only entries that are durable in their segment. The same goes for a table with
        // transactions, which must not cover entries that a power cut removes.
        let has_transactions =
            producers.as_ref().is_some_and(|(_, table)| table.has_transactions());
        let sync = (self.log.needs_journal() || has_transactions).then(|| self.log.begin_sync());
        let sync = sync.transpose()?;
        if sync.is_some() {
            inspect_log(&self.log);
        }
        let space = Arc::clone(self.log.space());
        let checkpoint =
            space.has_room(Priority::Upkeep).then(|| self.log.begin_checkpoint(sync.as_ref()));
        let checkpoint =
            self.unless_fatal(checkpoint.transpose(), "no checkpoint written")?.flatten();
        let save_table = producers.map(|(upto, table)| self.prepare_table_write(upto, table));
        let save_commit = self.hard_state_to_save().map(|state| self.prepare_commit_write(state));
        self.checkpoint.removable_index = committed_index;
        self.run_in_background(Work::Checkpoint, move |worker| {
            if let Some(sync) = sync {
                run_sync(sync, worker)?;
            }
            if let Some(save_table) = save_table {
                save_table();
            }
            coverage_point!("checkpoint.half-written");
            // Check again, because the checkpoints of many other logs may have been queued before this one.
            if space.has_room(Priority::Upkeep) {
                if let Some(checkpoint) = checkpoint {
                    checkpoint.run();
                }
                if let Some(save_commit) = save_commit {
                    save_commit();
                }
            }
            worker.reports.log.complete(Report::CheckpointDone(followers));
            Ok(())
        });
        Ok(())
    }

    /// Adopts the results of a checkpoint that has ended. Returns whether its producer table is still unsaved.
    pub(super) fn finish_checkpoint(&mut self) -> Result<bool, LogError> {
        let is_table_unsaved = match self.checkpoint.table.take().map(|write| write.finish()) {
            None | Some(Ok(true)) => false,
            // A reset has cancelled the write, and may then have failed.
            Some(Ok(false)) => {
                self.checkpoint.removable_index = RaftIndex(0);
                true
            }
            Some(Err(error)) if error.is_disk_full() => true,
            Some(failed) => {
                self.unless_fatal(failed, "failed to save the producer table")?;
                true
            }
        };
        if is_table_unsaved {
            // A restart cannot use the older table without all entries that follow it.
            let covered = self.plan.published.transactions().covered_index();
            self.checkpoint.removable_index = self.checkpoint.removable_index.min(covered);
        }
        let written = self.log.finish_checkpoint();
        self.unless_fatal(written, "no checkpoint written")?;
        if let Some((write, commit)) = self.checkpoint.commit.take()
            && self.unless_fatal(write.finish(), "the commit index was not saved")? == Some(true)
            && let Some(saved) = &mut self.saved_hard_state
        {
            saved.commit = commit;
        }
        Ok(is_table_unsaved)
    }

    /// Returns the last entry that retention may remove.
    pub(super) fn removable_index(&self) -> RaftIndex {
        self.plan.published.removable_index().min(self.checkpoint.removable_index)
    }

    /// Returns how much of the disk reserve a save of the producer table may use. It may use all if the log is about to
    /// remove records, or if the oldest closed segment cannot be removed without a newer table.
    fn table_priority(&self) -> Priority {
        let covered = self.plan.published.transactions().covered_index();
        let oldest_segment = self.log.view().oldest_closed_end();
        let blocks_removal = oldest_segment.is_some_and(|(last, _)| last > covered);
        if blocks_removal || self.can_free_space() { Priority::Freeing } else { Priority::Upkeep }
    }

    /// Returns a function that saves the producer table, which covers the entries up to `upto`.
    fn prepare_table_write(
        &mut self,
        upto: RaftIndex,
        table: ProducerTable,
    ) -> impl FnOnce() + Send + use<> {
        let write = self.log.begin_table_write();
        self.checkpoint.table = Some(Arc::clone(&write));
        let plan = Arc::clone(&self.plan);
        let space = Arc::clone(self.log.space());
        if table.is_empty() && !table.has_transactions() {
            // A restart falls back to an empty table, so retention need not wait for this one.
            plan.published.transactions().set_covered_index(upto);
        }
        let priority = self.table_priority();
        let end = self.log.view().load_end_of(upto);
        let save = move || -> Result<(), LogError> {
            // A large table has megabytes. Its file is smaller than its memory.
            let bytes = table.memory_bytes() as u64 + TABLE_OVERHEAD_BYTES;
            let _claim = match (priority == Priority::Upkeep).then(|| space.claim(bytes, priority))
            {
                Some(Err(error)) if error.is_disk_full() => return Err(error),
                claim => claim,
            };
            space.using_ballast(priority, || {
                producers::save(&*plan.disk, &plan.directory, upto, &table)
            })?;
            plan.published.transactions().set_covered_index(upto);
            if let Some(end) = end {
                plan.published.transactions().set_saved_end(end);
            }
            Ok(())
        };
        move || write.run(save)
    }

    /// Returns the vote file's content with a raised commit index, so that the replica can serve its records after a
    /// restart without a majority. The published index covers only entries that this log has written.
    fn hard_state_to_save(&self) -> Option<HardState> {
        let saved = self.saved_hard_state.as_ref()?;
        let commit = self.plan.published.committed_index();
        let is_behind = commit > saved.commit && !saved.membership.is_only_voter(self.plan.me);
        is_behind.then(|| HardState { commit, ..saved.clone() })
    }

    /// Returns a function that writes `state` to the vote file, unless Raft has written that file in the meantime.
    fn prepare_commit_write(&mut self, state: HardState) -> impl FnOnce() + Send + use<> {
        let write = CancellableWrite::new(&self.log);
        self.checkpoint.commit = Some((Arc::clone(&write), state.commit));
        let plan = Arc::clone(&self.plan);
        move || write.run(|| save_hard_state(&plan, &state))
    }

    /// Runs `task` beside the log's jobs, unless the actor stops first. A restarted log waits for the task at the fence,
    /// and the replica's deletion waits for its thread guard.
    pub(super) fn run_in_background(
        &self,
        work: Work,
        task: impl FnOnce(&LogWorker) -> Result<(), LogError> + Send + 'static,
    ) {
        let worker = Arc::clone(&self.worker);
        let fence = self.fence.clone();
        let thread_guard = self.plan.count_thread();
        let run = move || {
            worker.run(|| {
                if worker.reports.is_actor_stopped() {
                    return Ok(());
                }
                let _fenced_task = fence.enter()?;
                let _running = worker.plan.begin_background_work(work);
                Ok(task(&worker)?)
            });
            drop(worker);
            drop(thread_guard);
        };
        // The journal would fill up while a segment sync waited behind the checkpoints of other logs.
        let is_urgent = self.plan.is_urgent || work == Work::SegmentSync;
        self.plan.io_pool.submit_background(Box::new(run), is_urgent);
    }
}

fn run_sync(sync: SegmentSync, worker: &LogWorker) -> Result<(), LogError> {
    let synced = sync.run().inspect_err(|_| worker.plan.metrics.flush_failures.one())?;
    worker.reports.log.complete(Report::SegmentSynced(synced));
    Ok(())
}
