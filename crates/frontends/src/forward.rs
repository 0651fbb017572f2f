//! Forwards append requests to the node that leads their partition. A forwarded request is marked,
//! and is not forwarded again. One stream to each node carries the requests of all clients, in order.

use super::refusal::produce_error;
use duramen_client::wire::convert::durability_from_wire;
use duramen_client::wire::dial;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::PeerProof;
use duramen_guards::tls::ClientTls;
use duramen_model::{NodeId, Offset, Timestamp};
use duramen_state::api::partition::{Ack, AckSender, LeaderHint, PendingAck, ProduceError};
use parking_lot::Mutex;
use pb::log_client::LogClient;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::transport::Endpoint;
use tonic::{Request, Streaming};

/// The metadata key that marks a call whose requests were forwarded.
pub(super) const FORWARDED: &str = "duramen-forwarded";
/// The most that may be in flight, of all clients to all nodes (unit: KiB) …
const ROOM_KIB: usize = 64 << 10;
/// … and the least that a request counts for.
const REQUEST_KIB_MIN: u32 = 16;
/// Requests sent to one node and not yet answered.
const OUTSTANDING_MAX: usize = 256;
/// How long connecting to a node may take; after that, its requests fail and clients can retry.
pub(super) const CONNECT_MAX: Duration = Duration::from_secs(2);
/// A connection without requests is closed after this time.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// When to retry after an error of forwarding.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(100);
/// The largest answer: they hold numbers and a sentence.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Whether another node forwarded the requests of the call with these headers to this one.
pub fn is_forwarded(headers: &http::HeaderMap) -> bool {
    headers.contains_key(FORWARDED)
}

/// See the module. Clones share their connections.
#[derive(Debug, Clone)]
pub struct Forwarder(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    links: Mutex<BTreeMap<NodeId, Link>>,
    room: Arc<Semaphore>,
    request_bytes_max: usize,
    tls: Option<ClientTls>,
    proof: PeerProof,
}

/// The connection to a node.
#[derive(Debug)]
struct Link {
    address: String,
    jobs: mpsc::UnboundedSender<Job>,
}

/// A request that waits to be sent.
#[derive(Debug)]
struct Job {
    request: pb::ProduceRequest,
    answer: AckSender,
    place: String,
    room: OwnedSemaphorePermit,
}

impl Forwarder {
    /// Forwards requests of at most `request_bytes_max` bytes, over TLS if `tls` is given. The
    /// receiving node trusts the client names in them because of this node's certificate or `proof`.
    pub fn new(request_bytes_max: usize, tls: Option<ClientTls>, proof: PeerProof) -> Self {
        let room = Arc::new(Semaphore::new(ROOM_KIB));
        Self(Arc::new(Inner { links: Mutex::default(), room, request_bytes_max, tls, proof }))
    }

    /// Forwards a request to a leader. `place` names its partition in error
    /// messages. Never waits. Must be called on a thread with a runtime.
    ///
    /// # Errors
    /// Too much is in flight: nothing is stored.
    pub fn forward(
        &self,
        leader: &LeaderHint,
        place: &str,
        request: pb::ProduceRequest,
    ) -> Result<PendingAck, ProduceError> {
        let bytes = prost::Message::encoded_len(&request);
        let kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX).saturating_add(1);
        // A request larger than the whole limit is forwarded alone.
        let kib = kib.max(REQUEST_KIB_MIN).min(ROOM_KIB as u32);
        let room = Arc::clone(&self.0.room).try_acquire_many_owned(kib);
        let Ok(room) = room else {
            let message = format!(
                "too much is being passed on to leaders on other nodes; send to {} directly",
                leader.rpc_addr
            );
            return Err(ProduceError::Overloaded { message, retry_after: RETRY_AFTER });
        };
        let (answer, pending) = PendingAck::channel();
        let mut job = Job { request, answer, place: place.to_owned(), room };
        let mut links = self.0.links.lock();
        if let Some(link) = links.get(&leader.node).filter(|link| link.address == leader.rpc_addr) {
            match link.jobs.send(job) {
                Ok(()) => return Ok(pending),
                // The connection had ended: it was idle, or the node went away.
                Err(mpsc::error::SendError(unsent)) => job = unsent,
            }
        }
        // Each job holds a permit of the semaphore, which bounds this queue.
        let (jobs, queue) = mpsc::unbounded_channel();
        let address = leader.rpc_addr.clone();
        // Cannot fail: the receiver still exists.
        let _ = jobs.send(job);
        tokio::spawn(carry(leader.node, address.clone(), queue, Arc::clone(&self.0)));
        links.insert(leader.node, Link { address, jobs });
        Ok(pending)
    }
}

/// Sends requests to one node until the connection fails or is idle.
async fn carry(
    node: NodeId,
    address: String,
    mut jobs: mpsc::UnboundedReceiver<Job>,
    inner: Arc<Inner>,
) {
    let mut ended = "the connection is closed".to_owned();
    let opened = tokio::time::timeout(CONNECT_MAX, open(&address, &inner)).await;
    match opened.unwrap_or_else(|_| Err("it does not answer".into())) {
        Err(reason) => ended = reason,
        Ok((outgoing, mut responses)) => {
            // Dropping this answers the requests that are left in it: their outcome is unknown.
            let mut unanswered: VecDeque<(AckSender, OwnedSemaphorePermit)> = VecDeque::new();
            loop {
                tokio::select! {
                    job = jobs.recv(), if unanswered.len() < OUTSTANDING_MAX => {
                        let Some(Job { request, answer, room, .. }) = job else { break };
                        // Never full: the channel has room for all requests that may be unanswered.
                        if outgoing.try_send(request).is_err() {
                            break;
                        }
                        unanswered.push_back((answer, room));
                    }
                    response = responses.message() => match response {
                        Ok(Some(response)) => {
                            let Some((answer, _room)) = unanswered.pop_front() else { break };
                            answer.send(outcome(response));
                        }
                        Ok(None) => break,
                        Err(status) => {
                            ended = status.message().to_owned();
                            break;
                        }
                    },
                    () = tokio::time::sleep(IDLE_MAX), if unanswered.is_empty() => break,
                }
            }
        }
    }
    // From here on, the next request opens a new connection.
    jobs.close();
    while let Some(Job { answer, place, .. }) = jobs.recv().await {
        let message = format!(
            "node {node} at {address}, which leads {place}, cannot be reached ({ended}); nothing was stored"
        );
        answer.send(Err(ProduceError::Restarting { message, retry_after: RETRY_AFTER }));
    }
}

type Opened = (mpsc::Sender<pb::ProduceRequest>, Streaming<pb::ProduceResponse>);

async fn open(address: &str, inner: &Inner) -> Result<Opened, String> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    let endpoint = endpoint.map_err(|error| error.to_string())?.tcp_nodelay(true);
    let channel = dial::connect(endpoint, address, inner.tls.as_ref()).await;
    let channel = channel.map_err(|error| duramen_model::with_causes(&*error))?;
    let mut client = LogClient::new(channel)
        .max_encoding_message_size(inner.request_bytes_max)
        .max_decoding_message_size(ANSWER_BYTES_MAX);
    let (outgoing, requests) = mpsc::channel(OUTSTANDING_MAX);
    let mut call = Request::new(ReceiverStream::new(requests));
    call.metadata_mut().insert(FORWARDED, MetadataValue::from_static("1"));
    inner.proof.show(&mut call);
    let opened = client.produce(call).await;
    let responses = opened.map_err(|status| status.message().to_owned())?.into_inner();
    Ok((outgoing, responses))
}

/// Turns a leader's answer back into the result that the leader's front end had.
fn outcome(response: pb::ProduceResponse) -> Result<Ack, ProduceError> {
    if let Some(error) = response.error {
        return Err(produce_error(error));
    }
    let Some(durability) = durability_from_wire(response.durability) else {
        let message = "the leader's answer does not say how safe the records are".into();
        return Err(ProduceError::Unknown { message });
    };
    Ok(Ack {
        base_offset: Offset(response.base_offset),
        records: response.record_count,
        timestamp: Timestamp(response.timestamp_ms),
        durability,
    })
}
