//! Request parsing and the response and error formats shared by the queue's handlers.

use crate::http::body;
use crate::http::error::HttpError;
use crate::http::fields::fields_of;
use crate::http::json::list_of_at_most;
use crate::http::serve::HttpAppState;
use crate::net::authenticator::CallerAuthorizer;
use crate::queue::{QueueRouter, WorkQueueCallerIdentity};
use crate::refusal::Refusal;
use axum::Json;
use axum::extract::{FromRequest, Request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use duramen_api::queue::MESSAGES_MAX;
use duramen_observe::Call;
use http::StatusCode;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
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

/// Parses a request body, and returns the request together with the names of any unknown fields.
///
/// The names are collected in a second pass. `serde(flatten)` cannot be used for this, because it would also decode the
/// unknown fields' values, which can fail.
pub fn parse_one<Q: DeserializeOwned>(
    body: &[u8],
) -> Result<(Q, UnrecognizedRequestFields), HttpError> {
    let request = parse(body)?;
    // A request may also be a JSON array of its field values. An array has no field names, so no field is reported as
    // ignored.
    let fields = serde_json::from_slice(body).unwrap_or_default();
    Ok((request, UnrecognizedRequestFields::among([fields], fields_of::<Q>())))
}

/// Parses a JSON array of requests, and returns them together with the names of any unknown fields.
pub fn list<Q: DeserializeOwned>(
    body: &[u8],
) -> Result<(Vec<Q>, UnrecognizedRequestFields), HttpError> {
    let BoundedMessageList(requests) = parse(body)?;
    let fields: Vec<JsonFieldMap> = serde_json::from_slice(body).unwrap_or_default();
    Ok((requests, UnrecognizedRequestFields::among(fields, fields_of::<Q>())))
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

/// The unrecognized fields of a request. They do not fail the request, but the response lists them.
pub struct UnrecognizedRequestFields(pub BTreeSet<String>);

impl UnrecognizedRequestFields {
    fn among(fields: impl IntoIterator<Item = JsonFieldMap>, known: &[&str]) -> Self {
        let given = fields.into_iter().flatten().filter_map(|(name, value)| value.map(|_| name));
        Self(given.filter(|name| !known.contains(&name.as_str())).collect())
    }

    pub fn respond_with(self, status: StatusCode, body: impl Serialize) -> Response {
        #[derive(Serialize)]
        struct ResponseListingIgnoredFields<B> {
            #[serde(flatten)]
            body: B,
            #[serde(skip_serializing_if = "BTreeSet::is_empty")]
            ignored: BTreeSet<String>,
        }
        (status, Json(ResponseListingIgnoredFields { body, ignored: self.0 })).into_response()
    }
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
