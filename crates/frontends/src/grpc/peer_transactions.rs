//! The server side of the `duramen.v1.Peer` calls for transactions, which also arrive in frames.

use crate::grpc::{GrpcResult, PeerServiceDeps};
use duramen_api::transactions::{
    AddTxnParticipantsRequest, ProducerIdAndEpoch, TransactionClientIdentity, TransactionRequest,
    TransactionsApi,
};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::FRAME_CALLS_MAX;
use duramen_cluster::peers::CALL_MAX;
use duramen_cluster::transactions::{enlisted_to_pb, participant_from_pb};
use duramen_model::batch::Marker;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use tokio::time::timeout;
use tonic::{Response, Status};

/// The calls that have arrived in the frames of one stream, and are in progress.
#[derive(Default)]
pub(super) struct RunningFrameCalls(FuturesUnordered<BoxFuture<'static, pb::FrameReply>>);

impl RunningFrameCalls {
    /// Adds a frame's calls. Fails if the peer exceeds the limit.
    pub fn start(
        &mut self,
        parts: &Arc<PeerServiceDeps>,
        calls: Vec<pb::FrameCall>,
    ) -> Result<(), Status> {
        if self.0.len() + calls.len() > FRAME_CALLS_MAX {
            let message = format!("a node sent more than {FRAME_CALLS_MAX} calls at once");
            return Err(Status::invalid_argument(message));
        }
        self.0.extend(calls.into_iter().map(|pb::FrameCall { id, request }| {
            let parts = Arc::clone(parts);
            async move {
                let response = timeout(CALL_MAX, respond(&parts, request)).await;
                pb::FrameReply { id, response: response.ok().flatten() }
            }
            .boxed()
        }));
        Ok(())
    }

    /// Waits until a call has ended, and returns the replies of all that have. This method is cancel safe.
    pub async fn next_replies(&mut self) -> Vec<pb::FrameReply> {
        let mut replies = Vec::new();
        poll_fn(|cx| {
            while let Poll::Ready(Some(reply)) = self.0.poll_next_unpin(cx) {
                replies.push(reply);
            }
            if replies.is_empty() { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
        replies
    }
}

async fn respond(
    parts: &PeerServiceDeps,
    request: Option<pb::frame_call::Request>,
) -> Option<pb::frame_reply::Response> {
    Some(match request? {
        pb::frame_call::Request::Enlist(request) => {
            pb::frame_reply::Response::Enlist(enlist(parts, request).await.ok()?.into_inner())
        }
        pb::frame_call::Request::Mark(request) => {
            pb::frame_reply::Response::Mark(mark(parts, request).await.ok()?.into_inner())
        }
    })
}

fn transactions_for_cluster<'p>(
    parts: &'p PeerServiceDeps,
    cluster: &str,
) -> Result<&'p dyn TransactionsApi, Status> {
    if parts.me.get().is_none_or(|me| me.cluster_id != cluster) {
        return Err(Status::permission_denied("this node is not a member of that cluster"));
    }
    parts
        .transactions
        .as_deref()
        .ok_or_else(|| Status::unimplemented("this node has no transaction coordinator"))
}

fn epoch(sent: i32) -> Result<i16, Status> {
    sent.try_into().map_err(|_| Status::invalid_argument("an epoch must fit in 16 bits"))
}

/// Handles `Peer.Enlist`.
pub async fn enlist(
    parts: &PeerServiceDeps,
    request: pb::EnlistRequest,
) -> GrpcResult<pb::EnlistResponse> {
    let transactions = transactions_for_cluster(parts, &request.cluster_id)?;
    let enlist = AddTxnParticipantsRequest {
        producer: ProducerIdAndEpoch { id: request.producer_id, epoch: epoch(request.epoch)? },
        participants: request.participants.into_iter().map(participant_from_pb).collect(),
        adds: request.adds,
    };
    let by = TransactionClientIdentity {
        subject: request.subject,
        is_granted: request.granted,
        ..TransactionClientIdentity::default()
    };
    let granted =
        transactions.send_request(&request.id, TransactionRequest::Enlist(enlist), by).await;
    Ok(Response::new(enlisted_to_pb(granted.map(|granted| granted.transaction_number))))
}

/// Handles `Peer.Mark`.
pub async fn mark(
    parts: &PeerServiceDeps,
    request: pb::MarkRequest,
) -> GrpcResult<pb::MarkResponse> {
    let transactions = transactions_for_cluster(parts, &request.cluster_id)?;
    let pb::MarkRequest { producer_id, number, commit: is_commit, .. } = request;
    if producer_id < 0 || !(1..=i32::MAX as u32).contains(&number) {
        return Err(Status::invalid_argument(
            "a marker needs a producer id, and a transaction number of at least 1",
        ));
    }
    let marker = Marker { producer_id, epoch: epoch(request.epoch)?, number, is_commit };
    let participants = request.participants.into_iter().map(participant_from_pb).collect();
    let errors = transactions.write_markers_locally(marker, participants).await;
    let errors = errors.into_iter().map(Option::unwrap_or_default).collect();
    Ok(Response::new(pb::MarkResponse { errors }))
}
