//! The thread of a node under test, with its own actix system.

use super::history::SupervisionEventHistory;
use super::wait::eventually;
use crate::node::{ClusterView, Node, NodeError, Partitions, Surroundings};
use duramen_actors::handle::PartitionHandle;
use duramen_actors::replicator::Peers;
use duramen_model::FIRST_TOPIC;
use duramen_observe::Hub;
use duramen_ops::settings::Settings;
use duramen_supervision::{ShardThreads, TreeHandle};
use std::any::Any;
use std::net::SocketAddr;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::oneshot;

/// The handles to a running node that a test uses.
#[derive(Debug)]
pub(super) struct TestNodeHandles {
    pub(super) rpc_addr: SocketAddr,
    pub(super) http_addr: SocketAddr,
    pub(super) kafka_addr: Option<SocketAddr>,
    pub(super) node_id: String,
    pub(super) tree: TreeHandle,
    /// Partition 0 of the topic `log`, set once this node has a replica of it.
    partition: OnceLock<PartitionHandle>,
    pub(super) partitions: Partitions,
    pub(super) hub: Arc<Hub>,
    pub(super) shard: ShardThreads,
    pub(super) traces: Vec<(&'static str, Weak<dyn Any + Send + Sync>)>,
    pub(super) history: Arc<SupervisionEventHistory>,
    pub(super) view: ClusterView,
    pub(super) peers: Arc<Peers>,
}

/// Runs the actix system of one node.
#[derive(Debug)]
pub(super) struct ControlThread {
    /// Sends the grace period for a shutdown. If the sender is dropped instead, the node is dropped without a shutdown.
    shutdown_sender: Option<oneshot::Sender<Duration>>,
    thread: JoinHandle<()>,
}

impl ControlThread {
    /// Starts a node and returns once its ports are open.
    #[allow(clippy::disallowed_methods, reason = "watches the tree from outside")]
    pub(super) fn start(
        settings: Settings,
        surroundings: Surroundings,
    ) -> Result<(Self, TestNodeHandles), NodeError> {
        let (sender, receiver) = sync_channel(1);
        let (end, ended) = oneshot::channel();
        let body = move || {
            actix_rt::System::new().block_on(async move {
                let node = match Node::start_with(&settings, surroundings) {
                    Ok(node) => node,
                    Err(error) => return drop(sender.send(Err(error))),
                };
                // Subscribe before the supervision tree starts running, so that no event is missed.
                let history = Arc::new(SupervisionEventHistory::of(node.tree().subscribe()));
                let bell = node.tree().subscribe();
                let following = {
                    let history = Arc::clone(&history);
                    actix_rt::spawn(async move { history.follow(bell).await })
                };
                if sender.send(Ok(TestNodeHandles::of(&node, history))).is_err() {
                    return;
                }
                match ended.await {
                    Ok(grace) => node.shutdown(grace).await,
                    Err(_) => drop(node),
                }
                following.abort();
            });
        };
        let thread = std::thread::Builder::new()
            .name("test-node".into())
            .spawn(body)
            .expect("a test process can have a thread for a node");
        let handles = receiver.recv().expect("a node starts or says why not")?;
        Ok((Self { shutdown_sender: Some(end), thread }, handles))
    }

    /// Stops the node, gracefully if `grace` is given and abruptly otherwise. Returns `false` if its thread panicked or
    /// is still running after `timeout`.
    pub(super) fn end(mut self, grace: Option<Duration>, timeout: Duration) -> bool {
        if let (Some(end), Some(grace)) = (self.shutdown_sender.take(), grace) {
            // Sending fails only if the node's thread has already exited.
            end.send(grace).ok();
        }
        let is_over = eventually(timeout, || self.thread.is_finished().then_some(())).is_some();
        // Do not propagate a panic of the node's thread. It has been printed, and the test may still check for leaks.
        is_over && self.thread.join().is_ok()
    }
}

impl TestNodeHandles {
    fn of(node: &Node, history: Arc<SupervisionEventHistory>) -> Self {
        Self {
            rpc_addr: node.rpc_addr(),
            http_addr: node.http_addr(),
            kafka_addr: node.kafka_addr(),
            node_id: node.node_id().to_owned(),
            tree: node.tree().clone(),
            partition: OnceLock::new(),
            partitions: node.partitions().clone(),
            hub: Arc::clone(node.hub()),
            shard: node.shard_threads(),
            traces: node.traces(),
            history,
            view: node.cluster().clone(),
            peers: Arc::clone(node.peers()),
        }
    }

    /// Returns the handle of partition 0 of the topic `log`, if this node has or had a replica of it.
    pub(super) fn log(&self) -> Option<&PartitionHandle> {
        if let Some(here) = self.partitions.get(FIRST_TOPIC, 0) {
            return Some(self.partition.get_or_init(|| here));
        }
        self.partition.get()
    }
}
