//! Runs the tasks of a restore in parallel on a limited number of threads.

use super::RestoreError;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The number of threads for tasks that mostly wait for disk syncs or for the object store.
pub(super) const WAITING_THREADS: usize = 16;

/// Runs the tasks `0..count`. After the first failure no further task begins.
pub(super) fn in_parallel(
    threads: usize,
    count: usize,
    task: &(dyn Fn(usize) -> Result<(), RestoreError> + Sync),
) -> Result<(), RestoreError> {
    let next = AtomicUsize::new(0);
    let work = || {
        let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let outcome = numbers.take_while(|number| *number < count).try_for_each(task);
        next.fetch_max(count, Ordering::Relaxed);
        outcome
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads.min(count)).map(|_| scope.spawn(work)).collect();
        threads.into_iter().try_for_each(|thread| {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })
}
