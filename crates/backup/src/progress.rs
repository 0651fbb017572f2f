//! Progress and warnings of a running backup or restore.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Reports the progress of a backup or restore.
#[derive(Debug, Default)]
pub struct ProgressReporter {
    done_bytes: AtomicU64,
    total_bytes: AtomicU64,
    warnings: Mutex<Vec<String>>,
}

impl ProgressReporter {
    /// Returns the approximate number of completed bytes and the total. Both are 0 until the end offsets to copy are
    /// known.
    pub fn bytes(&self) -> (u64, u64) {
        (self.done_bytes.load(Relaxed), self.total_bytes.load(Relaxed))
    }

    /// Returns the non-fatal problems that have occurred since the last call.
    pub fn take_warnings(&self) -> Vec<String> {
        std::mem::take(&mut self.warnings.lock())
    }

    pub(super) fn set(&self, done_bytes: u64, total_bytes: u64) {
        self.done_bytes.store(done_bytes, Relaxed);
        self.total_bytes.store(total_bytes, Relaxed);
    }

    pub(super) fn advance(&self, bytes: u64) {
        self.done_bytes.fetch_add(bytes, Relaxed);
    }

    pub(super) fn add_warning(&self, warning: String) {
        self.warnings.lock().push(warning);
    }
}
