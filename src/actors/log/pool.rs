//! The thread pool that does the disk I/O for all logs of a node. It starts up to 32 threads on demand, and idle
//! threads exit.
//!
//! [`IoPoolScheduler`] decides what each thread does.

use super::background::Background;
use super::background_queue::{BackgroundQueue, BackgroundTask};
use super::opening::LogOpeningTask;
use super::queue::LogJobQueue;
use super::round_appends::{RoundAppends, RoundEndSignal};
use super::rounds::{JournalGroupCommitter, JournalHost, LogAwaitingJournalSync, RoundMember};
use super::scheduler::{
    IoPoolScheduler, IoTaskOrJournalSync, IoTaskPriority, LINGER, PoolThreadActionAfterWakeup,
    RunningThreadToken, WorkerWakeupAction,
};
use super::timers::{self, SharedLogTimer, TimerRecipient};
use duramen_guards::OpenFiles;
use duramen_log::journal::Journal;
use duramen_observe::metrics::Counter;
use parking_lot::{Mutex, MutexGuard};
use std::fmt;
use std::io;
use std::sync::Arc;
use std::thread::Thread;

type PoolState = IoPoolScheduler<IoTask, RoundMember, Thread>;

/// The thread pool for the disk work of logs. There is one per node.
#[derive(Default)]
pub struct IoPool {
    state: Mutex<PoolState>,
    files: Arc<OpenFiles>,
    background: Arc<Background>,
    background_queue: Mutex<BackgroundQueue>,
    pub(super) timers: Arc<SharedLogTimer>,
    pub(super) rounds: JournalGroupCommitter,
    /// The bytes that all logs have appended.
    pub appended_bytes: Counter,
}

/// A unit of blocking disk work that a thread of the pool executes.
pub(super) enum IoTask {
    Open(Box<LogOpeningTask>),
    /// Execute the queued jobs of an open log, or close the log if its actor has stopped.
    Run {
        queue: Arc<LogJobQueue>,
        priority: IoTaskPriority,
    },
    /// Execute a shard's appends, and add their logs to the journal's next round.
    Stage(RoundAppends, RoundEndSignal),
    /// Run the tasks in the [`BackgroundQueue`] until it is empty.
    Background,
}

impl IoTask {
    fn priority(&self) -> IoTaskPriority {
        match self {
            Self::Open(opening) if opening.is_urgent() => IoTaskPriority::Controller,
            Self::Run { queue, .. } if queue.is_urgent => IoTaskPriority::Controller,
            Self::Run { priority, .. } => *priority,
            Self::Stage(..) => IoTaskPriority::Awaited,
            Self::Open(_) | Self::Background => IoTaskPriority::Other,
        }
    }
}

/// A worker thread's handle to the pool, through which it declares that it may block.
pub(super) struct PoolThreadHandle<'a> {
    pool: &'a Arc<IoPool>,
    epoch: RunningThreadToken,
}

impl PoolThreadHandle<'_> {
    /// Declares that this thread is about to block on the disk, so that the pool hands other logs to another thread.
    pub fn may_block(&mut self) {
        if self.epoch.is_running() {
            let mut state = self.pool.state.lock();
            let action = state.may_block(&mut self.epoch, timers::now());
            // `act` fails only if the pool has no thread at all, and this code runs on a pool thread.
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
        self.timers.stop();
    }
}

impl IoPool {
    /// Creates a pool. It uses `files` to postpone opening logs while the process is at its open file limit.
    /// Appends of at least `bypass_bytes` do not use the journal.
    pub fn new(files: Arc<OpenFiles>, journal: Arc<Journal>, bypass_bytes: u64) -> Self {
        let (state, background, background_queue, timers) = Default::default();
        Self {
            state,
            files,
            background,
            background_queue,
            timers,
            rounds: JournalGroupCommitter::new(journal, bypass_bytes),
            appended_bytes: Counter::default(),
        }
    }

    /// Returns the tracker of the node's background disk work.
    pub fn background(&self) -> &Arc<Background> {
        &self.background
    }

    /// Returns the tracker of the process's open files.
    pub fn files(&self) -> &Arc<OpenFiles> {
        &self.files
    }

    /// The node's journal.
    pub fn journal(&self) -> Option<&Arc<Journal>> {
        self.rounds.journal.as_ref()
    }

    /// Connects the journal actor to the pool, which records the journal's sync rounds and reports to the actor through
    /// `host`. The actor disconnects itself when it stops.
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
    /// Fails if the pool has no thread and cannot start one. The task stays queued, and the pool retries later.
    pub(super) fn submit(self: &Arc<Self>, task: IoTask) -> io::Result<()> {
        let priority = task.priority();
        let now = timers::now();
        let mut state = self.state.lock();
        let action = state.submit(priority, task, now);
        self.act(state, action)
    }

    /// Queues work that runs beside a log's jobs. Only a thread of the pool calls this.
    pub fn submit_background(self: &Arc<Self>, task: BackgroundTask, is_urgent: bool) {
        let needs_thread = self.background_queue.lock().push(task, is_urgent);
        if needs_thread {
            // Submitting fails only if the pool has no thread at all.
            let _ = self.submit(IoTask::Background);
        }
    }

    /// Adds a log to the journal's next group commit (sync round). Only a thread of the pool calls this.
    pub(super) fn join_round(&self, log: LogAwaitingJournalSync) {
        let member = RoundMember { logs: vec![log], end_signal: None };
        self.state.lock().join_round(member, timers::now);
    }

    /// Runs the pool's scheduler when the timer that it requested with [`WorkerWakeupAction::Alarm`] fires.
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
        action: WorkerWakeupAction<Thread>,
    ) -> io::Result<()> {
        match action {
            WorkerWakeupAction::Nothing => {}
            WorkerWakeupAction::Wake(thread) => {
                drop(state);
                thread.unpark();
            }
            WorkerWakeupAction::Alarm(at) => {
                drop(state);
                self.timers.set(at, TimerRecipient::Pool(Arc::downgrade(self)));
            }
            WorkerWakeupAction::Start(epoch) => {
                let pool = Arc::clone(self);
                let thread = std::thread::Builder::new();
                if let Err(error) = thread.name("duramen-logs".into()).spawn(|| pool.work(epoch)) {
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

    fn work(self: Arc<Self>, epoch: RunningThreadToken) {
        let mut slot = PoolThreadHandle { pool: &self, epoch };
        while let Some(work) = self.next(&mut slot.epoch) {
            match work {
                IoTaskOrJournalSync::Task(IoTask::Open(opening)) => {
                    slot.may_block();
                    if let Some(short) = opening.run(&self.files, &mut slot) {
                        let task = IoTask::Open(Box::new(short));
                        self.state.lock().defer(task.priority(), task, timers::now());
                    }
                }
                IoTaskOrJournalSync::Task(IoTask::Run { queue, priority }) => {
                    queue.run(priority, &mut slot)
                }
                IoTaskOrJournalSync::Task(IoTask::Stage(appends, end_signal)) => {
                    let logs = appends.stage(self.rounds.is_worthwhile());
                    let member = RoundMember { logs, end_signal: Some(end_signal) };
                    self.state.lock().join_round(member, timers::now);
                }
                IoTaskOrJournalSync::Task(IoTask::Background) => {
                    slot.may_block();
                    for task in std::iter::from_fn(|| self.background_queue.lock().pop()) {
                        task();
                    }
                }
                IoTaskOrJournalSync::Round(members) => {
                    let mut logs = Vec::new();
                    let mut end_signals = Vec::new();
                    for mut member in members {
                        logs.append(&mut member.logs);
                        end_signals.extend(member.end_signal);
                    }
                    self.rounds.sync(&logs, &self.background);
                    self.state.lock().round_ended();
                    logs.into_iter().for_each(LogAwaitingJournalSync::finish);
                    drop(end_signals);
                }
            }
        }
    }

    /// Waits for the next unit of work. Returns `None` if the thread should exit.
    fn next(
        self: &Arc<Self>,
        epoch: &mut RunningThreadToken,
    ) -> Option<IoTaskOrJournalSync<IoTask, RoundMember>> {
        let mut state = self.state.lock();
        loop {
            let mut now = timers::now();
            if let Some((work, action)) = state.next(epoch, std::thread::current, now) {
                // `act` fails only if the pool has no thread at all, and this code runs on a pool thread.
                let _ = self.act(state, action);
                return Some(work);
            }
            let me = std::thread::current().id();
            let until = now + LINGER;
            loop {
                MutexGuard::unlocked(&mut state, || std::thread::park_timeout(until - now));
                now = timers::now();
                match state.on_wakeup(epoch, |idle| idle.id() == me, until <= now) {
                    PoolThreadActionAfterWakeup::Sleep => {}
                    PoolThreadActionAfterWakeup::Work => break,
                    PoolThreadActionAfterWakeup::Exit => return None,
                }
            }
        }
    }
}
