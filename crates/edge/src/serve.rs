//! Accepts and serves an edge's client connections.

use super::EdgeCache;
use duramen_net::drain::GracefulShutdownSignal;
use duramen_net::listener::{AcceptedConnection, Listener};
use http_body_util::BodyExt;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::io;
use std::net::TcpListener;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of client connections. At the limit, an idle connection is closed to make room, or the new one is
/// refused.
const CONNECTIONS_MAX: usize = 4096;
/// The size of a connection's read buffer in bytes, which also limits the size of a request's head.
const READ_BYTES: usize = 64 << 10;
/// The maximum time for a client to send a request's head, which is also the idle timeout between requests.
const HEAD_MAX: Duration = Duration::from_secs(30);
/// The time that responses in progress get to complete after graceful shutdown begins.
const GRACE: Duration = Duration::from_secs(10);

impl EdgeCache {
    /// Serves clients until `drain` signals shutdown, and then gives responses in progress a grace period to complete.
    ///
    /// # Errors
    /// Fails if the socket cannot be used.
    pub async fn serve(
        self: Arc<Self>,
        socket: TcpListener,
        drain: GracefulShutdownSignal,
    ) -> io::Result<()> {
        let listener = Listener {
            sockets: vec![socket],
            connections_max: CONNECTIONS_MAX,
            reserved_connections: 0,
            grace: GRACE,
            counters: Arc::default(),
            clock: Arc::clone(&self.clock),
            logger: self.logger.clone(),
            drain,
            tls_config: None,
        };
        listener.run(|admitted| Arc::clone(&self).serve_connection(admitted)).await
    }

    async fn serve_connection(self: Arc<Self>, admitted: AcceptedConnection) {
        let AcceptedConnection { stream, peer, drain, slot, .. } = admitted;
        let service = service_fn(move |request| {
            let edge = Arc::clone(&self);
            let call = slot.call().authorized();
            async move {
                let response = edge.handle_request(request, peer).await;
                // Move the `call` guard into the body, so that the connection counts as busy until the body is sent.
                let in_use = move |frame| {
                    let _ = &call;
                    frame
                };
                Ok::<_, Infallible>(response.map(|body| body.map_frame(in_use)))
            }
        });
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(HEAD_MAX).max_buf_size(READ_BYTES);
        let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
        tokio::select! {
            // Ignore errors: a client that disconnects, or does not speak HTTP, needs no response.
            _ = &mut connection => return,
            () = drain.begun() => connection.as_mut().graceful_shutdown(),
        }
        let _ = connection.await;
    }
}
