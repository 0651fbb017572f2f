//! The HTTP client that `object_store` uses: hyper and rustls, with timeouts and size limits.

use crate::error::{BackendError, StoreErrorKind, sources};
use crate::retry::current_idle_timeout;
use crate::{READ_BYTES_MAX, tls};
use bytes::Bytes;
use duramen_http_client::{CaFileServerCertVerifier, Connector, connector};
use http::Response;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::ClientOptions;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpRequestBody};
use parking_lot::Mutex;
use std::error::Error;
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, io};
use tokio::time::{Instant, timeout, timeout_at};

/// The slowest upload rate that the idle timeout allows for. An upload looks idle while its data drains from the socket
/// buffers. The timeout is therefore extended by the time to send the body at this rate, but is at most doubled.
const SENT_BYTES_PER_SECOND_MIN: u64 = 64 << 10;
/// The size of the pieces in which a body is sent. Progress on each piece distinguishes a slow connection from a
/// stalled one.
const PIECE_BYTES: usize = 64 << 10;
/// The time after which an idle connection is closed. It is below the roughly 20 seconds after which Amazon closes idle
/// connections.
const IDLE_MAX: Duration = Duration::from_secs(15);
const IDLE_CONNECTIONS_MAX: usize = 16;

#[derive(Clone)]
pub(crate) struct ObjectStoreHttpClient(Client<Connector, ProgressTrackingBody>);

impl ObjectStoreHttpClient {
    /// Creates an HTTP client. If `needs_tls` is false, this succeeds even on a machine without trusted CAs.
    pub fn new(ca_file: Option<&Path>, needs_tls: bool) -> io::Result<Self> {
        let read = |file: &Path| {
            let verifier = CaFileServerCertVerifier::read(file);
            verifier.map_err(|reason| io::Error::other(format!("{}: {reason}", file.display())))
        };
        let verifier = ca_file.map(read).transpose()?;
        let connector = connector(verifier.map(|it| Arc::new(it) as _), needs_tls)?;
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .build(connector);
        Ok(Self(client))
    }

    /// Sends a request once, and returns the whole response, whatever its status.
    pub async fn send(&self, request: HttpRequest) -> Result<Response<Bytes>, BackendError> {
        let server = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        let buffered = request.body().content_length() as u64 / SENT_BYTES_PER_SECOND_MIN;
        let limit =
            current_idle_timeout() + current_idle_timeout().min(Duration::from_secs(buffered));
        let sent_at = Arc::new(Mutex::new(Instant::now()));
        let pieces =
            |body| ProgressTrackingBody { body, rest: Bytes::new(), sent_at: Arc::clone(&sent_at) };
        let mut response = pin!(self.0.request(request.map(pieces)));
        let response = loop {
            let end = *sent_at.lock() + limit;
            match timeout_at(end, &mut response).await {
                Ok(response) => {
                    break response.map_err(|error| connection_error(&server, &error))?;
                }
                Err(_) if *sent_at.lock() + limit > end => {}
                Err(_) => return Err(timeout_error(&server)),
            }
        };
        let (head, body) = response.into_parts();
        Ok(Response::from_parts(head, collect(&server, body).await?))
    }
}

impl fmt::Debug for ObjectStoreHttpClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ObjectStoreHttpClient")
    }
}

/// Makes `object_store` use the given HTTP client instead of its own.
#[derive(Debug)]
pub(crate) struct ObjectStoreHttpConnector(pub HttpClient);

impl HttpConnector for ObjectStoreHttpConnector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.0.clone())
    }
}

/// A request body that records when the connection last accepted a piece of it.
struct ProgressTrackingBody {
    body: HttpRequestBody,
    rest: Bytes,
    sent_at: Arc<Mutex<Instant>>,
}

impl Body for ProgressTrackingBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        while self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => self.rest = frame.into_data().unwrap_or_default(),
                end => return Poll::Ready(end),
            }
        }
        *self.sent_at.lock() = Instant::now();
        let length = self.rest.len().min(PIECE_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64 + self.body.size_hint().lower())
    }
}

async fn collect(server: &str, mut body: Incoming) -> Result<Bytes, BackendError> {
    let check = |bytes: u64| match bytes {
        0..=READ_BYTES_MAX => Ok(bytes as usize),
        _ => Err(BackendError::too_large()),
    };
    let mut bytes = Vec::with_capacity(check(body.size_hint().lower())?);
    let limit = current_idle_timeout();
    while let Some(frame) = timeout(limit, body.frame()).await.map_err(|_| timeout_error(server))? {
        if let Some(data) = frame.map_err(|error| connection_error(server, &error))?.data_ref() {
            check((bytes.len() + data.len()) as u64)?;
            bytes.extend_from_slice(data);
        }
    }
    Ok(bytes.into())
}

fn timeout_error(server: &str) -> BackendError {
    BackendError::new(StoreErrorKind::Unavailable, format!("{server} did not respond in time"))
}

fn connection_error(server: &str, error: &(dyn Error + 'static)) -> BackendError {
    sources(error).find_map(|error| tls::permanent_tls_failure(server, error)).unwrap_or_else(
        || {
            let deepest = sources(error).last().unwrap_or(error);
            BackendError::new(
                StoreErrorKind::Unavailable,
                format!("no response from {server}: {deepest}"),
            )
        },
    )
}
