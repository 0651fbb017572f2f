//! The nodes as Kafka's clients see them: each with an address that the client can reach.

use super::session::Session;
use duramen_model::NodeId;
use duramen_state::api::topics::{NodeAt, TopicsApi};
use std::net::SocketAddr;
use std::time::Duration;

/// The label with which nodes announce where they serve Kafka's clients.
pub const KAFKA_LABEL: &str = "kafka";
/// Set if that is a loopback address which an operator has advertised, as for a container's published port.
pub const KAFKA_ADVERTISED_LABEL: &str = "kafka_advertised";
pub const RACK_LABEL: &str = "rack";
/// For how long `Metadata` names a node that is gone. librdkafka forgets a node that is not named, and then waits for
/// ever if it still takes it for a group's coordinator (librdkafka#5511). This covers an election and its longest pause
/// between two attempts to connect. Tools that ask every broker wait or fail meanwhile, so it is not longer.
const ABSENT_NAMED_FOR: Duration = Duration::from_secs(15);

/// A node that serves Kafka's clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Broker {
    pub id: i32,
    pub host: String,
    pub port: i32,
    pub rack: Option<String>,
}

/// A node's number, as Kafka's clients know it.
pub fn broker_id(node: NodeId) -> i32 {
    i32::try_from(node.0).unwrap_or(i32::MAX)
}

impl<T: TopicsApi> Session<T> {
    /// This node's number; -1 until it has one.
    pub fn own_id(&self) -> i32 {
        self.app.control.node().map_or(-1, broker_id)
    }

    /// The nodes that this client can reach.
    pub fn brokers(&self) -> Vec<Broker> {
        self.as_brokers(self.app.topics.nodes_for_clients())
    }

    /// The same with the nodes that were lost a moment ago, for `Metadata`.
    pub fn brokers_and_recent(&self) -> Vec<Broker> {
        let topics = &self.app.topics;
        let named = topics.nodes_for_clients();
        let is_recent = |id| topics.absent_for(id).is_some_and(|time| time < ABSENT_NAMED_FOR);
        let mut nodes = topics.nodes();
        nodes.retain(|node| named.iter().any(|it| it.id == node.id) || is_recent(node.id));
        self.as_brokers(nodes)
    }

    fn as_brokers(&self, nodes: Vec<NodeAt>) -> Vec<Broker> {
        let catalogue = self.app.control.catalogue();
        let me = self.app.control.node();
        let brokers = nodes.into_iter().filter_map(|node| {
            let label = |name| Some(catalogue.nodes.get(&node.id)?.labels.get(name)?.clone());
            let address = match Some(node.id) == me {
                true => Some(self.own_address()),
                false if label(KAFKA_ADVERTISED_LABEL).is_some() => label(KAFKA_LABEL),
                false => label(KAFKA_LABEL).filter(|address| self.reaches(address, &node)),
            };
            let (host, port) = split(&address?)?;
            Some(Broker { id: broker_id(node.id), host, port, rack: label(RACK_LABEL) })
        });
        brokers.collect()
    }

    pub(super) fn own_address(&self) -> String {
        let advertised = self.app.limits.advertised.load();
        advertised.as_ref().map_or_else(|| self.local.to_string(), ToString::to_string)
    }

    /// Whether the address on which another node listens leads there. A loopback address does so only on that node's machine.
    fn reaches(&self, address: &str, node: &NodeAt) -> bool {
        !is_loopback(address) || self.is_here() && is_loopback(&node.rpc_addr)
    }
}

/// The host and the port of an address.
pub fn split(address: &str) -> Option<(String, i32)> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    Some((host.to_owned(), port.parse::<u16>().ok()?.into()))
}

/// Whether an address names the machine of whoever uses it.
pub fn is_loopback(address: &str) -> bool {
    let parsed = address.parse::<SocketAddr>();
    parsed.map_or(address.starts_with("localhost:"), |address| address.ip().is_loopback())
}
