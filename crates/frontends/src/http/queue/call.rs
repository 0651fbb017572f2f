//! Request parsing and the response and error formats shared by the queue's handlers.

use crate::http::body;
use crate::http::error::HttpError;
use crate::http::fields::fields_of;
use crate::http::json::list_of_at_most;
use crate::http::serve::HttpAppState;
use crate::queue::{QueueRouter, WorkQueueCallerIdentity};
use axum::Json;
use axum::extract::{FromRequest, Request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use duramen_api::queue::MESSAGES_MAX;
use duramen_cluster::refusal::Refusal;
use duramen_net::authenticator::CallerAuthorizer;
use duramen_observe::Call;
use http::StatusCode;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The error for an unknown namespace. It is part of the HTTP API, so clients compare against it.
const NO_NAMESPACE: &str = "invalid namespace";

/// The default maximum number of messages in a response.
pub const LIMIT_DEFAULT: u32 = 20;

pub type QueueHttpResult = Result<Response, QueueHttpError>;

/// A work queue request with its complete body, its caller, and the router that will handle it.
pub struct QueueHttpRequest {
    pub route: QueueRouter,
    pub client: WorkQueueCallerIdentity,
    pub body: Bytes,
}

impl FromRequest<Arc<HttpAppState>> for QueueHttpRequest {
    type Rejection = QueueHttpError;

    async fn from_request(
        request: Request,
        app: &Arc<HttpAppState>,
    ) -> Result<Self, QueueHttpError> {
        let (head, body) = request.into_parts();
        let body = body::read(body, &app.limits).await?;
        let route = app.queue.clone();
        let route =
            route.ok_or_else(|| Refusal::failed_precondition("this node has no work queue"))?;
        let client = WorkQueueCallerIdentity {
            permissions: CallerAuthorizer::of(&head.extensions).cached_permissions(false),
            forwarded_to: None,
            namespace_id: None,
            on_behalf_of: String::new(),
            trace: head.extensions.get::<Call>().and_then(|call| call.trace),
        };
        Ok(Self { route, client, body })
    }
}

/// An error that is sent in the JSON format of the work queue's HTTP API.
pub struct QueueHttpError(HttpError);

impl<E: Into<HttpError>> From<E> for QueueHttpError {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for QueueHttpError {
    fn into_response(self) -> Response {
        let is_namespace = self.0.code == "unknown_namespace";
        let message = if is_namespace { NO_NAMESPACE } else { self.0.message.as_str() };
        let body = Json(json!({ "error": message }));
        let after = self.0.retry_after_seconds();
        let mut response = (self.0.status, body).into_response();
        let headers = response.headers_mut();
        headers.extend(after.map(|after| (http::header::RETRY_AFTER, after)));
        response
    }
}

/// Waits for a result with the same timeout as the gRPC port.
pub async fn with_timeout<A>(
    route: &QueueRouter,
    response: impl Future<Output = Result<A, Refusal>>,
) -> Result<A, HttpError> {
    let late = |_| {
        let message = "the deadline passed (rpc.request_deadline); the request may have been \
             fully or partly carried out: retry it";
        HttpError::new(StatusCode::GATEWAY_TIMEOUT, "deadline", message)
    };
    Ok(tokio::time::timeout(2 * route.wait_max, response).await.map_err(late)??)
}

/// Parses a request body that must be a JSON object.
pub fn object<Q: DeserializeOwned>(body: &[u8]) -> Result<Q, HttpError> {
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(HttpError::invalid("the body is not a JSON object; see /openapi.json"));
    }
    parse(body)
}

/// Parses a request body, and rejects unknown fields.
pub fn parse_one<Q: DeserializeOwned>(body: &[u8]) -> Result<Q, HttpError> {
    // A request may also be a JSON array of its field values, which has no field names.
    check_fields::<Q>([serde_json::from_slice(body).unwrap_or_default()], &[])?;
    parse(body)
}

/// Parses a JSON array of requests. Rejects unknown fields, except those in `also_known`.
pub fn list<Q: DeserializeOwned>(body: &[u8], also_known: &[&str]) -> Result<Vec<Q>, HttpError> {
    let BoundedMessageList(requests) = parse(body)?;
    let fields: Vec<JsonFieldMap> = serde_json::from_slice(body).unwrap_or_default();
    check_fields::<Q>(fields, also_known)?;
    Ok(requests)
}

fn parse<Q: DeserializeOwned>(body: &[u8]) -> Result<Q, HttpError> {
    serde_json::from_slice(body).map_err(|error| HttpError::malformed(&error))
}

struct BoundedMessageList<Q>(Vec<Q>);

impl<'de, Q: Deserialize<'de>> Deserialize<'de> for BoundedMessageList<Q> {
    fn deserialize<D: Deserializer<'de>>(decoder: D) -> Result<Self, D::Error> {
        list_of_at_most(MESSAGES_MAX, "messages", decoder).map(Self)
    }
}

/// The field names of a JSON object. A field maps to `None` if its value is `null`, and other values are discarded.
type JsonFieldMap = BTreeMap<String, Option<IgnoredAny>>;

/// Rejects a field that `Q` lacks, unless its value is `null`.
fn check_fields<Q: DeserializeOwned>(
    objects: impl IntoIterator<Item = JsonFieldMap>,
    also_known: &[&str],
) -> Result<(), HttpError> {
    let known = fields_of::<Q>();
    let mut given = objects.into_iter().flatten().filter_map(|(name, value)| value.map(|_| name));
    let is_known = |name: &str| known.contains(&name) || also_known.contains(&name);
    given.find(|name| !is_known(name)).map_or(Ok(()), |name| {
        let name: String = name.chars().take(100).collect();
        Err(HttpError::invalid(format!("the field {name:?} is unknown: use {}", known.join(", "))))
    })
}

pub fn respond(status: StatusCode, body: impl Serialize) -> Response {
    (status, Json(body)).into_response()
}

/// The id or the name of a namespace.
#[derive(Deserialize)]
#[serde(untagged, expecting = "a namespace must be given by its name or its id")]
pub enum NamespaceKey {
    Number(u32),
    Name(String),
}

impl From<NamespaceKey> for String {
    fn from(key: NamespaceKey) -> Self {
        match key {
            NamespaceKey::Number(number) => number.to_string(),
            NamespaceKey::Name(name) => name,
        }
    }
}

/// Converts seconds to milliseconds. A missing value becomes 0.
pub fn millis(seconds: Option<f64>) -> Result<u64, HttpError> {
    match seconds.unwrap_or_default() {
        seconds if seconds >= 0.0 => Ok((seconds * 1e3).ceil() as u64),
        _ => Err(HttpError::invalid("a duration must be a non-negative number of seconds")),
    }
}
