//! An incoming TCP connection that one of the node's ports has accepted, with or without TLS.

use duramen_client::wire::read_ahead::ReadAheadStream;
use parking_lot::Mutex;
use socket2::SockRef;
use std::future::poll_fn;
use std::io::{IoSlice, Result};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

/// The byte stream of a connection. Only a `SocketShutdownHandle` ever competes for its lock.
#[derive(Debug)]
pub struct MaybeTlsStream(Arc<Mutex<Transport>>);

#[derive(Debug)]
pub(super) enum Transport {
    /// An unencrypted connection. Anyone on the network path can read and change the data.
    Plain(TcpStream),
    /// A connection encrypted with TLS.
    Tls(Box<TlsStream<ReadAheadStream>>),
}

/// Lets another thread disconnect a stream's client, even if the thread that owns the stream hangs. It shares the stream's
/// socket, since a duplicate would double the open files of each connection.
#[derive(Debug, Default)]
pub struct SocketShutdownHandle(Weak<Mutex<Transport>>);

impl MaybeTlsStream {
    pub(super) fn new(transport: Transport) -> Self {
        Self(Arc::new(Mutex::new(transport)))
    }

    /// Calls `with` on the underlying TCP connection. The stream is locked meanwhile, so `with` must not use it.
    pub fn with_tcp<T>(&self, with: impl FnOnce(&TcpStream) -> T) -> T {
        with(self.0.lock().tcp())
    }

    pub fn is_plain(&self) -> bool {
        matches!(*self.0.lock(), Transport::Plain(_))
    }

    /// Waits until the socket has bytes to read, or has closed.
    pub async fn readable(&self) -> Result<()> {
        poll_fn(|cx| self.with_tcp(|tcp| tcp.poll_read_ready(cx))).await
    }

    /// Copies the socket's next bytes without consuming or decrypting them, and returns their number.
    pub async fn peek(&self, buffer: &mut [u8]) -> Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        poll_fn(|cx| self.with_tcp(|tcp| tcp.poll_peek(cx, &mut buffer))).await
    }

    pub fn shutdown_handle(&self) -> SocketShutdownHandle {
        SocketShutdownHandle(Arc::downgrade(&self.0))
    }
}

impl Transport {
    fn tcp(&self) -> &TcpStream {
        match self {
            Self::Plain(stream) => stream,
            Self::Tls(stream) => stream.get_ref().0.tcp(),
        }
    }
}

/// Chooses whether closing the socket resets its connection. franz-go retries after a reset, but takes an orderly close
/// in place of a connection's first response for a wrong configuration, and fails all its buffered records.
pub(super) fn reset_on_close(tcp: &impl AsFd, is_reset: bool) {
    // An error means that the client has already disconnected.
    let _ = SockRef::from(tcp).set_linger(is_reset.then_some(Duration::ZERO));
}

impl SocketShutdownHandle {
    /// Calls `reset_on_close`, unless the stream has been dropped. Only the stream's own thread may call this.
    pub fn reset_on_close(&self, is_reset: bool) {
        if let Some(shared) = self.0.upgrade() {
            reset_on_close(shared.lock().tcp(), is_reset);
        }
    }

    /// Shuts the socket down in both directions, unless the stream has been dropped or is inside a read or write.
    pub fn shut_down(&self) {
        // Never wait for the lock, because the stream's thread may hang while holding it.
        if let Some(shared) = self.0.upgrade()
            && let Some(transport) = shared.try_lock()
        {
            // An error means that the client has already disconnected.
            let _ = SockRef::from(transport.tcp()).shutdown(Shutdown::Both);
        }
    }
}

impl AsyncRead for MaybeTlsStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        match &mut *self.0.lock() {
            Transport::Plain(stream) => Pin::new(stream).poll_read(cx, buffer),
            Transport::Tls(stream) => Pin::new(stream).poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for MaybeTlsStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        match &mut *self.0.lock() {
            Transport::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Transport::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        match &mut *self.0.lock() {
            Transport::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
            Transport::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &*self.0.lock() {
            Transport::Plain(stream) => stream.is_write_vectored(),
            Transport::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        match &mut *self.0.lock() {
            Transport::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Transport::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        match &mut *self.0.lock() {
            Transport::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Transport::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn a_shutdown_handle_reaches_the_socket_only_while_the_stream_exists() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut stream = MaybeTlsStream::new(Transport::Plain(listener.accept().await.unwrap().0));
        let handle = stream.shutdown_handle();
        handle.shut_down();
        assert!(stream.write_all(b"late").await.is_err());
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);

        drop(stream);
        assert!(handle.0.upgrade().is_none());
    }
}
