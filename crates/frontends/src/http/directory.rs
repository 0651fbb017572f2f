//! `/v1/services`: registers an address of a service, or ends its registration, at any node.

use super::body;
use super::error::HttpError;
use super::serve::App;
use crate::directory;
use crate::net::authenticator::AuthContext;
use crate::refusal::Refusal;
use axum::Json;
use axum::body::Body;
use axum::extract::{Extension, State};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_state::access::Action;
use duramen_state::api::directory::DIRECTORY_TOPIC;
use duramen_state::api::topics::TopicsApi;
use pb::admin_client::AdminClient;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Registration {
    name: String,
    address: String,
    ttl_ms: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deregistration {
    name: String,
    address: Option<String>,
}

/// `POST`.
pub async fn register<T: TopicsApi>(
    State(app): State<Arc<App<T>>>,
    Extension(auth): Extension<AuthContext>,
    body: Body,
) -> Result<Json<Value>, HttpError> {
    let body = body::read(body, &app.limits).await?;
    let client = auth.pass(false).check_for("", Action::Produce, DIRECTORY_TOPIC)?;
    let Registration { name, address, ttl_ms } =
        serde_json::from_slice(&body).map_err(|error| HttpError::malformed(&error))?;
    let asked = pb::RegisterServiceRequest { name, address, ttl_ms };
    let here = directory::register(app.directory.as_deref(), asked.clone()).await;
    let links = app.queue.as_ref().and_then(|queue| queue.links.as_ref());
    let registered = match (here, links) {
        (Err(Refusal { leader: Some(leader), .. }), Some(links)) => {
            let (link, request) = links.prepare(&leader.rpc_addr, &client, asked).await?;
            let answered = AdminClient::new(link.channel()).register_service(request).await;
            answered.map_err(Refusal::of_leader)?.into_inner()
        }
        (here, _) => here?,
    };
    Ok(Json(json!({ "dns_name": registered.dns_name })))
}

/// `DELETE`.
pub async fn deregister<T: TopicsApi>(
    State(app): State<Arc<App<T>>>,
    Extension(auth): Extension<AuthContext>,
    body: Body,
) -> Result<Json<pb::ServiceRegistrations>, HttpError> {
    let body = body::read(body, &app.limits).await?;
    let client = auth.pass(false).check_for("", Action::Produce, DIRECTORY_TOPIC)?;
    let Deregistration { name, address } =
        serde_json::from_slice(&body).map_err(|error| HttpError::malformed(&error))?;
    let asked = pb::DeregisterServiceRequest { name, address };
    let here = directory::deregister(app.directory.as_deref(), asked.clone()).await;
    let links = app.queue.as_ref().and_then(|queue| queue.links.as_ref());
    Ok(Json(match (here, links) {
        (Err(Refusal { leader: Some(leader), .. }), Some(links)) => {
            let (link, request) = links.prepare(&leader.rpc_addr, &client, asked).await?;
            let answered = AdminClient::new(link.channel()).deregister_service(request).await;
            answered.map_err(Refusal::of_leader)?.into_inner()
        }
        (here, _) => here?,
    }))
}
