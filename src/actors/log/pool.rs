//! The threads that do the disk work of all logs of a node: up to 32, and none while there is nothing to do.
//!
//! One thread takes log after log without sleeping. Small appends only reach the page cache and the journal's next
//! round; when no log is left, the same thread syncs that round. A thread that is about to wait for the disk by
//! itself says so ([`Turn::may_block`]), and another one takes over. So does one when a task has waited
//! [`WAIT_MAX`]: a log that hangs holds up only itself.

use super::opening::Opening;
use super::queue::Queue;
use super::rounds::{InRound, JournalHost, Rounds};
use super::timers::{self, Alarm, Timers};
use crate::guards::OpenFiles;
use crate::log::journal::Journal;
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::thread::Thread;
use std::time::{Duration, Instant};

/// How many logs are worked on at a time.
const THREADS_MAX: usize = 32;
/// How long an idle thread stays, and how often a log is tried again that could not be opened.
const LINGER: Duration = Duration::from_millis(250);
/// How long a task waits for a thread that is at work before another one is added.
const WAIT_MAX: Duration = Duration::from_millis(10);
/// With so many logs a round is synced although other tasks wait.
const ROUND_LOGS_ENOUGH: usize = 256;

/// One for each node.
#[derive(Default)]
pub struct IoPool {
    state: Mutex<PoolState>,
    files: Arc<OpenFiles>,
    pub(super) timers: Arc<Timers>,
    pub(super) rounds: Rounds,
}

#[derive(Default)]
struct PoolState {
    /// Each with the time of its arrival.
    tasks: Ranked<(Instant, IoTask)>,
    /// Logs that are not open because the process has too many files open.
    short: Vec<IoTask>,
    /// When they are tried again.
    retry_at: Option<Instant>,
    /// Logs that wait for the journal's next round, and since when the first one does.
    round: Vec<InRound>,
    round_since: Option<Instant>,
    is_round_running: bool,
    threads: usize,
    /// The one that slept last is woken first, so that spare threads end.
    idle: Vec<Thread>,
    /// Threads that are awake, and expected to come for a task soon.
    running: usize,
    /// Raised when the threads that were running are no longer counted, because they took too long.
    epoch: u64,
    is_watched: bool,
}

/// A task for one of the threads.
pub(super) enum IoTask {
    Open(Box<Opening>),
    /// Do the jobs of a parked log, or close it.
    Run {
        queue: Arc<Queue>,
        rank: Rank,
    },
}

impl IoTask {
    fn rank(&self) -> Rank {
        match self {
            Self::Open(opening) if opening.is_urgent() => Rank::Controller,
            Self::Run { queue, .. } if queue.is_urgent => Rank::Controller,
            Self::Run { rank, .. } => *rank,
            Self::Open(_) => Rank::Other,
        }
    }
}

enum Work {
    Task(IoTask),
    Round(Vec<InRound>),
}

/// The order in which tasks are done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// The whole cluster waits for the controller's log.
    Controller,
    /// A raft actor waits for it. So open partitions elect their leaders while others are still being opened.
    Awaited,
    /// Opening, closing and housekeeping, which come for hundreds of logs at once.
    Other,
}

/// A queue for each [`Rank`].
struct Ranked<T>([VecDeque<T>; 3]);

impl<T> Default for Ranked<T> {
    fn default() -> Self {
        Self(Default::default())
    }
}

impl<T> Ranked<T> {
    fn push(&mut self, rank: Rank, task: T) {
        self.0[rank as usize].push_back(task);
    }

    fn pop(&mut self) -> Option<T> {
        self.0.iter_mut().find_map(VecDeque::pop_front)
    }

    fn len(&self) -> usize {
        self.0.iter().map(VecDeque::len).sum()
    }
}

/// A thread's place in the pool.
pub(super) struct Turn<'a> {
    pool: &'a Arc<IoPool>,
    /// The epoch in which it counts as running.
    counted_in: Option<u64>,
}

impl Turn<'_> {
    /// Says that this thread may wait for the disk, so that other logs do not wait for it.
    pub fn may_block(&mut self) {
        if self.counted_in.is_some() {
            let mut state = self.pool.state.lock();
            self.leave(&mut state);
            // The pool has a thread, which is this one.
            let _ = self.pool.dispatch(state);
        }
    }

    fn leave(&mut self, state: &mut PoolState) {
        if self.counted_in.take() == Some(state.epoch) {
            state.running = state.running.saturating_sub(1);
        }
    }

    fn enter(&mut self, state: &mut PoolState) {
        if self.counted_in.replace(state.epoch) != Some(state.epoch) {
            state.running += 1;
        }
    }
}

impl PoolState {
    /// Since when the oldest work waits that a thread could take.
    fn waiting_since(&self) -> Option<Instant> {
        let oldest = self.tasks.0.iter().filter_map(|tasks| Some(tasks.front()?.0));
        oldest.chain(self.round_since.filter(|_| !self.is_round_running)).min()
    }

    fn take(&mut self) -> Option<Work> {
        if let Some(due) = self.retry_at.take_if(|at| *at <= timers::now()) {
            for task in std::mem::take(&mut self.short) {
                self.tasks.push(task.rank(), (due, task));
            }
        }
        let is_late = || self.round_since.is_some_and(|since| timers::now() > since + WAIT_MAX);
        let is_next = self.tasks.len() == self.tasks.0[Rank::Other as usize].len();
        if !self.is_round_running
            && !self.round.is_empty()
            && (is_next || self.round.len() >= ROUND_LOGS_ENOUGH || is_late())
        {
            (self.is_round_running, self.round_since) = (true, None);
            return Some(Work::Round(std::mem::take(&mut self.round)));
        }
        self.tasks.pop().map(|(_, task)| Work::Task(task))
    }
}

impl fmt::Debug for IoPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state.lock();
        write!(f, "IoPool({} tasks, {} threads)", state.tasks.len(), state.threads)
    }
}

impl Drop for IoPool {
    fn drop(&mut self) {
        self.timers.end();
    }
}

impl IoPool {
    /// Opens logs only while the process may open more files.
    pub fn new(files: Arc<OpenFiles>, journal: Arc<Journal>) -> Self {
        Self { state: Mutex::default(), files, timers: Arc::default(), rounds: Rounds::of(journal) }
    }

    /// Counts the open files of the process.
    pub fn files(&self) -> &Arc<OpenFiles> {
        &self.files
    }

    /// The node's journal.
    pub fn journal(&self) -> Option<&Arc<Journal>> {
        self.rounds.journal.as_ref()
    }

    /// Sets where rounds are recorded. The actor removes it when it ends.
    pub(crate) fn set_journal_host(&self, host: &Arc<JournalHost>) {
        self.rounds.host.store(Some(Arc::clone(host)));
        self.rounds.resume();
    }

    pub(crate) fn remove_journal_host(&self, host: &Arc<JournalHost>) {
        drop(self.rounds.host.compare_and_swap(&Some(Arc::clone(host)), None));
    }

    /// How many logs wait until the process has fewer files open.
    pub fn short_of_files(&self) -> usize {
        let is_short = |task: &&IoTask| matches!(task, IoTask::Open(it) if it.is_short_of_files());
        self.state.lock().short.iter().filter(is_short).count()
    }

    /// How many threads it has.
    pub fn threads(&self) -> usize {
        self.state.lock().threads
    }

    /// Queues a task. Each log has one of each rank at most, which bounds the queue.
    ///
    /// # Errors
    /// No thread runs, and none can be started. The task waits for the next attempt.
    pub(super) fn submit(self: &Arc<Self>, task: IoTask) -> io::Result<()> {
        let (rank, now) = (task.rank(), timers::now());
        let mut state = self.state.lock();
        state.tasks.push(rank, (now, task));
        self.dispatch(state)
    }

    /// Lets a log wait for the journal's next round. Only a thread of the pool calls this.
    pub(super) fn join_round(&self, log: InRound) {
        let mut state = self.state.lock();
        state.round_since.get_or_insert_with(timers::now);
        state.round.push(log);
    }

    /// Sees to it that a thread comes for the work that waits.
    fn dispatch(self: &Arc<Self>, mut state: MutexGuard<'_, PoolState>) -> io::Result<()> {
        let Some(since) = state.waiting_since() else { return Ok(()) };
        let mut started = Ok(());
        if state.running == 0 {
            if let Some(thread) = state.idle.pop() {
                state.running = 1;
                drop(state);
                thread.unpark();
                return Ok(());
            }
            if state.threads == THREADS_MAX {
                return Ok(());
            }
            let (pool, epoch) = (Arc::clone(self), state.epoch);
            let thread = std::thread::Builder::new().name("duramen-logs".into());
            match thread.spawn(move || pool.work(epoch)) {
                Ok(_) => {
                    (state.threads, state.running) = (state.threads + 1, 1);
                    return Ok(());
                }
                Err(error) if state.threads == 0 => started = Err(error),
                Err(_) => {}
            }
        }
        if !std::mem::replace(&mut state.is_watched, true) {
            drop(state);
            let at = (since + WAIT_MAX).max(timers::now() + WAIT_MAX / 2);
            self.timers.set(at, Alarm::Pool(Arc::downgrade(self)));
        }
        started
    }

    /// Adds a thread if work has waited too long for those that run.
    pub(super) fn watch(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.is_watched = false;
        if state.waiting_since().is_some_and(|since| since + WAIT_MAX <= timers::now()) {
            (state.running, state.epoch) = (0, state.epoch + 1);
        }
        // A failure sets the next alarm.
        let _ = self.dispatch(state);
    }

    fn work(self: Arc<Self>, epoch: u64) {
        let mut turn = Turn { pool: &self, counted_in: Some(epoch) };
        while let Some(work) = self.next(&mut turn) {
            match work {
                Work::Task(IoTask::Open(opening)) => {
                    turn.may_block();
                    if let Some(short) = opening.run(&self.files, &mut turn) {
                        let mut state = self.state.lock();
                        state.short.push(IoTask::Open(Box::new(short)));
                        state.retry_at.get_or_insert(timers::now() + LINGER);
                    }
                }
                Work::Task(IoTask::Run { queue, rank }) => queue.run(rank, &mut turn),
                Work::Round(logs) => {
                    self.rounds.sync(&logs);
                    self.state.lock().is_round_running = false;
                    logs.into_iter().for_each(InRound::finish);
                }
            }
        }
    }

    /// The next work; `None` ends the thread.
    fn next(self: &Arc<Self>, turn: &mut Turn<'_>) -> Option<Work> {
        let mut state = self.state.lock();
        loop {
            turn.enter(&mut state);
            if let Some(work) = state.take() {
                if matches!(work, Work::Round(_)) && state.tasks.len() > 0 {
                    turn.leave(&mut state);
                }
                // The pool has a thread, which is this one.
                let _ = self.dispatch(state);
                return Some(work);
            }
            turn.leave(&mut state);
            if Self::sleep(&mut state) {
                // The thread that woke it has counted it.
                turn.counted_in = (state.running > 0).then_some(state.epoch);
            } else if state.short.is_empty() && state.waiting_since().is_none() {
                state.threads -= 1;
                return None;
            }
        }
    }

    /// Returns whether the thread was woken before [`LINGER`] had passed.
    fn sleep(state: &mut MutexGuard<'_, PoolState>) -> bool {
        let (me, until) = (std::thread::current(), timers::now() + LINGER);
        state.idle.push(me.clone());
        loop {
            let left = until.saturating_duration_since(timers::now());
            let Some(place) = state.idle.iter().rposition(|idle| idle.id() == me.id()) else {
                return true;
            };
            if left.is_zero() {
                state.idle.remove(place);
                return false;
            }
            MutexGuard::unlocked(state, || std::thread::park_timeout(left));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn votes_of_partitions_do_not_overtake_the_controllers_log() {
        let mut tasks = Ranked::default();
        tasks.push(Rank::Other, "open");
        tasks.push(Rank::Awaited, "first vote");
        tasks.push(Rank::Controller, "controller");
        tasks.push(Rank::Awaited, "second vote");
        let done: Vec<_> = std::iter::from_fn(|| tasks.pop()).collect();
        assert_eq!(done, ["controller", "first vote", "second vote", "open"]);
    }
}
