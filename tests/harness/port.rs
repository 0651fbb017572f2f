//! Ports and loopback addresses that a test must know before a node listens on them.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};

/// A port that is free for TCP and UDP, and was not returned before. It is below the ephemeral ports, so that no
/// other connection takes it while its node is down.
pub fn free_port() -> u16 {
    const FIRST: u32 = 12_000;
    const COUNT: u32 = 20_000;
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    let is_free = |port: &u16| {
        let at = (Ipv4Addr::LOCALHOST, *port);
        TcpListener::bind(at).is_ok() && UdpSocket::bind(at).is_ok()
    };
    let offset = std::process::id().wrapping_mul(61);
    let next = || offset.wrapping_add(GIVEN.fetch_add(1, Ordering::Relaxed)) % COUNT + FIRST;
    let ports = std::iter::repeat_with(|| u16::try_from(next()).expect("below 32,000"));
    ports.take(COUNT as usize).find(is_free).expect("a free port")
}

/// The loopback addresses `127.A.B.*`, for a cluster whose nodes use one port on an address each.
#[derive(Debug, Clone, Copy)]
pub struct Subnet([u8; 2]);

impl Subnet {
    /// A subnet that no other test of this process has. Processes that run at the same time differ by their ids.
    pub fn allocate() -> Self {
        static GIVEN: AtomicU32 = AtomicU32::new(0);
        let number = std::process::id().wrapping_mul(32) + GIVEN.fetch_add(1, Ordering::Relaxed);
        // Neither 127.0.*, where other programs listen, nor 127.255.*, which holds the broadcast address.
        Self([(number / 256 % 254 + 1) as u8, number as u8])
    }

    /// The address of the node with this number, from 1.
    pub fn host(self, number: usize) -> String {
        format!("127.{}.{}.{number}", self.0[0], self.0[1])
    }
}
