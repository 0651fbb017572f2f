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

/// See the module; one for a node. It has threads only while there is something to do.
#[derive(Default)]
pub struct Crew {
    left: Mutex<Left>,
    changed: Condvar,
    files: Arc<OpenFiles>,
}

#[derive(Default)]
struct Left {
    errands: Ranked<Errand>,
    /// Logs that are not open because the process has too many files open.
    short: Vec<Errand>,
    threads: usize,
    idle: usize,
}

/// A task for one of the threads.
pub(super) enum Errand {
    /// Open a log.
    Open(Box<Opening>),
    /// Do the brief jobs of a parked log, unless it has got a thread of its own meanwhile.
    Attend(Arc<Queue>),
    /// Close a log whose actor has ended.
    Close(Box<FlushThread>),
}

impl Errand {
    fn rank(&self) -> Rank {
        match self {
            Self::Open(opening) if opening.is_urgent() => Rank::Controller,
            Self::Attend(queue) if queue.is_urgent => Rank::Controller,
            Self::Attend(_) => Rank::OpenLog,
            Self::Open(_) | Self::Close(_) => Rank::Other,
        }
    }
}

/// The order in which errands are done.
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
    fn push(&mut self, rank: Rank, errand: T) {
        self.0[rank as usize].push_back(errand);
    }

    fn pop(&mut self) -> Option<T> {
        self.0.iter_mut().find_map(VecDeque::pop_front)
    }

    fn len(&self) -> usize {
        self.0.iter().map(VecDeque::len).sum()
    }
}

impl fmt::Debug for Crew {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let left = self.left();
        write!(f, "Crew({} errands, {} threads)", left.errands.len(), left.threads)
    }
}

impl Crew {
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
        self.left().short.len()
    }

    fn left(&self) -> MutexGuard<'_, Left> {
        self.left.lock()
    }

    /// Queues an errand. Each log has one at most, which bounds the queue.
    ///
    /// # Errors
    /// No thread runs, and none can be started. The errand is dropped.
    pub(super) fn take(self: &Arc<Self>, errand: Errand) -> io::Result<()> {
        let mut left = self.left();
        left.errands.push(errand.rank(), errand);
        if left.errands.len() <= left.idle || left.threads == THREADS_MAX {
            self.changed.notify_one();
            return Ok(());
        }
        let crew = Arc::clone(self);
        let thread = std::thread::Builder::new().name("duramen-logs".into());
        match thread.spawn(move || crew.work()) {
            Ok(_) => left.threads += 1,
            Err(error) if left.threads == 0 => {
                // A log that is not closed is recovered by the next start.
                let undone = std::mem::take(&mut left.errands);
                drop(left);
                drop(undone);
                return Err(error);
            }
            Err(_) => {}
        }
        Ok(())
    }

    fn work(&self) {
        while let Some(errand) = self.next() {
            match errand {
                Errand::Open(opening) => {
                    if let Some(short) = opening.run(&self.files) {
                        self.left().short.push(Errand::Open(Box::new(short)));
                    }
                }
                Errand::Attend(queue) => queue.attend(),
                Errand::Close(log) => log.close_parked(),
            }
        }
    }

    /// The next errand; `None` ends the thread.
    fn next(&self) -> Option<Errand> {
        let mut left = self.left();
        loop {
            if let Some(errand) = left.errands.pop() {
                return Some(errand);
            }
            left.idle += 1;
            let timeout = self.changed.wait_for(&mut left, LINGER);
            left.idle -= 1;
            if timeout.timed_out() && left.errands.len() == 0 {
                if left.short.is_empty() {
                    left.threads -= 1;
                    return None;
                }
                for errand in std::mem::take(&mut left.short) {
                    left.errands.push(errand.rank(), errand);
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
        let mut errands = Ranked::default();
        errands.push(Rank::Other, "open");
        errands.push(Rank::OpenLog, "first vote");
        errands.push(Rank::Controller, "controller");
        errands.push(Rank::OpenLog, "second vote");
        let done: Vec<_> = std::iter::from_fn(|| errands.pop()).collect();
        assert_eq!(done, ["controller", "first vote", "second vote", "open"]);
    }
}
