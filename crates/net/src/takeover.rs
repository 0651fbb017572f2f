//! Lets a port's new listener close what its predecessor holds. A listener that stops or crashes drops its state, but one
//! whose thread hangs cannot.

use parking_lot::Mutex;
use std::fmt;
use std::sync::{Arc, Weak};

/// Refers to a part of the state of a port's latest listener, without keeping that state alive.
pub(super) struct TakeoverSlot<T>(Mutex<Weak<Mutex<T>>>);

impl<T> TakeoverSlot<T> {
    /// Registers a new listener's `state`, and calls `close` on its predecessor's if that still exists.
    pub fn take_over(&self, state: T, close: impl FnOnce(&mut T)) -> Arc<Mutex<T>> {
        let state = Arc::new(Mutex::new(state));
        let previous = std::mem::replace(&mut *self.0.lock(), Arc::downgrade(&state));
        // Never wait for the predecessor's lock, because its thread may hang while holding it.
        if let Some(previous) = previous.upgrade()
            && let Some(mut previous) = previous.try_lock()
        {
            close(&mut previous);
        }
        state
    }
}

impl<T> Default for TakeoverSlot<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> fmt::Debug for TakeoverSlot<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TakeoverSlot")
    }
}
