//! The thread on which all passes of a node run, one after another. It exists only while there are any.

use super::pass::PassTask;
use crate::model::{GroupId, NodeId};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::{fmt, io};
use tokio::sync::Notify;

/// How much lower the thread's priority is than that of the threads that serve clients.
const NICENESS: i32 = 5;

/// What cold files need of the node's cluster.
pub(crate) trait ColdPeers: Send + Sync {
    /// Whether the node has caught up with the catalogue. Before, a replica may run with settings that were replaced.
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
pub(crate) struct Compactor {
    queue: Mutex<Queue>,
    /// Weak, because the cluster's parts hold the replicas, which hold this.
    peers: OnceLock<Weak<dyn ColdPeers>>,
    is_allowed: AtomicBool,
    /// How many backups hold the records of the node.
    pub(super) holds: AtomicUsize,
    /// Notified when a replica asks which of its tombstones may expire.
    pub expiry_asked: Notify,
}

#[derive(Default)]
struct Queue {
    /// Each generation of a log has one at most, which bounds the queue.
    tasks: VecDeque<PassTask>,
    has_thread: bool,
}

impl Compactor {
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

    /// Queues a pass.
    ///
    /// # Errors
    /// The thread cannot be started. The pass is dropped.
    pub(super) fn submit(self: &Arc<Self>, task: PassTask) -> io::Result<()> {
        let mut queue = self.queue.lock();
        if !queue.has_thread {
            let compactor = Arc::clone(self);
            std::thread::Builder::new()
                .name("duramen-compact".into())
                .spawn(move || compactor.work())?;
            queue.has_thread = true;
        }
        queue.tasks.push_back(task);
        Ok(())
    }

    fn work(&self) {
        // Only on Linux does this leave the other threads as they are. A pass works at any priority.
        if cfg!(target_os = "linux") {
            let _ = rustix::process::nice(NICENESS);
        }
        while let Some(task) = self.next() {
            task.run();
        }
    }

    fn next(&self) -> Option<PassTask> {
        let mut queue = self.queue.lock();
        let task = queue.tasks.pop_front();
        queue.has_thread = task.is_some();
        task
    }
}

impl fmt::Debug for Compactor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Compactor({} passes wait)", self.queue.lock().tasks.len())
    }
}
