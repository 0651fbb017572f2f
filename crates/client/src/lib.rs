//! The client of duramen's gRPC interface. Begin with [`ClusterClient`], which finds leaders, retries failed requests
//! and resumes interrupted reads. [`Client`] is a single connection to one node. See `examples/append_and_read.rs` for
//! a complete program.
//!
//! The client sends and returns whole encoded record batches (Kafka's layout, magic 2).
//! Callers encode and decode them with [`batch`], so that bytes are copied as rarely as possible.

#![warn(missing_docs)]

mod admin;
mod backup;
mod bearer;
mod calls;
mod cluster;
mod error;
mod fetch;
mod groups;
mod keys;
mod manifests;
mod observe;
mod placement;
mod produce;
mod queue;
mod recoveries;
mod restores;
mod schemas;
mod token_file;
mod transactions;
pub mod wire;

#[cfg(test)]
mod tests;

pub use admin::Admin;
pub use backup::RetentionHoldStream;
pub use bearer::Bearer;
pub use cluster::{
    BreakerListener, ClusterChunks, ClusterClient, ClusterOptions, ClusterProducer, Condition,
    Delivered, Entry, GroupEvent, GroupList, GroupMember, Job, JobResult, NotBegun, Partitioning,
    ProducerOptions, Receipt, TopicKeys, Worker, Written,
};
pub use duramen_guards as guards;
pub use duramen_model::{batch, partition_of_key};
pub use error::{ClientError, LeaderHint, Refusal};
pub use fetch::FetchFilter;
pub use fetch::{Chunk, Chunks, Consistency, FetchOptions, Position};
pub use groups::Groups;
pub use keys::{KEYS_MAX, Keys};
pub use manifests::ManifestsServiceClient;
pub use observe::{Observer, Tapped};
pub use placement::PlacementServiceClient;
pub use produce::{Ack, Acks, Answer, ProducerSink};
pub use queue::{DequeueStream, Queue};
pub use restores::RestoreServiceClient;
pub use transactions::Transactions;

use bearer::AuthChannel;
use bytes::Bytes;
use duramen_guards::tls::ClientTls;
use duramen_model::Offset;
use std::sync::Arc;
use std::time::Duration;
use token_file::TokenFile;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Endpoint;
use wire::dial;
use wire::pb::duramen::v1::log_client::LogClient;
use wire::pb::duramen::v1::{
    DescribeRequest, DescribeResponse, MetadataRequest, MetadataResponse, ProduceRequest,
};
pub use wire::tls_rejection::TlsRejection;

/// Records, offsets and time, as the client's methods take and return them.
pub mod model {
    pub use duramen_model::{
        Clock, Durability, Header, ManualClock, Offset, Payload, Record, SystemClock, Timestamp,
    };
}

/// The HTTP/2 flow-control window of a stream, in bytes.
const STREAM_WINDOW: u32 = 4 << 20;
/// The HTTP/2 flow-control window of a connection, in bytes.
const CONNECTION_WINDOW: u32 = 16 << 20;
/// The maximum size of a received HTTP/2 frame, in bytes.
const FRAME_BYTES_MAX: u32 = 256 << 10;
/// A connection with open calls is closed if the node sends nothing for this long, not even a ping response. The
/// timeout is long because, on a slow link, a response may be queued behind megabytes of records.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// The connection options of a client.
#[derive(Debug, Clone, PartialEq)]
pub struct ClientOptions {
    /// The timeout for establishing a connection.
    pub connect_timeout: Duration,
    /// The maximum size of a sent or received message, in bytes. It must be at least as large as the server's messages.
    pub message_bytes_max: usize,
    /// The TLS configuration, or `None` for plaintext connections.
    pub tls: Option<ClientTls>,
    /// The token, or the name and password, sent with each call.
    pub token: Bearer,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(5),
            message_bytes_max: 64 << 20,
            tls: None,
            token: Bearer::default(),
        }
    }
}

/// The partition that a request is for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Target {
    /// The topic's name.
    pub topic: String,
    /// The partition's number.
    pub partition: u32,
}

impl Target {
    /// Returns the target for partition 0 of a topic.
    pub fn topic(name: impl Into<String>) -> Self {
        Self { topic: name.into(), partition: 0 }
    }
}

/// A connection to a node. Clones share it.
#[derive(Debug, Clone)]
pub struct Client {
    address: String,
    channel: AuthChannel,
    message_bytes_max: usize,
    grpc: LogClient<AuthChannel>,
    /// The trace context sent with each request.
    traceparent: Option<AsciiMetadataValue>,
    /// The id of the cluster member to which the connected node relays each request, if any.
    relay_to: Option<u32>,
    /// The file from which the access token is renewed, if any.
    token_file: Option<Arc<TokenFile>>,
}

/// Configures flow-control windows that are large enough to receive large messages.
pub fn with_large_windows(endpoint: Endpoint) -> Endpoint {
    endpoint
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_BYTES_MAX)
        .tcp_nodelay(true)
}

impl Client {
    /// Connects to the node at `address`, which has the form `host:port`.
    ///
    /// # Errors
    /// Returns [`ClientError::Address`] if the address is invalid, or [`ClientError::Unavailable`] if connecting fails.
    pub async fn connect(address: &str, options: ClientOptions) -> Result<Self, ClientError> {
        Self::connect_watched(address, options, KEEPALIVE_TIMEOUT).await
    }

    async fn connect_watched(
        address: &str,
        options: ClientOptions,
        silence_max: Duration,
    ) -> Result<Self, ClientError> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .and_then(|endpoint| {
                endpoint.user_agent(concat!("duramen/", env!("CARGO_PKG_VERSION")))
            })
            .map_err(|_| ClientError::Address { address: address.into() })?
            .connect_timeout(options.connect_timeout)
            .http2_keep_alive_interval(silence_max / 4)
            .keep_alive_timeout(silence_max * 3 / 4);
        let channel =
            dial::connect(with_large_windows(endpoint), address, options.tls.as_ref()).await;
        let channel = channel
            .map_err(|source| ClientError::Unavailable { address: address.into(), source })?;
        let token_file = options.token.token_file.clone();
        let channel = InterceptedService::new(channel, options.token);
        let grpc = LogClient::new(channel.clone())
            .max_decoding_message_size(options.message_bytes_max)
            .max_encoding_message_size(options.message_bytes_max);
        let message_bytes_max = options.message_bytes_max;
        Ok(Self {
            address: address.into(),
            channel,
            message_bytes_max,
            grpc,
            traceparent: None,
            relay_to: None,
            token_file,
        })
    }

    /// Sends the W3C Trace Context header `traceparent` with all further requests, which makes them part of that trace.
    /// A string that is not a valid header value is ignored.
    #[must_use]
    pub fn traced(mut self, traceparent: &str) -> Self {
        self.traceparent = traceparent.parse().ok();
        self
    }

    /// Makes the connected node relay further requests to the cluster member with this id. Only a few methods are
    /// relayed.
    #[must_use]
    pub fn through(mut self, member: u32) -> Self {
        self.relay_to = Some(member);
        self
    }

    /// The node's address.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Opens a stream of appends with at most `outstanding_max` requests in flight. The caller must keep reading
    /// responses from the returned `Acks`. Otherwise the `ProducerSink` blocks forever once it reaches that limit.
    ///
    /// # Errors
    /// Fails if the stream could not be opened.
    pub async fn produce_stream(
        &mut self,
        target: Target,
        outstanding_max: usize,
    ) -> Result<(ProducerSink, Acks), ClientError> {
        produce::open(self, target, outstanding_max).await
    }

    /// Appends whole encoded batches in one call.
    ///
    /// # Errors
    /// Returns [`ClientError::Refused`] if the node refused the request. [`Refusal::definite`] then says whether it is
    /// certain that nothing was stored. Returns [`ClientError::Lost`] if the connection broke, in which case the
    /// outcome is unknown.
    pub async fn produce_once(
        &mut self,
        target: &Target,
        batches: Bytes,
    ) -> Result<Ack, ClientError> {
        let request = ProduceRequest {
            topic: target.topic.clone(),
            partition: Some(target.partition),
            client_stream: 0,
            correlation_id: 1,
            records: Vec::new(),
            batch: batches,
            no_forward: false,
            on_behalf_of: String::new(),
            topic_id: 0,
        };
        let request = self.request(request);
        let result = self.grpc.produce_once(request).await;
        match Answer::read(self.unwrap_response(result)?)? {
            Answer::Ack(ack) => Ok(ack),
            Answer::Refused { refusal, .. } => Err(ClientError::Refused(refusal)),
        }
    }

    /// Starts a streaming read of whole record batches from a partition.
    ///
    /// # Errors
    /// Fails if the read was refused, for example because the offset does not exist, or the node cannot be reached.
    pub async fn fetch(
        &mut self,
        target: &Target,
        options: FetchOptions,
    ) -> Result<Chunks, ClientError> {
        fetch::open(self, target, options, 0, &FetchFilter::default()).await
    }

    /// Resolves a position to its current offset. Use it before a read that must be resumable, because a relative
    /// position, such as the log end or a timestamp, may resolve to a different offset later.
    ///
    /// # Errors
    /// Fails like [`Client::fetch`].
    pub async fn offset_of(
        &mut self,
        target: &Target,
        position: Position,
        consistency: Consistency,
    ) -> Result<Offset, ClientError> {
        let mut located = fetch::locate(self, target, position, consistency, None).await?;
        while located.remaining_count.is_some() {
            located = fetch::locate(self, target, position, consistency, Some(located)).await?;
        }
        Ok(located.offset)
    }

    /// Fetches the metadata of topics and their leaders. An empty list requests all topics.
    ///
    /// # Errors
    /// Fails if the node cannot serve the request now, or cannot be reached.
    pub async fn metadata(&mut self, topics: Vec<String>) -> Result<MetadataResponse, ClientError> {
        self.request_metadata(MetadataRequest { topics, ..Default::default() }).await
    }

    /// Like [`Client::metadata`], but without topics.
    ///
    /// # Errors
    /// Fails like [`Client::metadata`].
    pub async fn nodes(&mut self) -> Result<MetadataResponse, ClientError> {
        self.request_metadata(MetadataRequest { nodes_only: true, ..Default::default() }).await
    }

    /// Checks whether the node can serve requests now.
    async fn probe(&mut self) -> Result<MetadataResponse, ClientError> {
        self.request_metadata(MetadataRequest { probe: true, ..Default::default() }).await
    }

    async fn request_metadata(
        &mut self,
        request: MetadataRequest,
    ) -> Result<MetadataResponse, ClientError> {
        let request = self.request(request);
        let response = self.grpc.metadata(request).await;
        self.unwrap_response(response)
    }

    /// Returns the state of a topic's partitions.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or the node cannot be reached.
    pub async fn describe(&mut self, topic: &str) -> Result<DescribeResponse, ClientError> {
        let request = self.request(DescribeRequest { topic: topic.into() });
        let result = self.grpc.describe(request).await;
        self.unwrap_response(result)
    }
}
