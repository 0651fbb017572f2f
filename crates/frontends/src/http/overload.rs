//! Keeps a busy HTTP port usable. Health probes get reserved connections, and queue workers that wait for messages
//! cannot occupy all the other connections.

use super::error::HttpError;
use super::queue::{self, QueueHttpError};
use super::serve::HttpLimits;
use axum::response::{IntoResponse, Response};
use duramen_cluster::refusal::Refusal;
use duramen_net::listener::ConnectionCounters;
use duramen_net::response_memory::ResponseMemoryShortage;
use http::{HeaderValue, StatusCode, header};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The number of connections beyond the limit that are reserved for probes. Each serves a single request.
pub const PROBE_CONNECTIONS: usize = 64;
/// The paths that orchestrators and monitoring systems probe.
const PROBES: [&str; 3] = ["/livez", "/readyz", "/metrics"];
/// The HTTP path on which queue workers long-poll for messages.
const DEQUEUE: &str = "/message/dequeue";
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The reason a request is rejected before it is read.
#[derive(Debug, Clone, Copy)]
pub enum HttpOverloadReason {
    Connections,
    Workers,
}

#[derive(Debug)]
pub struct HttpOverloadLimiter {
    workers: Semaphore,
    counters: Arc<ConnectionCounters>,
}

impl HttpOverloadLimiter {
    /// Creates the limiter. Queue workers may use the connections reserved for them, plus three quarters of the shared
    /// connections.
    pub fn new(limits: &HttpLimits, counters: Arc<ConnectionCounters>) -> Self {
        let shared = limits.connections_max - limits.connections_max / 4;
        Self { workers: Semaphore::new(limits.workers_max + shared), counters }
    }

    /// Admits a request. A queue worker holds the returned permit while it waits for messages. `is_reserved` means that the
    /// connection was accepted beyond the connection limit, so it may only serve a probe.
    pub fn admit(
        &self,
        path: &str,
        is_reserved: bool,
    ) -> Result<Option<SemaphorePermit<'_>>, HttpOverloadReason> {
        if is_reserved && !PROBES.contains(&path) {
            self.counters.refuse();
            return Err(HttpOverloadReason::Connections);
        }
        let permit = (path == DEQUEUE).then(|| self.workers.try_acquire());
        permit.transpose().map_err(|_| HttpOverloadReason::Workers)
    }
}

impl HttpOverloadReason {
    /// Returns the response that rejects a request, in the error format of the API that `path` belongs to.
    pub fn error_response(self, path: &str) -> Response {
        let message = match self {
            Self::Connections => {
                "too many connections are open (http.connections_max); try another node, or retry \
                 later"
            }
            Self::Workers => {
                "too many workers are waiting on this port (admission.workers_max); try another \
                 node, or retry later"
            }
        };
        let error = HttpError::new(StatusCode::TOO_MANY_REQUESTS, "overloaded", message);
        let error = HttpError { retry_after: Some(RETRY_AFTER), ..error };
        with_connection_close(in_format_of(path, error))
    }
}

/// Returns the response to a read at `path` that got no memory.
pub fn shortage_response(shortage: ResponseMemoryShortage, path: &str) -> Response {
    in_format_of(path, Refusal::from(shortage).into())
}

fn in_format_of(path: &str, error: HttpError) -> Response {
    if queue::serves(path) {
        QueueHttpError::from(error).into_response()
    } else {
        error.into_response()
    }
}

/// Marks a response as the last one on its connection.
pub fn with_connection_close(mut response: Response) -> Response {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}
