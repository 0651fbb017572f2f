//! The JSON form of `log.v1`, compatible with proglog, the reference server in chapter 1 of *Distributed Services with
//! Go*. Bodies may have any content type, and are also accepted with GET. Unknown fields and anything after the first
//! JSON value are ignored. Errors are plain text.

use super::body;
use super::error::{HttpError, InvalidRequestReason, without_quotes};
use super::request_metrics;
use super::serve::HttpAppState;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use duramen_api::partition::{PartitionApi, ReadError};
use duramen_cluster::route::{
    AppendPayload, RoutedAppendError, RoutedReadError, wait_for_recovery,
};
use duramen_metadata::access::{Action, Denied};
use duramen_model::{FIRST_TOPIC, Offset, Record};
use duramen_net::authenticator::CallerAuthorizer;
use duramen_observe::Call;
use http::{Method, StatusCode, header};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use std::sync::Arc;

/// The size limit for reading one record. A read always returns its first record, even if that record exceeds the
/// limit, so a limit of one byte fetches just the requested record.
const READ_BYTES: usize = 1;

#[derive(Default, Deserialize)]
#[serde(default)]
struct LogV1ProduceBody {
    #[serde(alias = "Record")]
    record: Option<LogV1InputRecord>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct LogV1InputRecord {
    #[serde(alias = "Value", deserialize_with = "base64_or_null")]
    value: Vec<u8>,
    /// The offset that the client sent. As in proglog, it is validated and then ignored, because the server assigns
    /// offsets.
    #[serde(alias = "Offset")]
    #[allow(dead_code, reason = "it is there to be checked")]
    offset: u64,
}

#[derive(Serialize)]
struct LogV1ProduceResponse {
    offset: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct LogV1ConsumeBody {
    #[serde(alias = "Offset")]
    offset: u64,
}

#[derive(Serialize)]
struct LogV1ConsumeResponse {
    record: LogV1OutputRecord,
}

#[derive(Serialize)]
struct LogV1OutputRecord {
    value: String,
    offset: u64,
}

/// Serves the path `/`, where POST appends a record and GET reads one.
pub async fn handle(State(app): State<Arc<HttpAppState>>, request: Request) -> Response {
    if let Some(response) = super::schemas::root(&request) {
        return response;
    }
    let (head, body) = request.into_parts();
    let allowed = matches!(head.method, Method::GET | Method::POST);
    if !allowed {
        let allow = [(header::ALLOW, "GET,POST")];
        return (StatusCode::METHOD_NOT_ALLOWED, allow).into_response();
    }
    let auth = CallerAuthorizer::of(&head.extensions);
    let action = if head.method == Method::POST { Action::Produce } else { Action::Consume };
    if let Err(denied) = auth.check(action, FIRST_TOPIC) {
        return denial_response(denied);
    }
    let limits = &app.limits;
    let body = match body::read(body, limits).await {
        Ok(body) => body,
        Err(error) => return text(error.status, &error.message),
    };
    // Check the permission again, because it may have been revoked while a slow client sent the body.
    if let Err(denied) = auth.check(action, FIRST_TOPIC) {
        return denial_response(denied);
    }
    let response_result = if head.method == Method::POST {
        let call = head.extensions.get().copied().unwrap_or_default();
        produce(&app, call, &auth, body).await
    } else {
        consume(&app, &auth, body).await
    };
    response_result.unwrap_or_else(|refused| refused)
}

async fn produce(
    app: &HttpAppState,
    call: Call,
    auth: &CallerAuthorizer,
    body: Bytes,
) -> Result<Response, Response> {
    let value = value_in(&body).map_err(bad_request)?;
    let record = Record::of_value(value, app.backend.clock.wall());
    let proposed = {
        let _for_it = app.calls.enter(call);
        let what = AppendPayload::Records(vec![record]);
        app.route.append(FIRST_TOPIC, None, 0, what, Some(auth.name()), Some(auth))
    };
    let pending = proposed.map_err(|error| match error {
        RoutedAppendError::Quota(error) => temporary_error_response(error),
        other => not_stored(other),
    })?;
    let acknowledged = tokio::time::timeout(app.limits.request_deadline, pending).await;
    let ack = acknowledged
        .map_err(|_| {
            let message = "the deadline passed; the record may be stored";
            text(StatusCode::INTERNAL_SERVER_ERROR, message)
        })?
        .map_err(|error| not_stored(error.into()))?;
    Ok(json(&LogV1ProduceResponse { offset: ack.base_offset.0 }))
}

async fn consume(
    app: &HttpAppState,
    auth: &CallerAuthorizer,
    body: Bytes,
) -> Result<Response, Response> {
    let offset = offset_in(&body).map_err(bad_request)?;
    let not_found = || text(StatusCode::NOT_FOUND, "offset not found");
    let failed = |error: ReadError| match error {
        ReadError::OutOfRange { .. } => not_found(),
        ReadError::Unavailable { .. } => temporary_error_response(error),
        other => text(StatusCode::INTERNAL_SERVER_ERROR, &other.to_string()),
    };
    let partition = app.route.readable(FIRST_TOPIC, 0, auth).map_err(|error| match error {
        RoutedReadError::Quota(error) => temporary_error_response(error),
        RoutedReadError::Read(error) => temporary_error_response(error),
        RoutedReadError::Topic(error) => {
            text(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string())
        }
    })?;
    wait_for_recovery(&partition).await;
    partition.readable().map_err(failed)?;
    partition.until_deferred_commits_arrive().await;
    let read = partition.read_records(Offset(offset), 1, READ_BYTES).await;
    let found = read.map_err(failed)?;
    let (offset, record) = found.into_iter().next().ok_or_else(not_found)?;
    app.route.quotas.count_read(Some(auth), FIRST_TOPIC, record.len_bytes());
    let value = STANDARD.encode(&*record.value.unwrap_or_default());
    Ok(json(&LogV1ConsumeResponse { record: LogV1OutputRecord { value, offset: offset.0 } }))
}

/// Returns the response for a failed append. Proglog's server uses one status for all failures, but the metrics record
/// a more precise outcome.
fn not_stored(error: RoutedAppendError) -> Response {
    let mut response = text(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string());
    response.extensions_mut().insert(request_metrics::outcome_of(HttpError::from(error).status));
    response
}

/// Parses the value in a produce request.
pub(super) fn value_in(body: &[u8]) -> serde_json::Result<Vec<u8>> {
    decode(body).map(|request: LogV1ProduceBody| request.record.unwrap_or_default().value)
}

/// Parses the offset in a consume request.
pub(super) fn offset_in(body: &[u8]) -> serde_json::Result<u64> {
    decode(body).map(|request: LogV1ConsumeBody| request.offset)
}

/// Decodes the first JSON value of a body. A JSON `null` decodes to a request with default values.
fn decode<T: DeserializeOwned + Default>(body: &[u8]) -> serde_json::Result<T> {
    let mut decoder = serde_json::Deserializer::from_slice(body);
    Option::<T>::deserialize(&mut decoder).map(Option::unwrap_or_default)
}

fn bad_request(error: serde_json::Error) -> Response {
    let mut response = text(StatusCode::BAD_REQUEST, &error.to_string());
    response.extensions_mut().insert(InvalidRequestReason(without_quotes(&error)));
    response
}

fn base64_or_null<'de, D: Deserializer<'de>>(decoder: D) -> Result<Vec<u8>, D::Error> {
    let mut text: String = Option::deserialize(decoder)?.unwrap_or_default();
    // Proglog's decoder skips line breaks within base64, so remove them for compatibility.
    text.retain(|character| !matches!(character, '\r' | '\n'));
    STANDARD.decode(text).map_err(serde::de::Error::custom)
}

/// Encodes a response as proglog's server does, with a trailing newline and the content type that Go detects.
fn json(response: &impl Serialize) -> Response {
    let mut body = serde_json::to_vec(response).expect("numbers and strings can be encoded");
    body.push(b'\n');
    ([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], body).into_response()
}

/// Returns a denial with the same status as on `/v1`, but in plain text and with the wording of `log.v1`.
fn denial_response(denied: Denied) -> Response {
    let error = HttpError::from(denied.of_the_book());
    let mut response = text(error.status, &error.message);
    if error.status == StatusCode::UNAUTHORIZED {
        let scheme = http::HeaderValue::from_static("Bearer");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, scheme);
    }
    response
}

/// Returns a temporary error with the same status as on `/v1`, but in plain text. The status must not be 404, because
/// the record may exist.
fn temporary_error_response(error: impl Into<HttpError>) -> Response {
    let error = error.into();
    let after = error.retry_after_seconds();
    let mut response = text(error.status, &error.message);
    response.headers_mut().extend(after.map(|after| (header::RETRY_AFTER, after)));
    response
}

fn text(status: StatusCode, message: &str) -> Response {
    let no_guessing = [(header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (status, no_guessing, format!("{message}\n")).into_response()
}
