//! The node-wide resources with which replicas manage their old records: the compactor, the count of running backups,
//! and access to other nodes.

use crate::actors::compactor::Compactor;
use bytes::Bytes;
use duramen_api::names::NodeNameLookup;
use duramen_model::{GroupId, NodeId};
use futures_util::future::BoxFuture;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::Notify;

/// The cluster operations that cold files depend on.
pub(crate) trait ColdFilePeerClient: Send + Sync {
    /// Whether the node has caught up with the catalogue.
    fn is_current(&self) -> bool;

    /// Returns whether this node is cut off from enough peers that they could change the catalogue without it.
    fn is_isolated(&self) -> bool;

    /// Reads bytes of a cold file from the group's replica on another node. Returns no bytes at the end of the file.
    fn read(
        &self,
        node: NodeId,
        group: GroupId,
        file: String,
        position_bytes: u64,
    ) -> BoxFuture<'_, Result<Bytes, String>>;
}

/// The state that all replicas of a node share for the retention and compaction of their records.
#[derive(Default)]
pub(crate) struct NodeWideRecordLifecycleState {
    /// The node's compactor. It is `None` for a standalone log outside a node, which never requests compaction.
    pub compactor: Option<Compactor>,
    pub backup_holds: RetentionHoldCounter,
    pub names: NodeNameLookup,
    /// Access to the rest of the cluster. The reference is weak to avoid a cycle, because the cluster's components own
    /// the replicas, which own this context.
    peers: OnceLock<Weak<dyn ColdFilePeerClient>>,
    are_cold_files_allowed: AtomicBool,
    /// Whether the topics' settings have yet to be confirmed as current, after the node started or was disconnected.
    awaits_settings: AtomicBool,
    settings_awaited: Notify,
    /// Notified when a replica asks which of its tombstones may expire.
    pub expiry_limit_requested: Notify,
}

impl NodeWideRecordLifecycleState {
    pub fn new(names: NodeNameLookup, compactor: Compactor) -> Self {
        Self {
            compactor: Some(compactor),
            names,
            awaits_settings: AtomicBool::new(true),
            ..Self::default()
        }
    }

    pub fn connect(&self, peers: Weak<dyn ColdFilePeerClient>) {
        self.peers.get_or_init(|| peers);
    }

    /// Allows cold files from now on. Called once the cluster's protocol and the data directory's format support them.
    pub fn allow_cold_files(&self) {
        self.are_cold_files_allowed.store(true, Ordering::Release);
    }

    /// Waits until the replicas need to have their settings confirmed against a current catalogue.
    pub async fn until_settings_awaited(&self) {
        while !self.awaits_settings.load(Ordering::Acquire) {
            self.settings_awaited.notified().await;
        }
    }

    /// Records that the replicas have received their settings from a catalogue that was confirmed as current.
    pub fn note_current_settings(&self) {
        self.awaits_settings.store(false, Ordering::Release);
    }

    /// Returns whether the topics' settings on this node are known to be current.
    ///
    /// After the node has been disconnected, this returns `false` until [`NodeWideRecordLifecycleState::note_current_settings`] is
    /// called. Reconnecting is not enough, because the catalogue catches up only later.
    pub(super) fn has_current_settings(&self) -> bool {
        if self.peers.get().and_then(Weak::upgrade).is_some_and(|peers| peers.is_isolated()) {
            self.awaits_settings.store(true, Ordering::Release);
            self.settings_awaited.notify_one();
        }
        !self.awaits_settings.load(Ordering::Acquire)
    }

    /// Returns access to the other nodes, or `None` while this node is not yet allowed to write cold files.
    pub(super) fn peers(&self) -> Option<Arc<dyn ColdFilePeerClient>> {
        let peers = self.peers.get()?;
        if self.are_cold_files_allowed.load(Ordering::Acquire) { peers.upgrade() } else { None }
    }
}

impl fmt::Debug for NodeWideRecordLifecycleState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeWideRecordLifecycleState({:?}, {:?})", self.compactor, self.backup_holds)
    }
}

/// Counts the running backups. While the count is above zero, no replica on this node removes or compacts records.
#[derive(Debug, Clone, Default)]
pub(crate) struct RetentionHoldCounter(Arc<AtomicUsize>);

/// A guard that stops retention and compaction on the whole node until it is dropped.
#[derive(Debug)]
pub(crate) struct RetentionHoldGuard(RetentionHoldCounter);

impl RetentionHoldCounter {
    pub fn acquire(&self) -> RetentionHoldGuard {
        self.0.fetch_add(1, Ordering::SeqCst);
        RetentionHoldGuard(self.clone())
    }

    pub fn count(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }

    pub fn is_held(&self) -> bool {
        self.count() > 0
    }
}

impl Drop for RetentionHoldGuard {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::SeqCst);
    }
}
