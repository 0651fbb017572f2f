//! The paths of the schema registry. All errors on these paths use Confluent's format, including those raised by the
//! port itself. `duramen-admin` serves the requests.

use super::error::HttpError;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{Method, StatusCode, header};
use http_body::Body;
use serde_json::json;

const CONTENT_TYPE: &str = "application/vnd.schemaregistry.v1+json";
const MEDIA_TYPE_PREFIX: &str = "application/vnd.schemaregistry";
/// The prefixes of Confluent's paths, including unsupported ones.
const ROOTS: [&str; 10] = [
    "subjects",
    "schemas",
    "compatibility",
    "config",
    "mode",
    "contexts",
    "associations",
    "exporters",
    "dek-registry",
    "v1/schemas",
];

/// Returns whether a path belongs to the schema registry.
pub fn serves(path: &str) -> bool {
    let is_below = |root: &&str| {
        path.get(1..)?.strip_prefix(*root).map(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    ROOTS.iter().any(|root| is_below(root) == Some(true))
}

/// Responds to the `GET /` with which a schema registry client checks that the registry is up. Returns `None` for any
/// other request. The `log.v1` API uses the same path, so a registry client is recognised by an empty body and the
/// registry's media type in the headers.
pub fn root(request: &Request) -> Option<Response> {
    let headers = request.headers();
    let mut media_types =
        headers.get_all(header::ACCEPT).iter().chain(headers.get(header::CONTENT_TYPE));
    let is_registry_client =
        media_types.any(|value| value.to_str().is_ok_and(|it| it.contains(MEDIA_TYPE_PREFIX)));
    let is_root_request = request.method() == Method::GET && request.body().is_end_stream();
    (is_registry_client && is_root_request)
        .then(|| response(StatusCode::OK, Bytes::from_static(b"{}")))
}

/// Converts an error of the port, such as a denial, to the registry's format.
pub fn rejection(error: &HttpError) -> Response {
    let code = match error.status.as_u16() {
        401 => 40101,
        403 => 40301,
        503 => 50004,
        504 => 50002,
        other => other.into(),
    };
    let mut response = response(error.status, error_body(code, &error.message));
    response.headers_mut().extend(error.retry_after_seconds().map(|it| (header::RETRY_AFTER, it)));
    if error.status == StatusCode::UNAUTHORIZED {
        response
            .headers_mut()
            .insert(header::WWW_AUTHENTICATE, header::HeaderValue::from_static("Bearer"));
    }
    response
}

/// Builds a response with the schema registry's media type.
pub fn response(status: StatusCode, body: Bytes) -> Response {
    let headers =
        [(header::CONTENT_TYPE, CONTENT_TYPE), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (status, headers, body).into_response()
}

/// Builds the body of an error response in the schema registry's format.
pub fn error_body(code: u32, message: &str) -> Bytes {
    json!({"error_code": code, "message": message}).to_string().into()
}
