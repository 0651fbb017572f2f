//! The cluster's nodes as Kafka brokers, each with an address that the client can reach.

use super::session::{KafkaSession, SharedKafkaFrontendState};
use duramen_api::topics::NodeEndpoint;
use duramen_cluster::kafka_labels::{KAFKA_ADVERTISED_LABEL, KAFKA_LABEL, is_loopback};
use duramen_model::NodeId;
use duramen_net::bound_socket::BoundSocket;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

pub const RACK_LABEL: &str = "rack";
/// How long `Metadata` responses keep listing a node that has become unreachable.
///
/// librdkafka forgets a node that is not listed, and then waits forever if it still considers that node a consumer
/// group's coordinator (librdkafka#5511). The duration therefore covers an election plus librdkafka's longest reconnect
/// backoff. It should not be longer, because tools that query every broker wait or fail while the node is listed.
const LOST_BROKER_LISTED_FOR: Duration = Duration::from_secs(15);

/// A node that serves Kafka clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Broker {
    pub id: i32,
    pub host: String,
    pub port: i32,
    pub rack: Option<String>,
}

/// An additional listener from the setting `kafka.listeners`. A client that connects to this listener is directed to
/// the listeners of the same name on the other nodes.
#[derive(Debug)]
pub struct NamedListener {
    pub socket: Arc<BoundSocket>,
    /// The address that the socket is bound to.
    pub addr: SocketAddr,
    /// The node label in which nodes announce this listener's address. See `listener_label`.
    pub label: String,
    /// The address advertised for this node to the listener's clients. If `None`, they get the address they connected
    /// to.
    pub advertised: Option<String>,
}

impl NamedListener {
    /// Returns whether a connection to `local` belongs to this listener.
    pub(super) fn accepts_at(&self, local: SocketAddr) -> bool {
        let own = self.addr.ip().to_canonical();
        let used = local.ip().to_canonical();
        let is_any = own.is_unspecified() && (own.is_ipv6() || used.is_ipv4());
        self.addr.port() == local.port() && (is_any || own == used)
    }
}

/// Returns a node's Kafka broker id.
pub fn broker_id(node: NodeId) -> i32 {
    i32::try_from(node.0).unwrap_or(i32::MAX)
}

/// Chooses the broker addresses to advertise to a client, depending on how the client connected to this node.
pub struct BrokerAddressResolver {
    pub app: Arc<SharedKafkaFrontendState>,
    /// The address that the client connected to.
    pub local: SocketAddr,
    /// The named listener that the client connected to, or `None` for the main address, `kafka.addr`.
    listener: Option<Arc<NamedListener>>,
    /// Whether the client is on this machine.
    pub is_local_client: bool,
}

impl BrokerAddressResolver {
    pub fn new(app: Arc<SharedKafkaFrontendState>, peer: SocketAddr, local: SocketAddr) -> Self {
        let listener = app.listeners.iter().find(|named| named.accepts_at(local)).cloned();
        let peer = peer.ip().to_canonical();
        let is_here = peer.is_loopback() || peer == local.ip().to_canonical();
        Self { app, local, listener, is_local_client: is_here }
    }
}

impl KafkaSession {
    /// Returns this node's broker id, or -1 until it has one.
    pub fn own_id(&self) -> i32 {
        self.app.control.node().map_or(-1, broker_id)
    }

    /// Returns the brokers that this client can reach.
    pub fn brokers(&self) -> Vec<Broker> {
        self.route.brokers(self.app.topics.nodes_for_clients())
    }

    /// Returns the brokers to list in a `Metadata` response: those that are reachable, and those that became
    /// unreachable less than `LOST_BROKER_LISTED_FOR` ago.
    pub fn brokers_and_recent(&self) -> Vec<Broker> {
        let topics = &self.app.topics;
        let named = topics.nodes_for_clients();
        // Java's share consumer retries a dead leader while it is listed. The time stays zero while gossip sees the node.
        let listed_for = if self.is_java { Duration::ZERO } else { LOST_BROKER_LISTED_FOR };
        let is_recent = |id| topics.unreachable_for(id).is_some_and(|time| time <= listed_for);
        let mut nodes = topics.nodes();
        nodes.retain(|node| named.iter().any(|it| it.id == node.id) || is_recent(node.id));
        self.route.brokers(nodes)
    }
}

impl BrokerAddressResolver {
    /// Converts nodes to brokers, omitting those that have no address for this client.
    pub fn brokers(&self, nodes: Vec<NodeEndpoint>) -> Vec<Broker> {
        let catalogue = self.app.control.catalogue();
        let me = self.app.control.node();
        let brokers = nodes.into_iter().filter_map(|node| {
            let label = |name: &str| catalogue.nodes.get(&node.id)?.labels.get(name).cloned();
            let address = match &self.listener {
                _ if Some(node.id) == me => Some(self.own_address()),
                Some(listener) => label(&listener.label),
                None if label(KAFKA_ADVERTISED_LABEL).is_some() => label(KAFKA_LABEL),
                None => label(KAFKA_LABEL).filter(|address| self.reaches(address, &node)),
            };
            let (host, port) = split(&address?)?;
            Some(Broker { id: broker_id(node.id), host, port, rack: label(RACK_LABEL) })
        });
        brokers.collect()
    }

    pub fn own_address(&self) -> String {
        let advertised = match &self.listener {
            Some(listener) => listener.advertised.clone(),
            None => self.app.limits.advertised.load().as_deref().cloned(),
        };
        advertised.unwrap_or_else(|| self.local.to_string())
    }

    /// Returns whether the client can reach another node at `address`. A loopback address only works on that node's
    /// machine.
    fn reaches(&self, address: &str, node: &NodeEndpoint) -> bool {
        !is_loopback(address) || self.is_local_client && is_loopback(&node.rpc_addr)
    }
}

/// Splits an address into host and port.
pub fn split(address: &str) -> Option<(String, i32)> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    Some((host.to_owned(), port.parse::<u16>().ok()?.into()))
}
