//! A listening socket that outlives restarts of its front end, so that its port stays the node's.

use parking_lot::Mutex;
use std::io;
use std::net::TcpListener;

/// A listening socket, of which each start of a front end gets a copy. The system accepts connections while the
/// original or any copy is open.
#[derive(Debug)]
pub struct BoundSocket(Mutex<Option<TcpListener>>);

impl BoundSocket {
    /// Takes the original.
    pub fn new(socket: TcpListener) -> Self {
        Self(Mutex::new(Some(socket)))
    }

    /// Returns a copy.
    ///
    /// # Errors
    /// The socket was closed, or the process has too many open files.
    pub fn try_clone(&self) -> io::Result<TcpListener> {
        self.0.lock().as_ref().ok_or_else(|| io::Error::other("the node stops"))?.try_clone()
    }

    /// Whether [`BoundSocket::close`] was called.
    pub fn is_closed(&self) -> bool {
        self.0.lock().is_none()
    }

    /// Closes the original. Connections are refused as soon as the front end stops accepting them.
    pub fn close(&self) {
        *self.0.lock() = None;
    }
}
