//! Finds where gRPC messages end in a body that arrives in pieces.

/// The size of the prefix of each gRPC message, which holds a compression flag and the message's length.
pub(super) const PREFIX_BYTES: usize = 5;

#[derive(Debug, Default)]
pub(super) struct GrpcFrameTracker {
    prefix: [u8; PREFIX_BYTES],
    /// How many bytes of the current message have arrived, including its prefix.
    pub arrived: usize,
    /// The length of the longest message so far.
    pub longest: usize,
}

impl GrpcFrameTracker {
    /// Advances past newly received bytes of the body. Returns whether they complete a gRPC message.
    pub fn advance(&mut self, mut bytes: &[u8]) -> bool {
        let mut is_complete = false;
        while !bytes.is_empty() {
            let is_prefix = self.arrived < PREFIX_BYTES;
            let end = if is_prefix { PREFIX_BYTES } else { self.message_len() };
            let (part, rest) = bytes.split_at(bytes.len().min(end - self.arrived));
            if is_prefix {
                self.prefix[self.arrived..self.arrived + part.len()].copy_from_slice(part);
            }
            self.arrived += part.len();
            bytes = rest;
            if self.arrived >= PREFIX_BYTES {
                self.longest = self.longest.max(self.message_len() - PREFIX_BYTES);
                if self.arrived == self.message_len() {
                    self.arrived = 0;
                    is_complete = true;
                }
            }
        }
        is_complete
    }

    /// Returns how many more bytes are needed to complete the current message's length prefix. Once the prefix is
    /// complete, returns how many are needed to complete the message.
    pub fn missing(&self) -> usize {
        if self.arrived < PREFIX_BYTES {
            PREFIX_BYTES - self.arrived
        } else {
            self.message_len() - self.arrived
        }
    }

    /// The length of the current message, with its prefix.
    fn message_len(&self) -> usize {
        let [_, length @ ..] = self.prefix;
        PREFIX_BYTES + u32::from_be_bytes(length) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn message(bytes: usize) -> Vec<u8> {
        let mut framed = vec![0];
        framed.extend((bytes as u32).to_be_bytes());
        framed.extend((0..bytes).map(|at| at as u8));
        framed
    }

    proptest! {
        #[test]
        fn messages_end_where_they_end_however_they_are_cut(
            sizes in proptest::collection::vec(0usize..40, 0..12),
            rest in 0usize..30,
            cuts in proptest::collection::vec(1usize..20, 1..12),
        ) {
            let mut all: Vec<u8> = sizes.iter().flat_map(|bytes| message(*bytes)).collect();
            let whole = all.len();
            all.extend(&message(40)[..rest]);
            let mut framing = GrpcFrameTracker::default();
            let mut at = 0;
            for cut in cuts.iter().cycle() {
                if at == all.len() {
                    break;
                }
                let end = all.len().min(at + cut);
                framing.advance(&all[at..end]);
                at = end;
            }
            prop_assert_eq!(framing.arrived, all.len() - whole);
        }
    }
}
