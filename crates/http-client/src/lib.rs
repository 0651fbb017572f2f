//! An HTTP or HTTPS client for a single server that is not a duramen node: the origin server behind an edge cache,
//! another schema registry, or an identity provider. Start with `SingleHostHttpClient`. The object store shares
//! its `connector` and its verifier. This crate is internal to duramen.

mod ca_file;
mod connector;

pub use ca_file::{CaFileServerCertVerifier, is_ca};
pub use connector::{Connector, connector};

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST, HeaderValue, TRANSFER_ENCODING};
use http::uri::{PathAndQuery, Scheme};
use http::{Request, Response, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::{Body as _, Incoming};
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of idle connections that are kept for later requests.
const IDLE_MAX: usize = 64;

/// The body of a request or a response.
pub type Body = UnsyncBoxBody<Bytes, hyper::Error>;

/// A failure to get a complete response from the server.
#[derive(Debug, thiserror::Error)]
pub enum HttpTransportError {
    /// The connection could not be established, or broke before the response began.
    #[error("the origin cannot be reached")]
    Unreachable(#[source] legacy::Error),
    /// The connection broke in the middle of the response.
    #[error("the origin's response was interrupted")]
    Broken(#[source] hyper::Error),
    /// The server did not respond in time.
    #[error("the origin did not respond within {after:?}")]
    TimedOut {
        /// The timeout that elapsed.
        after: Duration,
    },
    /// The server responded with an error status. A caller creates this error when it prefers a fallback, such as a
    /// cached response, to passing that status on.
    #[error("the origin responded with status {0}")]
    Failed(http::StatusCode),
}

/// A client for one HTTP server. Clones share the connection pool.
#[derive(Debug, Clone)]
pub struct SingleHostHttpClient {
    address: Uri,
    client: Client<Connector, Body>,
}

impl SingleHostHttpClient {
    /// Creates a client for the server at `address`, which must have a scheme and a host. The client connects on the
    /// first request. A TLS server's certificate must be signed by a CA in `ca_file` or, without that file, by a CA
    /// that this machine trusts.
    ///
    /// # Errors
    /// Fails if the CA certificates cannot be read.
    pub fn new(address: Uri, ca_file: Option<&Path>) -> io::Result<Self> {
        let verifier = ca_file.map(CaFileServerCertVerifier::read).transpose()?;
        let verifier = verifier.map(|it| Arc::new(it) as _);
        let connector = connector(verifier, address.scheme() == Some(&Scheme::HTTPS))?;
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_max_idle_per_host(IDLE_MAX)
            .build(connector);
        Ok(Self { address, client })
    }

    /// The scheme and the host of the server.
    pub fn address(&self) -> &Uri {
        &self.address
    }

    /// Sends a request, using only the path and query of its URI. Returns as soon as the response head has arrived.
    ///
    /// # Errors
    /// The server is unreachable, or does not respond within `response_timeout`.
    pub async fn send_request(
        &self,
        request: Request<Body>,
        response_timeout: Duration,
    ) -> Result<Response<Incoming>, HttpTransportError> {
        let (head, body) = request.into_parts();
        let mut uri = self.address.clone().into_parts();
        let path = head.uri.path_and_query().cloned();
        uri.path_and_query = Some(path.unwrap_or(PathAndQuery::from_static("/")));
        let mut request = Request::new(body);
        *request.method_mut() = head.method;
        *request.uri_mut() = Uri::from_parts(uri).expect("the URI has a scheme, a host and a path");
        *request.headers_mut() = head.headers;
        // Remove the original `Host` header, so that the HTTP client fills in the origin server's host.
        request.headers_mut().remove(HOST);
        if request.body().size_hint().exact().is_none() {
            // Without this header, the HTTP client treats a GET of unknown length as having no body.
            request.headers_mut().insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
            request.headers_mut().remove(CONTENT_LENGTH);
        }
        match tokio::time::timeout(response_timeout, self.client.request(request)).await {
            Ok(response_result) => response_result.map_err(HttpTransportError::Unreachable),
            Err(_) => Err(HttpTransportError::TimedOut { after: response_timeout }),
        }
    }
}
