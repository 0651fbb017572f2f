//! The node labels through which nodes announce their Kafka addresses to each other.

use std::net::SocketAddr;

/// The key of the node label in which each node announces its Kafka address.
pub const KAFKA_LABEL: &str = "kafka";
/// The node label that marks a loopback Kafka address as deliberately advertised by an operator. An example of such an
/// address is a container's published port.
pub const KAFKA_ADVERTISED_LABEL: &str = "kafka_advertised";

/// Returns the key of the node label in which each node announces the address of its listener `name`.
pub fn listener_label(name: &str) -> String {
    format!("{KAFKA_LABEL}.{name}")
}

/// Returns whether an address is a loopback address or `localhost`.
pub fn is_loopback(address: &str) -> bool {
    let parsed = address.parse::<SocketAddr>();
    parsed.map_or(address.starts_with("localhost:"), |address| address.ip().is_loopback())
}
