//! Serves `/metrics`, and records the metrics of each request to the HTTP port.

use super::serve::HttpAppState;
use crate::calls::{CallMethodAndTraceContext, RequestMetricsRecorder};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use duramen_observe::metrics::{Outcome, Protocol, TEXT_CONTENT_TYPE};
use http::{Method, StatusCode, header};
use std::sync::Arc;

/// The metric labels and span names of the HTTP port's routes.
pub static PROTOCOL: Protocol = Protocol {
    name: "http",
    methods: &[
        ("append", "POST /v1/topics/{topic}/records"),
        ("read", "GET /v1/topics/{topic}/records"),
        ("get_key", "GET /v1/topics/{topic}/keys/{key}"),
        ("put_key", "PUT /v1/topics/{topic}/keys/{key}"),
        ("delete_key", "DELETE /v1/topics/{topic}/keys/{key}"),
        ("enqueue", "POST /message/enqueue"),
        ("dequeue", "POST /message/dequeue"),
        ("settle", "POST /message/ack"),
        ("extend", "POST /message/extend"),
        ("namespace", "/ns"),
        ("queue", "queue"),
        ("schemas", "schemas"),
        // The label `book` stands for the JSON form of `log.v1`. It has been released, so it cannot be renamed.
        ("book", "/"),
        ("probe", "probe"),
        ("other", "other"),
    ],
};

/// Serves `/metrics`, in Prometheus' text format.
pub async fn metrics(State(app): State<Arc<HttpAppState>>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, TEXT_CONTENT_TYPE)], app.metrics_source.snapshot().text())
}

/// Assigns a request its id and trace context, and records its outcome.
pub async fn instrument_request(
    State(calls): State<Arc<RequestMetricsRecorder>>,
    mut request: Request,
    next: Next,
) -> Response {
    let method = PROTOCOL.method(method_of(request.method(), request.uri().path()));
    let open = calls.open(CallMethodAndTraceContext::new(method, request.headers()));
    request.extensions_mut().insert(open.call());
    let response = next.run(request).await;
    let status = response.status();
    open.finish(outcome_of_response(&response), || status.to_string());
    response
}

pub(super) fn outcome_of_response(response: &Response) -> Outcome {
    response.extensions().get().copied().unwrap_or_else(|| outcome_of(response.status()))
}

fn method_of(verb: &Method, path: &str) -> &'static str {
    match path {
        "/" => "book",
        "/ns" | "/ns/resize" | "/ns/delete" => "namespace",
        "/message/enqueue" => "enqueue",
        "/message/dequeue" => "dequeue",
        "/message/ack" => "settle",
        "/message/extend" => "extend",
        path if super::queue::serves(path) => "queue",
        path if super::schemas::serves(path) => "schemas",
        "/livez" | "/readyz" | "/metrics" => "probe",
        path if super::keys::split_key_path(path).is_some() => match *verb {
            Method::PUT => "put_key",
            Method::DELETE => "delete_key",
            _ => "get_key",
        },
        path if path.starts_with("/v1/topics/") && path.ends_with("/records") => {
            if verb == Method::POST { "append" } else { "read" }
        }
        _ => "other",
    }
}

/// Returns the outcome that metrics record for an HTTP status. A response can carry a more precise outcome in its
/// extensions.
pub fn outcome_of(status: StatusCode) -> Outcome {
    match status {
        StatusCode::TOO_MANY_REQUESTS
        | StatusCode::SERVICE_UNAVAILABLE
        | StatusCode::INSUFFICIENT_STORAGE => Outcome::Refused,
        status if status.is_server_error() => Outcome::Failed,
        status if status.is_client_error() => Outcome::Invalid,
        _ => Outcome::Ok,
    }
}
