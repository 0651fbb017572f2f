//! `/v1/services`: registers or deregisters a service address. Any node accepts these requests.

use super::AdminHttpState;
use crate::directory;
use axum::Json;
use axum::body::Body;
use axum::extract::{Extension, State};
use duramen_api::directory::DIRECTORY_TOPIC;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_frontends::http::body;
use duramen_frontends::http::error::HttpError;
use duramen_metadata::access::Action;
use duramen_net::authenticator::CallerAuthorizer;
use pb::admin_client::AdminClient;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegisterServiceBody {
    name: String,
    address: String,
    ttl_ms: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeregisterServiceBody {
    name: String,
    address: Option<String>,
}

/// Serves `POST /v1/services`.
pub(super) async fn register(
    State(app): State<Arc<AdminHttpState>>,
    Extension(auth): Extension<CallerAuthorizer>,
    body: Body,
) -> Result<Json<Value>, HttpError> {
    let body = body::read(body, &app.limits).await?;
    let client = auth.cached_permissions(false).check_for("", Action::Produce, DIRECTORY_TOPIC)?;
    let RegisterServiceBody { name, address, ttl_ms } =
        serde_json::from_slice(&body).map_err(|error| HttpError::malformed(&error))?;
    let args = pb::RegisterServiceRequest { name, address, ttl_ms };
    let here = directory::register(app.directory.as_deref(), args.clone()).await;
    let registered = match here {
        Err(Refusal { leader: Some(leader), .. }) if app.limits.forward => {
            let links = &app.backend.links;
            let time = app.limits.request_deadline;
            let response =
                links.call_idempotent(&leader.rpc_addr, time, &client, args, |to, request| async {
                    AdminClient::new(to).register_service(request).await
                });
            response.await.map_err(Refusal::from)?
        }
        here => here?,
    };
    Ok(Json(json!({ "dns_name": registered.dns_name })))
}

/// Serves `DELETE /v1/services`.
pub(super) async fn deregister(
    State(app): State<Arc<AdminHttpState>>,
    Extension(auth): Extension<CallerAuthorizer>,
    body: Body,
) -> Result<Json<pb::ServiceRegistrations>, HttpError> {
    let body = body::read(body, &app.limits).await?;
    let client = auth.cached_permissions(false).check_for("", Action::Produce, DIRECTORY_TOPIC)?;
    let DeregisterServiceBody { name, address } =
        serde_json::from_slice(&body).map_err(|error| HttpError::malformed(&error))?;
    let args = pb::DeregisterServiceRequest { name, address };
    let here = directory::deregister(app.directory.as_deref(), args.clone()).await;
    Ok(Json(match here {
        Err(Refusal { leader: Some(leader), .. }) if app.limits.forward => {
            let links = &app.backend.links;
            let time = app.limits.request_deadline;
            let response = links.call(&leader.rpc_addr, time, &client, args, |to, request| async {
                AdminClient::new(to).deregister_service(request).await
            });
            response.await.map_err(Refusal::from)?
        }
        here => here?,
    }))
}
