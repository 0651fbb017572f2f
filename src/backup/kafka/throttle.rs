//! Kafka's quotas. A broker that enforces one names a pause in its response, and reads nothing from the connection
//! until that has passed. It responds to a fetch without records if those would exceed the quota (KIP-219).

use kafka_protocol::messages::{
    DescribeClusterResponse, DescribeConfigsResponse, FetchResponse, ListGroupsResponse,
    ListOffsetsResponse, MetadataResponse, OffsetFetchResponse,
};
use std::cell::Cell;
use std::time::Duration;

/// The range of what one fetch requests. Kafka sends the first batch whatever its size.
const FETCH_BYTES_MAX: i32 = 4 << 20;
const FETCH_BYTES_MIN: i32 = 16 << 10;

/// A response that can ask the client to pause.
pub(super) trait ThrottleTime {
    /// Zero unless the client has exceeded a quota.
    fn throttle_time(&self) -> Duration;
}

macro_rules! impl_throttle_time {
    ($($response:ty),*) => {$(
        impl ThrottleTime for $response {
            fn throttle_time(&self) -> Duration {
                Duration::from_millis(self.throttle_time_ms.try_into().unwrap_or(0))
            }
        }
    )*};
}

impl_throttle_time!(
    DescribeClusterResponse,
    DescribeConfigsResponse,
    FetchResponse,
    ListGroupsResponse,
    ListOffsetsResponse,
    MetadataResponse,
    OffsetFetchResponse
);

/// How much a fetch requests. The partitions share one quota, so they share this size: otherwise one that requests more
/// than the others leave would never get its turn.
pub(super) struct FetchSize(Cell<i32>);

impl Default for FetchSize {
    fn default() -> Self {
        Self(Cell::new(FETCH_BYTES_MAX))
    }
}

impl FetchSize {
    pub fn bytes(&self) -> i32 {
        self.0.get()
    }

    /// Halves the size after a throttled response, and lets it grow slowly after any other.
    pub fn adapt(&self, throttle_time: Duration) {
        let bytes = self.0.get();
        let adapted = if throttle_time.is_zero() { bytes + bytes / 8 } else { bytes / 2 };
        self.0.set(adapted.clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX));
    }
}
