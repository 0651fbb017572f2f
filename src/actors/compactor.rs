//! The thread on which all passes of a node run, one after another. It exists only while there are any.

use crate::history::runner::pass::PassTask;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::{fmt, io};

/// How much lower the thread's priority is than that of the threads that serve clients.
const NICENESS: i32 = 5;

/// One for each node.
#[derive(Default)]
pub(crate) struct Compactor {
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    /// Each generation of a log has one at most, which bounds the queue.
    tasks: VecDeque<PassTask>,
    has_thread: bool,
}

impl Compactor {
    /// Queues a pass.
    ///
    /// # Errors
    /// The thread cannot be started. The pass is dropped.
    pub(crate) fn submit(self: &Arc<Self>, task: PassTask) -> io::Result<()> {
        let mut queue = self.queue.lock();
        if !queue.has_thread {
            let compactor = Arc::clone(self);
            std::thread::Builder::new()
                .name("duramen-compact".into())
                .spawn(move || compactor.work())?;
            queue.has_thread = true;
        }
        queue.tasks.push_back(task);
        Ok(())
    }

    /// Drops the pass that this flag ends, unless it has begun. Returns whether it did.
    pub(crate) fn withdraw(&self, cancel: &Arc<AtomicBool>) -> bool {
        let mut queue = self.queue.lock();
        let place = queue.tasks.iter().position(|task| Arc::ptr_eq(&task.cancel, cancel));
        place.and_then(|place| queue.tasks.remove(place)).is_some()
    }

    fn work(&self) {
        // Only on Linux does this leave the other threads as they are. A pass works at any priority.
        if cfg!(target_os = "linux") {
            let _ = rustix::process::nice(NICENESS);
        }
        while let Some(task) = self.next() {
            task.run();
        }
    }

    fn next(&self) -> Option<PassTask> {
        let mut queue = self.queue.lock();
        let task = queue.tasks.pop_front();
        queue.has_thread = task.is_some();
        task
    }
}

impl fmt::Debug for Compactor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Compactor({} passes wait)", self.queue.lock().tasks.len())
    }
}
