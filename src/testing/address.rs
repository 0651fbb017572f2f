//! Ports and loopback addresses for nodes under test. None is given out twice in a process: clients of a stopped node
//! keep trying its address, and must not reach the node of another test there.

use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// The lowest port. All are below the ephemeral ports, which port 0 and outgoing connections get.
const PORT_MIN: u16 = 12_000;
const PORTS: u16 = 20_000;

/// A counter that begins at random, so that processes which run at the same time rarely meet.
fn counter() -> AtomicU64 {
    AtomicU64::new(RandomState::new().hash_one(std::process::id()) >> 1)
}

/// A port that is free for TCP and UDP, and was not among the last 20,000 that this process has tried.
///
/// # Panics
/// When all are in use.
pub fn free_port() -> u16 {
    static NEXT: LazyLock<AtomicU64> = LazyLock::new(counter);
    let is_free = |port: &u16| {
        let at = (Ipv4Addr::LOCALHOST, *port);
        TcpListener::bind(at).is_ok() && UdpSocket::bind(at).is_ok()
    };
    let next = |_| PORT_MIN + (NEXT.fetch_add(1, Ordering::Relaxed) % u64::from(PORTS)) as u16;
    (0..PORTS).map(next).find(is_free).expect("a free port")
}

/// The loopback addresses `127.A.B.*`, for a cluster whose nodes use one port on an address each.
#[derive(Debug, Clone, Copy)]
pub struct Subnet([u8; 2]);

impl Subnet {
    /// A subnet that no other test of this process has.
    pub fn allocate() -> Self {
        static NEXT: LazyLock<AtomicU64> = LazyLock::new(counter);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        // Neither 127.0.*, where other programs listen, nor 127.255.*, which holds the broadcast address.
        Self([(number / 256 % 254 + 1) as u8, number as u8])
    }

    /// The address of the node with this number, from 1.
    ///
    /// # Panics
    /// Above 255.
    pub fn host(self, number: usize) -> Ipv4Addr {
        let last = u8::try_from(number).expect("a cluster in a test has few nodes");
        Ipv4Addr::new(127, self.0[0], self.0[1], last)
    }
}
