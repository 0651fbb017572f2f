//! What the membership actor is started with.

use super::Pace;
use duramen_model::NodeId;
use duramen_observe::metrics::Metrics;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// How a node gossips.
#[derive(Clone)]
pub struct MembershipOptions {
    /// Where it listens, by TCP and UDP; port 0 takes a free one.
    pub addr: SocketAddr,
    /// The address that it gives to others; `None` for the one where it listens.
    pub advertise: Option<SocketAddr>,
    /// `host:port` of nodes that may know others.
    pub join: Vec<String>,
    /// Encrypts gossip, and keeps out nodes without the key.
    pub key: Option<[u8; 32]>,
    /// The multicast group where it looks for others while it sees none.
    pub multicast: Option<SocketAddr>,
    /// The multicast group that gets its rounds; `None`: single nodes get them.
    pub multicast_rounds: Option<SocketAddr>,
    /// How fast it gossips.
    pub pace: Pace,
    /// How many connections are read at a time, and how many are answered.
    pub connections_max: usize,
    /// Largest message on a connection (unit: bytes).
    pub message_bytes_max: usize,
    /// How long a message on a connection may take.
    pub message_timeout: Duration,
    /// Where refusals are counted.
    pub metrics: Arc<Metrics>,
    /// Counts panics in the library's own tasks. A new one restarts this actor.
    pub panics: fn() -> u64,
}

/// Without the key.
impl std::fmt::Debug for MembershipOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { addr, join, key, .. } = self;
        write!(f, "MembershipOptions({addr}, join {join:?}, encrypted: {})", key.is_some())
    }
}

/// The part of a node's report about itself that does not change
/// while it runs. Its number and its cluster are in the catalogue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Me {
    /// The identity of its data directory.
    pub uuid: String,
    pub name: String,
    /// Where clients and nodes reach it.
    pub rpc_addr: String,
    /// The newest protocol that it speaks.
    pub protocol_max: u32,
    /// Its labels, for example `rack`.
    pub labels: BTreeMap<String, String>,
    /// Its cluster and number from its data directory. Used until the node has the catalogue.
    pub known: Option<(String, NodeId)>,
}
