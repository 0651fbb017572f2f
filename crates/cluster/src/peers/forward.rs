//! Forwards append requests to the node that leads their partition. A forwarded request is marked, so that it is not
//! forwarded again. Each thread has one stream to each leader, which carries the requests of that thread's clients in
//! order.

use super::connection_pool::PeerConnectionPool;
use super::renewal::RECONNECT_CODE;
use crate::refusal::produce_error;
use duramen_api::partition::{Ack, AckSender, LeaderHint, PendingAck, ProduceError};
use duramen_client::wire::convert::durability_from_wire;
use duramen_client::wire::dial::NodeDialOptions;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{NodeId, Offset, Timestamp};
use duramen_net::per_thread::PerThread;
use parking_lot::Mutex;
use pb::log_client::LogClient;
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use tonic_types::StatusExt;

/// The maximum size of all forwarded requests in flight, across all clients and nodes, in KiB.
const IN_FLIGHT_KIB_MAX: usize = 64 << 10;
/// Each forwarded request counts at least this many KiB towards `IN_FLIGHT_KIB_MAX`.
const REQUEST_KIB_MIN: u32 = 16;
/// The maximum number of outstanding requests to one node.
const OUTSTANDING_MAX: usize = 256;
/// The idle time after which a forwarding connection to a leader is closed.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// How long a leader may leave all forwarded requests without a response before its connection is closed, even if it
/// still responds to pings. Closing the connection frees in-flight capacity for requests to other leaders.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The retry delay after a forwarding error.
pub const RETRY_AFTER: Duration = Duration::from_millis(100);
/// The maximum size of a response. Responses only hold a few numbers and an error message.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Forwards appends to leaders, over a dedicated connection per leader and thread. Clones share the connections.
#[derive(Debug, Clone)]
pub struct ProduceForwarder(Arc<ProduceForwarderState>);

#[derive(Debug)]
struct ProduceForwarderState {
    streams: PerThread<Mutex<BTreeMap<NodeId, ProduceStreamToLeader>>>,
    in_flight: Arc<Semaphore>,
    request_bytes_max: usize,
    links: PeerConnectionPool,
}

/// The stream over which this node forwards produce requests to one leader node.
#[derive(Debug)]
struct ProduceStreamToLeader {
    address: String,
    jobs: mpsc::UnboundedSender<QueuedForwardRequest>,
}

/// A produce request that is waiting to be forwarded to its partition's leader.
#[derive(Debug)]
struct QueuedForwardRequest {
    request: pb::ProduceRequest,
    ack_sender: AckSender,
    partition: String,
    _permit: OwnedSemaphorePermit,
}

impl ProduceForwarder {
    /// Creates a forwarder for requests of at most `request_bytes_max` bytes.
    pub fn new(request_bytes_max: usize, links: PeerConnectionPool) -> Self {
        let in_flight = Arc::new(Semaphore::new(IN_FLIGHT_KIB_MAX));
        Self(Arc::new(ProduceForwarderState {
            streams: PerThread::default(),
            in_flight,
            request_bytes_max,
            links,
        }))
    }

    /// Forwards a request to a leader. `name` and `partition` identify the leader and the partition in error messages.
    /// Never waits. Must be called on a thread with a runtime.
    ///
    /// # Errors
    /// Fails if too many forwarded bytes are already in flight. No record is stored in that case.
    #[allow(
        clippy::disallowed_methods,
        reason = "the next request replaces a stream that has ended"
    )]
    pub fn forward(
        &self,
        leader: &LeaderHint,
        name: impl FnOnce() -> String,
        partition: &str,
        request: pb::ProduceRequest,
    ) -> Result<PendingAck, ProduceError> {
        let bytes = prost::Message::encoded_len(&request);
        let kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX).saturating_add(1);
        // Cap the charge at the in-flight limit, so that a larger request can still be forwarded on its own.
        let kib = kib.max(REQUEST_KIB_MIN).min(IN_FLIGHT_KIB_MAX as u32);
        let permit = Arc::clone(&self.0.in_flight).try_acquire_many_owned(kib);
        let Ok(permit) = permit else {
            let message = format!(
                "too much data is being forwarded to leaders on other nodes; send to {} directly",
                leader.rpc_addr
            );
            return Err(ProduceError::Overloaded { message, retry_after: RETRY_AFTER });
        };
        let (ack_sender, pending) = PendingAck::channel();
        let mut job = QueuedForwardRequest {
            request,
            ack_sender,
            partition: partition.to_owned(),
            _permit: permit,
        };
        let streams = self.0.streams.get();
        let mut streams = streams.lock();
        if let Some(stream) =
            streams.get(&leader.node).filter(|stream| stream.address == leader.rpc_addr)
        {
            match stream.jobs.send(job) {
                Ok(()) => return Ok(pending),
                // The stream has closed, because it was idle or the leader became unreachable. Take the request
                // back, to send it on a new stream.
                Err(mpsc::error::SendError(unsent)) => job = unsent,
            }
        }
        // The channel needs no bound of its own, because each queued request holds a permit of `in_flight`.
        let (jobs, queue) = mpsc::unbounded_channel();
        let address = leader.rpc_addr.clone();
        // Sending cannot fail, because the receiver was just created and still exists.
        let _ = jobs.send(job);
        tokio::spawn(run_stream(name(), address.clone(), queue, Arc::clone(&self.0)));
        streams.insert(leader.node, ProduceStreamToLeader { address, jobs });
        Ok(pending)
    }
}

/// Sends requests to one node until the connection fails or is idle.
async fn run_stream(
    name: String,
    address: String,
    mut jobs: mpsc::UnboundedReceiver<QueuedForwardRequest>,
    inner: Arc<ProduceForwarderState>,
) {
    let mut unsent = VecDeque::new();
    let ended = loop {
        if let Err(reason) = forward_on_connection(&address, &inner, &mut jobs, &mut unsent).await {
            break reason;
        }
    };
    // Close the queue, so that the next request opens a new connection, and fail the requests that were never sent.
    jobs.close();
    while let Some(job) = next_job(&mut jobs, &mut unsent).await {
        let QueuedForwardRequest { ack_sender, partition, .. } = job;
        let message = format!(
            "{name}, which leads {partition}, cannot be reached ({ended}); nothing was stored"
        );
        ack_sender.send(Err(ProduceError::Restarting { message, retry_after: RETRY_AFTER }));
    }
}

async fn next_job(
    jobs: &mut mpsc::UnboundedReceiver<QueuedForwardRequest>,
    unsent: &mut VecDeque<QueuedForwardRequest>,
) -> Option<QueuedForwardRequest> {
    match unsent.pop_front() {
        Some(job) => Some(job),
        None => jobs.recv().await,
    }
}

/// Opens a connection, and forwards the requests in `unsent` and then those in `jobs`. Returns `Ok` if a new connection
/// should take over because either node's certificates were replaced, or because a request was too large for the
/// leader. Requests that the leader is known not to have read are left in `unsent`.
async fn forward_on_connection(
    address: &str,
    inner: &ProduceForwarderState,
    jobs: &mut mpsc::UnboundedReceiver<QueuedForwardRequest>,
    unsent: &mut VecDeque<QueuedForwardRequest>,
) -> Result<(), String> {
    const CLOSED: &str = "the connection is closed";
    let certificates = inner.links.certificates();
    let options = inner.links.dial_options(address);
    let opened = options.in_time(open(address, inner, options.clone())).await;
    let (outgoing, mut responses) = opened.unwrap_or_else(|| Err("it does not respond".into()))?;
    // Dropping this queue completes the remaining requests with an unknown outcome.
    let mut outstanding: VecDeque<QueuedForwardRequest> = VecDeque::new();
    let mut limit = pin!(sleep(IDLE_MAX));
    let mut is_sending = true;
    let mut backoff_until = Instant::now();
    // A stream that the leader has closed is read to its end, because its status decides whether to reconnect.
    while is_sending || !outstanding.is_empty() || outgoing.is_closed() {
        tokio::select! {
            job = next_job(jobs, unsent), if is_sending && outstanding.len() < OUTSTANDING_MAX => {
                let job = job.ok_or(CLOSED)?;
                // The channel is never full, because it has room for all outstanding requests.
                is_sending = inner.links.certificates() == certificates
                    && outgoing.try_send(job.request.clone()).is_ok();
                if !is_sending {
                    unsent.push_front(job);
                    continue;
                }
                if outstanding.is_empty() {
                    limit.as_mut().reset(Instant::now() + RESPONSE_TIMEOUT);
                }
                outstanding.push_back(job);
            }
            response = responses.message() => match response {
                Ok(response) => {
                    let response = response.ok_or(CLOSED)?;
                    if let Some(error) = &response.error {
                        let backoff = Duration::from_millis(error.retry_after_ms.into());
                        backoff_until = backoff_until.max(Instant::now() + backoff);
                    }
                    outstanding.pop_front().ok_or(CLOSED)?.ack_sender.send(outcome(response));
                    let time = if outstanding.is_empty() { IDLE_MAX } else { RESPONSE_TIMEOUT };
                    limit.as_mut().reset(Instant::now() + time);
                }
                Err(status) if status.code() == RECONNECT_CODE => {
                    outstanding.append(unsent);
                    *unsent = outstanding;
                    break;
                }
                Err(status) if is_over_message_limit(&status) => {
                    reject_largest(&mut outstanding, &status);
                    outstanding.append(unsent);
                    *unsent = outstanding;
                    break;
                }
                Err(status) => return Err(status.message().to_owned()),
            },
            () = &mut limit => return Err(CLOSED.into()),
        }
    }
    // After a retriable rejection, the leader rejects the partition's later requests on the same stream. On a new
    // stream they would overtake the rejected request.
    if Instant::now() < backoff_until { Err(CLOSED.into()) } else { Ok(()) }
}

/// Returns whether the leader has ended the stream because a request exceeds its `rpc.message_bytes_max`. It does so
/// only after it has responded to each request that it has read.
fn is_over_message_limit(status: &Status) -> bool {
    status.get_details_error_info().is_some_and(|info| info.reason == "TOO_LARGE")
}

/// Rejects the largest request, which is certain to be over the leader's limit. The oldest one may be within the limit,
/// because the leader also discards the requests that arrive together with a large one.
fn reject_largest(unread: &mut VecDeque<QueuedForwardRequest>, status: &Status) {
    let bytes_at = |index: &usize| prost::Message::encoded_len(&unread[*index].request);
    let largest = (0..unread.len()).max_by_key(bytes_at);
    if let Some(job) = largest.and_then(|index| unread.remove(index)) {
        let message =
            format!("the leader of {} rejects the request: {}", job.partition, status.message());
        job.ack_sender.send(Err(ProduceError::too_large(message)));
    }
}

type OpenProduceStream = (mpsc::Sender<pb::ProduceRequest>, Streaming<pb::ProduceResponse>);

async fn open(
    address: &str,
    inner: &ProduceForwarderState,
    options: NodeDialOptions,
) -> Result<OpenProduceStream, String> {
    let channel = inner.links.connect(address, options).await?;
    let mut client = LogClient::new(channel)
        .max_encoding_message_size(inner.request_bytes_max)
        .max_decoding_message_size(RESPONSE_BYTES_MAX);
    let (outgoing, requests) = mpsc::channel(OUTSTANDING_MAX);
    let opened = client.produce(inner.links.forwarded_request(ReceiverStream::new(requests))).await;
    let responses = opened.map_err(|status| status.message().to_owned())?.into_inner();
    Ok((outgoing, responses))
}

/// Converts the leader's response to a forwarded append into an acknowledgement or an error.
fn outcome(response: pb::ProduceResponse) -> Result<Ack, ProduceError> {
    if let Some(error) = response.error {
        return Err(produce_error(error));
    }
    let Some(durability) = durability_from_wire(response.durability) else {
        let message = "the leader's response has no known durability level".into();
        return Err(ProduceError::Unknown { message });
    };
    Ok(Ack {
        base_offset: Offset(response.base_offset),
        records: response.record_count,
        timestamp: Timestamp(response.timestamp_ms),
        durability,
    })
}
