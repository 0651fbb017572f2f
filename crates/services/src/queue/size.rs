//! Estimates the size of a message in a response, so that a queue shard leases no more messages than a worker can
//! receive in one response.

/// The bytes that a delivery adds to the stored message: its id as text, its attempt, its lease expiry, and framing.
const DELIVERY_BYTES: usize = 64;

/// The size of a delivered message, rounded up and encoded in one byte with three bits of mantissa and five of
/// exponent.
#[derive(Debug, Clone, Copy)]
pub(super) struct ApproximateMessageSize(u8);

impl ApproximateMessageSize {
    /// Returns the size in a response of a message whose stored record is `stored_bytes` long.
    pub fn of(stored_bytes: usize) -> Self {
        let bytes = stored_bytes + DELIVERY_BYTES;
        let exponent = bytes.ilog2() as usize - 3;
        let code = 8 * exponent + bytes.div_ceil(1 << exponent) - 8;
        Self(u8::try_from(code).unwrap_or(u8::MAX))
    }

    /// Returns the size in bytes, overestimated by at most an eighth.
    pub fn bytes(self) -> usize {
        (8 + usize::from(self.0 % 8)) << (self.0 / 8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn a_size_is_rounded_up_by_an_eighth_at_most(bits in 0..30usize, low: u32) {
            let stored = low as usize % (1 << bits);
            let exact = stored + DELIVERY_BYTES;
            let rounded = ApproximateMessageSize::of(stored).bytes();
            assert!((exact..=exact + exact / 8).contains(&rounded), "{exact} {rounded}");
        }
    }
}
