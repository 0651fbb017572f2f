//! The node-wide resources with which replicas manage their old records: the compactor, the count of running backups,
//! and access to other nodes.

use crate::compactor::Compactor;
use bytes::Bytes;
use duramen_api::image::ImageChannel;
use duramen_model::memory::MemoryPool;
use duramen_model::{GroupId, NodeId, TopicId};
use futures_util::future::BoxFuture;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::Notify;

/// How long a replica waits for confirmed settings. The time covers a second request to the controller.
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(5);

/// The cluster operations that retention and cold files depend on.
pub trait ColdFilePeerClient: Send + Sync {
    /// Whether the node has caught up with the catalogue.
    fn is_current(&self) -> bool;

    /// Returns whether records may expire by this node's clock.
    fn has_cluster_time(&self) -> bool;

    /// Returns whether a topic may hold records from before cluster protocol 17, or `None` if that is not known yet.
    fn is_upgraded_topic(&self, topic: TopicId) -> Option<bool>;

    /// Resolves once the node's replicas have all settings that were committed before the first poll.
    fn confirm_settings(&self) -> BoxFuture<'_, ()>;

    /// Reads bytes of a cold file from the group's replica on another node. Returns no bytes at the end of the file.
    /// The read may first wait, to leave room for live traffic or to obey the rate limit for copies.
    fn read(
        &self,
        node: NodeId,
        group: GroupId,
        file: String,
        position_bytes: u64,
        bytes_max: u64,
    ) -> BoxFuture<'_, Result<Bytes, String>>;
}

/// The state that all replicas of a node share for the retention and compaction of their records.
#[derive(Default)]
pub struct NodeHistoryState {
    /// The node's compactor. It is `None` for a standalone log outside a node, which never requests compaction.
    pub compactor: Option<Compactor>,
    /// The pool that compaction runs charge for their key maps.
    pub memory: MemoryPool,
    pub backup_holds: RetentionHoldCounter,
    pub image: ImageChannel,
    /// Access to the rest of the cluster. The reference is weak to avoid a cycle, because the cluster's components own
    /// the replicas, which own this context.
    peers: OnceLock<Weak<dyn ColdFilePeerClient>>,
    /// Notified when a replica asks which of its tombstones may expire.
    pub expiry_limit_requested: Notify,
}

impl NodeHistoryState {
    pub fn new(image: ImageChannel, compactor: Compactor, memory: MemoryPool) -> Self {
        Self { compactor: Some(compactor), memory, image, ..Self::default() }
    }

    pub fn connect(&self, peers: Weak<dyn ColdFilePeerClient>) {
        self.peers.get_or_init(|| peers);
    }

    /// Has the replicas' settings brought up to date, and returns whether that has succeeded in time.
    pub(super) async fn confirm_settings(&self) -> bool {
        if self.is_outside_node() {
            return true;
        }
        let confirmed = async {
            match self.peers.get().and_then(Weak::upgrade) {
                Some(peers) => peers.confirm_settings().await,
                None => std::future::pending().await,
            }
        };
        tokio::time::timeout(SETTINGS_TIMEOUT, confirmed).await.is_ok()
    }

    pub(super) fn has_cluster_time(&self) -> bool {
        self.is_outside_node()
            || self.peers.get().and_then(Weak::upgrade).is_some_and(|it| it.has_cluster_time())
    }

    /// Returns whether the log has no other source of settings or time. A starting node has one, but no `peers` yet.
    fn is_outside_node(&self) -> bool {
        self.compactor.is_none()
    }

    pub(super) fn is_upgraded_topic(&self, topic: TopicId) -> Option<bool> {
        self.peers.get()?.upgrade()?.is_upgraded_topic(topic)
    }

    /// Returns access to the other nodes, or `None` while this node is starting or stopping.
    pub(super) fn peers(&self) -> Option<Arc<dyn ColdFilePeerClient>> {
        self.peers.get()?.upgrade()
    }
}

impl fmt::Debug for NodeHistoryState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeHistoryState({:?}, {:?})", self.compactor, self.backup_holds)
    }
}

/// Counts the running backups. While the count is above zero, no replica on this node removes or compacts records.
#[derive(Debug, Clone, Default)]
pub struct RetentionHoldCounter(Arc<AtomicUsize>);

/// A guard that stops retention and compaction on the whole node until it is dropped.
#[derive(Debug)]
pub struct RetentionHoldGuard(RetentionHoldCounter);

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
