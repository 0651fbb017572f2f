//! Accepts connections from all sockets of a port.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::Poll;
use tokio::net::{TcpListener, TcpStream};

/// A set of listening sockets, polled round-robin so that a busy one does not starve the others.
pub(super) struct RoundRobinTcpAcceptor {
    sockets: Vec<TcpListener>,
    next: usize,
}

impl RoundRobinTcpAcceptor {
    /// Registers non-blocking sockets with the current runtime.
    pub fn new(sockets: Vec<std::net::TcpListener>) -> io::Result<Self> {
        let sockets = sockets.into_iter().map(TcpListener::from_std).collect::<io::Result<_>>()?;
        Ok(Self { sockets, next: 0 })
    }

    /// Accepts the next connection. This method is cancel safe.
    pub async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        poll_fn(|cx| {
            let mut polls = (0..self.sockets.len()).map(|_| {
                self.next = (self.next + 1) % self.sockets.len();
                self.sockets[self.next].poll_accept(cx)
            });
            polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await
    }
}
