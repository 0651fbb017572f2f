//! A slab of wakers, whose keys stay valid after a wake-up.

use slab::Slab;
use std::task::Waker;

#[derive(Debug, Default)]
pub struct WakerSlab(Slab<Option<Waker>>);

impl WakerSlab {
    /// Stores a waker, in place of the one at `key` if that is given. Returns its key.
    pub fn put(&mut self, key: Option<usize>, waker: &Waker) -> usize {
        let key = key.filter(|key| self.0.contains(*key)).unwrap_or_else(|| self.0.insert(None));
        match &mut self.0[key] {
            Some(known) => known.clone_from(waker),
            vacant => *vacant = Some(waker.clone()),
        }
        key
    }

    pub fn remove(&mut self, key: usize) {
        self.0.try_remove(key);
    }

    /// Takes all wakers, so that they can be woken outside of a lock.
    pub fn take_all(&mut self) -> Vec<Waker> {
        self.0.iter_mut().filter_map(|(_, waker)| waker.take()).collect()
    }
}
