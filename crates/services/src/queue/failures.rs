//! The last delivery failure of each message. A message without a failure has no entry.

use super::stored::StoredDeliveryFailure;
use crate::memory::RoomToGrow;
use crate::split_table::SplitMap;
use duramen_api::queue::{DeliveryFailure, ERROR_BYTES_MAX, LEASE_ENDED};
use duramen_model::Timestamp;

/// The maximum total size of the error texts in one request, in bytes, so that they fit into one event record.
const REQUEST_ERRORS_MAX: usize = 1 << 20;
/// The memory budget for a queue shard's error texts, in bytes. Once it is used up, new error texts are truncated to
/// [`SHORT_BYTES`].
const SHARD_ERRORS_MAX: usize = 256 << 20;
const SHORT_BYTES: usize = 100;
/// The size of a failure in a response, excluding its error text, in bytes.
const RESPONSE_OVERHEAD_BYTES: usize = 32;
/// The text that replaces the middle of a truncated error.
const GAP: &str = " … ";

/// The last delivery failures of a queue shard's messages, keyed by each message's slab index.
#[derive(Debug, Default)]
pub(super) struct DeliveryFailures {
    by_message: SplitMap<u32, StoredDeliveryFailure>,
    error_bytes: usize,
}

impl DeliveryFailures {
    /// Estimates the memory of all failures, in a map that is half full.
    pub fn memory_bytes(&self) -> usize {
        2 * self.by_message.len() * size_of::<(u32, StoredDeliveryFailure)>() + self.error_bytes
    }

    pub fn get(&self, at: u32) -> Option<&StoredDeliveryFailure> {
        self.by_message.get(&at)
    }

    pub fn set(&mut self, at: u32, failure: StoredDeliveryFailure) {
        self.remove(at);
        self.error_bytes += failure.error.len();
        self.by_message.insert(at, failure);
    }

    pub fn remove(&mut self, at: u32) {
        if let Some(failure) = self.by_message.remove(&at) {
            self.error_bytes -= failure.error.len();
        }
    }

    /// Returns the number of bytes that a message's last delivery failure adds to a response, or 0 if it has none.
    pub fn response_bytes(&self, at: u32) -> usize {
        self.get(at).map_or(0, |failure| failure.text().len() + RESPONSE_OVERHEAD_BYTES)
    }

    /// Returns the maximum length of each error text, in bytes. `errors` is the number of error texts in the request.
    pub fn error_bytes_max(&self, errors: usize, room: &RoomToGrow) -> usize {
        if self.error_bytes >= SHARD_ERRORS_MAX || (errors > 0 && room.rejects()) {
            return SHORT_BYTES;
        }
        (REQUEST_ERRORS_MAX / errors.max(1)).clamp(SHORT_BYTES, ERROR_BYTES_MAX)
    }
}

impl StoredDeliveryFailure {
    pub fn lease_ended(at: i64) -> Self {
        Self { at, lease_ended: true, ..Self::default() }
    }

    pub fn returned(at: i64, error: &str) -> Self {
        Self { at, error: error.to_owned(), ..Self::default() }
    }

    pub fn text(&self) -> &str {
        if self.lease_ended { LEASE_ENDED } else { &self.error }
    }

    /// Converts the failure to the form that clients see.
    pub fn to_client_failure(&self, is_dead: bool) -> DeliveryFailure {
        let attempts = self.attempts;
        let time = Timestamp(self.at / 1_000);
        DeliveryFailure { attempts, error: self.text().to_owned(), time, is_dead }
    }
}

/// Shortens a long error text by removing its middle. Both ends are kept, because some programming languages print the
/// cause of an error first and others print it last.
pub(super) fn truncate_middle(error: &str, bytes_max: usize) -> String {
    if error.len() <= bytes_max {
        return error.to_owned();
    }
    let half = bytes_max.saturating_sub(GAP.len()) / 2;
    let is_boundary = |at: &usize| error.is_char_boundary(*at);
    let head = (0..=half).rfind(is_boundary).unwrap_or_default();
    let tail = (error.len() - half..error.len()).find(is_boundary).unwrap_or(error.len());
    [&error[..head], GAP, &error[tail..]].concat()
}
