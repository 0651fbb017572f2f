//! Configures the memberlist library, and wraps the few gossip operations that duramen needs.
//!
//! The wrapper contains three workarounds:
//!
//! - Entries of dead nodes are kept for a day. Purging them leaves memberlist with a wrong index, which makes it panic.
//! - The name of a dead node can be reclaimed at once. Otherwise a node that restarts on another port would be rejected
//!   for half a minute.
//! - [`super::panics`] counts panics in memberlist's tasks, which would otherwise go unnoticed.

use super::MembershipOptions;
use super::duplicates::{AddressConflict, CONFLICTS_MAX};
use super::gate::{GossipFilter, GossipNodeId, GossipNodeLimitError, label};
use super::meta::GossipMetadata;
use super::transport::{FilteredGossipTransport, GossipTransportOptions};
use futures_util::FutureExt;
use memberlist::Memberlist;
use memberlist::delegate::{
    AliveDelegate, CompositeDelegate, ConflictDelegate, EventDelegate, MergeDelegate, NodeDelegate,
    VoidDelegate,
};
use memberlist::proto::{MaybeResolvedAddress, Meta as MetaBytes, NodeState, SecretKey};
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const DEAD_NODE_RETENTION: Duration = Duration::from_secs(24 * 3600);
const RECLAIM_AFTER: Duration = Duration::from_millis(1);
/// The number of probe intervals between full state exchanges with another node, which make up for lost messages.
const EXCHANGE_EVERY: u32 = 10;
/// The timeout for broadcasting a change to this node's gossip metadata.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);
const SYNC_TIMEOUT: Duration = Duration::from_secs(3);
const LEAVE_TIMEOUT: Duration = Duration::from_millis(500);

tokio::task_local! {
    /// Receives the other side's state during [`RunningGossipInstance::advertised_at`]. memberlist passes that state
    /// only to a callback, which it runs in the task that began the exchange.
    static REMOTE_STATE: Cell<Option<Arc<[GossipNodeState]>>>;
}

/// The timing of gossip, which determines how soon a node notices that another one is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GossipIntervals {
    /// The interval between liveness probes. Each probe checks one other node.
    pub probe: Duration,
    /// How long to wait for another node to respond to a liveness probe.
    pub probe_timeout: Duration,
    /// The time between two rounds of gossip.
    pub gossip: Duration,
    /// The time between two checks for missing nodes; also the first pause between attempts to reach them.
    pub rejoin: Duration,
}

impl GossipIntervals {
    /// Returns the timing for `addr`. Probes are more frequent on the loopback interface.
    pub fn of(addr: SocketAddr) -> Self {
        let ms = Duration::from_millis;
        let (probe, rejoin) = if addr.ip().is_loopback() { (500, 500) } else { (1000, 1000) };
        Self { probe: ms(probe), probe_timeout: ms(probe / 2), gossip: ms(200), rejoin: ms(rejoin) }
    }
}

type GossipNodeState = NodeState<GossipNodeId, SocketAddr>;
type NoopDelegate = VoidDelegate<GossipNodeId, SocketAddr>;
type Delegates = CompositeDelegate<
    GossipNodeId,
    SocketAddr,
    MemberlistCallbacks,
    MemberlistCallbacks,
    MemberlistCallbacks,
    MemberlistCallbacks,
    MemberlistCallbacks,
    NoopDelegate,
>;
type GossipMemberlist = Memberlist<FilteredGossipTransport, Delegates>;

/// The callbacks for memberlist, which calls them on its own tasks.
#[derive(Clone)]
struct MemberlistCallbacks(Arc<SharedGossipState>);

struct SharedGossipState {
    uuid: String,
    filter: Arc<GossipFilter>,
    /// This node's encoded gossip metadata.
    meta: Mutex<Vec<u8>>,
    /// The highest generation of this node's metadata that peers have reported. It may date from before a restart.
    reported_generation: AtomicU64,
    /// The nodes that were reported at two addresses since the last call of `take_conflicts`.
    conflicts: Mutex<BTreeSet<AddressConflict>>,
    /// The callback that tells the membership actor that the gossip state has changed.
    on_change: Box<dyn Fn() + Send + Sync>,
}

impl AliveDelegate for MemberlistCallbacks {
    type Error = GossipNodeLimitError;
    type Id = GossipNodeId;
    type Address = SocketAddr;

    async fn notify_alive(&self, peer: Arc<GossipNodeState>) -> Result<(), GossipNodeLimitError> {
        self.0.filter.admit(peer.id(), *peer.address())
    }
}

impl ConflictDelegate for MemberlistCallbacks {
    type Id = GossipNodeId;
    type Address = SocketAddr;

    async fn notify_conflict(&self, known: Arc<GossipNodeState>, other: Arc<GossipNodeState>) {
        let mut gossip_addrs = [*known.address(), *other.address()];
        gossip_addrs.sort_unstable();
        let mut conflicts = self.0.conflicts.lock();
        if conflicts.len() < CONFLICTS_MAX {
            conflicts.insert(AddressConflict { uuid: known.id().to_string(), gossip_addrs });
        }
    }
}

impl EventDelegate for MemberlistCallbacks {
    type Id = GossipNodeId;
    type Address = SocketAddr;

    async fn notify_join(&self, _: Arc<GossipNodeState>) {
        (self.0.on_change)();
    }

    async fn notify_leave(&self, _: Arc<GossipNodeState>) {
        (self.0.on_change)();
    }

    async fn notify_update(&self, _: Arc<GossipNodeState>) {
        (self.0.on_change)();
    }
}

impl NodeDelegate for MemberlistCallbacks {
    async fn node_meta(&self, _: usize) -> MetaBytes {
        let meta = self.0.meta.lock().clone();
        MetaBytes::try_from(meta).expect("encoding limits the metadata's size")
    }
}

impl MergeDelegate for MemberlistCallbacks {
    type Error = Infallible;
    type Id = GossipNodeId;
    type Address = SocketAddr;

    /// Records the highest generation of this node's metadata that peers know. After a restart, the node must use a
    /// higher generation than that, even if its clock was set back. Otherwise its new metadata would look outdated.
    async fn notify_merge(&self, peers: Arc<[GossipNodeState]>) -> Result<(), Infallible> {
        for peer in peers.iter().filter(|peer| peer.id().as_str() == self.0.uuid) {
            if let Ok(meta) = GossipMetadata::decode_checked(peer.meta().as_bytes()) {
                self.0.reported_generation.fetch_max(meta.generation, Ordering::Relaxed);
            }
        }
        // This fails for all exchanges whose state nobody waits for.
        let _ = REMOTE_STATE.try_with(|state| state.set(Some(peers)));
        Ok(())
    }
}

/// A node as gossip knows it.
#[derive(Debug, Clone)]
pub struct GossipMember {
    /// The node's unique id, which is stored in its data directory.
    pub uuid: String,
    pub gossip_addr: SocketAddr,
    /// The node's encoded gossip metadata.
    pub meta: Vec<u8>,
    /// Whether gossip considers the node alive.
    pub is_alive: bool,
}

/// A running gossip instance. It shuts down when dropped.
pub struct RunningGossipInstance {
    list: GossipMemberlist,
    shared: Arc<SharedGossipState>,
}

impl RunningGossipInstance {
    /// Opens the gossip ports and starts memberlist. `on_change` is called whenever the gossip state changes.
    pub async fn start(
        options: &MembershipOptions,
        uuid: String,
        filter: GossipFilter,
        meta: Vec<u8>,
        on_change: Box<dyn Fn() + Send + Sync>,
    ) -> Result<Self, String> {
        let id = GossipNodeId::new(&uuid).map_err(|error| error.to_string())?;
        let filter = Arc::new(filter);
        let shared = Arc::new(SharedGossipState {
            uuid,
            filter: Arc::clone(&filter),
            meta: Mutex::new(meta),
            reported_generation: AtomicU64::new(0),
            conflicts: Mutex::default(),
            on_change,
        });
        let callbacks = MemberlistCallbacks(Arc::clone(&shared));
        let delegates = CompositeDelegate::<GossipNodeId, SocketAddr>::new()
            .with_alive_delegate(callbacks.clone())
            .with_conflict_delegate(callbacks.clone())
            .with_event_delegate(callbacks.clone())
            .with_merge_delegate(callbacks.clone())
            .with_node_delegate(callbacks);
        let transport = GossipTransportOptions::new(id, options, filter);
        let list = GossipMemberlist::with_delegate(delegates, transport, settings(options)).await;
        list.map(|list| Self { list, shared }).map_err(|error| error.to_string())
    }

    /// The address that other nodes use to gossip with this one.
    pub fn addr(&self) -> SocketAddr {
        *self.list.advertise_address()
    }

    /// Returns the highest generation of this node's metadata that peers have reported, or 0 if they reported none.
    pub fn reported_generation(&self) -> u64 {
        self.shared.reported_generation.load(Ordering::Relaxed)
    }

    /// The nodes that were reported at a second address since the last call.
    pub fn take_conflicts(&self) -> BTreeSet<AddressConflict> {
        std::mem::take(&mut self.shared.conflicts.lock())
    }

    /// Whether the node `uuid`, and not some other node, responds to a probe at this address.
    pub async fn responds_to_probe(&self, uuid: &str, address: SocketAddr) -> bool {
        let Ok(id) = GossipNodeId::new(uuid) else { return false };
        let is_me = uuid == self.shared.uuid && address == self.addr();
        is_me || self.list.ping(memberlist::proto::Node::new(id, address)).await.is_ok()
    }

    /// Returns the address that the process of node `uuid` at `address` advertises, or `None` if it does not respond.
    pub async fn advertised_at(&self, uuid: &str, address: SocketAddr) -> Option<SocketAddr> {
        if uuid == self.shared.uuid && address == self.addr() {
            return Some(address);
        }
        let exchange = async {
            self.sync_with(&address.to_string()).await.ok()?;
            REMOTE_STATE.with(Cell::take)
        };
        let nodes = REMOTE_STATE.scope(Cell::new(None), exchange).await?;
        nodes.iter().find(|node| node.id().as_str() == uuid).map(|node| *node.address())
    }

    /// Returns all nodes that gossip knows of, whether alive or not, including this node.
    pub async fn known_members(&self) -> Vec<GossipMember> {
        // memberlist does not expose the state of a single node, so look each known node up among the online nodes.
        let online: BTreeSet<GossipNodeId> =
            self.list.online_members().await.iter().map(|node| node.id().clone()).collect();
        let of = |node: &Arc<GossipNodeState>| GossipMember {
            uuid: node.id().to_string(),
            gossip_addr: *node.address(),
            meta: node.meta().as_bytes().to_vec(),
            is_alive: online.contains(node.id()),
        };
        self.list.members().await.iter().map(of).collect()
    }

    /// Exchanges the full gossip membership state with the node at `address`, which may contain a host name. Returns the
    /// address that responded.
    pub async fn sync_with(&self, address: &str) -> Result<SocketAddr, String> {
        let reached = async {
            let found = tokio::net::lookup_host(address).await.map_err(|e| e.to_string())?;
            let mut error = "the name has no address".to_owned();
            for address in found.take(4) {
                match self.list.join(MaybeResolvedAddress::resolved(address)).await {
                    Ok(_) => return Ok(address),
                    Err(refused) => error = refused.to_string(),
                }
            }
            Err(error)
        };
        let late = Err(format!("no response within {SYNC_TIMEOUT:?}"));
        tokio::time::timeout(SYNC_TIMEOUT, reached).await.unwrap_or(late)
    }

    /// Replaces this node's gossip metadata, and broadcasts it to the other nodes.
    pub async fn broadcast_metadata(&self, meta: Vec<u8>) -> Result<(), String> {
        *self.shared.meta.lock() = meta;
        self.list.update_node(SEND_TIMEOUT).await.map_err(|error| error.to_string())
    }

    /// Broadcasts this node's final metadata, `last`, and announces that the node is leaving. Takes at most a second.
    pub async fn leave(&self, last: Vec<u8>) -> Result<(), String> {
        // If no other node is alive, memberlist does not wait and reports no error.
        let announced = tokio::time::timeout(LEAVE_TIMEOUT, self.broadcast_metadata(last)).await;
        let left = self.list.leave(LEAVE_TIMEOUT).await.map_err(|error| error.to_string());
        left.and(announced.unwrap_or_else(|late| Err(late.to_string())))
    }

    /// Closes the ports.
    pub async fn shut_down(&self) -> Result<(), String> {
        self.list.shutdown().await.map_err(|error| error.to_string())
    }
}

impl fmt::Debug for RunningGossipInstance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RunningGossipInstance({})", self.addr())
    }
}

/// Shuts memberlist down to release its port. Dropping memberlist is not enough, because its background tasks keep it
/// alive, and it holds a reference to itself while it suspects a node.
///
/// The shutdown future is polled only once, which is enough to request the shutdown. It cannot be awaited, because the
/// runtime may be shutting down too.
impl Drop for RunningGossipInstance {
    fn drop(&mut self) {
        // During a drop there is nobody to report a failure to.
        drop(self.list.shutdown().now_or_never());
    }
}

fn settings(options: &MembershipOptions) -> memberlist::Options {
    let GossipIntervals { probe, probe_timeout, gossip, .. } = options.intervals;
    let mut settings = memberlist::Options::lan()
        .with_probe_interval(probe)
        .with_probe_timeout(probe_timeout)
        .with_gossip_interval(gossip)
        .with_push_pull_interval(probe * EXCHANGE_EVERY)
        .with_suspicion_max_timeout_mult(2)
        .with_gossip_to_the_dead_time(DEAD_NODE_RETENTION)
        .with_dead_node_reclaim_time(RECLAIM_AFTER)
        .with_timeout(options.message_timeout)
        .with_label(label());
    if options.multicast_rounds.is_some() {
        // One multicast datagram reaches all nodes, so each node retransmits an update twice instead of four times.
        // Once is not enough, because that copy may be piggybacked on a probe, which goes to a single node.
        settings = settings.with_gossip_nodes(1).with_retransmit_mult(2);
    }
    match options.key {
        None => settings,
        Some(key) => settings
            .with_primary_key(SecretKey::from(key))
            .with_encryption_algo(Default::default())
            .with_gossip_verify_incoming(true)
            .with_gossip_verify_outgoing(true),
    }
}
