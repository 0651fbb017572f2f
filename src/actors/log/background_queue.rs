//! Limits how many pool threads run checkpoints and segment syncs, so that appends always find a thread.

use super::scheduler::THREADS_MAX;
use std::collections::VecDeque;

/// The maximum number of pool threads that run background tasks.
const BACKGROUND_THREADS_MAX: usize = THREADS_MAX / 2;

/// Disk work that runs beside a log's jobs.
pub(super) type BackgroundTask = Box<dyn FnOnce() + Send>;

/// The background tasks that wait for a thread. A log requests a checkpoint or a sync only after its previous one has
/// finished, and a deletion only after a checkpoint, which bounds the queue.
#[derive(Default)]
pub(super) struct BackgroundQueue {
    urgent_tasks: VecDeque<BackgroundTask>,
    tasks: VecDeque<BackgroundTask>,
    threads: usize,
}

impl BackgroundQueue {
    /// Queues a task. If this returns true, one more thread must call [`BackgroundQueue::pop`] until it gets `None`.
    pub fn push(&mut self, task: BackgroundTask, is_urgent: bool) -> bool {
        if is_urgent {
            self.urgent_tasks.push_back(task);
        } else {
            self.tasks.push_back(task);
        }
        let needs_thread = self.threads < BACKGROUND_THREADS_MAX;
        self.threads += usize::from(needs_thread);
        needs_thread
    }

    pub fn pop(&mut self) -> Option<BackgroundTask> {
        let task = self.urgent_tasks.pop_front().or_else(|| self.tasks.pop_front());
        self.threads -= usize::from(task.is_none());
        task
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_tasks_leave_threads_for_appends() {
        let mut queue = BackgroundQueue::default();
        let threads = (0..100).filter(|_| queue.push(Box::new(|| ()), false)).count();
        assert_eq!(threads, BACKGROUND_THREADS_MAX);
        assert_eq!(std::iter::from_fn(|| queue.pop()).count(), 100);
        assert!(queue.push(Box::new(|| ()), false), "the thread that found no task has left");
    }

    #[test]
    fn urgent_tasks_run_first() {
        let mut queue = BackgroundQueue::default();
        queue.push(Box::new(|| panic!("this task is not urgent")), false);
        queue.push(Box::new(|| ()), true);
        queue.pop().unwrap()();
    }
}
