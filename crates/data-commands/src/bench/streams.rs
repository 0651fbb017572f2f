//! The gRPC streams of the load generators. A stream keeps the token with which it was opened, so it is reopened when
//! the node rejects that token. If `--token-file` has not been renewed by then, reopening fails.

use super::BenchError;
use super::process::LogGrpcClient;
use duramen_client::wire::pb::duramen::v1 as pb;
use pb::fetch_request::Position;
use std::collections::VecDeque;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming};

/// A connection to one node, with a stream of appends on it.
#[derive(Debug)]
pub struct BenchProduceStream {
    pub client: LogGrpcClient,
    requests: mpsc::Sender<pb::ProduceRequest>,
    acks: Streaming<pb::ProduceResponse>,
    unacknowledged: VecDeque<pb::ProduceRequest>,
}

impl BenchProduceStream {
    /// Opens a stream that buffers up to `capacity` unsent requests.
    pub async fn open(client: LogGrpcClient, capacity: usize) -> Result<Self, BenchError> {
        Self::open_and_resend(client, capacity, VecDeque::new()).await
    }

    pub async fn send(&mut self, request: pb::ProduceRequest) {
        self.unacknowledged.push_back(request.clone());
        // A send error can be ignored, because a closed stream also makes the acknowledgement fail.
        let _ = self.requests.send(request).await;
    }

    /// Waits for the acknowledgement of the oldest request.
    pub async fn ack(&mut self) -> Result<(), BenchError> {
        let outstanding = self.unacknowledged.len();
        while self.unacknowledged.len() == outstanding {
            let response = self.acks.message().await?;
            self.on_response(response).await?;
        }
        Ok(())
    }

    /// Sends requests as they arrive, without waiting for their acknowledgements. Returns only after a failure.
    pub async fn send_all(
        mut self,
        mut requests: mpsc::Receiver<pb::ProduceRequest>,
    ) -> Result<(), BenchError> {
        loop {
            let room = self.requests.clone().reserve_owned();
            let next = async {
                let permit = room.await.ok()?;
                Some((permit, requests.recv().await?))
            };
            tokio::select! {
                Some((permit, request)) = next => {
                    self.unacknowledged.push_back(request.clone());
                    permit.send(request);
                }
                response = self.acks.message() => self.on_response(response?).await?,
            }
        }
    }

    async fn open_and_resend(
        mut client: LogGrpcClient,
        capacity: usize,
        unacknowledged: VecDeque<pb::ProduceRequest>,
    ) -> Result<Self, BenchError> {
        let (requests, receiver) = mpsc::channel(capacity);
        let resent = tokio_stream::iter(unacknowledged.clone());
        let acks = client.produce(resent.chain(ReceiverStream::new(receiver))).await?.into_inner();
        Ok(Self { client, requests, acks, unacknowledged })
    }

    async fn on_response(
        &mut self,
        response: Option<pb::ProduceResponse>,
    ) -> Result<(), BenchError> {
        let Some(response) = response else {
            let message = "the stream ended before the acknowledgement".to_owned();
            return Err(BenchError::Refused { message });
        };
        match response.error {
            None => {
                self.unacknowledged.pop_front();
            }
            Some(error) if Code::from(error.code) == Code::Unauthenticated => {
                // The node rejects all later requests too, so none is stored twice.
                let rejected = std::mem::take(&mut self.unacknowledged);
                let capacity = self.requests.max_capacity();
                let reopening = Self::open_and_resend(self.client.clone(), capacity, rejected);
                *self = Box::pin(reopening).await?;
            }
            Some(error) => return Err(BenchError::Refused { message: error.message }),
        }
        Ok(())
    }
}

/// A streaming fetch from one partition.
#[derive(Debug)]
pub struct BenchFetchStream {
    client: LogGrpcClient,
    /// The request for the records that have not arrived yet.
    remainder: pb::FetchRequest,
    responses: Streaming<pb::FetchResponse>,
}

impl BenchFetchStream {
    pub async fn open(
        mut client: LogGrpcClient,
        request: pb::FetchRequest,
    ) -> Result<Self, BenchError> {
        let responses = client.fetch(request.clone()).await?.into_inner();
        Ok(Self { client, remainder: request, responses })
    }

    /// Follows a partition from its current end.
    pub async fn tail(
        mut client: LogGrpcClient,
        topic: &str,
        partition: u32,
    ) -> Result<Self, BenchError> {
        let mut request = pb::FetchRequest {
            topic: topic.into(),
            partition,
            position: Some(Position::End(true)),
            ..Default::default()
        };
        // Fix the offset, because the end may have moved by the time the stream is reopened.
        let end = client.fetch_once(request.clone()).await?.into_inner().next_offset;
        request.position = Some(Position::Offset(end));
        request.follow = true;
        Self::open(client, request).await
    }

    /// Returns the next response, or `None` at the end of the fetch.
    pub async fn message(&mut self) -> Result<Option<pb::FetchResponse>, BenchError> {
        loop {
            match self.responses.message().await {
                Ok(Some(response)) => {
                    let records = response.next_offset - response.base_offset;
                    self.remainder.position = Some(Position::Offset(response.next_offset));
                    self.remainder.max_records = self.remainder.max_records.saturating_sub(records);
                    return Ok(Some(response));
                }
                Ok(None) => return Ok(None),
                Err(status) if status.code() == Code::Unauthenticated => {}
                Err(status) => return Err(status.into()),
            }
            let reopening = Self::open(self.client.clone(), self.remainder.clone());
            *self = Box::pin(reopening).await?;
        }
    }
}
