//! A pipelined stream of appends, with a limit on the number of requests in flight.

use super::{Client, ClientError, LeaderHint, Refusal, Target};
use crate::wire::convert::durability_from_wire;
use crate::wire::pb::duramen::v1 as pb;
use bytes::Bytes;
use duramen_model::{Durability, Offset, Timestamp, released_texts};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming};

/// The acknowledgement of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ack {
    /// The request's correlation id.
    pub correlation_id: u64,
    /// The offset of the request's first record.
    pub base_offset: Offset,
    /// The number of records in the request.
    pub record_count: u32,
    /// The largest stored timestamp of these records.
    pub timestamp: Timestamp,
    /// The durability level that the records had reached when the node responded.
    pub durability: Durability,
}

/// The node's response to one request of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The records are stored.
    Ack(Ack),
    /// The records were not stored, or the outcome is unknown. Unless the refusal has a retry delay, the stream's later
    /// requests are refused too.
    Refused {
        /// The request's correlation id.
        correlation_id: u64,
        /// The reason for the refusal, and whether it is certain that nothing was stored.
        refusal: Refusal,
    },
}

impl Answer {
    pub(super) fn read(response: pb::ProduceResponse) -> Result<Self, ClientError> {
        let correlation_id = response.correlation_id;
        if let Some(error) = response.error {
            let retry_after = u64::from(error.retry_after_ms);
            let refusal = Refusal {
                code: Code::from(error.code),
                detailed_reason: released_texts::detailed_reason(
                    error.detailed_reason.as_deref(),
                    &error.message,
                ),
                message: error.message,
                retry_after: (retry_after > 0).then(|| Duration::from_millis(retry_after)),
                definite: error.definite,
                leader: LeaderHint::read(error.leader),
            };
            return Ok(Self::Refused { correlation_id, refusal });
        }
        let durability = durability_from_wire(response.durability).ok_or_else(|| {
            let what = format!("an acknowledgement of durability {}", response.durability);
            ClientError::Protocol { what }
        })?;
        Ok(Self::Ack(Ack {
            correlation_id,
            base_offset: Offset(response.base_offset),
            record_count: response.record_count,
            timestamp: Timestamp(response.timestamp_ms),
            durability,
        }))
    }
}

/// The half of a stream that sends appends.
#[derive(Debug)]
pub struct ProducerSink {
    target: Target,
    address: String,
    requests: mpsc::Sender<pb::ProduceRequest>,
    in_flight_permits: Arc<Semaphore>,
    next_id: u64,
    no_forward: bool,
}

/// The half of a stream that receives responses, in the order of the requests.
#[derive(Debug)]
pub struct Acks {
    address: String,
    renews_token: bool,
    responses: Streaming<pb::ProduceResponse>,
    in_flight_permits: Arc<Semaphore>,
    next_id: u64,
    is_over_quota: bool,
}

pub(super) async fn open(
    client: &mut Client,
    target: Target,
    outstanding_max: usize,
) -> Result<(ProducerSink, Acks), ClientError> {
    assert!(outstanding_max > 0, "the in-flight limit must be positive");
    // The channel is as large as the in-flight limit, so a sink that has a permit never waits for the network.
    let (requests, outgoing) = mpsc::channel(outstanding_max);
    let address = client.address.clone();
    let outgoing = client.request(ReceiverStream::new(outgoing));
    let opened = client.grpc.produce(outgoing).await;
    let responses = opened.map_err(|status| ClientError::of(status, &address))?.into_inner();
    let in_flight_permits = Arc::new(Semaphore::new(outstanding_max));
    let sink = ProducerSink {
        target,
        address: address.clone(),
        requests,
        in_flight_permits: in_flight_permits.clone(),
        next_id: 0,
        no_forward: false,
    };
    let acks = Acks {
        address,
        renews_token: client.renews_token(),
        responses,
        in_flight_permits,
        next_id: 0,
        is_over_quota: false,
    };
    Ok((sink, acks))
}

impl ProducerSink {
    /// Sets whether a node that is not the partition's leader must refuse requests instead of forwarding them.
    #[must_use]
    pub fn no_forward(self, no_forward: bool) -> Self {
        Self { no_forward, ..self }
    }

    /// Sends whole encoded batches as one request. If the in-flight limit has been reached, first waits for an earlier
    /// request to complete. Returns the request's correlation id, which counts up from 0. If the future is dropped
    /// before it completes, nothing is sent.
    ///
    /// # Errors
    /// Returns [`ClientError::Lost`] if the stream has ended. [`Acks::next`] then reports the reason.
    pub async fn send(&mut self, batches: Bytes) -> Result<u64, ClientError> {
        let permit =
            self.in_flight_permits.acquire().await.map_err(|_| self.stream_ended_error())?;
        let request = pb::ProduceRequest {
            topic: self.target.topic.clone(),
            partition: Some(self.target.partition),
            client_stream: 0,
            correlation_id: self.next_id,
            records: Vec::new(),
            batch: batches,
            no_forward: self.no_forward,
            topic_id: 0,
            on_behalf_of: String::new(),
        };
        self.requests.send(request).await.map_err(|_| self.stream_ended_error())?;
        // Keep the in-flight permit taken. It is returned to the semaphore when the response arrives.
        permit.forget();
        self.next_id += 1;
        Ok(self.next_id - 1)
    }

    fn stream_ended_error(&self) -> ClientError {
        let source = "the stream of appends has ended".into();
        ClientError::Lost { address: self.address.clone(), source }
    }
}

impl Acks {
    /// Returns the next response, or `None` once the sink is dropped and every request has its response.
    ///
    /// # Errors
    /// Fails if the stream has ended. The outcome of in-flight requests is unknown.
    pub async fn next(&mut self) -> Result<Option<Answer>, ClientError> {
        let response = self.read().await;
        match &response {
            Ok(Some(_)) => self.in_flight_permits.add_permits(1),
            // Close the semaphore, or a sink that waits for a permit would block forever.
            Ok(None) | Err(_) => self.in_flight_permits.close(),
        }
        response
    }

    /// Whether the last response was a rejection because of the client's quota.
    pub(crate) fn is_over_quota(&self) -> bool {
        self.is_over_quota
    }

    async fn read(&mut self) -> Result<Option<Answer>, ClientError> {
        let received = self.responses.message().await;
        let response = received
            .map_err(|status| ClientError::of_stream(status, &self.address, self.renews_token))?;
        let Some(response) = response else { return Ok(None) };
        if response.correlation_id != self.next_id {
            let what = format!(
                "received the response to request {}, expected {}",
                response.correlation_id, self.next_id
            );
            return Err(ClientError::Protocol { what });
        }
        self.next_id += 1;
        let reason = response.error.as_ref().map(|error| error.reason.as_str());
        self.is_over_quota = matches!(reason, Some("BYTE_QUOTA" | "REQUEST_QUOTA"));
        let mut answer = Answer::read(response)?;
        if self.renews_token
            && let Answer::Refused { refusal, .. } = &mut answer
        {
            refusal.allow_retry_with_new_token();
        }
        Ok(Some(answer))
    }
}
