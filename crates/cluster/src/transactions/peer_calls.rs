//! Calls to the coordinators of transactions, and to their participants, on another node.

use crate::peers::connection_pool::{ON_OWN_BEHALF, PeerCallError, timeout_message};
use crate::peers::{CALL_MAX, RemoteNodeClient};
use crate::transactions::{description_from_pb, enlisted_from_pb, participant_to_pb};
use duramen_api::transactions::{
    AddTxnParticipantsRequest, TransactionClientIdentity, TransactionDescription, TransactionError,
    TransactionFilter, TransactionParticipant,
};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::{FRAME_BYTES_MAX, FrameCaller};
use duramen_model::batch::Marker;
use pb::peer_client::PeerClient;
use pb::transactions_client::TransactionsClient;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

impl RemoteNodeClient<'_> {
    /// Makes an idempotent call in a frame of the stream to the node. If that brings no response, `send` makes it as a
    /// call of its own.
    async fn call_in_frame<Q: Clone, A, F: Future<Output = Result<Response<A>, Status>>>(
        &self,
        frames: &dyn FrameCaller,
        request: Q,
        wrap: fn(Q) -> pb::frame_call::Request,
        unwrap: fn(pb::frame_reply::Response) -> Option<A>,
        send: impl FnOnce(Channel, Request<Q>) -> F + Clone,
    ) -> Result<A, PeerCallError> {
        let reply = frames.call(self.node, wrap(request.clone()));
        let Ok(reply) = tokio::time::timeout(CALL_MAX, reply).await else {
            let address = self.address.clone();
            return Err(PeerCallError::NoResponse { address, reason: timeout_message(CALL_MAX) });
        };
        if let Some(response) = reply.ok().and_then(unwrap) {
            return Ok(response);
        }
        self.links.call_idempotent(&self.address, CALL_MAX, ON_OWN_BEHALF, request, send).await
    }

    pub async fn enlist(
        &self,
        frames: &dyn FrameCaller,
        id: String,
        AddTxnParticipantsRequest { producer, participants, adds }: AddTxnParticipantsRequest,
        by: TransactionClientIdentity,
    ) -> Result<u32, TransactionError> {
        let request = pb::EnlistRequest {
            cluster_id: self.cluster_id.clone(),
            participants: participants.iter().map(participant_to_pb).collect(),
            id,
            producer_id: producer.id,
            epoch: producer.epoch.into(),
            adds,
            subject: by.subject,
            granted: by.is_granted,
        };
        let response = self.call_in_frame(
            frames,
            request,
            pb::frame_call::Request::Enlist,
            |reply| match reply {
                pb::frame_reply::Response::Enlist(response) => Some(response),
                _ => None,
            },
            |channel, request| async { PeerClient::new(channel).enlist(request).await },
        );
        enlisted_from_pb(response.await.map_err(|_| TransactionError::Loading)?)
    }

    /// Sends a transaction's commit or abort marker to its participants on the other node. The result has one entry per
    /// participant: `None` if it stored the marker, or an error if it may not have.
    pub async fn send_marker(
        &self,
        frames: &dyn FrameCaller,
        marker: Marker,
        participants: &[TransactionParticipant],
    ) -> Vec<Option<String>> {
        let request = pb::MarkRequest {
            cluster_id: self.cluster_id.clone(),
            participants: participants.iter().map(participant_to_pb).collect(),
            producer_id: marker.producer_id,
            epoch: marker.epoch.into(),
            number: marker.number,
            commit: marker.is_commit,
        };
        let response = self.call_in_frame(
            frames,
            request,
            pb::frame_call::Request::Mark,
            |reply| match reply {
                pb::frame_reply::Response::Mark(response) => Some(response),
                _ => None,
            },
            |channel, request| async { PeerClient::new(channel).mark(request).await },
        );
        let reason = match response.await {
            Ok(pb::MarkResponse { errors }) if errors.len() == participants.len() => {
                let errors = errors.into_iter();
                return errors
                    .map(|error| Some(error).filter(|reason| !reason.is_empty()))
                    .collect();
            }
            Ok(_) => format!("the response of the node at {} is incomplete", self.address),
            Err(error) => error.to_string(),
        };
        vec![Some(format!("its leader: {reason}")); participants.len()]
    }

    pub async fn list(
        &self,
        partition: u32,
        filter: &TransactionFilter,
    ) -> Result<Vec<TransactionDescription>, TransactionError> {
        let request = pb::ListTransactionsRequest {
            id: filter.id.clone(),
            states: filter.phases.iter().map(|phase| phase.name().to_owned()).collect(),
            producer_ids: filter.producers.clone(),
            coordinator: Some(partition),
            after: filter.after.clone(),
        };
        let response = self.links.call_idempotent(
            &self.address,
            CALL_MAX,
            ON_OWN_BEHALF,
            request,
            |channel, request| async {
                let client = TransactionsClient::new(channel);
                client.max_decoding_message_size(FRAME_BYTES_MAX).list_transactions(request).await
            },
        );
        let listed = response.await.map_err(|error| to_transaction_error(&error))?.transactions;
        let listed = listed.into_iter().map(description_from_pb);
        listed.collect::<Option<_>>().ok_or(TransactionError::Newer)
    }

    pub async fn abort(&self, id: String, number: Option<u32>) -> Result<(), TransactionError> {
        let request = pb::AbortTransactionRequest { id, number, forwarded: true };
        let response = self.links.call(
            &self.address,
            CALL_MAX,
            ON_OWN_BEHALF,
            request,
            |channel, request| async {
                TransactionsClient::new(channel).abort_transaction(request).await
            },
        );
        response.await.map(drop).map_err(|error| match error.code() {
            Some(Code::InvalidArgument) => TransactionError::InvalidId,
            Some(Code::NotFound) => TransactionError::UnknownId,
            Some(Code::FailedPrecondition) => TransactionError::NotOpen,
            _ => to_transaction_error(&error),
        })
    }
}

/// Converts a failed call to a transaction error. The result is `NodeDenied` if the other node denied this node access,
/// and otherwise the retriable `Loading`.
fn to_transaction_error(error: &PeerCallError) -> TransactionError {
    match error.code() {
        Some(Code::PermissionDenied | Code::Unauthenticated) => TransactionError::NodeDenied,
        _ => TransactionError::Loading,
    }
}
