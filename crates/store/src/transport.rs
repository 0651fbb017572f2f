//! The HTTP client below `object_store`: hyper and rustls, with limits of time and size.
//!
//! S3's error documents can quote the signed request, session token included. They end here: only
//! their code and message are passed on.

use crate::READ_BYTES_MAX;
use crate::error::{Cause, Kind};
use async_trait::async_trait;
use bytes::Bytes;
use http::StatusCode;
use http_body::Body as _;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{Client, connect};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use rustls::crypto::ring;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use std::error::Error;
use std::path::Path;
use std::time::Duration;
use std::{fmt, io, iter};
use tokio::time::timeout;

const CONNECT_MAX: Duration = Duration::from_secs(5);
/// How long a server may be silent, before its answer and within it.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// A request gets one more second for each so many bytes that it sends.
const SENT_BYTES_PER_SECOND_MIN: u64 = 64 << 10;
/// Amazon closes idle connections after about 20 seconds.
const IDLE_MAX: Duration = Duration::from_secs(15);
const IDLE_CONNECTIONS_MAX: usize = 16;
const MESSAGE_CHARS_MAX: usize = 300;

#[derive(Clone)]
pub(crate) struct Transport(Client<HttpsConnector<connect::HttpConnector>, HttpRequestBody>);

impl Transport {
    /// Without `needs_tls`, the machine need not have any CAs.
    pub fn new(ca_file: Option<&Path>, needs_tls: bool) -> io::Result<Self> {
        let (provider, builder) = (ring::default_provider(), HttpsConnectorBuilder::new());
        let builder = if ca_file.is_none() && needs_tls {
            builder.with_provider_and_native_roots(provider)?
        } else {
            let config = ClientConfig::builder_with_provider(provider.into());
            let config = config.with_safe_default_protocol_versions().map_err(io::Error::other)?;
            let roots = ca_file.map_or_else(|| Ok(RootCertStore::empty()), authorities)?;
            builder.with_tls_config(config.with_root_certificates(roots).with_no_client_auth())
        };
        let mut http = connect::HttpConnector::new();
        http.enforce_http(false);
        http.set_nodelay(true);
        http.set_connect_timeout(Some(CONNECT_MAX));
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .build(builder.https_or_http().enable_http1().wrap_connector(http));
        Ok(Self(client))
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transport")
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let server = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        let sending = request.body().content_length() as u64 / SENT_BYTES_PER_SECOND_MIN;
        let limit = SILENCE_MAX + Duration::from_secs(sending);
        let response = timeout(limit, self.0.request(request)).await;
        let response = response.map_err(|_| silent(&server))?.map_err(|e| broken(&server, &e))?;
        let (head, body) = response.into_parts();
        let body = collect(&server, body).await?;
        if !head.status.is_success() {
            return Err(rejection(head.status, &String::from_utf8_lossy(&body)));
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

async fn collect(server: &str, mut body: Incoming) -> Result<Bytes, HttpError> {
    let check = |bytes: u64| match bytes {
        0..=READ_BYTES_MAX => Ok(bytes as usize),
        _ => Err(HttpError::new(HttpErrorKind::Unknown, Cause::too_large())),
    };
    let mut bytes = Vec::with_capacity(check(body.size_hint().lower())?);
    while let Some(frame) = timeout(SILENCE_MAX, body.frame()).await.map_err(|_| silent(server))? {
        if let Some(data) = frame.map_err(|error| broken(server, &error))?.data_ref() {
            check((bytes.len() + data.len()) as u64)?;
            bytes.extend_from_slice(data);
        }
    }
    Ok(bytes.into())
}

/// `object_store` retries this kind for any method. All of our requests can be repeated.
fn retriable(reason: String) -> HttpError {
    HttpError::new(HttpErrorKind::Request, Cause::new(Kind::Unavailable, reason))
}

fn silent(server: &str) -> HttpError {
    retriable(format!("{server} did not answer in time"))
}

fn broken(server: &str, error: &(dyn Error + 'static)) -> HttpError {
    let deepest = sources(error).last().unwrap_or(error);
    retriable(format!("no answer from {server}: {deepest}"))
}

/// An error and its causes.
pub(crate) fn sources<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    iter::successors(Some(error), |&error| error.source())
}

fn rejection(status: StatusCode, document: &str) -> HttpError {
    let (code, message) = (element(document, "Code"), element(document, "Message"));
    let mut said = format!("the server answered {status}");
    for text in [code, message].into_iter().filter(|text| !text.is_empty()) {
        said.push_str(": ");
        said.extend(text.trim_end_matches('.').chars().take(MESSAGE_CHARS_MAX));
    }
    let cause = match (status.as_u16(), code) {
        (408 | 429 | 500.., _) | (_, "RequestTimeout") => return retriable(said),
        (404, "NoSuchBucket") => Cause::new(
            Kind::MissingStore,
            "the bucket does not exist; create it, or check the URL and the endpoint",
        ),
        (404, "NoSuchKey") => Cause::not_found(),
        (416, _) => Cause::too_short(),
        (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken") => {
            Cause::new(Kind::Denied, said + "; check the keys and their permissions")
        }
        _ => Cause::new(Kind::Unavailable, said + "; check the store's endpoint and region"),
    };
    HttpError::new(HttpErrorKind::Unknown, cause)
}

fn element<'a>(document: &'a str, name: &str) -> &'a str {
    let rest = document.split_once(&format!("<{name}>")).unwrap_or_default().1;
    rest.split_once('<').unwrap_or_default().0
}

fn authorities(file: &Path) -> io::Result<RootCertStore> {
    let failed = |reason: &dyn Error| io::Error::other(format!("{}: {reason}", file.display()));
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(file).map_err(|error| failed(&error))? {
        roots.add(certificate.map_err(|error| failed(&error))?).map_err(|error| failed(&error))?;
    }
    if roots.is_empty() {
        return Err(io::Error::other(format!("{} has no certificate in PEM", file.display())));
    }
    Ok(roots)
}
