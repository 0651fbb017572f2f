//! The id of a message in the work queue, and its text form.

use std::fmt;
use std::str::FromStr;

/// The cluster-wide unique id of a queue message. It consists of the message's queue shard and an id within that shard.
/// The text form is the shard number, a hyphen, and twenty letters and digits that sort by time (the format of
/// <https://github.com/rs/xid>).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MessageId {
    /// The queue shard. The upper three bytes hold the namespace id, and the lowest byte holds the shard's index.
    pub shard: u32,
    /// The part of the message id that is unique within the message's queue shard.
    pub xid: TimeOrderedUniqueId,
}

/// The maximum number of queue shards in a namespace.
pub const SHARDS_MAX: u32 = 256;

impl MessageId {
    /// Combines a namespace id and a queue shard's index into the shard number that message ids contain. Returns `None`
    /// if either value is too large.
    pub fn shard(namespace: u32, partition: u32) -> Option<u32> {
        let high = namespace.checked_mul(SHARDS_MAX)?;
        (partition < SHARDS_MAX).then_some(high | partition)
    }

    /// Returns the namespace id.
    pub fn namespace(self) -> u32 {
        self.shard / SHARDS_MAX
    }

    /// Returns the index of the message's queue shard within its namespace.
    pub fn partition(self) -> u32 {
        self.shard % SHARDS_MAX
    }
}

/// A twelve-byte id: four bytes of Unix time in seconds, five random bytes, and a three-byte counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct TimeOrderedUniqueId(pub [u8; 12]);

/// Converts a record's twelve-byte key to an id. A key of any other length yields the all-zero id, which no message
/// has.
impl From<&[u8]> for TimeOrderedUniqueId {
    fn from(key: &[u8]) -> Self {
        Self(key.try_into().unwrap_or_default())
    }
}

const DIGITS: &[u8; 32] = b"0123456789abcdefghijklmnopqrstuv";
const XID_LENGTH: usize = 20;

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = [0; 16];
        bytes[..12].copy_from_slice(&self.xid.0);
        // 96 bits make nineteen base-32 digits and one bit, so the last digit is padded with zero bits.
        let bits = u128::from_be_bytes(bytes);
        let digits: [u8; XID_LENGTH] =
            std::array::from_fn(|place| DIGITS[(bits >> (123 - 5 * place)) as usize & 31]);
        write!(f, "{}-{}", self.shard, str::from_utf8(&digits).unwrap_or_default())
    }
}

/// The error for a string that is not a valid message id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not the id of a message: use the id that was returned when the message was enqueued")]
pub struct ParseMessageIdError;

impl FromStr for MessageId {
    type Err = ParseMessageIdError;

    fn from_str(text: &str) -> Result<Self, ParseMessageIdError> {
        let (shard, xid) = text.split_once('-').ok_or(ParseMessageIdError)?;
        let shard = shard.parse().map_err(|_| ParseMessageIdError)?;
        if xid.len() != XID_LENGTH {
            return Err(ParseMessageIdError);
        }
        let mut bits = 0u128;
        for (place, letter) in xid.bytes().enumerate() {
            let digit = match letter {
                b'0'..=b'9' => letter - b'0',
                b'a'..=b'v' => letter - b'a' + 10,
                _ => return Err(ParseMessageIdError),
            };
            bits |= u128::from(digit) << (123 - 5 * place);
        }
        let bytes = bits.to_be_bytes();
        let (xid, rest) = bytes.split_first_chunk().ok_or(ParseMessageIdError)?;
        if rest == [0; 4] {
            Ok(Self { shard, xid: TimeOrderedUniqueId(*xid) })
        } else {
            Err(ParseMessageIdError)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn an_id_survives_as_text_and_sorts_by_time(a: (u32, [u8; 12]), b: [u8; 12]) {
            let id = |xid| MessageId { shard: a.0, xid: TimeOrderedUniqueId(xid) };
            let first = id(a.1);
            let second = id(b);
            prop_assert_eq!(first.to_string().parse(), Ok(first));
            prop_assert_eq!(first.cmp(&second), first.to_string().cmp(&second.to_string()));
        }
    }

    #[test]
    fn other_texts_are_no_ids() {
        for text in ["", "1", "1-", "-1-00000000000000000000", "1-0000000000000000000w"] {
            assert_eq!(text.parse::<MessageId>(), Err(ParseMessageIdError), "{text}");
        }
        assert!("7-0000000000000000000g".parse::<MessageId>().is_ok());
        assert!("7-00000000000000000001".parse::<MessageId>().is_err(), "bits that no id has");
    }

    #[test]
    fn an_id_names_its_namespace_and_shard() {
        let shard = MessageId::shard(70_000, 255).unwrap();
        let id = MessageId { shard, xid: TimeOrderedUniqueId::default() };
        assert_eq!((id.namespace(), id.partition()), (70_000, 255));
        assert_eq!((MessageId::shard(1 << 24, 0), MessageId::shard(1, 256)), (None, None));
    }
}
