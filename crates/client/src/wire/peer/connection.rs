//! The client of `duramen.v1.Peer`: a node's connection to another node.

use super::convert::FRAME_BYTES_MAX;
use super::proof::PeerProof;
use crate::wire::dial::{self, NodeDialOptions};
use crate::wire::pb::duramen::v1 as pb;
use crate::{ClientError, Refusal};
use duramen_guards::tls::ClientTls;
use pb::peer_client::PeerClient as Grpc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

/// The time within which a silently broken link is detected, even without traffic.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The gRPC metadata key for the number that tells a node's processes apart. A process that sends it responds with a
/// frame whenever an acknowledgement repeats the previous count.
pub const PROCESS_HEADER: &str = "duramen-process";
/// The gRPC metadata key with which a node's response offers to accept a second stream for entries, and to read
/// `PeerFrame.parts` and `PeerFrame.wants_ack`. Only nodes of 0.5.0 check it.
pub const FLOW_CONTROL_HEADER: &str = "duramen-flow-control";
/// The gRPC metadata key that marks that second stream.
pub const ENTRIES_HEADER: &str = "duramen-entries";

/// A connection to another node.
#[derive(Debug, Clone)]
pub struct PeerClient {
    address: String,
    options: NodeDialOptions,
    grpc: Grpc<Channel>,
    proof: PeerProof,
    process: Option<u32>,
}

/// The stream of acknowledgements in which another node reports how many frames it has received, and replies to calls.
#[derive(Debug)]
pub struct FrameAckStream {
    address: String,
    notices: Streaming<pb::PeerNotice>,
}

/// The reason that a node refused [`PeerClient::join`] or [`PeerClient::change`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerRequestRejection {
    /// The item that the request would create already exists.
    Exists,
    /// The item that the request names does not exist.
    NotFound,
    /// The request is invalid.
    Invalid,
    /// The state of the cluster does not allow the request.
    NotNow,
    /// The request comes from another cluster, or has a data directory or protocol version that does not match.
    Foreign,
    /// No node can serve the request now. Nothing was changed.
    Unavailable,
    /// It is not known whether anything was changed.
    Unknown,
}

impl PeerRequestRejection {
    /// Classifies a refusal by its status code.
    pub fn of(refusal: &Refusal) -> Self {
        match refusal.code {
            Code::AlreadyExists => Self::Exists,
            Code::NotFound => Self::NotFound,
            Code::InvalidArgument => Self::Invalid,
            Code::FailedPrecondition => Self::NotNow,
            Code::PermissionDenied => Self::Foreign,
            Code::Unavailable | Code::Unimplemented => Self::Unavailable,
            _ => Self::Unknown,
        }
    }
}

impl PeerClient {
    /// Connects to `address` (`host:port`). With `tls`, the connection is encrypted and the other node must be the
    /// expected one. `timeout` applies to connecting, and to each call until its response arrives.
    ///
    /// # Errors
    /// Returns [`ClientError::Address`] if the address is invalid, or [`ClientError::Unavailable`] if the node cannot
    /// be reached in time.
    pub async fn connect(
        address: &str,
        timeout: Duration,
        tls: Option<&ClientTls>,
    ) -> Result<Self, ClientError> {
        Self::connect_with(address, tls, NodeDialOptions::new(timeout, KEEPALIVE_TIMEOUT)).await
    }

    /// Like [`PeerClient::connect`], with all options. Each call has the timeout `connect_max`.
    ///
    /// # Errors
    /// Fails like [`PeerClient::connect`].
    pub async fn connect_with(
        address: &str,
        tls: Option<&ClientTls>,
        options: NodeDialOptions,
    ) -> Result<Self, ClientError> {
        let channel = dial::to_node_with(address, tls, options.clone()).await?;
        let grpc = Grpc::new(channel)
            .max_decoding_message_size(FRAME_BYTES_MAX)
            .max_encoding_message_size(FRAME_BYTES_MAX);
        Ok(Self {
            address: address.into(),
            options,
            grpc,
            proof: PeerProof::default(),
            process: None,
        })
    }

    /// Sends `proof` with each call, to authenticate the caller as a node of the cluster.
    #[must_use]
    pub fn proving(self, proof: &PeerProof) -> Self {
        Self { proof: proof.clone(), ..self }
    }

    /// Sends `process` as the [`PROCESS_HEADER`] of each call.
    #[must_use]
    pub fn with_process(self, process: u32) -> Self {
        Self { process: Some(process), ..self }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        self.proof.show(&mut request);
        if let Some(process) = self.process {
            request.metadata_mut().insert(PROCESS_HEADER, process.into());
        }
        if self.options.carries_entries {
            request.metadata_mut().insert(ENTRIES_HEADER, 1u32.into());
        }
        request
    }

    /// The node's address.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Requests to join the cluster.
    ///
    /// # Errors
    /// Returns [`ClientError::Refused`] if the node refused the request, for a reason that [`PeerRequestRejection`] classifies.
    /// Returns [`ClientError::Lost`] if no response arrived, in which case the outcome is unknown.
    pub async fn join(
        &mut self,
        message: pb::JoinRequest,
    ) -> Result<pb::JoinResponse, ClientError> {
        let call = self.request(message);
        let call = self.grpc.join(call);
        Ok(call_with_timeout(self.options.connect_max, &self.address, call).await?.into_inner())
    }

    /// Forwards a command that changes the catalogue (the cluster metadata) to the other node.
    ///
    /// # Errors
    /// Fails like [`PeerClient::join`].
    pub async fn change(
        &mut self,
        message: pb::ChangeRequest,
    ) -> Result<pb::ChangeResponse, ClientError> {
        let call = self.request(message);
        let call = self.grpc.change(call);
        Ok(call_with_timeout(self.options.connect_max, &self.address, call).await?.into_inner())
    }

    /// Requests the end offsets of partitions that the node leads.
    ///
    /// # Errors
    /// Fails like [`PeerClient::join`].
    pub async fn ends(
        &mut self,
        message: pb::EndsRequest,
    ) -> Result<pb::EndsResponse, ClientError> {
        let call = self.request(message);
        let call = self.grpc.ends(call);
        Ok(call_with_timeout(self.options.connect_max, &self.address, call).await?.into_inner())
    }

    /// Opens a stream to the other node, introduces this node, and then sends `frames` as they arrive. Returns once the
    /// other node has accepted the introduction. The stream ends when `frames` is closed.
    ///
    /// # Errors
    /// Fails if the other node rejects this node, or does not respond.
    pub async fn exchange(
        &mut self,
        introduction: pb::Introduction,
        frames: mpsc::Receiver<pb::PeerFrame>,
    ) -> Result<FrameAckStream, ClientError> {
        let first = pb::PeerFrame { introduction: Some(introduction), ..Default::default() };
        let frames = tokio_stream::once(first).chain(ReceiverStream::new(frames));
        let call = self.request(frames);
        let call = self.grpc.exchange(call);
        let response = self.options.in_time(call).await;
        let response =
            response.ok_or_else(|| timed_out(self.options.connect_timeout(), &self.address))?;
        let response = response.map_err(|status| ClientError::of(status, &self.address))?;
        let notices = response.into_inner();
        Ok(FrameAckStream { address: self.address.clone(), notices })
    }
}

async fn call_with_timeout<T>(
    timeout: Duration,
    address: &str,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, ClientError> {
    match tokio::time::timeout(timeout, call).await {
        Ok(outcome) => outcome.map_err(|status| ClientError::of(status, address)),
        Err(_) => Err(timed_out(timeout, address)),
    }
}

fn timed_out(timeout: Duration, address: &str) -> ClientError {
    let source = format!("no response within {timeout:?}").into();
    ClientError::Lost { address: address.into(), source }
}

impl FrameAckStream {
    /// Waits for the next acknowledgement. Returns `None` if the other node has closed the stream without an error.
    ///
    /// # Errors
    /// Fails if the connection broke, or if the other node closed the stream with an error.
    pub async fn next(&mut self) -> Result<Option<pb::PeerNotice>, ClientError> {
        self.notices.message().await.map_err(|status| ClientError::of(status, &self.address))
    }
}
