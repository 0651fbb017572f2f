//! A slab of wakers, whose keys are reused.

use std::task::Waker;

#[derive(Debug, Default)]
pub struct WakerSlab {
    wakers: Vec<Option<Waker>>,
    free: Vec<usize>,
}

impl WakerSlab {
    /// Stores a waker, in place of the one at `key` if that is given. Returns its key.
    pub fn put(&mut self, key: Option<usize>, waker: &Waker) -> usize {
        let key = key.or_else(|| self.free.pop()).unwrap_or(self.wakers.len());
        if key >= self.wakers.len() {
            self.wakers.resize(key + 1, None);
        }
        match &mut self.wakers[key] {
            Some(known) => known.clone_from(waker),
            vacant => *vacant = Some(waker.clone()),
        }
        key
    }

    pub fn remove(&mut self, key: usize) {
        if let Some(waker) = self.wakers.get_mut(key) {
            *waker = None;
            self.free.push(key);
        }
    }

    /// Takes all wakers, so that they can be woken outside of a lock. Their keys stay valid.
    pub fn take_all(&mut self) -> Vec<Waker> {
        self.wakers.iter_mut().filter_map(Option::take).collect()
    }
}
