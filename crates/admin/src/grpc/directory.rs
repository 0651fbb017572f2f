//! The service directory RPCs of `duramen.v1.Admin`.

use super::admin::AdminService;
use duramen_api::directory::DIRECTORY_TOPIC;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::peers::connection_pool::{FORWARDED, on_behalf_of};
use duramen_cluster::refusal::Refusal;
use duramen_frontends::grpc::deadline;
use duramen_metadata::access::Action;
use duramen_net::authenticator::CallerAuthorizer;
use pb::admin_client::AdminClient;
use std::sync::Arc;
use std::time::Duration;
use tonic::metadata::MetadataMap;
use tonic::{Response, Status};

/// The time that the leader has for a list. If it hangs, another node leads by then, and the client can retry.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a service directory request if the client is authorized. The request comes either from a gRPC client, or from
/// another node that forwards it for an HTTP client.
pub async fn run_if_authorized<T>(
    auth: &CallerAuthorizer,
    metadata: &MetadataMap,
    action: Action,
    wait_max: Duration,
    response: impl Future<Output = Result<T, Refusal>>,
) -> Result<Response<T>, Status> {
    authorize(auth, metadata, action)?;
    within_deadline(metadata, wait_max, response).await
}

/// Lists the registrations. Only the directory's leader is sure to know all, so any other node asks it.
pub async fn list(
    service: &AdminService,
    auth: &CallerAuthorizer,
    metadata: &MetadataMap,
    request: pb::ListServicesRequest,
) -> Result<Response<pb::ServiceRegistrations>, Status> {
    let AdminService { directory, links, wait_max, .. } = service;
    let client = authorize(auth, metadata, Action::Describe)?;
    let response = async {
        match crate::directory::list(directory.as_deref(), request.clone()).await {
            Err(Refusal { leader: Some(leader), .. }) if !metadata.contains_key(FORWARDED) => {
                let send =
                    |to, request| async { AdminClient::new(to).list_services(request).await };
                Ok(links
                    .call_idempotent(&leader.rpc_addr, LEADER_TIMEOUT, &client, request, send)
                    .await?)
            }
            here => here,
        }
    };
    within_deadline(metadata, *wait_max, response).await
}

/// Returns the name of the client whose permission was checked.
fn authorize(
    auth: &CallerAuthorizer,
    metadata: &MetadataMap,
    action: Action,
) -> Result<Arc<str>, Refusal> {
    let mut permissions = auth.cached_permissions(metadata.contains_key(FORWARDED));
    Ok(permissions.check_for(&on_behalf_of(metadata), action, DIRECTORY_TOPIC)?)
}

async fn within_deadline<T>(
    metadata: &MetadataMap,
    wait_max: Duration,
    response: impl Future<Output = Result<T, Refusal>>,
) -> Result<Response<T>, Status> {
    let time = deadline::at_most(wait_max, metadata);
    Ok(Response::new(deadline::within(time, response, Refusal::action_deadline).await?))
}
