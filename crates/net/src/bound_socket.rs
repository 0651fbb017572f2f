//! A listening socket that outlives restarts of its front end, so that the node keeps its port.

use super::stream::reset_on_close;
use parking_lot::Mutex;
use std::io;
use std::net::TcpListener;

/// A listening socket that is duplicated for each start of a front end. The operating system accepts connections while
/// the original or any duplicate is open.
#[derive(Debug)]
pub struct BoundSocket(Mutex<Option<TcpListener>>);

impl BoundSocket {
    /// Takes ownership of the original socket.
    pub fn new(socket: TcpListener) -> Self {
        Self(Mutex::new(Some(socket)))
    }

    /// Returns a duplicate of the socket.
    ///
    /// # Errors
    /// The socket was closed, or the process has too many open files.
    pub fn try_clone(&self) -> io::Result<TcpListener> {
        self.0.lock().as_ref().ok_or_else(|| io::Error::other("the node is stopping"))?.try_clone()
    }

    /// Resets up to `count_max` connections that wait to be accepted, which tells their clients to try again.
    ///
    /// # Errors
    /// No connection is left, or see [`BoundSocket::try_clone`].
    pub fn reset_waiting_connections(&self, count_max: usize) -> io::Result<()> {
        let listener = self.try_clone()?;
        listener.set_nonblocking(true)?;
        (0..count_max)
            .try_for_each(|_| listener.accept().map(|(tcp, _)| reset_on_close(&tcp, true)))
    }

    /// Whether [`BoundSocket::close`] was called.
    pub fn is_closed(&self) -> bool {
        self.0.lock().is_none()
    }

    /// Closes the original socket. Connections are refused as soon as the front end stops accepting them on its
    /// duplicate.
    pub fn close(&self) {
        *self.0.lock() = None;
    }
}
