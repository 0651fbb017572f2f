//! The job queue between a log actor and the I/O pool. While no thread works on the open log, the log is stored, or
//! *parked*, in this queue.

use super::jobs::{LogJob, QueuedLogJob};
use super::open_log::OpenLogWithJobState;
use super::plan::{CounterIncrementGuard, LogPlan};
use super::pool::{IoPool, IoTask, PoolThreadHandle};
use super::scheduler::IoTaskPriority;
use super::timers::{self, TimerRecipient};
use duramen_model::Durability;
use duramen_observe::{MailboxLengthCounter, Recorder};
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The log actor's end of the job queue. The queue needs no capacity limit, because only one job of each kind is in
/// progress at a time.
#[derive(Debug)]
pub(super) struct LogJobSender {
    queue: Arc<LogJobQueue>,
    /// Whether the log's appends are eligible for the node's journal, in which several logs share one disk sync.
    may_share_syncs: bool,
}

pub(super) struct LogJobQueue {
    state: Mutex<LogJobQueueState>,
    pub io_pool: Arc<IoPool>,
    mailbox: Arc<MailboxLengthCounter>,
    /// Whether the thread pool runs this log's jobs before those of other logs.
    pub is_urgent: bool,
}

#[derive(Default)]
struct LogJobQueueState {
    jobs: VecDeque<QueuedLogJob>,
    /// Whether the log actor has stopped.
    is_closed: bool,
    /// The open log, while no thread is working on it and it is not waiting for a journal sync.
    parked: Option<Box<OpenLogWithJobState>>,
    /// Whether a pool task for this log is already queued. The first element is for [`IoTaskPriority::Awaited`], and
    /// the second for [`IoTaskPriority::Other`].
    is_scheduled: [bool; 2],
    /// The time at which the parked log needs a thread for its idle work.
    idle_until: Option<Instant>,
    /// The time of this log's earliest pending alarm. Alarms cannot be cancelled, so one may fire before any work is
    /// due. The queue then sets a new alarm.
    alarm_at: Option<Instant>,
}

/// The next thing that a pool thread should do for a log.
#[allow(
    clippy::large_enum_variant,
    reason = "it is never stored, and a box would cost each append an allocation"
)]
pub(super) enum JobQueuePollResult {
    /// Execute this job. The flag says whether an append is queued next, which makes a reply to a `Wait` job needless.
    Job(QueuedLogJob, bool),
    Nothing,
    /// The log should be closed, because the log actor has stopped and all its jobs are done.
    Close,
}

impl fmt::Debug for LogJobQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state.lock();
        write!(f, "LogJobQueue({} jobs, idle: {})", state.jobs.len(), state.parked.is_some())
    }
}

/// Creates both ends of a log's job queue. `recorder` records the jobs for debugging.
pub(super) fn channel(
    recorder: &Arc<Recorder>,
    plan: &LogPlan,
    durability: Durability,
) -> (LogJobSender, Arc<LogJobQueue>) {
    let io_pool = Arc::clone(&plan.io_pool);
    let is_urgent = plan.is_urgent;
    let mailbox = MailboxLengthCounter::for_new_incarnation(recorder);
    let queue = Arc::new(LogJobQueue { state: Mutex::default(), io_pool, mailbox, is_urgent });
    let mut jobs = LogJobSender { queue: Arc::clone(&queue), may_share_syncs: false };
    jobs.set_durability(plan, durability);
    (jobs, queue)
}

impl LogJobQueueState {
    /// Returns the deadline of a `Wait` job that is still waiting. Queueing any other job ends the wait early.
    fn waits_until(&self) -> Option<Instant> {
        if self.jobs.len() != 1 || self.is_closed {
            return None;
        }
        let only = self.jobs.front()?;
        only.not_before.filter(|until| *until > timers::now())
    }

    fn has_job(&self) -> bool {
        !self.jobs.is_empty() && self.waits_until().is_none()
    }
}

impl LogJobQueue {
    pub fn next(&self) -> JobQueuePollResult {
        let mut state = self.state.lock();
        let job = if state.has_job() { state.jobs.pop_front() } else { None };
        match job {
            Some(job) => JobQueuePollResult::Job(
                job,
                state.jobs.front().is_some_and(QueuedLogJob::is_append),
            ),
            None if state.is_closed => JobQueuePollResult::Close,
            None => JobQueuePollResult::Nothing,
        }
    }

    /// Queues a job. `is_counted` says whether it is an append that could use the journal.
    pub fn push(self: &Arc<Self>, job: LogJob, is_counted: bool) -> std::io::Result<()> {
        let pending_guard = is_counted.then(|| self.io_pool.rounds.count_append());
        let queued = QueuedLogJob::new(job, &self.mailbox, pending_guard);
        let mut state = self.state.lock();
        // A failed log never executes this job. That is harmless, because the failure also stops the log actor.
        state.jobs.push_back(queued);
        self.schedule(state, false)
    }

    /// Takes the log out of the queue for the calling thread, unless it has other work or another thread has it.
    pub fn take_idle_log(&self) -> Option<(Box<OpenLogWithJobState>, CounterIncrementGuard)> {
        let mut state = self.state.lock();
        let has_work = !state.jobs.is_empty() || state.is_closed;
        let log = state.parked.take_if(|log| !has_work && log.staged.is_none())?;
        let thread_guard = log.plan.count_thread();
        Some((log, thread_guard))
    }

    /// Whether the log actor has stopped.
    pub fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Does the parked log's pending work on the calling pool thread. There may be none left, because a pool task of
    /// another priority may have run first.
    pub fn run(self: Arc<Self>, priority: IoTaskPriority, slot: &mut PoolThreadHandle<'_>) {
        let mut state = self.state.lock();
        state.is_scheduled[usize::from(priority == IoTaskPriority::Other)] = false;
        let has_work = !state.jobs.is_empty() || state.is_closed;
        let is_idle = !has_work && state.idle_until.is_some_and(|until| until <= timers::now());
        match state.parked.take_if(|_| has_work || is_idle) {
            Some(parked) => {
                drop(state);
                parked.resume(&self, is_idle, slot);
            }
            // Scheduling fails only if the pool has no thread at all, and this code runs on a pool thread.
            None => _ = self.schedule(state, false),
        }
    }

    /// Stores the log in the queue, which frees the calling thread. The log is resumed when its next job arrives, or
    /// when the timeout `idle` expires.
    pub fn park(self: &Arc<Self>, log: Box<OpenLogWithJobState>, idle: Option<Duration>) {
        let mut state = self.state.lock();
        if idle.is_none() && state.jobs.is_empty() {
            state.jobs = VecDeque::new();
        }
        state.parked = Some(log);
        state.idle_until = idle.map(|idle| timers::now() + idle);
        // Scheduling fails only if the pool has no thread at all, and this code runs on a pool thread.
        let _ = self.schedule(state, false);
    }

    /// Handles the expiry of the timer that was set for `at`, by scheduling the log on the thread pool if work is due.
    pub fn alarm(self: &Arc<Self>, at: Instant) {
        let mut state = self.state.lock();
        state.alarm_at.take_if(|earliest| *earliest == at);
        let is_due = state.jobs.is_empty() && state.idle_until.is_some_and(|until| until <= at);
        // The error is ignored, because the pool itself retries spawning a thread.
        let _ = self.schedule(state, is_due);
    }

    /// Submits a pool task if the parked log has work to do now. If its work is due later, sets an alarm instead.
    fn schedule(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, LogJobQueueState>,
        is_due: bool,
    ) -> std::io::Result<()> {
        let Some(log) = &state.parked else { return Ok(()) };
        let waits_until = state.waits_until();
        if is_due || state.is_closed || !state.jobs.is_empty() && waits_until.is_none() {
            let is_awaited =
                log.staged.is_some() || state.jobs.iter().any(QueuedLogJob::is_awaited);
            let priority = if is_awaited { IoTaskPriority::Awaited } else { IoTaskPriority::Other };
            if std::mem::replace(
                &mut state.is_scheduled[usize::from(priority == IoTaskPriority::Other)],
                true,
            ) {
                return Ok(());
            }
            drop(state);
            return self.io_pool.submit(IoTask::Run { queue: Arc::clone(self), priority });
        }
        let until = waits_until.or(state.idle_until);
        if let Some(until) = until.filter(|until| state.alarm_at.is_none_or(|at| *until < at)) {
            state.alarm_at = Some(until);
            drop(state);
            self.io_pool.timers.set(until, TimerRecipient::Log(Arc::downgrade(self)));
        }
        Ok(())
    }
}

impl LogJobSender {
    /// Sets the durability of the appends that are queued from now on.
    pub fn set_durability(&mut self, plan: &LogPlan, durability: Durability) {
        self.may_share_syncs = plan.shared.journal_key.is_some() && durability == Durability::Fsync;
    }

    /// Queues a job, replacing the last queued job if that is of the same kind.
    pub fn send_replacing(&self, job: LogJob) {
        let replaced = self.queue.state.lock().jobs.pop_back_if(|last| last.is_same_kind(&job));
        drop(replaced);
        self.send(job);
    }

    pub fn send(&self, job: LogJob) {
        let is_counted = self.may_share_syncs && job.has_records();
        self.queue.push(job, is_counted).unwrap_or_else(|error| {
            // The panic crashes the actor, which restarts with backoff. By then a thread may be available.
            panic!("cannot start a thread for the log: {error}");
        })
    }
}

impl Drop for LogJobSender {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        state.is_closed = true;
        // If no thread can be started to close the log, crash recovery runs when the log is next opened.
        let _ = self.queue.schedule(state, false);
    }
}
