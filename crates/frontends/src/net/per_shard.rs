//! State of which each shard thread has its own. Tasks and connections to other nodes run on the thread that
//! started them. If threads shared them, one that hangs would stop the clients of all others.

use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

thread_local! {
    /// The number of this thread's shard, and one that is higher for the thread that replaces it.
    static SHARD: Cell<Option<(usize, u64)>> = const { Cell::new(None) };
}

/// Marks the calling thread as the present one of a shard other than 0.
pub(super) fn enter(number: usize) {
    static THREADS: AtomicU64 = AtomicU64::new(0);
    if SHARD.get().is_none() {
        SHARD.set(Some((number, THREADS.fetch_add(1, Ordering::Relaxed))));
    }
}

/// One value for each shard. Threads that are no shard share that of shard 0.
#[derive(Debug, Default)]
pub struct PerShard<T> {
    first: Arc<T>,
    others: Mutex<BTreeMap<usize, (u64, Arc<T>)>>,
}

impl<T: Default> PerShard<T> {
    /// The value of the calling thread. A thread that replaces another starts with a new one.
    pub fn get(&self) -> Arc<T> {
        let Some((number, thread)) = SHARD.get() else { return Arc::clone(&self.first) };
        let mut others = self.others.lock();
        let (owner, value) = others.entry(number).or_insert_with(|| (thread, Arc::default()));
        if *owner < thread {
            (*owner, *value) = (thread, Arc::default());
        }
        // An abandoned thread that wakes must leave its successor's value alone.
        if *owner == thread { Arc::clone(value) } else { Arc::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shard_has_its_own_value_and_a_new_thread_starts_anew() {
        let values = PerShard::<AtomicU64>::default();
        let count = || values.get().fetch_add(1, Ordering::Relaxed);
        let on_shard = |number| {
            let counts = || {
                enter(number);
                [count(), count()]
            };
            std::thread::scope(|scope| scope.spawn(counts).join().unwrap())
        };
        assert_eq!(count(), 0);
        assert_eq!([on_shard(1), on_shard(2), on_shard(1)], [[0, 1]; 3]);
        assert_eq!(count(), 1);
    }
}
