//! Joins the parts in which a node sends large messages over a slow link.

use super::bounded::{MessageBoundsError, SizeLimitedPeerMessage};
use super::convert::FRAME_BYTES_MAX;
use crate::wire::pb::duramen::v1 as pb;
use bytes::Bytes;
use prost::Message;
use std::collections::BTreeMap;

/// The maximum number of incomplete messages on one stream.
pub const SPLIT_MESSAGES_MAX: usize = 16;
/// The maximum total size of these messages, in bytes.
pub const SPLIT_BYTES_MAX: u64 = FRAME_BYTES_MAX as u64;

/// The incomplete messages of one stream, by Raft group.
#[derive(Debug, Default)]
pub struct MessageAssembler(BTreeMap<u64, IncompleteMessage>);

#[derive(Debug)]
struct IncompleteMessage {
    total_bytes: u64,
    received: Vec<u8>,
}

impl MessageAssembler {
    /// Takes the frame's parts, and appends the messages that they complete to the frame's messages.
    ///
    /// # Errors
    /// Fails if the parts exceed a limit, or do not form a message.
    pub fn assemble(&mut self, frame: &mut pb::PeerFrame) -> Result<(), MessageBoundsError> {
        for part in std::mem::take(&mut frame.parts) {
            let mut message = match self.0.remove(&part.group) {
                Some(message) => message,
                None => self.begin(part.total_bytes)?,
            };
            let received_bytes = (message.received.len() + part.content.len()) as u64;
            if part.total_bytes != message.total_bytes || received_bytes > message.total_bytes {
                return Err(MessageBoundsError::Unreadable);
            }
            message.received.extend_from_slice(&part.content);
            if received_bytes < message.total_bytes {
                self.0.insert(part.group, message);
            } else {
                frame.messages.push(decode(message.received.into())?);
            }
        }
        Ok(())
    }

    fn begin(&self, total_bytes: u64) -> Result<IncompleteMessage, MessageBoundsError> {
        if self.0.len() >= SPLIT_MESSAGES_MAX {
            return Err(MessageBoundsError::Count {
                what: "split messages",
                count_max: SPLIT_MESSAGES_MAX,
            });
        }
        let used_bytes: u64 = self.0.values().map(|message| message.total_bytes).sum();
        let bytes = usize::try_from(total_bytes).unwrap_or(usize::MAX);
        let bytes_max = (SPLIT_BYTES_MAX - used_bytes) as usize;
        if bytes > bytes_max {
            return Err(MessageBoundsError::Bytes { bytes, bytes_max });
        }
        Ok(IncompleteMessage { total_bytes, received: Vec::with_capacity(bytes) })
    }
}

fn decode(bytes: Bytes) -> Result<pb::GroupMessage, MessageBoundsError> {
    pb::PeerFrame::check(&bytes, false)?;
    let mut frame = pb::PeerFrame::decode(bytes).map_err(|_| MessageBoundsError::Unreadable)?;
    frame.messages.pop().filter(|_| frame.messages.is_empty()).ok_or(MessageBoundsError::Unreadable)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(parts: impl IntoIterator<Item = (u64, u64)>) -> bool {
        let content = || Bytes::from_static(&[0xff; 4]);
        let part =
            |(group, total_bytes)| pb::MessagePart { group, total_bytes, content: content() };
        let parts = parts.into_iter().map(part).collect();
        MessageAssembler::default()
            .assemble(&mut pb::PeerFrame { parts, ..Default::default() })
            .is_ok()
    }

    #[test]
    fn parts_are_bounded_and_must_form_a_message() {
        assert!(accepts((0..16).map(|group| (group, 100))));
        assert!(!accepts((0..17).map(|group| (group, 100))));
        assert!(!accepts([(1, 100), (2, SPLIT_BYTES_MAX)]));
        assert!(!accepts([(1, 100), (1, 200)]), "the size changes");
        assert!(!accepts([(1, 6), (1, 6)]), "too many bytes");
        assert!(!accepts([(1, 4)]), "not a message");
    }
}
