//! Ports and loopback addresses for nodes under test. None is handed out twice in a process, because clients of a
//! stopped node keep retrying its address and must not reach another test's node there.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// The lowest port that is handed out. The whole range lies below the ephemeral ports, so it cannot collide with the
/// ports that the OS assigns to outgoing connections and to binds to port 0.
const PORT_MIN: u16 = 12_000;
const PORTS: u16 = 20_000;
/// The gossip port of a node that has a loopback address of its own.
const GOSSIP_PORT: u16 = 8401;

/// Creates a counter with a random initial value, so that concurrent test processes rarely pick the same address.
fn counter() -> AtomicU64 {
    AtomicU64::new(RandomState::new().hash_one(std::process::id()) >> 1)
}

/// Returns a port that is free for TCP and UDP, and is not among the last 20,000 that this process has tried.
///
/// # Panics
/// Panics if all ports are in use.
pub fn free_port() -> u16 {
    static NEXT: LazyLock<AtomicU64> = LazyLock::new(counter);
    let is_free = |port: &u16| {
        let at = (Ipv4Addr::LOCALHOST, *port);
        TcpListener::bind(at).is_ok() && UdpSocket::bind(at).is_ok()
    };
    let next = |_| PORT_MIN + (NEXT.fetch_add(1, Ordering::Relaxed) % u64::from(PORTS)) as u16;
    (0..PORTS).map(next).find(is_free).expect("a free port")
}

/// The loopback addresses `127.A.B.*` of one test cluster. Each node gets its own address, so all can use one port.
#[derive(Debug, Clone, Copy)]
pub struct Subnet([u8; 2]);

impl Subnet {
    /// Allocates a subnet that no other test in this process uses.
    pub fn allocate() -> Self {
        static NEXT: LazyLock<AtomicU64> = LazyLock::new(counter);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        // Avoid 127.0.*, where other programs listen, and 127.255.*, which contains the broadcast address.
        Self([(number / 256 % 254 + 1) as u8, number as u8])
    }

    /// Like [`Subnet::allocate`], but returns `None` if 127.0.0.1 is the only loopback address, as on macOS.
    pub fn try_allocate() -> Option<Self> {
        let subnet = Self::allocate();
        TcpListener::bind((subnet.host(1), 0)).is_ok().then_some(subnet)
    }

    /// Returns the address of the node with the given number, starting at 1.
    ///
    /// # Panics
    /// Panics if `number` is above 255.
    pub fn host(self, number: usize) -> Ipv4Addr {
        let last = u8::try_from(number).expect("a cluster in a test has few nodes");
        Ipv4Addr::new(127, self.0[0], self.0[1], last)
    }
}

/// The gossip addresses of one test cluster, which its nodes keep across restarts. Where possible, each node gets a
/// loopback address of its own, so that no other process takes its port while it is down.
#[derive(Debug)]
pub struct GossipAddresses {
    subnet: Option<Subnet>,
    /// Each node's port on 127.0.0.1, if there is no subnet.
    ports: Mutex<BTreeMap<usize, u16>>,
}

impl GossipAddresses {
    /// Allocates addresses that no other test in this process uses.
    pub fn allocate() -> Self {
        Self { subnet: Subnet::try_allocate(), ports: Mutex::default() }
    }

    /// Returns the address of the node with the given number, starting at 1.
    pub fn of(&self, number: usize) -> SocketAddr {
        if let Some(subnet) = self.subnet {
            return (subnet.host(number), GOSSIP_PORT).into();
        }
        let port = *self.ports.lock().entry(number).or_insert_with(free_port);
        (Ipv4Addr::LOCALHOST, port).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_subnet_each_node_keeps_a_port_of_its_own() {
        let addresses = GossipAddresses { subnet: None, ports: Mutex::default() };
        let first = addresses.of(1);
        assert_eq!(first.ip(), Ipv4Addr::LOCALHOST);
        assert_ne!(addresses.of(2), first);
        assert_eq!(addresses.of(1), first);
    }
}
