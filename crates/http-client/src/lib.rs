//! A client of one HTTP server that is no node, plain or over TLS: the origin of an edge, or another schema registry.
//! Internal to duramen.

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST, HeaderValue, TRANSFER_ENCODING};
use http::uri::{PathAndQuery, Scheme};
use http::{Request, Response, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::{Body as _, Incoming};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::crypto::ring;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{self, PemObject};
use rustls::{ClientConfig, RootCertStore};
use std::io;
use std::path::Path;
use std::time::Duration;

/// How long connecting may take, without the TLS handshake.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// Connections that are kept for later requests.
const IDLE_MAX: usize = 64;

/// The body of a request or an answer.
pub type Body = UnsyncBoxBody<Bytes, hyper::Error>;

/// Why a server gave no answer, or not a whole one.
#[derive(Debug, thiserror::Error)]
pub enum OriginError {
    /// No connection, or it broke before the answer.
    #[error("the origin cannot be reached")]
    Unreachable(#[source] legacy::Error),
    /// The connection broke within the answer.
    #[error("the origin's answer broke off")]
    Broken(#[source] hyper::Error),
    /// It took too long.
    #[error("the origin did not answer within {after:?}")]
    Silent {
        /// The time allowed.
        after: Duration,
    },
    /// It answered with an error, and the caller has something better.
    #[error("the origin answered with status {0}")]
    Failed(http::StatusCode),
}

/// Clones share the connections.
#[derive(Debug, Clone)]
pub struct Origin {
    address: Uri,
    client: Client<HttpsConnector<HttpConnector>, Body>,
}

impl Origin {
    /// A client of the server at `address`, which has a scheme and a host. It connects at the first request. A
    /// server with TLS must have a certificate of a CA in `ca_file`, or of one that this machine trusts.
    ///
    /// # Errors
    /// The certificates of CAs cannot be read.
    pub fn new(address: Uri, ca_file: Option<&Path>) -> io::Result<Self> {
        let (provider, builder) = (ring::default_provider(), HttpsConnectorBuilder::new());
        let builder = if ca_file.is_none() && address.scheme() == Some(&Scheme::HTTPS) {
            builder.with_provider_and_native_roots(provider)?
        } else {
            let config = ClientConfig::builder_with_provider(provider.into());
            let config = config.with_safe_default_protocol_versions().map_err(io::Error::other)?;
            let config = config.with_root_certificates(authorities(ca_file)?);
            builder.with_tls_config(config.with_no_client_auth())
        };
        let mut http = HttpConnector::new();
        http.enforce_http(false);
        http.set_nodelay(true);
        http.set_connect_timeout(Some(CONNECT_MAX));
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_max_idle_per_host(IDLE_MAX)
            .build(builder.https_or_http().enable_http1().wrap_connector(http));
        Ok(Self { address, client })
    }

    /// The scheme and the host of the server.
    pub fn address(&self) -> &Uri {
        &self.address
    }

    /// Sends a request; of its URI, path and query count. Returns as soon as the head of the answer is there.
    ///
    /// # Errors
    /// There is no answer within `answer_max`.
    pub async fn ask(
        &self,
        request: Request<Body>,
        answer_max: Duration,
    ) -> Result<Response<Incoming>, OriginError> {
        let (head, body) = request.into_parts();
        let mut uri = self.address.clone().into_parts();
        let path = head.uri.path_and_query().cloned();
        uri.path_and_query = Some(path.unwrap_or(PathAndQuery::from_static("/")));
        let mut request = Request::new(body);
        *request.method_mut() = head.method;
        *request.uri_mut() = Uri::from_parts(uri).expect("it has a scheme, a host and a path");
        *request.headers_mut() = head.headers;
        // The client adds the one of the origin.
        request.headers_mut().remove(HOST);
        if request.body().size_hint().exact().is_none() {
            // Without this header, the client takes a GET of unknown length for one without a body.
            request.headers_mut().insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
            request.headers_mut().remove(CONTENT_LENGTH);
        }
        match tokio::time::timeout(answer_max, self.client.request(request)).await {
            Ok(answered) => answered.map_err(OriginError::Unreachable),
            Err(_) => Err(OriginError::Silent { after: answer_max }),
        }
    }
}

/// The CAs in a PEM file; none without a file.
fn authorities(file: Option<&Path>) -> io::Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    let Some(file) = file else { return Ok(roots) };
    let failed = |error| match error {
        pem::Error::Io(error) => error,
        error => io::Error::other(error),
    };
    for certificate in CertificateDer::pem_file_iter(file).map_err(failed)? {
        roots.add(certificate.map_err(failed)?).map_err(io::Error::other)?;
    }
    if roots.is_empty() {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it holds no certificate in PEM"));
    }
    Ok(roots)
}
