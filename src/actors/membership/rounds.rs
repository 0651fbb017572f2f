//! Sends each gossip round as one multicast datagram. A round carries only membership updates, which are the same for
//! every receiver. Probes and full state exchanges still go to individual nodes. A network that drops multicast
//! therefore only delays the updates, and does not make any node appear dead.

use super::discovery;
use super::gate::PACKET_BYTES_MAX;
use memberlist::bytes::Bytes;
use memberlist::transport::Packet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::Instant;

/// The pause after a socket error before receiving again.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

/// This node's socket in the multicast group.
pub struct MulticastSocket {
    socket: UdpSocket,
    group: SocketAddr,
}

impl MulticastSocket {
    /// Joins the multicast group on the network interface of `gossip_addr`.
    pub fn open(group: SocketAddr, gossip_addr: SocketAddr) -> io::Result<Self> {
        let socket = discovery::open(group, gossip_addr).map_err(|error| {
            io::Error::new(error.kind(), format!("gossip.multicast_rounds {group}: {error}"))
        })?;
        Ok(Self { socket, group })
    }

    /// Sends a gossip packet to all nodes in the multicast group.
    pub async fn send(&self, packet: &[u8]) -> io::Result<usize> {
        self.socket.send_to(packet, self.group).await
    }

    /// Receives the next packet, without validating it. Cancel safe.
    pub async fn receive(&self) -> Packet<SocketAddr, Instant> {
        // The buffer is one byte longer than the limit, so that the gossip filter notices a packet that is too long.
        let mut buffer = [0; PACKET_BYTES_MAX + 1];
        loop {
            if let Ok((len, from)) = self.socket.recv_from(&mut buffer).await {
                return Packet::new(from, Instant::now(), Bytes::copy_from_slice(&buffer[..len]));
            }
            tokio::time::sleep(ERROR_PAUSE).await;
        }
    }
}
