//! Checks the size and element counts of messages from other nodes before decoding them. This protects the node's
//! memory, because a decoded message can be many times larger than its encoding, and the sender may not be
//! authenticated yet.

use super::assembler::SPLIT_MESSAGES_MAX;
use super::calls::{FRAME_CALL_BYTES_MAX, FRAME_CALLS_MAX};
use super::convert::{ENTRIES_MAX, FRAME_BYTES_MAX};
use crate::wire::pb::duramen::v1 as pb;
use duramen_model::NodeHeartbeat;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use std::marker::PhantomData;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// The maximum size in bytes of the first frame on a stream between nodes, in which the sender introduces itself.
const INTRODUCTION_BYTES_MAX: usize = 16 << 10;
/// The maximum size in bytes of a request to join the cluster.
const JOIN_BYTES_MAX: usize = 256 << 10;
/// The maximum size in bytes of a command that one node forwards to another. It may hold a whole access policy.
pub const COMMAND_BYTES_MAX: usize = 8 << 20;
/// The maximum size in bytes of a request to change the catalogue.
const CHANGE_BYTES_MAX: usize = COMMAND_BYTES_MAX + (64 << 10);
/// The maximum size in bytes of a request for the end offsets of partitions.
const ENDS_BYTES_MAX: usize = 4 << 20;
/// The maximum size in bytes of a request about compaction, integrity checks, or cold files (the immutable files that
/// hold a partition's old records).
const COLD_BYTES_MAX: usize = 4 << 10;
/// The maximum size in bytes of a request about a transaction.
const TRANSACTION_BYTES_MAX: usize = 1 << 20;
/// The maximum number of participants in a transaction request, which is as many as a Kafka request can name.
const PARTICIPANTS_MAX: usize = 32_768;
/// The maximum size in bytes of a share group request. The limit leaves room for all of a group's partitions, even with
/// the longest names.
const SHARE_BYTES_MAX: usize = 8 << 20;
/// The maximum number of messages in one frame.
const MESSAGES_MAX: usize = 65_536;
/// The maximum number of partition leaderships that one frame announces.
const LEADS_MAX: usize = 65_536;
/// The maximum number of failed replicas in the health report (condition) that a node sends to its peers.
pub const CONDITION_REPLICAS_MAX: usize = 32_768;
/// The maximum size in bytes of a node's health report: eight bytes for each failed replica, plus room for the other
/// fields.
const CONDITION_BYTES_MAX: usize = 8 * CONDITION_REPLICAS_MAX + (4 << 10);
/// The maximum size in bytes of a change of a node's status, which may describe all of its replicas.
const STATUS_BYTES_MAX: usize = 64 * CONDITION_REPLICAS_MAX;
/// The maximum number of partitions in one request for end offsets.
pub const ENDS_MAX: usize = 10_000;
/// The maximum total number of Raft entries in the messages of one frame.
const FRAME_ENTRIES_MAX: usize = 2 * ENTRIES_MAX;
/// The minimum size in bytes of a sequence of record batches in a Raft entry. It is the size of one batch header.
const DATA_BYTES_MIN: usize = 61;

/// The reason that a message is rejected before it is decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MessageBoundsError {
    /// The message is longer than its type allows.
    #[error("{bytes} bytes where at most {bytes_max} are accepted")]
    Bytes {
        /// The message's length.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The message has more elements of one kind than any node sends.
    #[error("more than {count_max} {what} in one frame")]
    Count {
        /// The kind of element.
        what: &'static str,
        /// The limit.
        count_max: usize,
    },
    /// The message's record batches are shorter than one batch header.
    #[error("record batches of {bytes} bytes; one has at least {DATA_BYTES_MIN}")]
    Short {
        /// The length of the record batches.
        bytes: usize,
    },
    /// The bytes are not a valid protobuf message.
    #[error("a malformed protobuf message")]
    Unreadable,
}

/// A message between nodes whose encoded form is checked against size limits before it is decoded.
pub trait SizeLimitedPeerMessage: Message + Default + 'static {
    /// Checks whether the message may be decoded. `first` is true for the first message of a call.
    ///
    /// # Errors
    /// Fails if the message exceeds a limit or is malformed.
    fn check(bytes: &[u8], first: bool) -> Result<(), MessageBoundsError>;
}

fn at_most(bytes: &[u8], bytes_max: usize) -> Result<(), MessageBoundsError> {
    let bytes = bytes.len();
    if bytes > bytes_max { Err(MessageBoundsError::Bytes { bytes, bytes_max }) } else { Ok(()) }
}

fn count(
    counted: &mut usize,
    what: &'static str,
    count_max: usize,
) -> Result<(), MessageBoundsError> {
    *counted += 1;
    if *counted > count_max { Err(MessageBoundsError::Count { what, count_max }) } else { Ok(()) }
}

/// Calls `visit` with the field number and content of each length-delimited field in an encoded protobuf message.
fn fields<'b>(
    mut rest: &'b [u8],
    mut visit: impl FnMut(u32, &'b [u8]) -> Result<(), MessageBoundsError>,
) -> Result<(), MessageBoundsError> {
    let unreadable = |_| MessageBoundsError::Unreadable;
    while !rest.is_empty() {
        let (number, kind) = decode_key(&mut rest).map_err(unreadable)?;
        if kind != WireType::LengthDelimited {
            skip_field(kind, number, &mut rest, DecodeContext::default()).map_err(unreadable)?;
            continue;
        }
        let len = decode_varint(&mut rest).map_err(unreadable)?;
        let len = usize::try_from(len).ok().filter(|len| *len <= rest.len());
        let (field, behind) = rest.split_at(len.ok_or(MessageBoundsError::Unreadable)?);
        rest = behind;
        visit(number, field)?;
    }
    Ok(())
}

impl SizeLimitedPeerMessage for pb::PeerFrame {
    /// Checks the frame's size and element counts. The numbers in the patterns are the field numbers in `peer.proto`.
    fn check(bytes: &[u8], first: bool) -> Result<(), MessageBoundsError> {
        at_most(bytes, if first { INTRODUCTION_BYTES_MAX } else { FRAME_BYTES_MAX })?;
        let mut messages = 0;
        let mut leads = 0;
        let mut commits = 0;
        let mut entries = 0;
        let mut conditions = 0;
        let mut statuses = 0;
        let mut replicas = 0;
        let mut parts = 0;
        let mut calls = 0;
        let mut silent_leaders = 0;
        fields(bytes, |number, field| match number {
            2 => {
                count(&mut messages, "messages", MESSAGES_MAX)?;
                fields(field, |number, entry| {
                    if number != 15 {
                        return Ok(());
                    }
                    count(&mut entries, "entries", FRAME_ENTRIES_MAX)?;
                    fields(entry, |number, data| match number {
                        3 if data.len() < DATA_BYTES_MIN => {
                            Err(MessageBoundsError::Short { bytes: data.len() })
                        }
                        _ => Ok(()),
                    })
                })
            }
            3 => count(&mut leads, "leaders", LEADS_MAX),
            4 => count(&mut commits, "commits", MESSAGES_MAX),
            8 => count(&mut parts, "parts", SPLIT_MESSAGES_MAX),
            10 => fields(field, |number, _| match number {
                2 => {
                    count(&mut silent_leaders, "silent leaders", NodeHeartbeat::SILENT_LEADERS_MAX)
                }
                _ => Ok(()),
            }),
            11 => {
                count(&mut calls, "calls", FRAME_CALLS_MAX)?;
                at_most(field, FRAME_CALL_BYTES_MAX)
            }
            5 => {
                count(&mut conditions, "conditions", 1)?;
                at_most(field, CONDITION_BYTES_MAX)
            }
            6 => {
                count(&mut statuses, "statuses", 1)?;
                at_most(field, STATUS_BYTES_MAX)?;
                fields(field, |number, _| match number {
                    4 => count(&mut replicas, "replicas", CONDITION_REPLICAS_MAX),
                    _ => Ok(()),
                })
            }
            _ => Ok(()),
        })
    }
}

impl SizeLimitedPeerMessage for pb::JoinRequest {
    fn check(bytes: &[u8], _: bool) -> Result<(), MessageBoundsError> {
        at_most(bytes, JOIN_BYTES_MAX)
    }
}

impl SizeLimitedPeerMessage for pb::ChangeRequest {
    fn check(bytes: &[u8], _: bool) -> Result<(), MessageBoundsError> {
        at_most(bytes, CHANGE_BYTES_MAX)
    }
}

impl SizeLimitedPeerMessage for pb::EndsRequest {
    fn check(bytes: &[u8], _: bool) -> Result<(), MessageBoundsError> {
        at_most(bytes, ENDS_BYTES_MAX)?;
        let mut partitions = 0;
        fields(bytes, |number, _| match number {
            2 => count(&mut partitions, "partitions", ENDS_MAX),
            _ => Ok(()),
        })
    }
}

impl SizeLimitedPeerMessage for pb::ReadColdRequest {
    fn check(bytes: &[u8], _: bool) -> Result<(), MessageBoundsError> {
        at_most(bytes, COLD_BYTES_MAX)
    }
}

impl SizeLimitedPeerMessage for pb::CheckRequest {
    fn check(bytes: &[u8], _: bool) -> Result<(), MessageBoundsError> {
        at_most(bytes, COLD_BYTES_MAX)
    }
}

impl SizeLimitedPeerMessage for pb::CompactRequest {
    fn check(bytes: &[u8], _: bool) -> Result<(), MessageBoundsError> {
        at_most(bytes, COLD_BYTES_MAX)
    }
}

/// Checks the size and participant count of an encoded transaction request. The participants are in protobuf field 2.
fn check_participants(bytes: &[u8]) -> Result<(), MessageBoundsError> {
    at_most(bytes, TRANSACTION_BYTES_MAX)?;
    let mut participants = 0;
    fields(bytes, |number, _| match number {
        2 => count(&mut participants, "participants", PARTICIPANTS_MAX),
        _ => Ok(()),
    })
}

impl SizeLimitedPeerMessage for pb::EnlistRequest {
    fn check(bytes: &[u8], _: bool) -> Result<(), MessageBoundsError> {
        check_participants(bytes)
    }
}

impl SizeLimitedPeerMessage for pb::ShareRequest {
    fn check(bytes: &[u8], _: bool) -> Result<(), MessageBoundsError> {
        at_most(bytes, SHARE_BYTES_MAX)
    }
}

impl SizeLimitedPeerMessage for pb::MarkRequest {
    fn check(bytes: &[u8], _: bool) -> Result<(), MessageBoundsError> {
        check_participants(bytes)
    }
}

impl SizeLimitedPeerMessage for pb::PeerNotice {
    fn check(bytes: &[u8], _: bool) -> Result<(), MessageBoundsError> {
        at_most(bytes, FRAME_BYTES_MAX)?;
        let mut replies = 0;
        fields(bytes, |number, _| match number {
            4 => count(&mut replies, "replies", FRAME_CALLS_MAX),
            _ => Ok(()),
        })
    }
}

/// Implements `SizeLimitedPeerMessage` for responses. They come from a node that this node chose to call, so only their size is
/// checked.
macro_rules! answers {
    ($($answer:ty),+) => {
        $(impl SizeLimitedPeerMessage for $answer {
            fn check(bytes: &[u8], _: bool) -> Result<(), MessageBoundsError> {
                at_most(bytes, FRAME_BYTES_MAX)
            }
        })+
    };
}

answers!(pb::JoinResponse, pb::ChangeResponse, pb::EndsResponse);
answers!(pb::EnlistResponse, pb::MarkResponse, pb::ShareResponse);
answers!(pb::ReadColdResponse, pb::CompactResponse, pb::CheckResponse);

/// The codec of `duramen.v1.Peer`, which checks messages before it decodes them.
#[derive(Debug)]
pub struct PeerCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for PeerCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + 'static, U: SizeLimitedPeerMessage> Codec for PeerCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = PeerMessageEncoder<T>;
    type Decoder = BoundedPeerMessageDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        PeerMessageEncoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        BoundedPeerMessageDecoder { is_first: true, kind: PhantomData }
    }
}

/// The encoder of [`PeerCodec`]. It allocates the whole message first, because growing the buffer field by field would
/// copy a frame's record batches several times.
#[derive(Debug)]
pub struct PeerMessageEncoder<T>(PhantomData<T>);

impl<T: Message> Encoder for PeerMessageEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(message.encoded_len());
        message.encode(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

/// The decoder of [`PeerCodec`], which checks each message's limits first. Each gRPC call has its own decoder.
#[derive(Debug)]
pub struct BoundedPeerMessageDecoder<U> {
    is_first: bool,
    kind: PhantomData<U>,
}

impl<U: SizeLimitedPeerMessage> Decoder for BoundedPeerMessageDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        let invalid = |reason: String| Status::invalid_argument(format!("a node sent {reason}"));
        let is_first = std::mem::take(&mut self.is_first);
        // This copies nothing: the decoded message shares the received bytes.
        let bytes = bytes::Buf::copy_to_bytes(buffer, bytes::Buf::remaining(buffer));
        U::check(&bytes, is_first).map_err(|reason| invalid(reason.to_string()))?;
        U::decode(bytes).map(Some).map_err(|_| invalid(MessageBoundsError::Unreadable.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::bytes::Bytes;

    fn check(frame: &pb::PeerFrame, first: bool) -> Result<(), MessageBoundsError> {
        pb::PeerFrame::check(&frame.encode_to_vec(), first)
    }

    fn of_entries(entries: Vec<pb::GroupEntry>) -> pb::PeerFrame {
        let message = pb::GroupMessage { entries, ..Default::default() };
        pb::PeerFrame { messages: vec![message], ..Default::default() }
    }

    #[test]
    fn no_more_calls_or_replies_are_decoded_than_may_be_unanswered() {
        for (count, is_accepted) in [(FRAME_CALLS_MAX, true), (FRAME_CALLS_MAX + 1, false)] {
            let calls = vec![pb::FrameCall::default(); count];
            let frame = pb::PeerFrame { calls, ..Default::default() }.encode_to_vec();
            assert_eq!(pb::PeerFrame::check(&frame, false).is_ok(), is_accepted);
            let replies = vec![pb::FrameReply::default(); count];
            let notice = pb::PeerNotice { replies, ..Default::default() }.encode_to_vec();
            assert_eq!(pb::PeerNotice::check(&notice, false).is_ok(), is_accepted);
        }
    }

    #[test]
    fn what_nodes_send_each_other_is_let_through() {
        let data = vec![Bytes::from(vec![7; 61]), Bytes::from(vec![8; 1 << 20])];
        let stored = pb::GroupEntry { term: 1, index: 2, data, ..Default::default() };
        let internal = pb::GroupEntry { is_internal: true, ..Default::default() };
        let mut frame = of_entries([vec![stored; 3], vec![internal; 1000]].concat());
        frame.leads = vec![pb::Leads { group: 1, term: 2, replica: 3 }; 10_000];
        assert_eq!(check(&frame, false), Ok(()));
        let introduction = pb::Introduction { uuid: "u".repeat(1024), ..Default::default() };
        let first = pb::PeerFrame { introduction: Some(introduction), ..Default::default() };
        assert_eq!(check(&first, true), Ok(()));
    }

    #[test]
    fn a_condition_is_bounded() {
        let naming = |count| {
            let failed_replicas = vec![u64::MAX; count];
            let condition = Some(pb::NodeCondition { failed_replicas, ..Default::default() });
            check(&pb::PeerFrame { condition, ..Default::default() }, false)
        };
        assert_eq!(naming(CONDITION_REPLICAS_MAX), Ok(()));
        assert!(matches!(
            naming(2 * CONDITION_REPLICAS_MAX),
            Err(MessageBoundsError::Bytes { .. })
        ));
    }

    #[test]
    fn an_introduction_is_short() {
        let bytes_max = INTRODUCTION_BYTES_MAX;
        let frame = of_entries(vec![pb::GroupEntry::default(); bytes_max]);
        let refused = check(&frame, true).unwrap_err();
        assert!(matches!(refused, MessageBoundsError::Bytes { .. }), "{refused}");
    }

    #[test]
    fn parts_without_content_are_counted_before_they_take_memory() {
        let messages = vec![pb::GroupMessage::default(); MESSAGES_MAX + 1];
        let frame = pb::PeerFrame { messages, ..Default::default() };
        let count_max = MESSAGES_MAX;
        assert_eq!(
            check(&frame, false),
            Err(MessageBoundsError::Count { what: "messages", count_max })
        );
        let message = of_entries(vec![pb::GroupEntry::default(); ENTRIES_MAX]).messages.remove(0);
        let mut frame = pb::PeerFrame { messages: vec![message; 2], ..Default::default() };
        assert_eq!(check(&frame, false), Ok(()));
        frame.messages.extend(of_entries(vec![pb::GroupEntry::default()]).messages);
        let count_max = FRAME_ENTRIES_MAX;
        assert_eq!(
            check(&frame, false),
            Err(MessageBoundsError::Count { what: "entries", count_max })
        );
        let leads = vec![pb::Leads::default(); LEADS_MAX + 1];
        let frame = pb::PeerFrame { leads, ..Default::default() };
        let count_max = LEADS_MAX;
        assert_eq!(
            check(&frame, false),
            Err(MessageBoundsError::Count { what: "leaders", count_max })
        );
        let data = vec![Bytes::from_static(b""); 10];
        let frame = of_entries(vec![pb::GroupEntry { data, ..Default::default() }]);
        assert_eq!(check(&frame, false), Err(MessageBoundsError::Short { bytes: 0 }));
    }

    #[test]
    fn calls_have_limits_of_their_own() {
        let request = pb::JoinRequest { name: "n".repeat(JOIN_BYTES_MAX), ..Default::default() };
        let refused = pb::JoinRequest::check(&request.encode_to_vec(), true).unwrap_err();
        assert!(matches!(refused, MessageBoundsError::Bytes { .. }), "{refused}");
        let large_policy = Bytes::from(vec![0; 20_000 * 200]);
        let request = pb::ChangeRequest { command: large_policy, ..Default::default() };
        assert_eq!(pb::ChangeRequest::check(&request.encode_to_vec(), true), Ok(()));
        let command = Bytes::from(vec![0; CHANGE_BYTES_MAX]);
        let request = pb::ChangeRequest { command, ..Default::default() };
        assert!(pb::ChangeRequest::check(&request.encode_to_vec(), true).is_err());
        let partitions = vec![pb::PartitionName::default(); ENDS_MAX + 1];
        let request = pb::EndsRequest { partitions, ..Default::default() };
        let count_max = ENDS_MAX;
        let refused = pb::EndsRequest::check(&request.encode_to_vec(), true);
        assert_eq!(refused, Err(MessageBoundsError::Count { what: "partitions", count_max }));
    }

    proptest::proptest! {
        #[test]
        fn whatever_is_let_through_can_be_looked_through_to_its_end(
            bytes in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..300),
        ) {
            let looked = pb::PeerFrame::check(&bytes, false);
            // If the protobuf decoder accepts the bytes, the bounds check must not call them unreadable.
            if pb::PeerFrame::decode(&bytes[..]).is_ok() {
                proptest::prop_assert_ne!(looked, Err(MessageBoundsError::Unreadable));
            }
        }
    }
}
