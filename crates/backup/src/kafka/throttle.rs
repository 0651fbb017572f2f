//! Handles Kafka's quotas. A broker that enforces a quota puts a throttle time in its response, and reads nothing from
//! the connection until that time has passed. A fetch that would exceed the quota gets a response without records
//! (KIP-219).

use kafka_protocol::messages::{
    DescribeClusterResponse, DescribeConfigsResponse, FetchResponse, ListGroupsResponse,
    ListOffsetsResponse, MetadataResponse, OffsetFetchResponse,
};
use std::cell::Cell;
use std::time::Duration;

/// The maximum number of bytes that one fetch requests. Kafka always sends the first batch, even if it is larger.
const FETCH_BYTES_MAX: i32 = 4 << 20;
const FETCH_BYTES_MIN: i32 = 16 << 10;

/// A response that can ask the client to pause.
pub(super) trait HasThrottleTime {
    /// Returns the throttle time, which is zero unless the client has exceeded a quota.
    fn throttle_time(&self) -> Duration;
}

macro_rules! impl_throttle_time {
    ($($response:ty),*) => {$(
        impl HasThrottleTime for $response {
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

/// The number of bytes that a fetch requests. All partitions use the same size because they share one quota. A
/// partition with larger fetches than the others might never fit into the remaining quota.
pub(super) struct SharedFetchMaxBytes(Cell<i32>);

impl Default for SharedFetchMaxBytes {
    fn default() -> Self {
        Self(Cell::new(FETCH_BYTES_MAX))
    }
}

impl SharedFetchMaxBytes {
    pub fn bytes(&self) -> i32 {
        self.0.get()
    }

    /// Halves the fetch size if the response was throttled, and otherwise increases it by an eighth.
    pub fn adapt(&self, throttle_time: Duration) {
        let bytes = self.0.get();
        let adapted = if throttle_time.is_zero() { bytes + bytes / 8 } else { bytes / 2 };
        self.0.set(adapted.clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX));
    }
}
