//! The service directory RPCs of `duramen.v1.Admin`.

use duramen_api::directory::DIRECTORY_TOPIC;
use duramen_cluster::peers::connection_pool::{FORWARDED, on_behalf_of};
use duramen_cluster::refusal::Refusal;
use duramen_frontends::grpc::deadline;
use duramen_metadata::access::Action;
use duramen_net::authenticator::CallerAuthorizer;
use std::time::Duration;
use tonic::metadata::MetadataMap;
use tonic::{Response, Status};

/// Runs a service directory request if the client is authorized. The request comes either from a gRPC client, or from
/// another node that forwards it for an HTTP client.
pub async fn run_if_authorized<T>(
    auth: &CallerAuthorizer,
    metadata: &MetadataMap,
    action: Action,
    wait_max: Duration,
    response: impl Future<Output = Result<T, Refusal>>,
) -> Result<Response<T>, Status> {
    let mut permissions = auth.cached_permissions(metadata.contains_key(FORWARDED));
    permissions
        .check_for(&on_behalf_of(metadata), action, DIRECTORY_TOPIC)
        .map_err(Refusal::from)?;
    let time = deadline::at_most(wait_max, metadata);
    Ok(Response::new(deadline::within(time, response, Refusal::action_deadline).await?))
}
