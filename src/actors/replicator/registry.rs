//! The registry of this node's replicators. A replicator is the actor that sends all messages to one other node.

use super::entry_queue::TrafficClass;
use super::outbox::Outbox;
use super::{Carry, ReplicatorActor, ReplicatorOptions, spec};
use crate::partition::peers::{Outgoing, PeerPost};
use duramen_api::addresses::{Addresses, LocalIdentity};
use duramen_api::live::LiveCluster;
use duramen_api::presence::Connections;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::FrameCaller;
use duramen_guards::tls::ClientTls;
use duramen_model::memory::MemoryPool;
use duramen_model::{CommitNotice, GroupId, NodeHeartbeat, NodeId, PeerKind};
use duramen_observe::metrics::Snapshot;
use duramen_observe::metrics::catalogue as of;
use duramen_supervision::{ActorRef, ActorThread, Supervisor, TreeError};
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

/// A listener for lost and established connections to peers. Messages to an unreachable peer may be lost.
pub trait PeerEvents: Send + Sync {
    /// Reports that the connection to `node` was lost or cannot be established. It is called once per outage.
    fn unreachable(&self, node: NodeId);

    /// Reports that a connection to `node` has been established.
    fn reachable(&self, node: NodeId);

    /// Reports that the connection for entries has timed out, although `node` still responded on the control connection.
    fn entries_stalled(&self, _node: NodeId) {}
}

/// The inputs for building a node's replicators, at startup and after each restart.
#[derive(Clone)]
pub struct PeersParts {
    pub me: LocalIdentity,
    pub addresses: Arc<Addresses>,
    /// The leader registry, from which each replicator tells its peer which Raft groups this node leads.
    pub live: Arc<LiveCluster>,
    /// The listener for lost and new connections.
    pub events: Arc<dyn PeerEvents>,
    /// The limits and timeouts.
    pub options: ReplicatorOptions,
    /// The TLS configuration; `None` for connections without TLS.
    pub tls: Option<ClientTls>,
    /// The random seed for the jitter between connection attempts.
    pub seed: u64,
}

/// This node's replicator actors, one for each peer. Can be shared and called from any thread.
#[derive(Default)]
pub struct Peers {
    peers: RwLock<BTreeMap<NodeId, ReplicatorHandle>>,
    /// For tests: nodes to which all messages are dropped, as if the network lost them.
    blocked: RwLock<BTreeSet<NodeId>>,
    memory: MemoryPool,
    connection_changes: watch::Sender<()>,
}

#[derive(Clone)]
struct ReplicatorHandle {
    actor: ActorRef<ReplicatorActor>,
    outbox: Arc<Outbox>,
}

impl Peers {
    /// Creates a registry whose replicators charge their queued entries to `memory`.
    pub fn with_memory(memory: MemoryPool) -> Self {
        Self { memory, ..Self::default() }
    }

    fn of(&self, node: NodeId) -> Option<ReplicatorHandle> {
        self.peers.read().get(&node).cloned()
    }

    /// For tests: silently drops all messages to a node from now on, like a faulty network. Pass `false` to restore
    /// delivery.
    pub fn cut(&self, node: NodeId, is_cut: bool) {
        let mut cut = self.blocked.write();
        if is_cut {
            cut.insert(node)
        } else {
            cut.remove(&node)
        };
    }

    /// Returns the peers for which this node runs a replicator.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.peers.read().keys().copied().collect()
    }

    /// Returns whether this node has a connection to the peer `node`, the peer has accepted it, and its replicator's
    /// thread does not hang. See [`Connections::reaches`].
    pub fn reaches(&self, node: NodeId) -> bool {
        self.of(node).is_some_and(|peer| peer.outbox.is_connected() && !peer.actor.is_thread_hung())
    }

    /// Returns whether this node runs a replicator for the peer `node`, but is not connected to that peer. See
    /// [`Connections::misses`].
    pub fn misses(&self, node: NodeId) -> bool {
        self.of(node).is_some_and(|peer| !peer.outbox.is_connected())
    }

    /// Returns the replicator actor that sends messages to the peer `node`, if there is one.
    pub fn actor(&self, node: NodeId) -> Option<ActorRef<ReplicatorActor>> {
        self.of(node).map(|peer| peer.actor)
    }

    /// Ensures that exactly the given `nodes` have a replicator. New replicators start under the supervisor `above`.
    /// Returns once the replicators of all other nodes have stopped.
    ///
    /// # Errors
    /// Fails if the supervision tree has stopped, or if a replicator could not be started or removed. One failure does
    /// not prevent the other changes.
    pub async fn set(
        &self,
        nodes: &BTreeSet<NodeId>,
        above: &Supervisor,
        thread: &ActorThread,
        parts: &PeersParts,
    ) -> Result<(), TreeError> {
        let threads: BTreeMap<_, _> = nodes.iter().map(|node| (*node, thread.clone())).collect();
        self.set_on(&threads, above, parts).await
    }

    /// Like [`Peers::set`], with a thread for each node. A running replicator stays on its thread.
    pub async fn set_on(
        &self,
        threads: &BTreeMap<NodeId, ActorThread>,
        above: &Supervisor,
        parts: &PeersParts,
    ) -> Result<(), TreeError> {
        let known = self.nodes();
        let mut outcome = Ok(());
        for gone in known.iter().filter(|node| !threads.contains_key(*node)) {
            let peer = self.peers.write().remove(gone);
            if let Some(peer) = peer {
                peer.outbox.close();
                outcome = outcome.and(above.handle().remove(peer.actor.path()).await);
            }
        }
        for (node, thread) in threads.iter().filter(|(node, _)| !known.contains(*node)) {
            let started = self.start(*node, above, thread, parts);
            outcome = outcome.and(started);
        }
        outcome
    }

    fn start(
        &self,
        node: NodeId,
        above: &Supervisor,
        thread: &ActorThread,
        parts: &PeersParts,
    ) -> Result<(), TreeError> {
        let outbox = Outbox::with_shared(
            parts.options.outbox,
            &self.memory,
            self.connection_changes.clone(),
        );
        let parts = Arc::new(parts.clone());
        let spec = spec().named(node.label());
        let to_actor = Arc::clone(&outbox);
        let actor = above.try_child(spec, thread.clone(), move |_, env| {
            ReplicatorActor::new(env, node, Arc::clone(&parts), Arc::clone(&to_actor))
        })?;
        let peer = ReplicatorHandle { actor, outbox };
        self.peers.write().insert(node, peer);
        Ok(())
    }

    /// Adds the metrics of each peer to a snapshot.
    pub fn read(&self, snapshot: &mut Snapshot) {
        let peers = self.peers.read().clone();
        for (node, ReplicatorHandle { outbox, .. }) in peers {
            let node = node.label();
            let label = [node.as_str()];
            let counters = &outbox.counters;
            let (messages, bytes) = outbox.depth();
            snapshot.counter(&of::PEER_FRAMES, &label, &counters.frames);
            snapshot.counter(&of::PEER_MESSAGES, &label, &counters.messages);
            snapshot.counter(&of::PEER_BYTES, &label, &counters.bytes);
            snapshot.counter(&of::PEER_DROPPED, &label, &counters.dropped);
            snapshot.counter(&of::PEER_CONNECTIONS, &label, &counters.connections);
            snapshot.number(&of::PEER_QUEUE, &label, messages as f64);
            snapshot.number(&of::PEER_QUEUE_BYTES, &label, bytes as f64);
        }
    }
}

/// Returns whether messages of this kind are frequent, and may therefore bypass the replicator's mailbox. Rarer kinds
/// always pass through the mailbox, where they are recorded for debugging.
fn is_frequent(kind: PeerKind) -> bool {
    use PeerKind::{
        Append, AppendAnswer, Heartbeat, HeartbeatAnswer, Quiesce, ReadIndex, ReadIndexAnswer,
    };
    matches!(
        kind,
        Append | AppendAnswer | Heartbeat | HeartbeatAnswer | ReadIndex | ReadIndexAnswer | Quiesce
    )
}

impl PeerPost for Peers {
    fn post(&self, to: NodeId, messages: Vec<Outgoing>) -> bool {
        if self.blocked.read().contains(&to) {
            return true;
        }
        let Some(peer) = self.of(to) else { return false };
        let Some(room) = peer.outbox.room(&messages) else { return false };
        let count = messages.len() as u64;
        let sent = peer.actor.tell(Carry { messages, room });
        if sent.is_err() {
            peer.outbox.counters.dropped.add(count);
        }
        sent.is_ok()
    }

    fn post_one(&self, outgoing: Outgoing) -> bool {
        let to = outgoing.message.to.node();
        if is_frequent(outgoing.message.kind)
            && !self.blocked.read().contains(&to)
            && let Some(peer) = self.peers.read().get(&to)
            && !peer.actor.is_watched::<Carry>()
        {
            return peer.outbox.push(outgoing);
        }
        self.post(to, vec![outgoing])
    }

    fn post_heartbeat(&self, to: NodeId, heartbeat: NodeHeartbeat) {
        if !self.blocked.read().contains(&to)
            && let Some(peer) = self.peers.read().get(&to)
        {
            peer.outbox.set_heartbeat(heartbeat);
        }
    }

    fn set_copying(&self, to: NodeId, group: GroupId, is_copy: bool) {
        let class = if is_copy { TrafficClass::Copy } else { TrafficClass::Live };
        if let Some(peer) = self.peers.read().get(&to) {
            peer.outbox.classify(group, class);
        }
    }

    fn has_backlog(&self, to: NodeId, group: GroupId) -> bool {
        let peers = self.peers.read();
        peers.get(&to).is_some_and(|peer| peer.outbox.entries().has_backlog(group, Instant::now()))
    }

    fn announce(&self, notice: CommitNotice) {
        let to = notice.to.node();
        if !self.blocked.read().contains(&to)
            && let Some(peer) = self.peers.read().get(&to)
        {
            peer.outbox.announce(notice);
        }
    }
}

impl FrameCaller for Peers {
    fn call(
        &self,
        to: NodeId,
        request: pb::frame_call::Request,
    ) -> oneshot::Receiver<pb::frame_reply::Response> {
        let (sender, response) = oneshot::channel();
        if !self.blocked.read().contains(&to)
            && let Some(peer) = self.peers.read().get(&to)
            && !peer.actor.is_thread_hung()
        {
            peer.outbox.call(request, sender);
        }
        response
    }
}

impl Connections for Peers {
    fn reaches(&self, node: NodeId) -> bool {
        Peers::reaches(self, node)
    }

    fn misses(&self, node: NodeId) -> bool {
        Peers::misses(self, node)
    }

    fn has_lost(&self, node: NodeId) -> bool {
        self.of(node).is_some_and(|peer| peer.outbox.has_lost_peer())
    }

    fn watch(&self) -> watch::Receiver<()> {
        self.connection_changes.subscribe()
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Peers").field(&self.nodes()).finish()
    }
}
