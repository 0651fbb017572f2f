// Ports that a test must know before a node listens on them.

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
