//! Tracks the object store requests in progress, so that `duramen ps` can show them.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

/// The maximum number of active object store requests that `summary` lists.
const SHOWN_MAX: usize = 4;

/// Human-readable descriptions of the object store requests in progress, oldest first.
#[derive(Debug, Default)]
pub struct ActiveStoreRequests {
    next_id: AtomicU64,
    descriptions: Mutex<BTreeMap<u64, String>>,
}

/// A guard that removes a request from the list of active requests when the guard is dropped.
#[derive(Debug)]
pub struct ActiveStoreRequestGuard<'a> {
    activities: &'a ActiveStoreRequests,
    id: u64,
}

impl ActiveStoreRequests {
    pub fn begin(&self, description: String) -> ActiveStoreRequestGuard<'_> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.descriptions.lock().insert(id, description);
        ActiveStoreRequestGuard { activities: self, id }
    }

    pub fn clear(&self) {
        self.descriptions.lock().clear();
    }

    /// Describes the oldest active object store requests in one line. Returns `None` if no request is active.
    pub fn summary(&self) -> Option<String> {
        let descriptions = self.descriptions.lock();
        if descriptions.is_empty() {
            return None;
        }
        let mut parts: Vec<String> = descriptions.values().take(SHOWN_MAX).cloned().collect();
        if descriptions.len() > SHOWN_MAX {
            parts.push(format!("and {} more", descriptions.len() - SHOWN_MAX));
        }
        Some(parts.join("; "))
    }
}

impl Drop for ActiveStoreRequestGuard<'_> {
    fn drop(&mut self) {
        self.activities.descriptions.lock().remove(&self.id);
    }
}
