//! Discovers peers on the local network without configured addresses. A node that sees no other node announces itself
//! to a multicast group. Receivers accept an announcement only if it names its sender's own address, and gossip then
//! decides whether to admit that node.

use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use tokio::net::UdpSocket;

const ANNOUNCEMENT_PREFIX: &str = "duramen/1";
/// The maximum size in bytes of the one-line message with which a node announces itself over multicast.
pub const BYTES_MAX: usize = 160;

/// A node that has announced itself over multicast.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiscoveredNode {
    /// The UUID of the node's data directory.
    pub uuid: String,
    pub gossip_addr: SocketAddr,
}

/// Formats the announcement of a node that is searching for peers.
pub fn announcement(node: &DiscoveredNode) -> String {
    format!("{ANNOUNCEMENT_PREFIX} {} {}", node.gossip_addr, node.uuid)
}

/// Parses an announcement. Returns `None` if it is invalid, or names an address other than its sender's.
pub fn parse_announcement(bytes: &[u8], from: SocketAddr) -> Option<DiscoveredNode> {
    let text = std::str::from_utf8(bytes).ok().filter(|text| text.len() < BYTES_MAX)?;
    let mut parts = text.split(' ');
    let prefix = parts.next()?;
    let address = parts.next()?;
    let uuid = parts.next()?;
    let gossip_addr: SocketAddr = address.parse().ok()?;
    let is_uuid = (1..=64).contains(&uuid.len()) && uuid.bytes().all(|b| b.is_ascii_graphic());
    let is_sound = prefix == ANNOUNCEMENT_PREFIX && is_uuid && parts.next().is_none();
    (is_sound && gossip_addr.ip() == from.ip() && gossip_addr.port() != 0)
        .then(|| DiscoveredNode { uuid: uuid.to_owned(), gossip_addr })
}

/// Opens a socket that sends to and receives from the multicast group, on the interface of `gossip_addr`.
///
/// # Errors
/// Fails if the system does not allow it, or if the group is not an IPv4 address.
pub fn open(group: SocketAddr, gossip_addr: SocketAddr) -> io::Result<UdpSocket> {
    let IpAddr::V4(group_ip) = group.ip() else {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "the multicast group must be IPv4"));
    };
    let interface = match gossip_addr.ip() {
        IpAddr::V4(ip) => ip,
        IpAddr::V6(_) => Ipv4Addr::UNSPECIFIED,
    };
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    // Allow several nodes on one machine to listen to the same multicast group.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SockAddr::from(group))?;
    socket.join_multicast_v4(&group_ip, &interface)?;
    socket.set_multicast_if_v4(&interface)?;
    socket.set_multicast_loop_v4(true)?;
    socket.set_multicast_ttl_v4(1)?;
    UdpSocket::from_std(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announcement_is_read_back_and_cannot_name_another_host() {
        let node =
            DiscoveredNode { uuid: "8d3c".into(), gossip_addr: "10.0.0.7:8401".parse().unwrap() };
        let text = announcement(&node);
        assert_eq!(parse_announcement(text.as_bytes(), "10.0.0.7:9".parse().unwrap()), Some(node));
        assert_eq!(parse_announcement(text.as_bytes(), "10.0.0.8:9".parse().unwrap()), None);
        let from = "10.0.0.7:9".parse().unwrap();
        let long = format!("{ANNOUNCEMENT_PREFIX} 10.0.0.7:8401 {}", "x".repeat(200));
        for wrong in ["", "duramen/1", "duramen/2 10.0.0.7:8401 x", "duramen/1 a:1 x", &long] {
            assert_eq!(parse_announcement(wrong.as_bytes(), from), None, "{wrong}");
        }
        assert_eq!(parse_announcement(b"duramen/1 10.0.0.7:8401 x y", from), None);
        assert_eq!(parse_announcement(b"\xff\xff", from), None);
    }
}
