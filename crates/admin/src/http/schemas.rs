//! The schema registry on the HTTP port.

use super::AdminHttpState;
use crate::schemas::{self, RegistryCaller};
use axum::extract::{Request, State};
use axum::response::Response;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_frontends::http::body;
use duramen_frontends::http::error::no_such_path;
use duramen_frontends::http::schemas::{rejection, response, serves};
use duramen_net::authenticator::CallerAuthorizer;
use http::StatusCode;
use std::sync::Arc;

/// The fallback handler: serves the schema registry's paths, and rejects all other paths that have no route.
pub(super) async fn serve_or_reject(
    State(app): State<Arc<AdminHttpState>>,
    request: Request,
) -> Response {
    let (head, stream) = request.into_parts();
    let Some(target) = head.uri.path_and_query().filter(|it| serves(it.path())) else {
        return no_such_path(&head.uri);
    };
    let response_result = async {
        let body = body::read(stream, &app.limits).await?;
        let request =
            pb::SchemaRequest { method: head.method.to_string(), target: target.to_string(), body };
        let auth = CallerAuthorizer::of(&head.extensions);
        let client =
            RegistryCaller { auth, timeout: app.limits.request_deadline, is_forwarded: false };
        Ok(schemas::serve(app.schemas.as_deref(), &client, request).await?)
    };
    match response_result.await {
        Ok(reply) => {
            let status = u16::try_from(reply.status).ok().and_then(|it| it.try_into().ok());
            response(status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), reply.body)
        }
        Err(error) => rejection(&error),
    }
}
