//! What the old records of all replicas of a node share: the compactor, backups' holds, and the way to other nodes.

use super::Compactor;
use crate::api::names::Names;
use crate::log::compact::{Mode, Rules};
use crate::model::{GroupId, NodeId};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::Notify;

/// How a replica makes cold files.
#[derive(Debug)]
pub(crate) struct ColdPlan {
    /// [`Mode::DropAborted`] for an ordinary topic, which has a pass only if it has too many aborted transactions.
    pub rules: Rules,
    pub node: Arc<HistoryContext>,
}

impl Default for ColdPlan {
    fn default() -> Self {
        Self { rules: Rules::new(Mode::DropAborted), node: Arc::default() }
    }
}

impl ColdPlan {
    /// Whether all closed segments become cold files.
    pub fn has_passes(&self) -> bool {
        !matches!(self.rules.mode, Mode::DropAborted)
    }
}

/// What cold files need of the node's cluster.
pub(crate) trait ColdPeers: Send + Sync {
    /// Whether the node has caught up with the catalogue.
    fn is_current(&self) -> bool;

    /// Bytes of a cold file of the group's replica on another node; none at the end of the file.
    fn read(
        &self,
        node: NodeId,
        group: GroupId,
        file: String,
        position_bytes: u64,
    ) -> BoxFuture<'_, Result<Bytes, String>>;
}

/// One for each node.
#[derive(Default)]
pub(crate) struct HistoryContext {
    pub(super) compactor: Arc<Compactor>,
    pub holds: Holds,
    pub names: Names,
    /// Weak, because the cluster's parts hold the replicas, which hold this.
    peers: OnceLock<Weak<dyn ColdPeers>>,
    is_allowed: AtomicBool,
    /// Notified when a replica asks which of its tombstones may expire.
    pub expiry_asked: Notify,
}

impl HistoryContext {
    pub fn new(names: Names) -> Self {
        Self { names, ..Self::default() }
    }

    pub fn connect(&self, peers: Weak<dyn ColdPeers>) {
        self.peers.get_or_init(|| peers);
    }

    /// The cluster's protocol and the format of the data directory allow cold files from now on.
    pub fn allow(&self) {
        self.is_allowed.store(true, Ordering::Release);
    }

    /// The node's cluster; `None` while the node may not write cold files.
    pub(super) fn peers(&self) -> Option<Arc<dyn ColdPeers>> {
        self.peers.get().filter(|_| self.is_allowed.load(Ordering::Acquire))?.upgrade()
    }
}

impl fmt::Debug for HistoryContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HistoryContext({:?}, {:?})", self.compactor, self.holds)
    }
}

/// Counts the backups that read. Meanwhile no replica of the node removes or compacts records.
#[derive(Debug, Clone, Default)]
pub(crate) struct Holds(Arc<AtomicUsize>);

/// Keeps all records of the node until it is dropped.
#[derive(Debug)]
pub(crate) struct RecordsHold(Holds);

impl Holds {
    pub fn take(&self) -> RecordsHold {
        self.0.fetch_add(1, Ordering::SeqCst);
        RecordsHold(self.clone())
    }

    pub fn count(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }

    pub fn is_held(&self) -> bool {
        self.count() > 0
    }
}

impl Drop for RecordsHold {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::SeqCst);
    }
}
