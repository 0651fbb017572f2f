//! Calls that travel in the frames of the stream between two nodes. They save the HTTP/2 headers, the authentication
//! and the system calls of a call of their own.

use crate::wire::pb::duramen::v1 as pb;
use duramen_model::NodeId;
use std::fmt;
use tokio::sync::oneshot;

/// The maximum size of a request in a frame, in bytes. Larger ones would delay the heartbeats on their connection.
pub const FRAME_CALL_BYTES_MAX: usize = 2 << 10;
/// The maximum number of calls on one stream that await their reply.
pub const FRAME_CALLS_MAX: usize = 1024;

/// Sends calls in the frames to other nodes.
pub trait FrameCaller: Send + Sync + fmt::Debug {
    /// Queues a call, and returns the channel for its response. The channel is closed if the call cannot go in a frame, has
    /// failed, or was lost with its connection. The node may have executed it nevertheless.
    fn call(
        &self,
        to: NodeId,
        request: pb::frame_call::Request,
    ) -> oneshot::Receiver<pb::frame_reply::Response>;
}
