//! The calls that `duramen backup create` makes to each node.

use super::{Admin, Chunks, Client, ClientError};
use crate::wire::pb::duramen::v1 as pb;
use duramen_model::Offset;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// An open `Admin.Hold` call, which makes a node retain its records during a backup. Dropping this value closes the
/// call, and the node may delete records again.
#[derive(Debug)]
pub struct RetentionHoldStream {
    client: Client,
    requests: mpsc::Sender<pb::HoldRequest>,
    responses: Streaming<pb::HoldResponse>,
    /// The number of requests sent on this call whose response has not been read yet.
    pending_responses: usize,
}

impl Admin {
    /// Makes the node retain all its records until the returned `Hold` is dropped or its call ends.
    ///
    /// # Errors
    /// Fails if the node refused the request, or cannot be reached.
    pub async fn hold(&mut self) -> Result<RetentionHoldStream, ClientError> {
        let (requests, sent) = mpsc::channel(1);
        let result = self.grpc.hold(self.client.request(ReceiverStream::new(sent))).await;
        let responses = self.client.unwrap_response(result)?;
        let client = self.client.clone();
        Ok(RetentionHoldStream { client, requests, responses, pending_responses: 0 })
    }

    /// Reads a partition up to the backup's cut, which is the end offset that the backup has recorded for the
    /// partition. The first returned batch contains no records from before the requested offset.
    ///
    /// # Errors
    /// Fails if the node refused the request, or cannot be reached.
    pub async fn read_cut(&mut self, request: pb::ReadCutRequest) -> Result<Chunks, ClientError> {
        let from = Offset(request.from);
        let result = self.grpc.read_cut(self.client.request(request)).await;
        Ok(Chunks::starting(&self.client, self.client.unwrap_response(result)?, from))
    }
}

impl RetentionHoldStream {
    /// Sends one backup step on the open `Hold` stream, and returns the node's response. If the future is dropped
    /// before the response arrives, the next call to `step` discards that response.
    ///
    /// # Errors
    /// Fails if the `Hold` call was closed, so the node may be deleting records again.
    pub async fn step(&mut self, step: pb::HoldRequest) -> Result<pb::HoldResponse, ClientError> {
        let renewed_token = self.client.renewed_token().unwrap_or_default();
        // Ignore a failed send. It means that the call has ended, and the response stream will report why.
        let _ = self.requests.send(pb::HoldRequest { renewed_token, ..step }).await;
        self.pending_responses += 1;
        loop {
            let response = self.responses.message().await;
            let response =
                response.and_then(|it| it.ok_or(Status::unavailable("the hold has ended")));
            let response =
                response.map_err(|status| ClientError::of(status, self.client.address()))?;
            self.pending_responses -= 1;
            if self.pending_responses == 0 {
                return Ok(response);
            }
        }
    }
}
