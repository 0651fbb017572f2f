//! An open log, which executes the log actor's jobs and reports their results. Its operations may block on the disk.
//!
//! Only one thread of the pool ([`super::IoPool`]) owns the log at a time, and executes its jobs in order. While no
//! thread owns the log, it is either *parked* in its job queue or waiting for the journal's next sync round.
//! Checkpoints run beside the jobs, on another thread (`checkpoint.rs`).
//!
//! Every disk write is made while holding the log's write fence. A restarted actor invalidates the old fence token, so
//! a hung thread of the previous incarnation can no longer write.

use super::append::AppendAwaitingJournalSync;
use super::checkpoint::CheckpointProgress;
use super::config::LogConfig;
use super::history::HistoryTaskDeps;
use super::idle::IdleLogAction;
use super::jobs::{LogJob, QueuedLogJob, Report};
use super::plan::{CounterIncrementGuard, LogPlan};
use super::pool::PoolThreadHandle;
use super::queue::{JobQueuePollResult, LogJobQueue};
use super::round_appends::RoundWriter;
use super::rounds::LogAwaitingJournalSync;
use super::saved_state::{read_hard_state, recover_producers};
use super::worker::{LogWorker, LogWorkerFailure};
use crate::inspection::inspect_log;
use crate::partition::published::Phase;
use crate::raft::{LogReady, WaitOver};
use duramen_api::partition::ReadError;
use duramen_history::ClosingTimes;
use duramen_log::{FreeSpaceWaiter, Log, Priority, RESUME_BYTES, Recovered, loss_marker};
use duramen_model::{Durability, LogThrottle, Offset};
use duramen_observe::Wait;
use duramen_raft::{HardState, RunLengthEncodedRaftTerms};
use duramen_supervision::FenceToken;
use slog::{info, warn};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The maximum time that a restarted log actor waits for the writes of its previous incarnation to finish.
const FENCE_WAIT: Duration = Duration::from_secs(5);
/// The free space, beyond what its rejected append needed, that a log with `Priority::Freeing` waits for on a full
/// disk. The margin is small because such a log may use the whole disk reserve.
const RESERVE_RESUME_BYTES: u64 = 64 << 10;

/// A replica's open log, together with the state that is needed to run I/O jobs on it.
pub(crate) struct OpenLogWithJobState {
    pub worker: Arc<LogWorker>,
    pub plan: Arc<LogPlan>,
    /// The version of the configuration under which the actor scheduled the current job.
    pub config: Arc<LogConfig>,
    pub fence: FenceToken,
    pub log: Log,
    pub cold: Arc<HistoryTaskDeps>,
    /// The content of the vote file.
    pub(super) saved_hard_state: Option<HardState>,
    pub(super) checkpoint: CheckpointProgress,
    /// Loaded by housekeeping.
    pub closing_times: Option<Arc<ClosingTimes>>,
    /// The pending request for the offset from which `closing_times` apply.
    pub confirmed_end: Option<oneshot::Receiver<Result<Offset, ReadError>>>,
    /// The append that is waiting for the journal's next sync round. No other job begins until its result is reported.
    pub(super) staged: Option<AppendAwaitingJournalSync>,
    /// The time of the oldest unsynced write, if the durability is `interval`.
    pub dirty_since: Option<Duration>,
    /// Whether the log's directory may have a [`loss_marker`].
    pub(super) has_loss_marker: bool,
    /// While the disk is full, the number of free bytes at which appends resume, and the time at which the wait began.
    pub awaiting_space: Option<(u64, Duration)>,
    /// The work to do when the log next becomes idle, and a guard that counts the log as recently written. An append of
    /// records sets this field, and it is cleared once the log has been idle for a while.
    pub(super) in_use: Option<(IdleLogAction, CounterIncrementGuard)>,
    /// The bytes that were appended since housekeeping last began or was requested.
    pub bytes_since_housekeeping: u64,
    /// A [watch epoch](duramen_observe::Recorder::watch_epoch) in which nobody watched this log's appends.
    pub unwatched_in: Option<u64>,
    /// Throttles log messages about slow flushes.
    pub last_slow_logged: LogThrottle,
    _open: CounterIncrementGuard,
}

impl OpenLogWithJobState {
    /// Resumes work on a parked log, on the calling pool thread. `is_idle` means that the log was woken by its idle
    /// timeout rather than by a job.
    pub(super) fn resume(
        mut self: Box<Self>,
        queue: &Arc<LogJobQueue>,
        is_idle: bool,
        slot: &mut PoolThreadHandle<'_>,
    ) {
        let _thread_guard = self.plan.count_thread(); // dropped after everything else that the thread holds
        Arc::clone(&self.worker).run(move || {
            if self.staged.is_some() {
                slot.may_block();
                self.finish_staged()?;
            } else if is_idle {
                slot.may_block();
                self.run_idle_work()?;
            }
            self.run(queue, slot)
        });
    }

    /// Executes the queued jobs, until none is left or an append has to wait for the journal's next sync.
    pub(super) fn run(
        mut self: Box<Self>,
        queue: &Arc<LogJobQueue>,
        slot: &mut PoolThreadHandle<'_>,
    ) -> Result<(), LogWorkerFailure> {
        while self.staged.is_none() {
            if self.sync_due_in().is_some_and(|wait| wait.is_zero()) {
                slot.may_block();
                self.sync_periodically()?;
            }
            match queue.next() {
                JobQueuePollResult::Job(queued, is_overtaken) => {
                    self.execute_job(queued, is_overtaken, slot)?
                }
                JobQueuePollResult::Nothing => {
                    self.park(queue);
                    return Ok(());
                }
                JobQueuePollResult::Close => {
                    slot.may_block();
                    self.close();
                    return Ok(());
                }
            }
        }
        let pool = Arc::clone(&self.plan.io_pool);
        let thread_guard = self.plan.count_thread();
        pool.join_round(LogAwaitingJournalSync {
            log: self,
            queue: Arc::clone(queue),
            thread_guard,
        });
        Ok(())
    }

    pub(super) fn park(mut self: Box<Self>, queue: &Arc<LogJobQueue>) {
        if self.staged.is_some() {
            return queue.park(self, Some(Duration::ZERO));
        }
        match self.awaiting_space {
            // Keep the original start time of the wait, even if other work ran in between.
            Some((free_bytes, since)) => {
                self.plan.published.flush_wait().resume(Wait::Space { free_bytes }, since);
            }
            None => self.set_wait_reason(Wait::Work),
        }
        let idle = self.idle_timeout();
        if idle.is_none() {
            self.log.rest();
        }
        queue.park(self, idle);
    }

    pub(super) fn begin(
        worker: LogWorker,
        queue: &Arc<LogJobQueue>,
        fence: &mut Option<FenceToken>,
    ) -> Result<Self, LogWorkerFailure> {
        let plan = Arc::clone(&worker.plan);
        let waits = plan.published.flush_wait();
        let fence = match fence {
            Some(fence) => fence,
            none => {
                waits.set(Wait::Fence, &*plan.clock);
                none.insert(plan.shared.fence.advance(worker.env.generation(), FENCE_WAIT)?)
            }
        };
        waits.set(Wait::Recovery, &*plan.clock);
        Self::recover(worker, RoundWriter(Arc::clone(queue)), fence.clone())
    }

    /// Closes the log after its actor has stopped. If closing fails, crash recovery runs when the log is next opened.
    fn close(self: Box<Self>) {
        let Self { fence, mut log, plan, _open, .. } = *self;
        let close = || -> Result<(), LogWorkerFailure> {
            let _fenced = fence.enter()?;
            // When disk space is short, only sync the log, because closing it would write a checkpoint. The first
            // checkpoints of thousands of logs would use up the disk reserve, and recovery works without them.
            let has_room = log.space().has_room(Priority::Upkeep);
            let closed = if has_room { log.close() } else { log.sync().map(drop) };
            Ok(closed?)
        };
        if let Err(LogWorkerFailure { reason, .. }) = close() {
            warn!(plan.logger, "a log was not closed; it will be recovered"; "reason" => reason);
        }
    }

    fn recover(
        worker: LogWorker,
        writer: RoundWriter,
        fence: FenceToken,
    ) -> Result<Self, LogWorkerFailure> {
        let plan = Arc::clone(&worker.plan);
        let config = Arc::clone(&worker.first_config);
        let open = plan.count_open();
        let fenced = fence.enter()?;
        plan.published.set_phase(Phase::Recovering { done_bytes: 0, total_bytes: 0 });
        let mut progress = |done_bytes, total_bytes| {
            plan.published.set_phase(Phase::Recovering { done_bytes, total_bytes });
        };
        let create_loss_marker = || loss_marker::create(&*plan.disk, &plan.directory);
        let (mut log, mut recovered) = Log::open_announcing_cut(
            Arc::clone(&plan.disk),
            Arc::clone(&plan.clock),
            &plan.directory,
            config.options.clone(),
            &mut progress,
            &create_loss_marker,
        )?;
        if let Some(space) = &plan.shared.space {
            log.share_space(Arc::clone(space));
        }
        let replayed = match plan.io_pool.journal().zip(plan.shared.journal_key) {
            Some((journal, key)) => {
                plan.published.set_journal_wait(&plan.io_pool.rounds.wait);
                log.join(journal, key, &mut recovered)?
            }
            None => 0,
        };
        log.reconfigure(&config.running_options(), config.early_roll_bytes)?;
        let cold = HistoryTaskDeps::open(&worker, &fence, &log)?;
        let hard_state = read_hard_state(&plan, recovered.last_index)?;
        // The only voter commits its whole log at once, unless the log holds a change of the members.
        if let Some(state) = &hard_state
            && !(state.membership.is_only_voter(plan.me) && state.pending.is_empty())
        {
            log.view().keep_ends_from(state.commit);
        }
        let producers = recover_producers(&plan, &log.view(), &recovered)?;
        if config.durability < Durability::Fsync {
            create_loss_marker()?;
        }
        let has_loss_marker = loss_marker::exists(&*plan.disk, &plan.directory)?;
        inspect_log(&log);
        drop(fenced);
        info!(plan.logger, "log recovered"; "clean" => recovered.clean,
            "records" => recovered.next_offset.0, "cut_bytes" => recovered.cut_bytes,
            "scanned_bytes" => recovered.scanned_bytes, "replayed_entries" => replayed);
        plan.published.note_recovery(has_loss_marker || recovered.cut_bytes > 0);
        // Readers see none of the recovered records until the raft actor has published how much is committed.
        plan.published.publish_log_view(log.view());
        let Recovered { terms, last_index, previous_term, next_offset, .. } = recovered;
        let ready = Box::new(LogReady {
            hard_state: hard_state.clone(),
            terms: RunLengthEncodedRaftTerms::recovered(terms, last_index)
                .with_previous_term(previous_term),
            next_offset,
            producers,
            view: log.view(),
            writer,
        });
        worker.reports.log.complete(Report::Recovered(ready, Arc::clone(&cold)));
        Ok(Self {
            worker: Arc::new(worker),
            plan,
            config,
            fence,
            log,
            cold,
            saved_hard_state: hard_state,
            checkpoint: CheckpointProgress::default(),
            closing_times: None,
            confirmed_end: None,
            staged: None,
            dirty_since: None,
            has_loss_marker,
            in_use: None,
            awaiting_space: None,
            bytes_since_housekeeping: 0,
            unwatched_in: None,
            last_slow_logged: LogThrottle::default(),
            _open: open,
        })
    }

    pub fn set_wait_reason(&self, wait: Wait) {
        self.plan.published.flush_wait().set(wait, &*self.plan.clock);
    }

    /// Executes a job. `is_overtaken` means that the next job is an append. The raft actor has then stopped waiting for
    /// more proposals, so a `Wait` job needs no reply.
    fn execute_job(
        &mut self,
        mut queued: QueuedLogJob,
        is_overtaken: bool,
        slot: &mut PoolThreadHandle<'_>,
    ) -> Result<(), LogWorkerFailure> {
        if queued.always_blocks() {
            slot.may_block();
        }
        let recorder = Arc::clone(&self.worker.recorder);
        let pending_guard = queued.pending_guard.take();
        let queued_at = queued.queued_at();
        let (job, _handled) = queued.begin(&recorder);
        match job {
            LogJob::Append(append) => self.append(append, queued_at, pending_guard, slot)?,
            LogJob::Wait(_) if is_overtaken => {}
            LogJob::Wait(_) => self.worker.reports.to_raft(WaitOver),
            LogJob::Sync => self.begin_segment_sync()?,
            LogJob::FinishSync(synced) => self.log.finish_sync(&synced),
            LogJob::AwaitSpace { needed_bytes } => {
                // Wait for at least as much space as the rejected append needed, or the next append would find the disk
                // full again.
                let free_bytes = match self.plan.shared.priority {
                    Priority::Freeing => needed_bytes + RESERVE_RESUME_BYTES,
                    _ => self.plan.options.reserve_free_bytes + needed_bytes.max(RESUME_BYTES),
                };
                self.awaiting_space = Some((free_bytes, self.plan.clock.monotonic()));
                let wait = FreeSpaceWaiter::new(self.log.space(), free_bytes);
                self.plan.published.set_space_wait(wait);
            }
            LogJob::Configure(config) => self.configure(config)?,
            LogJob::Checkpoint(state) => self.begin_checkpoint(state)?,
            LogJob::RunRetention(plan) => self.run_retention(&plan)?,
            LogJob::SwitchCold(written) => self.switch_cold(&written)?,
            LogJob::CopyCold(task, runtime) => drop(runtime.spawn(task.run())),
        }
        Ok(())
    }
}
