//! The client and server sides of `Peer.Share`, which sends a request to a share group's coordinator on another node.

use crate::peers::connection_pool::ON_OWN_BEHALF;
use crate::peers::{CALL_MAX, RemoteNodeClient};
use duramen_api::groups::GroupsApi;
use duramen_api::groups::share::{RelayError, RelayedShareRequest, RelayedShareResponse};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::FRAME_BYTES_MAX;
use pb::peer_client::PeerClient;
use tonic::Status;

impl RemoteNodeClient<'_> {
    /// Sends a request to a share group's coordinator on another node. Retrying is left to the caller, which needs to
    /// know whether the coordinator may have received the request more than once.
    pub async fn send_share_request(
        &self,
        group: String,
        args: &RelayedShareRequest,
    ) -> Result<RelayedShareResponse, RelayError> {
        let time = match args {
            RelayedShareRequest::Wait(wait) => CALL_MAX + wait.at_most,
            _ => CALL_MAX,
        };
        let json =
            serde_json::to_vec(args).map_err(|error| RelayError::Impossible(error.to_string()))?;
        let request =
            pb::ShareRequest { cluster_id: self.cluster_id.clone(), group, json: json.into() };
        let response = self.links.call(
            &self.address,
            time,
            ON_OWN_BEHALF,
            request,
            |channel, request| async {
                PeerClient::new(channel)
                    .max_decoding_message_size(FRAME_BYTES_MAX)
                    .share(request)
                    .await
            },
        );
        let response = response.await.map_err(|_| RelayError::Unavailable)?;
        serde_json::from_slice(&response.json).unwrap_or(Err(RelayError::Unavailable))
    }
}

/// Handles a share group request from another node of this cluster.
pub async fn handle_share_request(
    groups: &dyn GroupsApi,
    args: pb::ShareRequest,
) -> Result<pb::ShareResponse, Status> {
    let request = serde_json::from_slice(&args.json);
    let request = request.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let response = groups.handle_relayed(&args.group, request).await;
    let json =
        serde_json::to_vec(&response).map_err(|error| Status::internal(error.to_string()))?;
    Ok(pb::ShareResponse { json: json.into() })
}
