//! Converts errors to HTTP responses. Below `/v1`, the body is a JSON object with a code, a message and a retry delay.

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::response::{IntoResponse, Response};
use duramen_api::observe::ObserveError;
use duramen_api::partition::{ProduceError, ReadError};
use duramen_api::topics::TopicError;
use duramen_cluster::refusal::Refusal;
use duramen_cluster::route::{RoutedAppendError, RoutedReadError};
use duramen_metadata::access::Denied;
use duramen_net::quota::QuotaViolation;
use http::{HeaderValue, StatusCode, Uri, header};
use serde_json::error::Category;
use serde_json::{Value, json};
use std::time::Duration;
use tonic::Code;

/// The text that is recorded for the operator when a client sends an invalid request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InvalidRequestLogText {
    /// The operator sees the same error message that the client receives.
    Message,
    /// This text is recorded instead of the error message. The message quotes the request's data, which must not appear
    /// in the node's logs.
    Unquoted(String),
    /// Nothing is recorded, because an operator sent the request or access control rejected it.
    Nothing,
}

/// An error that is sent to the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpError {
    pub status: StatusCode,
    /// A machine-readable code, more precise than the status.
    pub code: String,
    pub message: String,
    pub log_text: InvalidRequestLogText,
    pub retry_after: Option<Duration>,
}

impl HttpError {
    /// Creates an error that is not retriable.
    pub fn new(status: StatusCode, code: &str, message: impl Into<String>) -> Self {
        let code = code.to_owned();
        let message = message.into();
        Self { status, code, message, log_text: InvalidRequestLogText::Message, retry_after: None }
    }

    /// Creates the error for an invalid request.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid", message)
    }

    /// Creates the error for an invalid JSON body.
    pub fn malformed(error: &serde_json::Error) -> Self {
        let noted = InvalidRequestLogText::Unquoted(without_quotes(error));
        Self { log_text: noted, ..Self::invalid(error.to_string()) }
    }

    /// Creates the error for an invalid query string.
    pub fn query(rejection: &QueryRejection) -> Self {
        let noted =
            InvalidRequestLogText::Unquoted("the query string is invalid for this path".into());
        // Reword the parser's message, so that it tells the user what is invalid and what is expected.
        let message = rejection
            .body_text()
            .replace("Failed to deserialize query string", "the query is invalid")
            .replace("invalid digit found in string", "expected a whole number, 0 or more");
        Self { log_text: noted, ..Self::invalid(message) }
    }

    /// Returns the value of the `Retry-After` header.
    pub fn retry_after_seconds(&self) -> Option<HeaderValue> {
        let millis = self.retry_after?.as_millis().max(1);
        // The header takes whole seconds. Round up, so that no client retries too early.
        let seconds = HeaderValue::from_str(&millis.div_ceil(1000).to_string());
        Some(seconds.expect("digits are a valid header value"))
    }
}

/// Describes a JSON error by its kind and position, without quoting the body.
pub fn without_quotes(error: &serde_json::Error) -> String {
    let what = match error.classify() {
        Category::Io => "cannot be read",
        Category::Syntax => "is not JSON",
        Category::Data => "is JSON, but not a valid request",
        Category::Eof => "ends too early",
    };
    format!("the body {what} (line {}, column {})", error.line(), error.column())
}

/// The reason why a request was invalid. It travels in the response's extensions so that the port can log it, and is
/// not sent to the client.
#[derive(Debug, Clone)]
pub struct InvalidRequestReason(pub String);

impl HttpError {
    /// Returns whether the request itself is invalid, as opposed to rejected for a temporary reason such as overload.
    fn is_invalid_request(&self) -> bool {
        self.status.is_client_error()
            && self.status != StatusCode::TOO_MANY_REQUESTS
            && self.code != "out_of_range"
    }

    /// Returns the error as the JSON object that clients receive.
    pub fn json(&self) -> Value {
        let millis = self.retry_after.map(|after| after.as_millis().max(1));
        json!({
            "code": self.code,
            "message": self.message,
            "retry_after_ms": millis.map(|millis| u64::try_from(millis).unwrap_or(u64::MAX)),
        })
    }

    /// Builds the response from `body`, with the field `error` added.
    pub fn into_response_with(self, mut body: Value) -> Response {
        let mistake = match &self.log_text {
            _ if !self.is_invalid_request() => None,
            InvalidRequestLogText::Message => Some(InvalidRequestReason(self.message.clone())),
            InvalidRequestLogText::Unquoted(words) => Some(InvalidRequestReason(words.clone())),
            InvalidRequestLogText::Nothing => None,
        };
        body["error"] = self.json();
        let mut response = (self.status, Json(body)).into_response();
        if self.status == StatusCode::UNAUTHORIZED {
            let scheme = HeaderValue::from_static("Bearer");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, scheme);
        }
        if let Some(mistake) = mistake {
            response.extensions_mut().insert(mistake);
        }
        if let Some(seconds) = self.retry_after_seconds() {
            response.headers_mut().insert(header::RETRY_AFTER, seconds);
        }
        response
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        self.into_response_with(json!({}))
    }
}

impl From<Refusal> for HttpError {
    fn from(refusal: Refusal) -> Self {
        let status = match (&*refusal.reason, refusal.code) {
            ("TOO_LARGE", _) => StatusCode::PAYLOAD_TOO_LARGE,
            ("DISK_FULL", _) => StatusCode::INSUFFICIENT_STORAGE,
            ("ELSEWHERE", _) => StatusCode::MISDIRECTED_REQUEST,
            ("READ_ONLY", _) | (_, Code::PermissionDenied) => StatusCode::FORBIDDEN,
            (_, Code::InvalidArgument) => StatusCode::BAD_REQUEST,
            (_, Code::Unauthenticated) => StatusCode::UNAUTHORIZED,
            (_, Code::NotFound | Code::OutOfRange) => StatusCode::NOT_FOUND,
            (_, Code::FailedPrecondition | Code::AlreadyExists) => StatusCode::CONFLICT,
            (_, Code::ResourceExhausted) => StatusCode::TOO_MANY_REQUESTS,
            (_, Code::Unavailable) => StatusCode::SERVICE_UNAVAILABLE,
            (_, Code::DeadlineExceeded) => StatusCode::GATEWAY_TIMEOUT,
            // An append with an unknown outcome also gets status 500, because clients automatically retry after 503 and
            // would store the records twice.
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let code = refusal.reason.to_ascii_lowercase();
        let Refusal { message, retry_after, .. } = refusal;
        Self { status, code, message, log_text: InvalidRequestLogText::Message, retry_after }
    }
}

/// Implements the conversion to `HttpError` for each error type, with the given `InvalidRequestLogText` variant.
macro_rules! impl_from_errors {
    ($($error:ty: $noted:ident,)*) => {$(
        impl From<$error> for HttpError {
            fn from(error: $error) -> Self {
                Self { log_text: InvalidRequestLogText::$noted, ..Refusal::from(error).into() }
            }
        }
    )*};
}

impl_from_errors! {
    TopicError: Message,
    ProduceError: Message,
    ReadError: Message,
    RoutedAppendError: Message,
    RoutedReadError: Message,
    QuotaViolation: Message,
    Denied: Nothing,
    ObserveError: Nothing,
}

/// Returns the response for an unknown path: JSON below `/v1`, and elsewhere the text that `log.v1` clients expect.
pub fn no_such_path(uri: &Uri) -> Response {
    if uri.path().starts_with("/v1") {
        let message = "there is nothing at this path; records are at /v1/topics/log/records";
        return HttpError::new(StatusCode::NOT_FOUND, "no_such_path", message).into_response();
    }
    (StatusCode::NOT_FOUND, "404 page not found\n").into_response()
}

/// Returns the 405 response for an unsupported HTTP method on `/v1/topics/{topic}/records`.
pub async fn method_not_allowed() -> Response {
    let message = "records are read with GET and appended with POST";
    let error = HttpError::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", message);
    ([(header::ALLOW, "GET,HEAD,POST")], error).into_response()
}
