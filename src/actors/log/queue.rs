//! The queue between a log actor and the pool. It also holds the open log while no thread works on it.

use super::jobs::{LogJob, QueuedJob};
use super::open_log::OpenLog;
use super::plan::LogPlan;
use super::pool::{IoPool, IoTask, PoolSlot};
use super::scheduler::IoTaskPriority;
use super::timers::{self, AlarmTarget};
use duramen_model::Durability;
use duramen_observe::{Mailbox, Recorder};
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The sending end of the queue. Bounded by construction: one job of each kind is in progress at a time.
#[derive(Debug)]
pub(super) struct LogJobSender {
    queue: Arc<LogJobQueue>,
    mailbox: Arc<Mailbox>,
    /// Whether the log's appends could use the journal.
    may_share_syncs: bool,
}

pub(super) struct LogJobQueue {
    state: Mutex<LogJobQueueState>,
    io_pool: Arc<IoPool>,
    /// Whether the pool runs this log's jobs before those of other logs.
    pub is_urgent: bool,
}

#[derive(Default)]
struct LogJobQueueState {
    jobs: VecDeque<QueuedJob>,
    /// Whether the log actor has stopped.
    is_over: bool,
    /// The open log, while no thread is working on it and it is not waiting for a journal sync.
    parked: Option<Box<OpenLog>>,
    /// Whether the pool already has a task for the log, for [`IoTaskPriority::Awaited`] and [`IoTaskPriority::Other`]
    /// respectively.
    is_called: [bool; 2],
    /// The time at which the parked log needs a thread for its idle work.
    idle_until: Option<Instant>,
    /// The earliest pending alarm. Alarms are never cancelled: if one fires too early, the next one is set.
    alarm_at: Option<Instant>,
}

/// The next step of a log.
#[allow(
    clippy::large_enum_variant,
    reason = "it is never stored, and a box would cost each append an allocation"
)]
pub(super) enum NextLogStep {
    /// The next job, and whether an append follows it, in which case a `Wait` job needs no reply.
    Job(QueuedJob, bool),
    Nothing,
    /// The actor is gone, and all its jobs are done.
    Close,
}

impl fmt::Debug for LogJobQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state.lock();
        write!(f, "LogJobQueue({} jobs, idle: {})", state.jobs.len(), state.parked.is_some())
    }
}

/// Creates both ends of a queue for a log with this recorder.
pub(super) fn channel(
    recorder: &Arc<Recorder>,
    plan: &LogPlan,
    durability: Durability,
) -> (LogJobSender, Arc<LogJobQueue>) {
    let io_pool = Arc::clone(&plan.io_pool);
    let is_urgent = plan.is_urgent;
    let queue = Arc::new(LogJobQueue { state: Mutex::default(), io_pool, is_urgent });
    let mailbox = Mailbox::for_new_incarnation(recorder);
    let mut jobs = LogJobSender { queue: Arc::clone(&queue), mailbox, may_share_syncs: false };
    jobs.set_durability(plan, durability);
    (jobs, queue)
}

impl LogJobQueueState {
    /// Returns the deadline of the queued `Wait` job, unless another job has been queued after it.
    fn waits_until(&self) -> Option<Instant> {
        if self.jobs.len() != 1 || self.is_over {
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
    pub fn next(&self) -> NextLogStep {
        let mut state = self.state.lock();
        let job = if state.has_job() { state.jobs.pop_front() } else { None };
        match job {
            Some(job) => {
                NextLogStep::Job(job, state.jobs.front().is_some_and(QueuedJob::is_append))
            }
            None if state.is_over => NextLogStep::Close,
            None => NextLogStep::Nothing,
        }
    }

    /// Whether the log actor has stopped.
    pub fn is_closed(&self) -> bool {
        self.state.lock().is_over
    }

    /// Resumes the parked log, unless a task of another priority has already done all of the log's work.
    pub fn run(self: Arc<Self>, rank: IoTaskPriority, slot: &mut PoolSlot<'_>) {
        let mut state = self.state.lock();
        state.is_called[usize::from(rank == IoTaskPriority::Other)] = false;
        let has_work = !state.jobs.is_empty() || state.is_over;
        let is_idle = !has_work && state.idle_until.is_some_and(|until| until <= timers::now());
        match state.parked.take_if(|_| has_work || is_idle) {
            Some(parked) => {
                drop(state);
                parked.resume(&self, is_idle, slot);
            }
            // Scheduling cannot fail, because the pool has at least the current thread.
            None => _ = self.schedule(state, false),
        }
    }

    /// Parks the log until its next job, or for `idle` at most.
    pub fn park(self: &Arc<Self>, log: Box<OpenLog>, idle: Option<Duration>) {
        let mut state = self.state.lock();
        if idle.is_none() && state.jobs.is_empty() {
            state.jobs = VecDeque::new();
        }
        state.parked = Some(log);
        state.idle_until = idle.map(|idle| timers::now() + idle);
        // Scheduling cannot fail, because the pool has at least the current thread.
        let _ = self.schedule(state, false);
    }

    /// Handles the alarm that was set for `at`.
    pub fn alarm(self: &Arc<Self>, at: Instant) {
        let mut state = self.state.lock();
        state.alarm_at.take_if(|earliest| *earliest == at);
        let is_due = state.jobs.is_empty() && state.idle_until.is_some_and(|until| until <= at);
        // The error is ignored, because the pool itself retries spawning a thread.
        let _ = self.schedule(state, is_due);
    }

    /// Gives the pool a task for the parked log if it has work, or else sets an alarm.
    fn schedule(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, LogJobQueueState>,
        is_due: bool,
    ) -> std::io::Result<()> {
        let Some(log) = &state.parked else { return Ok(()) };
        let waits_until = state.waits_until();
        if is_due || state.is_over || !state.jobs.is_empty() && waits_until.is_none() {
            let is_awaited = log.staged.is_some() || state.jobs.iter().any(QueuedJob::is_awaited);
            let rank = if is_awaited { IoTaskPriority::Awaited } else { IoTaskPriority::Other };
            if std::mem::replace(
                &mut state.is_called[usize::from(rank == IoTaskPriority::Other)],
                true,
            ) {
                return Ok(());
            }
            drop(state);
            return self.io_pool.submit(IoTask::Run { queue: Arc::clone(self), rank });
        }
        let until = waits_until.or(state.idle_until);
        if let Some(until) = until.filter(|until| state.alarm_at.is_none_or(|at| *until < at)) {
            state.alarm_at = Some(until);
            drop(state);
            self.io_pool.timers.set(until, AlarmTarget::Log(Arc::downgrade(self)));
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

    /// Queues a job, unless one of its kind is queued.
    pub fn send_once(&self, job: LogJob) {
        if !self.queue.state.lock().jobs.iter().any(|queued| queued.is_same_kind(&job)) {
            self.send(job);
        }
    }

    pub fn send(&self, job: LogJob) {
        let is_counted = self.may_share_syncs && job.has_records();
        let counted = is_counted.then(|| self.queue.io_pool.rounds.count_append());
        let queued = QueuedJob::new(job, &self.mailbox, counted);
        let mut state = self.queue.state.lock();
        // If the log has failed, the job is lost, but then the failure report stops this actor.
        state.jobs.push_back(queued);
        if let Err(error) = self.queue.schedule(state, false) {
            // The panic crashes the actor, which restarts with backoff. By then a thread may be available.
            panic!("cannot start a thread for the log: {error}");
        }
    }
}

impl Drop for LogJobSender {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        state.is_over = true;
        // If no thread can be started, the log stays unclosed, and the next start recovers it.
        let _ = self.queue.schedule(state, false);
    }
}
