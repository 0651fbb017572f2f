//! Threads that all logs of a node share for brief jobs: opening a log, writing a vote, housekeeping,
//! closing. Without them, thousands of partitions that start or stop together would need a thread each.

use super::flush::FlushThread;
use super::jobs::Queue;
use super::opening::Opening;
use crate::guards::OpenFiles;
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How many logs are worked on at a time.
const THREADS_MAX: usize = 32;
/// How long an idle thread stays, and how often a log is tried again that could not open its files.
const LINGER: Duration = Duration::from_millis(250);

/// One for each node. It has threads only while there is something to do.
#[derive(Default)]
pub struct IoPool {
    state: Mutex<PoolState>,
    changed: Condvar,
    files: Arc<OpenFiles>,
}

#[derive(Default)]
struct PoolState {
    tasks: Ranked<IoTask>,
    /// Logs that are not open because the process has too many files open.
    short: Vec<IoTask>,
    threads: usize,
    idle: usize,
}

/// A task for one of the threads.
pub(super) enum IoTask {
    Open(Box<Opening>),
    /// Do the brief jobs of a parked log, unless it has got a thread of its own meanwhile.
    RunBrief(Arc<Queue>),
    /// Close a log whose actor has ended.
    Close(Box<FlushThread>),
}

impl IoTask {
    fn rank(&self) -> Rank {
        match self {
            Self::Open(opening) if opening.is_urgent() => Rank::Controller,
            Self::RunBrief(queue) if queue.is_urgent => Rank::Controller,
            Self::RunBrief(_) => Rank::OpenLog,
            Self::Open(_) | Self::Close(_) => Rank::Other,
        }
    }
}

/// The order in which tasks are done.
#[derive(Debug, Clone, Copy)]
enum Rank {
    /// The whole cluster waits for the controller's log.
    Controller,
    /// Open partitions elect their leaders while others are still being opened.
    OpenLog,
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

impl fmt::Debug for IoPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state();
        write!(f, "IoPool({} tasks, {} threads)", state.tasks.len(), state.threads)
    }
}

impl IoPool {
    /// Opens logs only while the process may open more files.
    pub fn new(files: Arc<OpenFiles>) -> Self {
        Self { files, ..Self::default() }
    }

    /// Counts the open files of the process.
    pub fn files(&self) -> &Arc<OpenFiles> {
        &self.files
    }

    /// How many logs wait until the process has fewer files open.
    pub fn short_of_files(&self) -> usize {
        self.state().short.len()
    }

    fn state(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock()
    }

    /// Queues a task. Each log has one at most, which bounds the queue.
    ///
    /// # Errors
    /// No thread runs, and none can be started. The task is dropped.
    pub(super) fn submit(self: &Arc<Self>, task: IoTask) -> io::Result<()> {
        let mut state = self.state();
        state.tasks.push(task.rank(), task);
        if state.tasks.len() <= state.idle || state.threads == THREADS_MAX {
            self.changed.notify_one();
            return Ok(());
        }
        let io_pool = Arc::clone(self);
        let thread = std::thread::Builder::new().name("duramen-logs".into());
        match thread.spawn(move || io_pool.work()) {
            Ok(_) => state.threads += 1,
            Err(error) if state.threads == 0 => {
                // A log that is not closed is recovered by the next start.
                let undone = std::mem::take(&mut state.tasks);
                drop(state);
                drop(undone);
                return Err(error);
            }
            Err(_) => {}
        }
        Ok(())
    }

    fn work(&self) {
        while let Some(task) = self.next() {
            match task {
                IoTask::Open(opening) => {
                    if let Some(short) = opening.run(&self.files) {
                        self.state().short.push(IoTask::Open(Box::new(short)));
                    }
                }
                IoTask::RunBrief(queue) => queue.run_brief(),
                IoTask::Close(log) => log.close_parked(),
            }
        }
    }

    /// The next task; `None` ends the thread.
    fn next(&self) -> Option<IoTask> {
        let mut state = self.state();
        loop {
            if let Some(task) = state.tasks.pop() {
                return Some(task);
            }
            state.idle += 1;
            let timeout = self.changed.wait_for(&mut state, LINGER);
            state.idle -= 1;
            if timeout.timed_out() && state.tasks.len() == 0 {
                if state.short.is_empty() {
                    state.threads -= 1;
                    return None;
                }
                for task in std::mem::take(&mut state.short) {
                    state.tasks.push(task.rank(), task);
                }
            }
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
        tasks.push(Rank::OpenLog, "first vote");
        tasks.push(Rank::Controller, "controller");
        tasks.push(Rank::OpenLog, "second vote");
        let done: Vec<_> = std::iter::from_fn(|| tasks.pop()).collect();
        assert_eq!(done, ["controller", "first vote", "second vote", "open"]);
    }
}
