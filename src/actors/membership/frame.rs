//! Determines the length of a gossip message on a TCP connection from its first bytes, so that an oversized message can
//! be rejected early. memberlist's own reader would allocate the claimed length at once, up to 4 GiB.
//!
//! A message consists of a label, followed by an encrypted or a plain message. Compressed and compound messages are not
//! supported, because nodes send them only in UDP packets.

use memberlist::proto::EncryptionAlgorithm;

const LABELED: u8 = 12;
const ENCRYPTED: u8 = 15;
/// The type tags of memberlist's unencrypted messages. The first is a ping, and the last an error response.
const PLAIN: std::ops::RangeInclusive<u8> = 2..=11;
/// The length of an encrypted message's header, which holds the tag, the algorithm and the payload length.
const ENCRYPTED_HEADER: usize = 6;

/// The reason why a gossip message on a TCP connection is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GossipFrameError {
    /// The message does not begin like a duramen gossip message.
    Foreign,
    /// The message exceeds the size limit.
    TooLong,
}

/// Returns the total length of the gossip message that begins with `bytes`, including memberlist's label prefix.
/// Returns `None` if more bytes are needed to determine the length.
///
/// # Errors
/// Fails if the message is not a duramen gossip message, or is too long.
pub fn len(bytes: &[u8], len_max: usize) -> Result<Option<usize>, GossipFrameError> {
    let Some(&tag) = bytes.first() else { return Ok(None) };
    if tag != LABELED {
        return Err(GossipFrameError::Foreign);
    }
    let Some(&label) = bytes.get(1) else { return Ok(None) };
    let start = 2 + usize::from(label);
    let Some(rest) = bytes.get(start..).filter(|rest| !rest.is_empty()) else { return Ok(None) };
    let inner = match rest[0] {
        ENCRYPTED => encrypted_len(rest)?,
        tag if PLAIN.contains(&tag) => plain_len(rest)?,
        _ => return Err(GossipFrameError::Foreign),
    };
    let whole = inner.map(|inner| start + inner);
    if whole.is_some_and(|whole| whole > len_max) {
        return Err(GossipFrameError::TooLong);
    }
    Ok(whole)
}

fn encrypted_len(rest: &[u8]) -> Result<Option<usize>, GossipFrameError> {
    let Some(&[_, algorithm, a, b, c, d]) = rest.first_chunk::<ENCRYPTED_HEADER>() else {
        return Ok(None);
    };
    let algorithm = EncryptionAlgorithm::from(algorithm);
    if algorithm.is_unknown() {
        return Err(GossipFrameError::Foreign);
    }
    let payload = u32::from_be_bytes([a, b, c, d]) as usize;
    let around = algorithm.nonce_size() + algorithm.encrypted_suffix_len(payload);
    Ok(Some(ENCRYPTED_HEADER + around + payload))
}

fn plain_len(rest: &[u8]) -> Result<Option<usize>, GossipFrameError> {
    let mut payload = 0_u64;
    for (at, byte) in rest[1..].iter().take(5).enumerate() {
        payload |= u64::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            let payload = usize::try_from(payload).map_err(|_| GossipFrameError::TooLong)?;
            return Ok(Some(2 + at + payload));
        }
    }
    if rest.len() > 5 { Err(GossipFrameError::Foreign) } else { Ok(None) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MAX: usize = 1 << 20;

    fn labeled(rest: &[u8]) -> Vec<u8> {
        [&[LABELED, 7], b"duramen".as_slice(), rest].concat()
    }

    #[test]
    fn a_message_is_as_long_as_its_first_bytes_say() {
        assert_eq!(len(&labeled(&[2, 0]), MAX), Ok(Some(11)), "an empty ping");
        assert_eq!(len(&labeled(&[8, 0x80, 0x02]), MAX), Ok(Some(9 + 3 + 256)));
        // Encryption without padding adds 28 bytes: 12 before the payload and 16 after it.
        assert_eq!(len(&labeled(&[ENCRYPTED, 1, 0, 0, 1, 0]), MAX), Ok(Some(9 + 6 + 28 + 256)));
    }

    #[test]
    fn four_gigabytes_are_refused_before_there_is_room_for_them() {
        assert_eq!(
            len(&labeled(&[ENCRYPTED, 1, 255, 255, 255, 255]), MAX),
            Err(GossipFrameError::TooLong)
        );
        assert_eq!(
            len(&labeled(&[8, 255, 255, 255, 255, 15]), MAX),
            Err(GossipFrameError::TooLong)
        );
        assert_eq!(
            len(&labeled(&[8, 255, 255, 255, 255, 255, 1]), MAX),
            Err(GossipFrameError::Foreign)
        );
    }

    #[test]
    fn what_none_of_ours_sends_is_foreign_by_its_first_bytes() {
        for rest in [[1, 0], [13, 1], [14, 0], [12, 0], [0, 0], [99, 0], [ENCRYPTED, 77]] {
            let long = [rest.as_slice(), &[0; 16]].concat();
            assert_eq!(len(&labeled(&long), MAX), Err(GossipFrameError::Foreign), "{rest:?}");
        }
        assert_eq!(len(b"GET / HTTP/1.1", MAX), Err(GossipFrameError::Foreign));
    }

    proptest! {
        #[test]
        fn more_bytes_never_change_what_the_first_ones_said(
            rest in prop::collection::vec(any::<u8>(), 0..40),
            cut in 0..40_usize,
        ) {
            let whole = labeled(&rest);
            let part = len(&whole[..cut.min(whole.len())], MAX);
            if part != Ok(None) {
                prop_assert_eq!(part, len(&whole, MAX));
            }
        }
    }
}
