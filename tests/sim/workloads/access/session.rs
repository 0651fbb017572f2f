//! A client that sends probes. Its connections and streams stay open across changes of the policy.

use super::credentials::{Credential, Proof};
use super::probes::{self, Decision, Request, SubscriptionKind};
use super::{NAMESPACE, TOPIC, kafka_probes, raw};
use crate::cluster::ANSWER_MAX;
use crate::connection::{self, Stream};
use crate::kafka::{frame_of, response_in};
use crate::node::{self, Port};
use crate::rights::{application_options, options_of};
use bytes::Bytes;
use duramen_client::ClientOptions;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::access::scram::{Scram, ScramClient};
use duramen_sim::elapsed;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
};
use prost::Message;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

/// More jobs than a dequeue stream ever gets.
const CREDIT: u32 = 100;

pub struct Session {
    pub credential: Rc<Credential>,
    options: ClientOptions,
    channels: RefCell<BTreeMap<usize, Channel>>,
    kafka_connections: RefCell<BTreeMap<usize, Box<dyn Stream>>>,
    produce_streams: RefCell<BTreeMap<usize, OpenStream>>,
    subscriptions: RefCell<BTreeMap<(usize, SubscriptionKind), OpenStream>>,
}

struct OpenStream {
    /// `None` if the call takes only one request.
    requests: Option<mpsc::UnboundedSender<Bytes>>,
    responses: Streaming<Bytes>,
    is_new: bool,
}

impl OpenStream {
    /// Returns the next response, or what the end of the stream says about the current probe. A stream from an earlier
    /// probe says nothing, because it may have ended long ago.
    async fn next(&mut self) -> Result<Bytes, Decision> {
        let is_new = std::mem::take(&mut self.is_new);
        match self.responses.message().await {
            Ok(Some(response)) => Ok(response),
            Err(status) if is_new => Err(probes::decision_of(status.code())),
            _ => Err(None),
        }
    }
}

fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

impl Session {
    pub fn new(credential: Rc<Credential>) -> Self {
        let options = match credential.proof {
            Proof::Certificate => options_of(credential.subject),
            // This certificate permits everything, but the password or token must take precedence, even if invalid.
            Proof::Password(_) | Proof::Token(_) => application_options(),
        };
        Self {
            credential,
            options,
            channels: RefCell::default(),
            kafka_connections: RefCell::default(),
            produce_streams: RefCell::default(),
            subscriptions: RefCell::default(),
        }
    }

    /// Sends a request once. `publisher` writes the record or job for which a subscription waits.
    pub async fn send(&self, node: usize, request: &Request, publisher: &Self) -> Decision {
        let send = async {
            match request {
                Request::Grpc { path, message, decode } => {
                    match self.call(node, path, message.clone()).await {
                        Ok(response) => decode(response?),
                        Err(status) => probes::decision_of(status.code()),
                    }
                }
                Request::Kafka { frame, decode } => self.send_kafka(node, frame, decode).await,
                Request::Http { line, body } => match self.send_http(node, line, body).await? {
                    200..=299 | 404 => Some(true),
                    401 | 403 => Some(false),
                    _ => None,
                },
                Request::ProduceStream => self.produce_on_stream(node).await,
                Request::Subscription(kind) => self.receive(node, *kind, publisher).await,
            }
        };
        timeout(ANSWER_MAX, Box::pin(send)).await.ok()?
    }

    /// Calls a gRPC method, and returns its first response.
    pub async fn call(
        &self,
        node: usize,
        path: &str,
        message: Bytes,
    ) -> Result<Option<Bytes>, Status> {
        self.open(node, path, message, false).await?.responses.message().await
    }

    async fn open(
        &self,
        node: usize,
        path: &str,
        first: Bytes,
        sends_more: bool,
    ) -> Result<OpenStream, Status> {
        let cached = self.channels.borrow().get(&node).cloned();
        let channel = match cached {
            Some(channel) => channel,
            None => connection::grpc(node, &self.options).await.map_err(Status::unavailable)?,
        };
        // A channel reconnects by itself.
        self.channels.borrow_mut().insert(node, channel.clone());
        let metadata =
            Vec::from_iter(self.credential.header().map(|value| ("authorization", value)));
        let (sender, receiver) = mpsc::unbounded_channel();
        sender.send(first).unwrap();
        let requests = sends_more.then_some(sender);
        let responses =
            raw::stream(channel, path, &metadata, UnboundedReceiverStream::new(receiver)).await?;
        Ok(OpenStream { requests, responses, is_new: true })
    }

    /// Returns the status of the response.
    pub async fn send_http(&self, node: usize, line: &str, body: &str) -> Option<u16> {
        let stream = connection::open(node::address(node, Port::Http), &self.options).await.ok()?;
        let header = self.credential.header();
        Some(connection::http_as(stream, header.as_deref(), line, body).await.ok()?.0)
    }

    async fn send_kafka(
        &self,
        node: usize,
        frame: &[u8],
        decode: &dyn Fn(Bytes) -> Decision,
    ) -> Decision {
        let cached = self.kafka_connections.borrow_mut().remove(&node);
        let mut stream = match cached {
            Some(stream) => stream,
            None => {
                let address = node::address(node, Port::Kafka);
                let mut stream = connection::open(address, &self.options).await.ok()?;
                if !self.authenticate(node, &mut stream).await? {
                    return Some(false);
                }
                stream
            }
        };
        let response = connection::kafka(&mut stream, frame).await.ok()?;
        self.kafka_connections.borrow_mut().insert(node, stream);
        decode(response)
    }

    /// A user signs in with SCRAM at every second node.
    async fn authenticate(&self, node: usize, stream: &mut Box<dyn Stream>) -> Decision {
        let subject = self.credential.subject;
        let response = match &self.credential.proof {
            Proof::Certificate => return Some(true),
            Proof::Token(token) => {
                begin_sasl(stream, "OAUTHBEARER", format!("n,,\u{1}auth=Bearer {token}\u{1}\u{1}"))
                    .await?
            }
            Proof::Password(password) if node.is_multiple_of(2) => {
                let (client, first) = ScramClient::begin(Scram::Sha256, subject, "nonce".into());
                let challenge = begin_sasl(stream, Scram::Sha256.name(), first).await?.auth_bytes;
                let (proof, _) =
                    client.prove(password, &String::from_utf8_lossy(&challenge)).ok()?;
                send_sasl(stream, proof).await?
            }
            Proof::Password(password) => {
                begin_sasl(stream, "PLAIN", format!("\0{subject}\0{password}")).await?
            }
        };
        kafka_probes::decision(response.error_code)
    }

    async fn produce_on_stream(&self, node: usize) -> Decision {
        let request = encode(&probes::produce_request(TOPIC, "probe"));
        let cached = self.produce_streams.borrow_mut().remove(&node);
        let mut stream = match cached {
            Some(stream) => {
                stream.requests.as_ref()?.send(request).ok()?;
                stream
            }
            None => match self.open(node, "/duramen.v1.Log/Produce", request, true).await {
                Ok(stream) => stream,
                Err(status) => return probes::decision_of(status.code()),
            },
        };
        let is_permitted =
            stream.next().await.map_or_else(|decision| decision, probes::decode_produce)?;
        if is_permitted {
            self.produce_streams.borrow_mut().insert(node, stream);
        }
        Some(is_permitted)
    }

    /// Publishes a unique value. The subscription counts as permitted if it delivers that value.
    async fn receive(&self, node: usize, kind: SubscriptionKind, publisher: &Self) -> Decision {
        let queue = format!("{}-at-{node}", self.credential.subject);
        let cached = self.subscriptions.borrow_mut().remove(&(node, kind));
        let mut stream = match cached {
            Some(stream) => stream,
            None => match self.subscribe(node, kind, &queue).await {
                Ok(stream) => stream,
                Err(status) => return probes::decision_of(status.code()),
            },
        };
        let value = format!("published at {:?}", elapsed());
        let (path, request) = match kind {
            SubscriptionKind::Records => {
                ("/duramen.v1.Log/ProduceOnce", encode(&probes::produce_request(TOPIC, &value)))
            }
            SubscriptionKind::Jobs => {
                ("/duramen.v1.Queue/Enqueue", encode(&probes::enqueue_request(&queue, &value)))
            }
        };
        publisher.call(node, path, request).await.ok()?;
        loop {
            let response = match stream.next().await {
                Ok(response) => response,
                Err(decision) => return decision,
            };
            if String::from_utf8_lossy(&response).contains(&value) {
                self.subscriptions.borrow_mut().insert((node, kind), stream);
                return Some(true);
            }
        }
    }

    async fn subscribe(
        &self,
        node: usize,
        kind: SubscriptionKind,
        queue: &str,
    ) -> Result<OpenStream, Status> {
        match kind {
            SubscriptionKind::Records => {
                let position = Some(pb::fetch_request::Position::BeforeEnd(1));
                let request = pb::FetchRequest {
                    topic: TOPIC.into(),
                    position,
                    follow: true,
                    ..Default::default()
                };
                self.open(node, "/duramen.v1.Log/Fetch", encode(&request), false).await
            }
            SubscriptionKind::Jobs => {
                let request = pb::DequeueStreamRequest {
                    namespace: NAMESPACE.into(),
                    queue: queue.into(),
                    credit: CREDIT,
                    ..Default::default()
                };
                self.open(node, "/duramen.v1.Queue/DequeueStream", encode(&request), true).await
            }
        }
    }
}

async fn begin_sasl(
    stream: &mut Box<dyn Stream>,
    mechanism: &str,
    message: String,
) -> Option<SaslAuthenticateResponse> {
    let handshake = SaslHandshakeRequest::default().with_mechanism(mechanism.to_owned().into());
    connection::kafka(stream, &frame_of(1, &handshake)).await.ok()?;
    send_sasl(stream, message).await
}

async fn send_sasl(
    stream: &mut Box<dyn Stream>,
    message: String,
) -> Option<SaslAuthenticateResponse> {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    let response = connection::kafka(stream, &frame_of(1, &request)).await.ok()?;
    Some(response_in::<SaslAuthenticateRequest>(1, response))
}
