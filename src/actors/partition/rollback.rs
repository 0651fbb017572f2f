//! The flag that takes all replicas of a node out of service once its disk is known to have been rolled back.
//!
//! Only some replicas get proof of a rollback, but all share the disk, so any of them may have forgotten a vote.

use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// The reason with which the replicas are quarantined.
pub const ROLLED_BACK_REASON: &str = "this node has lost entries that it had acknowledged, \
    as when its disk is rolled back to a snapshot, so it must not vote again; replace this node: \
    stop it, run `duramen node remove NAME` at another node, and start it with an empty data \
    directory";

/// Whether the node has lost durable Raft state. The flag is never cleared.
#[derive(Debug, Default)]
pub struct RollbackFlag {
    is_set: AtomicBool,
    changed: Notify,
}

impl RollbackFlag {
    pub fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    pub fn set(&self) {
        self.is_set.store(true, Ordering::Release);
        self.changed.notify_waiters();
    }

    pub async fn until_set(&self) {
        let changed = self.changed.notified();
        if !self.is_set() {
            changed.await;
        }
    }
}
