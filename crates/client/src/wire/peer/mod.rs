//! The protocol between the nodes of a cluster: conversions of its messages, and the client side of its calls.

mod assembler;
mod bounded;
mod calls;
mod connection;
mod convert;
mod proof;

pub use assembler::{MessageAssembler, SPLIT_BYTES_MAX, SPLIT_MESSAGES_MAX};
pub use bounded::{
    BoundedPeerMessageDecoder, COMMAND_BYTES_MAX, CONDITION_REPLICAS_MAX, ENDS_MAX,
    MessageBoundsError, PeerCodec, SizeLimitedPeerMessage,
};
pub use calls::{FRAME_CALL_BYTES_MAX, FRAME_CALLS_MAX, FrameCaller};
pub use connection::{
    ENTRIES_HEADER, FLOW_CONTROL_HEADER, FrameAckStream, KEEPALIVE_TIMEOUT, PROCESS_HEADER,
    PeerClient, PeerRequestRejection,
};
pub use convert::{
    ENTRIES_MAX, FRAME_BYTES_MAX, MESSAGE_BYTES_MAX, PeerWireError, commit_from_pb, commit_to_pb,
    heartbeat_from_pb, heartbeat_to_pb, message_from_pb, message_to_pb, wire_bytes,
};

pub use proof::PeerProof;

pub use duramen_model::{PREVIOUS_PROTOCOL as PROTOCOL_MIN, PROTOCOL as PROTOCOL_MAX};
