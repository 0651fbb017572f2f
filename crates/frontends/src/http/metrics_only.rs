//! A port that serves only `/metrics`, for long-running commands that are not nodes.

use bytes::Bytes;
use http::{Response, StatusCode, header};
use http_body_util::Full;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::time::Duration;
use tokio::net::TcpListener;

const CONNECTIONS_MAX: usize = 16;
/// The maximum lifetime of a connection to the metrics port. Each connection serves one request.
const CONNECTION_MAX: Duration = Duration::from_secs(5);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves `/metrics` forever. `text` is called for each request, and returns the metrics in Prometheus's text format.
pub async fn serve_metrics(socket: TcpListener, text: &dyn Fn() -> String) {
    let handler = |request: http::Request<_>| async move {
        let is_known = request.uri().path() == "/metrics";
        let body = if is_known { text() } else { "only /metrics is served here\n".into() };
        let mut response = Response::new(Full::new(Bytes::from(body)));
        *response.status_mut() = if is_known { StatusCode::OK } else { StatusCode::NOT_FOUND };
        let kind = header::HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
        response.headers_mut().insert(header::CONTENT_TYPE, kind);
        Ok::<_, Infallible>(response)
    };
    let serve = async || loop {
        let Ok((stream, _)) = socket.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let mut http = hyper::server::conn::http1::Builder::new();
        let serving =
            http.keep_alive(false).serve_connection(TokioIo::new(stream), service_fn(handler));
        // A connection error affects only that client, so ignore it.
        let _ = tokio::time::timeout(CONNECTION_MAX, serving).await;
    };
    futures_util::future::join_all((0..CONNECTIONS_MAX).map(|_| serve())).await;
}
