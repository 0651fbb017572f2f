//! Gives each thread its own copy of state that holds tasks or connections to other nodes. Tasks and connections run on
//! the thread that started them, so if they were shared, one hung thread would block all other threads, including its
//! replacement.

use parking_lot::Mutex;
use std::sync::{Arc, Weak};

thread_local! {
    /// A token whose address identifies this thread. It is dropped when the thread exits.
    static THREAD: Arc<()> = Arc::default();
}

/// A container that holds a separate value for each thread that accesses it.
#[derive(Debug, Default)]
pub struct PerThread<T>(Mutex<Vec<(Weak<()>, Arc<T>)>>);

impl<T: Default> PerThread<T> {
    /// Returns the calling thread's value. A thread's first call also drops the values of threads that have exited.
    pub fn get(&self) -> Arc<T> {
        THREAD.with(|thread| {
            let mut all = self.0.lock();
            let is_own = |of: &Weak<()>| of.as_ptr() == Arc::as_ptr(thread);
            if let Some((_, own)) = all.iter().find(|(of, _)| is_own(of)) {
                return Arc::clone(own);
            }
            let new = Arc::<T>::default();
            all.retain(|(of, _)| of.strong_count() > 0);
            all.push((Arc::downgrade(thread), Arc::clone(&new)));
            new
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    #[test]
    fn each_thread_has_its_own_value_which_is_dropped_after_its_end() {
        let values = PerThread::<AtomicU64>::default();
        let count = || values.get().fetch_add(1, Ordering::Relaxed);
        let on_new_thread =
            || std::thread::scope(|scope| scope.spawn(|| [count(), count()]).join().unwrap());
        assert_eq!(count(), 0);
        assert_eq!([on_new_thread(), on_new_thread(), on_new_thread()], [[0, 1]; 3]);
        assert_eq!(count(), 1);
        assert_eq!(values.0.lock().len(), 2);
    }
}
