//! The options of the membership actor.

use super::GossipIntervals;
use duramen_model::NodeId;
use duramen_observe::metrics::Metrics;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The gossip settings of a node.
#[derive(Clone)]
pub struct MembershipOptions {
    /// The TCP and UDP listen address. Port 0 picks a free port.
    pub addr: SocketAddr,
    /// The address advertised to other nodes, or `None` to use the listen address.
    pub advertise: Option<SocketAddr>,
    /// The seed nodes to contact in order to find the cluster, each as `host:port`.
    pub join: Vec<String>,
    /// The shared key that encrypts gossip and keeps out nodes that lack it. With `None`, gossip is unencrypted.
    pub key: Option<[u8; 32]>,
    /// The multicast group in which the node searches for peers while gossip reports no other node as alive.
    pub multicast: Option<SocketAddr>,
    /// The multicast group to which periodic gossip messages are sent. With `None`, they go to individual nodes.
    pub multicast_rounds: Option<SocketAddr>,
    /// The timing of gossip.
    pub intervals: GossipIntervals,
    /// The limit on concurrent gossip connections. It applies separately to those whose message is being read, and to
    /// those that are being sent a response.
    pub connections_max: usize,
    /// The maximum size of a gossip message on a TCP connection, in bytes.
    pub message_bytes_max: usize,
    /// The timeout for transferring one gossip message over a TCP connection.
    pub message_timeout: Duration,
    /// The metrics in which rejected gossip messages are counted.
    pub metrics: Arc<Metrics>,
    /// Returns the number of panics in memberlist's own tasks. An increase restarts this actor.
    pub panics: fn() -> u64,
}

/// The `Debug` output omits the gossip key.
impl std::fmt::Debug for MembershipOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { addr, join, key, .. } = self;
        write!(f, "MembershipOptions({addr}, join {join:?}, encrypted: {})", key.is_some())
    }
}

/// The part of this node's gossip metadata that does not change while the node runs. The current node id and cluster id
/// come from the catalogue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalNodeInfo {
    /// The identity of the node's data directory.
    pub uuid: String,
    pub name: String,
    /// The address at which clients and other nodes reach the node.
    pub rpc_addr: String,
    /// The newest cluster protocol that the node supports.
    pub protocol_max: u32,
    /// The node's labels, for example `rack`.
    pub labels: BTreeMap<String, String>,
    /// The cluster id and node id from the data directory. Used until the node has the catalogue.
    pub known: Option<(String, NodeId)>,
}
