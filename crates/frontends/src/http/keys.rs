//! Serves `/v1/topics/{topic}/keys/{key}`. The body is the raw value, and the `ETag` is its version.

use super::body;
use super::error::{HttpError, InvalidRequestLogText};
use super::serve::HttpAppState;
use crate::keys::KeyValueCallerAndOptions;
use axum::Json;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, Query, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use duramen_client::wire::convert::durability_from_wire;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::access::Action;
use duramen_net::authenticator::CallerAuthorizer;
use http::header::{self, HeaderName, IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use pb::put_key_request::Condition::{self, IfAbsent, IfVersion};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;

/// The response headers for values. A value is arbitrary client data, so browsers must not execute it or sniff its
/// type.
const VALUE_HEADERS: [(HeaderName, &str); 4] = [
    (header::CONTENT_TYPE, "application/octet-stream"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::CONTENT_SECURITY_POLICY, "sandbox; default-src 'none'"),
    (header::CACHE_CONTROL, "private, no-cache"),
];

/// The query parameters of a GET request.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GetKeyQuery {
    partition: Option<u32>,
    #[serde(default)]
    stale: bool,
}

/// The query parameters that make a write idempotent.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WriteKeyQuery {
    producer_id: Option<i64>,
    #[serde(default)]
    sequence: i32,
}

/// Returns the topic and the key in a path, still percent-encoded.
pub fn split_key_path(path: &str) -> Option<(&str, &str)> {
    let (topic, rest) = path.strip_prefix("/v1/topics/")?.split_once('/')?;
    Some((topic, rest.strip_prefix("keys/")?))
}

/// Decodes the topic and the key. The router's own decoding would reject keys that are not UTF-8.
fn decode_key_path(uri: &Uri) -> (String, Bytes) {
    let (topic, key) = split_key_path(uri.path()).unwrap_or_default();
    (percent_decode_str(topic).decode_utf8_lossy().into(), percent_decode_str(key).collect())
}

fn request_context<'a>(
    app: &HttpAppState,
    auth: &'a CallerAuthorizer,
) -> KeyValueCallerAndOptions<'a> {
    KeyValueCallerAndOptions {
        auth,
        timeout: app.limits.request_deadline,
        is_forwarded: false,
        topic_id: None,
    }
}

pub async fn get(
    State(app): State<Arc<HttpAppState>>,
    Extension(auth): Extension<CallerAuthorizer>,
    uri: Uri,
    headers: HeaderMap,
    query: Result<Query<GetKeyQuery>, QueryRejection>,
) -> Result<Response, HttpError> {
    let (topic, key) = decode_key_path(&uri);
    auth.check(Action::Consume, &topic)?;
    let Query(GetKeyQuery { partition, stale }) =
        query.map_err(|error| HttpError::query(&error))?;
    let by = request_context(&app, &auth);
    let found =
        app.keys.get(&by, pb::GetKeysRequest { topic, keys: vec![key], partition, stale }).await?;
    let Some(state) = found.into_iter().next().filter(|state| state.found) else {
        return Err(expected_error(StatusCode::NOT_FOUND, "no_such_key", "there is no such key"));
    };
    let matches = |tag: &str| tag == "*" || version_in(tag) == state.version;
    if headers.contains_key(IF_MATCH) && !tags(&headers, IF_MATCH).any(matches) {
        return Ok(conflict(&state.version));
    }
    let is_unchanged =
        tags(&headers, IF_NONE_MATCH).any(|tag| matches(tag.strip_prefix("W/").unwrap_or(tag)));
    let record = state.record.unwrap_or_default();
    let value = record.value.unwrap_or_default();
    let mut response = if is_unchanged {
        // Set `Content-Length` explicitly, because a HEAD request would otherwise get the length 0. If a 304 response
        // states a length, it must be the length of the corresponding 200 response.
        let length = [(header::CONTENT_LENGTH, value.len().to_string())];
        (StatusCode::NOT_MODIFIED, VALUE_HEADERS, length).into_response()
    } else {
        (VALUE_HEADERS, value).into_response()
    };
    let others: Vec<_> = state.other_partitions.iter().map(u32::to_string).collect();
    for (name, value) in [
        ("etag", format!("\"{}\"", state.version)),
        ("duramen-partition", state.partition.to_string()),
        ("duramen-offset", record.offset.to_string()),
        ("duramen-timestamp-ms", record.timestamp_ms.to_string()),
        ("duramen-other-partitions", others.join(",")),
    ] {
        set(&mut response, name, &value);
    }
    Ok(response)
}

/// Writes a key's value for a PUT request, or deletes the key for a DELETE request.
pub async fn write(
    State(app): State<Arc<HttpAppState>>,
    Extension(auth): Extension<CallerAuthorizer>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, HttpError> {
    let (topic, key) = decode_key_path(&uri);
    // Check the permission before reading the body. The write checks the permission again.
    auth.check(Action::Produce, &topic)?;
    let query = Query::<WriteKeyQuery>::try_from_uri(&uri).ok();
    let is_plain = uri.query().is_none_or(str::is_empty);
    let query = query.filter(|query| is_plain || query.producer_id.is_some());
    let Some(Query(WriteKeyQuery { producer_id, sequence })) = query else {
        return Err(HttpError::invalid(
            "a write's query takes only producer_id and sequence: encode a ? in a key as %3F",
        ));
    };
    if headers.get(header::CONTENT_ENCODING).is_some_and(|it| it != "identity")
        || headers.contains_key(header::CONTENT_RANGE)
    {
        return Err(HttpError::invalid(
            "the body must be the complete, unencoded value: omit Content-Encoding and \
             Content-Range",
        ));
    }
    let condition = condition(&headers)?;
    let value =
        if method == Method::PUT { Some(body::read_raw(body, &app.limits).await?) } else { None };
    let record = Some(pb::Record { key: Some(key), value, ..Default::default() });
    let by = request_context(&app, &auth);
    let request = pb::PutKeyRequest {
        topic: topic.clone(),
        record,
        condition,
        producer_id,
        sequence,
        no_forward: false,
    };
    let written = app.keys.put(&by, request).await?;
    if !written.stored {
        return Ok(conflict(&written.version));
    }
    let mut response = json!({
        "version": Some(&written.version).filter(|it| !it.is_empty()),
        "partition": written.partition,
        "offset": written.offset,
        "durability": durability_from_wire(written.durability).map(|it| it.name()),
    });
    // Sequence numbers count per partition, so the client must be able to compute the partition of its next key.
    if producer_id.is_some()
        && let Some(layout) = app.keys.route.topics.keyed_topic(&topic)
    {
        response["partitions"] = layout.partitions.into();
    }
    Ok(with_etag(Json(response).into_response(), &written.version))
}

pub async fn method_not_allowed() -> Response {
    let message = "a key is read with GET, written with PUT and deleted with DELETE";
    let error = HttpError::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", message);
    ([(header::ALLOW, "GET,HEAD,PUT,DELETE")], error).into_response()
}

/// Returns the entity tags in all headers with this name. A header that is not ASCII counts as a tag that matches
/// nothing. Empty list elements are skipped (RFC 9110, section 5.6.1.2).
fn tags(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    headers
        .get_all(name)
        .into_iter()
        .flat_map(|value| value.to_str().unwrap_or("?").split(','))
        .map(str::trim)
        .filter(|tag| !tag.is_empty())
}

/// Returns the version in a strong entity tag. The tag may lack its quotes, which shells remove.
fn version_in(tag: &str) -> &str {
    tag.trim_matches('"')
}

fn condition(headers: &HeaderMap) -> Result<Option<Condition>, HttpError> {
    // Distinguish an empty header from an absent one. An empty `If-Match`, such as from an unset shell variable, must
    // not result in an unconditional write.
    let listed = |name: HeaderName| {
        headers.contains_key(&name).then(|| tags(headers, name).collect::<Vec<_>>())
    };
    // Keys have no modification date, so `If-Unmodified-Since` cannot be evaluated. A request with that header is
    // rejected unless it also has `If-Match`, which takes precedence (RFC 9110, section 13.1.4).
    let has_date = headers.contains_key(header::IF_UNMODIFIED_SINCE);
    match (listed(IF_MATCH).as_deref(), listed(IF_NONE_MATCH).as_deref()) {
        (Some(["*"]), None) => return Ok(Some(IfAbsent(false))),
        (Some([tag]), None) => return Ok(Some(IfVersion(version_in(tag).into()))),
        (None, Some(["*"])) if !has_date => return Ok(Some(IfAbsent(true))),
        (None, None) if !has_date => return Ok(None),
        _ => {}
    }
    Err(HttpError::invalid(
        "a write takes at most one condition: If-Match with one ETag or *, or If-None-Match: *",
    ))
}

/// Creates an error that is a normal outcome, and is not recorded as an invalid request.
fn expected_error(status: StatusCode, code: &str, message: &str) -> HttpError {
    HttpError { log_text: InvalidRequestLogText::Nothing, ..HttpError::new(status, code, message) }
}

fn conflict(current: &str) -> Response {
    let (message, version) = match current {
        "" => ("the condition does not hold: there is no such key".into(), None),
        version => (
            format!("the condition does not hold: the key has the version {version}"),
            Some(version),
        ),
    };
    let error = expected_error(StatusCode::PRECONDITION_FAILED, "conflict", &message);
    with_etag(error.into_response_with(json!({"version": version})), current)
}

fn with_etag(mut response: Response, version: &str) -> Response {
    if !version.is_empty() {
        set(&mut response, "etag", &format!("\"{version}\""));
    }
    response
}

fn set(response: &mut Response, name: &'static str, value: &str) {
    if let Some(value) = HeaderValue::from_str(value).ok().filter(|value| !value.is_empty()) {
        response.headers_mut().insert(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_has_at_most_one_condition() {
        let of = |headers: &[(&'static str, &str)]| {
            let pairs = headers
                .iter()
                .map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()));
            condition(&pairs.collect()).ok()
        };
        assert_eq!(of(&[]), Some(None));
        assert_eq!(of(&[("if-match", "\"a-1\"")]), Some(Some(IfVersion("a-1".into()))));
        assert_eq!(of(&[("if-match", "a-1")]), Some(Some(IfVersion("a-1".into()))));
        assert_eq!(of(&[("if-match", "*")]), Some(Some(IfAbsent(false))));
        assert_eq!(of(&[("if-none-match", "*")]), Some(Some(IfAbsent(true))));
        let date = ("if-unmodified-since", "Mon, 28 Dec 2026 08:00:00 GMT");
        assert_eq!(of(&[("if-match", "\"a-1\""), date]), Some(Some(IfVersion("a-1".into()))));
        assert_eq!(of(&[("if-match", "\"a-1\", ")]), Some(Some(IfVersion("a-1".into()))));
        for wrong in [
            &[("if-match", "\"a\", \"b\"")][..],
            &[("if-match", "\"a\""), ("if-match", "\"b\"")],
            &[("if-none-match", "\"a\"")],
            &[("if-match", "")],
            &[("if-match", ",")],
            &[("if-none-match", "")],
            &[("if-match", "*"), ("if-none-match", "*")],
            &[("if-unmodified-since", "Mon, 28 Dec 2026 08:00:00 GMT")],
        ] {
            assert_eq!(of(wrong), None, "{wrong:?}");
        }
    }
}
