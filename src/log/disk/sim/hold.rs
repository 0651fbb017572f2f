//! Blocks the fsync calls of a simulated disk, so that a test decides when a flush completes.

use super::SyncHook;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

/// Blocks all syncs of its disk while it exists. Dropping it releases them, so that a failing test does not hang.
#[derive(Debug)]
pub struct SyncHold {
    gate: Arc<FsyncPauseGate>,
}

#[derive(Debug, Default)]
struct FsyncPauseGate {
    state: Mutex<FsyncPauseState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct FsyncPauseState {
    open: bool,
    /// The number of fsync calls that `release_one` has allowed to proceed while the others stay blocked.
    passes: u64,
    waiting: u64,
    /// The number of fsync calls made so far, whether or not they were blocked.
    arrived: u64,
}

impl SyncHold {
    pub(super) fn new() -> Self {
        Self { gate: Arc::default() }
    }

    pub(super) fn hook(&self) -> SyncHook {
        let gate = self.gate.clone();
        Arc::new(move |_| gate.pass())
    }

    /// Waits until at least one fsync call is blocked.
    pub fn wait_until_held(&self) {
        let mut state = self.gate.lock();
        while state.waiting == 0 {
            state = self.gate.wait(state);
        }
    }

    /// Returns the number of fsync calls made so far, whether or not they were blocked.
    pub fn arrived(&self) -> u64 {
        self.gate.lock().arrived
    }

    /// Lets one blocked fsync call proceed, or the next call if none is blocked.
    pub fn release_one(&self) {
        self.gate.lock().passes += 1;
        self.gate.changed.notify_all();
    }

    /// Lets all blocked fsync calls proceed, and stops blocking future calls.
    pub fn release(&self) {
        self.gate.lock().open = true;
        self.gate.changed.notify_all();
    }
}

impl Drop for SyncHold {
    fn drop(&mut self) {
        self.release();
    }
}

impl FsyncPauseGate {
    fn lock(&self) -> MutexGuard<'_, FsyncPauseState> {
        self.state.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn wait<'a>(&self, state: MutexGuard<'a, FsyncPauseState>) -> MutexGuard<'a, FsyncPauseState> {
        self.changed.wait(state).unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn pass(&self) {
        let mut state = self.lock();
        state.arrived += 1;
        state.waiting += 1;
        self.changed.notify_all();
        while !state.open && state.passes == 0 {
            state = self.wait(state);
        }
        state.waiting -= 1;
        if !state.open {
            state.passes -= 1;
        }
    }
}
