//! Decides which work a pool thread takes, and when a thread is woken, started or stopped. Does no I/O.
//!
//! The pool uses as few threads as it can. A small append only writes to the page cache and joins the journal's next
//! sync round, so one thread can serve many logs in turn. When no log has work left, that thread syncs the journal.
//!
//! Another thread takes over the queued tasks when a thread declares that it is about to block on the disk, or when a
//! task has waited for [`WAIT_MAX`]. A log that hangs therefore does not hold up the other logs.

use duramen_hooks::injected;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The maximum number of threads in the I/O pool, which also limits how many logs can do I/O concurrently.
pub(super) const THREADS_MAX: usize = 32;
/// The time after which an idle thread exits. Also the retry interval for a log that could not be opened.
pub(super) const LINGER: Duration = Duration::from_millis(250);
/// The maximum time that a task waits for a busy thread before another thread is added.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(10);
/// Once this many logs are waiting for the journal's next sync round, the round starts even if other tasks are queued.
const ROUND_LOGS_ENOUGH: usize = 256;

/// The priority of a pool task, from highest to lowest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum IoTaskPriority {
    /// Work for the controller's log, which comes first because the whole cluster waits for it.
    Controller,
    /// Work that a raft actor is waiting for. It comes before opening logs, so that partitions that are already open
    /// can elect their leaders during startup.
    Awaited,
    /// Opening, closing and housekeeping. These tasks come last, because hundreds of logs may queue them at once.
    Other,
}

/// The scheduling state of the I/O pool. `T` is a task, `L` is a log that waits for a journal round, and `W` is a
/// handle that wakes a thread.
pub(super) struct IoPoolScheduler<T, L, W> {
    /// One queue per [`IoTaskPriority`], with each task's arrival time.
    tasks: [VecDeque<(Instant, T)>; 3],
    /// The tasks that were deferred because their logs could not be opened. They are retried at `retry_at`.
    deferred: Vec<(IoTaskPriority, T)>,
    retry_at: Option<Instant>,
    /// The logs that are waiting for the journal's next sync round.
    round: Vec<L>,
    /// The time at which the first log in `round` began to wait.
    round_since: Option<Instant>,
    is_round_running: bool,
    threads: usize,
    /// The sleeping threads. The last to fall asleep is woken first, so that surplus threads stay idle and exit.
    idle: Vec<W>,
    /// The number of threads that are awake and expected to take a task soon.
    running: usize,
    /// Distinguishes responsive threads from those that may be stuck. It is incremented when work has waited for
    /// `WAIT_MAX`, and threads that were counted in an earlier epoch are then no longer included in `running`.
    epoch: u64,
    has_alarm: bool,
}

/// The scheduler epoch in which a thread was counted as running, or `None` if it is not counted. The thread stops
/// counting as running when the scheduler begins a new epoch.
#[derive(Debug)]
pub(super) struct RunningThreadToken(Option<u64>);

pub(super) enum IoTaskOrJournalSync<T, L> {
    Task(T),
    Round(Vec<L>),
}

/// The action that the caller must take so that a thread picks up the waiting work.
#[must_use]
pub(super) enum WorkerWakeupAction<W> {
    Nothing,
    Wake(W),
    /// Start a new thread. If that fails, call [`IoPoolScheduler::on_spawn_failed`].
    Start(RunningThreadToken),
    /// Call [`IoPoolScheduler::alarm`] at this time.
    Alarm(Instant),
}

/// The next step of a thread that has woken up.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PoolThreadActionAfterWakeup {
    Sleep,
    Work,
    Exit,
}

impl<T, L, W> Default for IoPoolScheduler<T, L, W> {
    fn default() -> Self {
        Self {
            tasks: Default::default(),
            deferred: Vec::new(),
            retry_at: None,
            round: Vec::new(),
            round_since: None,
            is_round_running: false,
            threads: 0,
            idle: Vec::new(),
            running: 0,
            epoch: 0,
            has_alarm: false,
        }
    }
}

impl RunningThreadToken {
    pub fn is_running(&self) -> bool {
        self.0.is_some()
    }
}

impl<T, L, W> IoPoolScheduler<T, L, W> {
    pub fn threads(&self) -> usize {
        self.threads
    }

    pub fn waiting(&self) -> usize {
        self.tasks.iter().map(VecDeque::len).sum()
    }

    pub fn deferred_tasks(&self) -> impl Iterator<Item = &T> {
        self.deferred.iter().map(|(_, task)| task)
    }

    pub fn submit(
        &mut self,
        priority: IoTaskPriority,
        task: T,
        now: Instant,
    ) -> WorkerWakeupAction<W> {
        self.tasks[priority as usize].push_back((now, task));
        self.dispatch(now)
    }

    /// Schedules a task that could not complete for a retry within [`LINGER`].
    pub fn defer(&mut self, priority: IoTaskPriority, task: T, now: Instant) {
        self.deferred.push((priority, task));
        self.retry_at.get_or_insert(now + LINGER);
        self.check();
    }

    /// Adds a log to those that wait for the journal's next sync.
    pub fn join_round(&mut self, log: L, now: impl FnOnce() -> Instant) {
        self.round_since.get_or_insert_with(now);
        self.round.push(log);
        self.check();
    }

    pub fn round_ended(&mut self) {
        self.is_round_running = false;
        self.check();
    }

    /// Records that a thread may block on the disk, and returns the action that hands waiting work to another thread.
    pub fn may_block(
        &mut self,
        thread: &mut RunningThreadToken,
        now: Instant,
    ) -> WorkerWakeupAction<W> {
        self.leave(thread);
        self.dispatch(now)
    }

    /// Handles the pool's timer. Requests another thread if queued work has waited for at least `WAIT_MAX`.
    pub fn alarm(&mut self, now: Instant) -> WorkerWakeupAction<W> {
        self.has_alarm = false;
        if self.waiting_since().is_some_and(|since| since + WAIT_MAX <= now) {
            self.running = 0;
            self.epoch += 1;
        }
        self.dispatch(now)
    }

    /// Records that the thread requested by [`WorkerWakeupAction::Start`] could not be spawned. No other scheduler method
    /// may be called between that action and this call.
    pub fn on_spawn_failed(&mut self, now: Instant) -> WorkerWakeupAction<W> {
        self.threads -= 1;
        self.running = 0;
        let action = self.set_alarm(now);
        self.check();
        action
    }

    /// Returns the next task or journal sync for a pool thread. If there is none, records the thread as idle.
    pub fn next(
        &mut self,
        thread: &mut RunningThreadToken,
        waker: impl FnOnce() -> W,
        now: Instant,
    ) -> Option<(IoTaskOrJournalSync<T, L>, WorkerWakeupAction<W>)> {
        if thread.0.replace(self.epoch) != Some(self.epoch) {
            self.running += 1;
        }
        let Some(work) = self.take(now) else {
            self.leave(thread);
            self.idle.push(waker());
            self.check();
            return None;
        };
        if matches!(work, IoTaskOrJournalSync::Round(_)) && self.waiting() > 0 {
            self.leave(thread);
        }
        Some((work, self.dispatch(now)))
    }

    /// Decides whether a thread that has woken up should work, sleep again or exit. The wakeup may be spurious.
    /// `has_lingered` means that the thread has been idle for [`LINGER`].
    pub fn on_wakeup(
        &mut self,
        thread: &mut RunningThreadToken,
        is_mine: impl FnMut(&W) -> bool,
        has_lingered: bool,
    ) -> PoolThreadActionAfterWakeup {
        let next = match self.idle.iter().rposition(is_mine) {
            None => {
                // Waking the thread has already removed it from `idle` and counted it in `running`.
                thread.0 = (self.running > 0).then_some(self.epoch);
                PoolThreadActionAfterWakeup::Work
            }
            Some(_) if !has_lingered => PoolThreadActionAfterWakeup::Sleep,
            Some(place) => {
                self.idle.remove(place);
                let is_spare = self.deferred.is_empty() && self.waiting_since().is_none();
                self.threads -= usize::from(is_spare);
                if is_spare {
                    PoolThreadActionAfterWakeup::Exit
                } else {
                    PoolThreadActionAfterWakeup::Work
                }
            }
        };
        self.check();
        next
    }

    fn leave(&mut self, thread: &mut RunningThreadToken) {
        if thread.0.take() == Some(self.epoch) {
            self.running = self.running.saturating_sub(1);
        }
    }

    /// Returns the arrival time of the oldest work that a thread could take.
    fn waiting_since(&self) -> Option<Instant> {
        let oldest = self.tasks.iter().filter_map(|tasks| Some(tasks.front()?.0));
        let round_since = if self.is_round_running { None } else { self.round_since };
        oldest.chain(round_since).min()
    }

    fn take(&mut self, now: Instant) -> Option<IoTaskOrJournalSync<T, L>> {
        if let Some(due) = self.retry_at.take_if(|at| *at <= now) {
            for (priority, task) in self.deferred.drain(..) {
                self.tasks[priority as usize].push_back((due, task));
            }
        }
        let is_late = self.round_since.is_some_and(|since| now > since + WAIT_MAX);
        let is_next = self.waiting() == self.tasks[IoTaskPriority::Other as usize].len();
        if !self.is_round_running
            && !self.round.is_empty()
            && (is_next || self.round.len() >= ROUND_LOGS_ENOUGH || is_late)
        {
            self.is_round_running = true;
            self.round_since = None;
            return Some(IoTaskOrJournalSync::Round(std::mem::take(&mut self.round)));
        }
        self.tasks
            .iter_mut()
            .find_map(VecDeque::pop_front)
            .map(|(_, task)| IoTaskOrJournalSync::Task(task))
    }

    fn dispatch(&mut self, now: Instant) -> WorkerWakeupAction<W> {
        let action = if self.waiting_since().is_none() {
            WorkerWakeupAction::Nothing
        } else if self.running > 0 {
            self.set_alarm(now)
        } else if let Some(thread) = self.idle.pop() {
            self.running = 1;
            WorkerWakeupAction::Wake(thread)
        } else if self.threads < THREADS_MAX {
            self.threads += 1;
            self.running = 1;
            WorkerWakeupAction::Start(RunningThreadToken(Some(self.epoch)))
        } else {
            WorkerWakeupAction::Nothing
        };
        self.check();
        action
    }

    fn set_alarm(&mut self, now: Instant) -> WorkerWakeupAction<W> {
        if let Some(since) = self.waiting_since()
            && !self.has_alarm
        {
            self.has_alarm = true;
            WorkerWakeupAction::Alarm((since + WAIT_MAX).max(now + WAIT_MAX / 2))
        } else {
            WorkerWakeupAction::Nothing
        }
    }

    /// Checks the invariants of the pool.
    fn check(&self) {
        injected::check_invariants(|| {
            let awake = self.threads.saturating_sub(self.idle.len());
            let is_served = self.waiting_since().is_none() || awake > 0 || self.has_alarm;
            [
                (is_served, "work that waits has a thread that is awake, or an alarm"),
                (self.deferred.is_empty() || self.threads > 0, "a thread stays for deferred tasks"),
                (
                    self.idle.len() <= self.threads && self.threads <= THREADS_MAX,
                    "threads are bounded",
                ),
                (self.running <= awake, "only threads that are awake count as running"),
                (self.round.is_empty() == self.round_since.is_none(), "a round has a start time"),
                (
                    self.deferred.is_empty() == self.retry_at.is_none(),
                    "deferred tasks have a timer",
                ),
            ]
        });
    }
}
