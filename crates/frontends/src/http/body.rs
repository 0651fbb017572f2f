//! Reads a request's body, of any content type, within the limits on its size and time.

use super::error::HttpError;
use super::request_metrics::PROTOCOL;
use super::serve::HttpLimits;
use axum::body::Body;
use bytes::Bytes;
use duramen_model::decode_text;
use duramen_net::request_body::{RETRY_AFTER, RequestBodyReadError};
use http::StatusCode;
use http_body::Body as _;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use std::borrow::Cow;

/// Reads a request's whole body, and returns it as UTF-8 without a byte-order mark.
///
/// # Errors
/// Returns an error with one of these HTTP statuses:
///
/// - 413 if the body is too large. A declared length is checked before anything is read.
/// - 408 if the body does not arrive in time.
/// - 429 if the memory budget for incomplete requests is exhausted.
/// - 400 if the connection breaks, or if the body is neither UTF-8 nor UTF-16 with a byte-order mark.
pub async fn read(body: Body, limits: &HttpLimits) -> Result<Bytes, HttpError> {
    to_utf8_without_bom(read_raw(body, limits).await?)
}

/// Reads a request's whole body within the same limits as [`read`], but leaves its bytes unchanged.
pub async fn read_raw(body: Body, limits: &HttpLimits) -> Result<Bytes, HttpError> {
    let bytes_max = limits.body_bytes_max;
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(too_large(bytes_max));
    }
    let body = limits.request_budget.of_request(&PROTOCOL, body, limits.request_deadline);
    let error = match Limited::new(body, bytes_max).collect().await {
        Ok(collected) => return Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => return Err(too_large(bytes_max)),
        Err(error) => error,
    };
    let message = error.to_string();
    Err(match error.downcast_ref() {
        Some(RequestBodyReadError::OverBudget { .. }) => HttpError {
            retry_after: Some(RETRY_AFTER),
            ..HttpError::new(StatusCode::TOO_MANY_REQUESTS, "overloaded", message)
        },
        Some(RequestBodyReadError::TimedOut(_)) => {
            HttpError::new(StatusCode::REQUEST_TIMEOUT, "deadline", message)
        }
        _ => {
            let message = format!("the request body was interrupted: {message}");
            HttpError::new(StatusCode::BAD_REQUEST, "invalid", message)
        }
    })
}

/// Converts a body to UTF-8, and removes the byte-order mark that Windows shells and editors put before JSON.
fn to_utf8_without_bom(body: Bytes) -> Result<Bytes, HttpError> {
    match decode_text(&body) {
        Ok(Cow::Borrowed(text)) => Ok(body.slice_ref(text.as_bytes())),
        Ok(Cow::Owned(text)) => Ok(text.into()),
        Err(error) => {
            Err(HttpError::invalid(format!("the request's body cannot be read: {error}")))
        }
    }
}

fn too_large(bytes_max: usize) -> HttpError {
    let message = format!(
        "the request's body is over the limit of {bytes_max} bytes (http.body_bytes_max); \
         send fewer records at once"
    );
    HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", message)
}
