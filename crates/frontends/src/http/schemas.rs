//! The paths of the schema registry. Its errors have the form of Confluent's.

use super::error::{HttpError, no_such_path};
use super::serve::App;
use crate::net::authenticator::AuthContext;
use crate::schemas::{self, Client};
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use duramen_client::wire::pb::duramen::v1 as pb;
use http::{Method, StatusCode, header};
use http_body::Body;
use std::sync::Arc;

const CONTENT_TYPE: &str = "application/vnd.schemaregistry.v1+json";
const MEDIA_TYPE_PREFIX: &str = "application/vnd.schemaregistry";

/// Answers all paths that have no route.
pub async fn serve_or_reject(State(app): State<Arc<App>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let Some(target) = head.uri.path_and_query().filter(|it| schemas::serves(it.path())) else {
        return no_such_path(&head.uri);
    };
    let answered = async {
        let body = super::body::read(body, &app.limits).await?;
        let request =
            pb::SchemaRequest { method: head.method.to_string(), target: target.to_string(), body };
        let auth = AuthContext::of(&head.extensions);
        let client = Client { auth, time: app.limits.request_deadline, is_forwarded: false };
        Ok(schemas::serve(app.schemas.as_deref(), &client, request).await?)
    };
    match answered.await {
        Ok(answer) => {
            let status = u16::try_from(answer.status).ok().and_then(|it| it.try_into().ok());
            response(status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), answer.body)
        }
        Err(error) => rejection(&error),
    }
}

/// Responds to `GET /` from a registry client, which checks with it that the registry is up. The path belongs to
/// proglog's API otherwise, so the request must have no body and name the registry's media type.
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

/// An error of the port, such as a denial.
pub fn rejection(error: &HttpError) -> Response {
    let code = match error.status.as_u16() {
        401 => 40101,
        403 => 40301,
        503 => 50004,
        504 => 50002,
        other => other.into(),
    };
    let mut response = response(error.status, schemas::error_body(code, &error.message));
    response.headers_mut().extend(error.retry_after_seconds().map(|it| (header::RETRY_AFTER, it)));
    if error.status == StatusCode::UNAUTHORIZED {
        response
            .headers_mut()
            .insert(header::WWW_AUTHENTICATE, header::HeaderValue::from_static("Bearer"));
    }
    response
}

fn response(status: StatusCode, body: Bytes) -> Response {
    let headers =
        [(header::CONTENT_TYPE, CONTENT_TYPE), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (status, headers, body).into_response()
}
