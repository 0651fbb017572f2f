//! The threads that do the disk work of all logs of a node: up to 32, and none while there is nothing to do.
//!
//! [`Scheduler`] decides what each of them does.

use super::background::Background;
use super::opening::OpenLogTask;
use super::queue::LogJobQueue;
use super::rounds::{JournalHost, JournalRoundWaiter, JournalRounds};
use super::scheduler::{
    IoTaskPriority, LINGER, PoolWorkItem, RunningEpoch, Scheduler, SchedulerAction, WakeupAction,
};
use super::timers::{self, AlarmTarget, Timers};
use crate::log::journal::Journal;
use duramen_guards::OpenFiles;
use parking_lot::{Mutex, MutexGuard};
use std::fmt;
use std::io;
use std::sync::Arc;
use std::thread::Thread;

type PoolState = Scheduler<IoTask, JournalRoundWaiter, Thread>;

/// The thread pool for the disk work of logs. There is one per node.
#[derive(Default)]
pub struct IoPool {
    state: Mutex<PoolState>,
    files: Arc<OpenFiles>,
    background: Arc<Background>,
    pub(super) timers: Arc<Timers>,
    pub(super) rounds: JournalRounds,
}

/// A task for one of the threads.
pub(super) enum IoTask {
    Open(Box<OpenLogTask>),
    /// Do the jobs of a parked log, or close it.
    Run {
        queue: Arc<LogJobQueue>,
        rank: IoTaskPriority,
    },
}

impl IoTask {
    fn rank(&self) -> IoTaskPriority {
        match self {
            Self::Open(opening) if opening.is_urgent() => IoTaskPriority::Controller,
            Self::Run { queue, .. } if queue.is_urgent => IoTaskPriority::Controller,
            Self::Run { rank, .. } => *rank,
            Self::Open(_) => IoTaskPriority::Other,
        }
    }
}

/// A worker thread's handle to the pool, through which it declares that it may block.
pub(super) struct PoolSlot<'a> {
    pool: &'a Arc<IoPool>,
    counted: RunningEpoch,
}

impl PoolSlot<'_> {
    /// Declares that this thread may block on the disk, so that other logs do not wait for it.
    pub fn may_block(&mut self) {
        if self.counted.is_running() {
            let mut state = self.pool.state.lock();
            let action = state.may_block(&mut self.counted, timers::now());
            // The action cannot fail, because the pool has at least the current thread.
            let _ = self.pool.act(state, action);
        }
    }
}

impl fmt::Debug for IoPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state.lock();
        write!(f, "IoPool({} tasks, {} threads)", state.waiting(), state.threads())
    }
}

impl Drop for IoPool {
    fn drop(&mut self) {
        self.timers.end();
    }
}

impl IoPool {
    /// Creates a pool that opens logs only while the process may open more files.
    pub fn new(files: Arc<OpenFiles>, journal: Arc<Journal>) -> Self {
        let (state, background, timers) = Default::default();
        Self { state, files, background, timers, rounds: JournalRounds::of(journal) }
    }

    /// The background work on the node's disk.
    pub fn background(&self) -> &Arc<Background> {
        &self.background
    }

    /// Counts the open files of the process.
    pub fn files(&self) -> &Arc<OpenFiles> {
        &self.files
    }

    /// The node's journal.
    pub fn journal(&self) -> Option<&Arc<Journal>> {
        self.rounds.journal.as_ref()
    }

    /// Sets the host that records journal rounds. The journal actor removes it when it stops.
    pub(crate) fn set_journal_host(&self, host: &Arc<JournalHost>) {
        self.rounds.host.store(Some(Arc::clone(host)));
        self.rounds.resume();
    }

    pub(crate) fn remove_journal_host(&self, host: &Arc<JournalHost>) {
        drop(self.rounds.host.compare_and_swap(&Some(Arc::clone(host)), None));
    }

    /// Returns the number of logs that are waiting for file descriptors.
    pub fn short_of_files(&self) -> usize {
        let is_short = |task: &&IoTask| matches!(task, IoTask::Open(it) if it.is_short_of_files());
        self.state.lock().deferred_tasks().filter(is_short).count()
    }

    /// Returns the current number of threads.
    pub fn threads(&self) -> usize {
        self.state.lock().threads()
    }

    /// Queues a task. Each log has at most one queued task per priority, which bounds the queue.
    ///
    /// # Errors
    /// No thread runs, and none can be started. The task waits for the next attempt.
    pub(super) fn submit(self: &Arc<Self>, task: IoTask) -> io::Result<()> {
        let rank = task.rank();
        let now = timers::now();
        let mut state = self.state.lock();
        let action = state.submit(rank, task, now);
        self.act(state, action)
    }

    /// Adds a log to the journal's next group commit (sync round). Only a thread of the pool calls this.
    pub(super) fn join_round(&self, log: JournalRoundWaiter) {
        self.state.lock().join_round(log, timers::now);
    }

    /// Handles the expiry of a [`SchedulerAction::Alarm`].
    pub(super) fn alarm(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let action = state.alarm(timers::now());
        // The error is ignored, because a failure to spawn a thread sets another alarm.
        let _ = self.act(state, action);
    }

    /// Executes a scheduler action. Fails if the pool has no thread, and none can be started.
    fn act(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, PoolState>,
        action: SchedulerAction<Thread>,
    ) -> io::Result<()> {
        match action {
            SchedulerAction::Nothing => {}
            SchedulerAction::Wake(thread) => {
                drop(state);
                thread.unpark();
            }
            SchedulerAction::Alarm(at) => {
                drop(state);
                self.timers.set(at, AlarmTarget::Pool(Arc::downgrade(self)));
            }
            SchedulerAction::Start(counted) => {
                let pool = Arc::clone(self);
                let thread = std::thread::Builder::new();
                if let Err(error) = thread.name("duramen-logs".into()).spawn(|| pool.work(counted))
                {
                    let action = state.on_spawn_failed(timers::now());
                    let has_thread = state.threads() > 0;
                    return self.act(state, action).and(if has_thread {
                        Ok(())
                    } else {
                        Err(error)
                    });
                }
            }
        }
        Ok(())
    }

    fn work(self: Arc<Self>, counted: RunningEpoch) {
        let mut slot = PoolSlot { pool: &self, counted };
        while let Some(work) = self.next(&mut slot.counted) {
            match work {
                PoolWorkItem::Task(IoTask::Open(opening)) => {
                    slot.may_block();
                    if let Some(short) = opening.run(&self.files, &mut slot) {
                        let task = IoTask::Open(Box::new(short));
                        self.state.lock().defer(task.rank(), task, timers::now());
                    }
                }
                PoolWorkItem::Task(IoTask::Run { queue, rank }) => queue.run(rank, &mut slot),
                PoolWorkItem::Round(logs) => {
                    self.rounds.sync(&logs, &self.background);
                    self.state.lock().round_ended();
                    logs.into_iter().for_each(JournalRoundWaiter::finish);
                }
            }
        }
    }

    /// Waits for the next unit of work. Returns `None` if the thread should exit.
    fn next(
        self: &Arc<Self>,
        counted: &mut RunningEpoch,
    ) -> Option<PoolWorkItem<IoTask, JournalRoundWaiter>> {
        let mut state = self.state.lock();
        loop {
            let mut now = timers::now();
            if let Some((work, action)) = state.next(counted, std::thread::current, now) {
                // The action cannot fail, because the pool has at least the current thread.
                let _ = self.act(state, action);
                return Some(work);
            }
            let me = std::thread::current().id();
            let until = now + LINGER;
            loop {
                MutexGuard::unlocked(&mut state, || std::thread::park_timeout(until - now));
                now = timers::now();
                match state.on_wakeup(counted, |idle| idle.id() == me, until <= now) {
                    WakeupAction::Sleep => {}
                    WakeupAction::Work => break,
                    WakeupAction::End => return None,
                }
            }
        }
    }
}
