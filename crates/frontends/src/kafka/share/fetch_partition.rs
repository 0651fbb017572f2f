//! The state of one partition in a `ShareFetch` or `ShareAcknowledge`: what remains to be sent to the coordinator, and
//! the response.

use super::read::ShareFetchReadResult;
use super::request::TopicIdPartition;
use crate::kafka::errors::{Code, KafkaError, read_error_code};
use crate::kafka::redirect::CurrentLeader;
use bytes::Bytes;
use duramen_api::groups::share::{
    AcquiredRecordRange, PartitionAckAndAcquireRequest, PartitionAcquireOutcome, RelayError,
};
use duramen_api::partition::ReadError;

/// The state of one partition in a `ShareFetch` or `ShareAcknowledge` request.
#[derive(Debug)]
pub struct ShareFetchPartitionState {
    pub topic_partition: TopicIdPartition,
    pub fetch_result: Result<(), KafkaError>,
    /// The result of the acknowledgements, or `None` if there are none or they have not been sent yet.
    pub ack_result: Option<Result<(), KafkaError>>,
    pub batches: Vec<Bytes>,
    pub acquired: Vec<AcquiredRecordRange>,
    /// The current leader, set if the client sent the request to the wrong node.
    pub leader: Option<CurrentLeader>,
    /// The data for the next request to the share coordinator, or `None` if the client may not access the partition.
    pub pending: Option<PartitionAckAndAcquireRequest>,
    pub is_fetched: bool,
    pub initial_offset: Option<u64>,
    /// In a tiered partition, the next offset to deliver to the share group, as last reported by the coordinator.
    pub next_delivery: Option<u64>,
    /// Whether the fetch may hold locks on records that it does not send to the client. This is possible after a
    /// request to the share coordinator got no response.
    pub may_hold_unsent: bool,
}

/// A summary of what a request to the share coordinator contained for one partition.
#[derive(Clone, Copy)]
pub struct SharePartitionRequestFlags {
    has_acks: bool,
    has_offer: bool,
    changes_locks: bool,
}

impl SharePartitionRequestFlags {
    pub fn of(sent: &PartitionAckAndAcquireRequest) -> Self {
        let has_offer = sent.offer.is_some();
        let changes_locks = has_offer || sent.unsent_from.is_some() || sent.rest_of_batch.is_some();
        Self { has_acks: !sent.acks.is_empty(), has_offer, changes_locks }
    }
}

impl ShareFetchPartitionState {
    /// Records the result of a read, to be reported in the next request to the share coordinator.
    pub fn note_read(
        &mut self,
        found: &mut ShareFetchReadResult,
        locked: &[AcquiredRecordRange],
        may_take_rest: bool,
    ) {
        let Some(pending) = &mut self.pending else { return };
        pending.holes = std::mem::take(&mut found.holes);
        pending.unsent_from = found.unsent_from;
        if may_take_rest {
            pending.rest_of_batch = found.rest_of_batch(locked);
        }
        if found.is_loading || self.next_delivery.is_some() {
            self.next_delivery = found.unsent_from.or(self.next_delivery);
        }
        match found.error.take() {
            // An out-of-range offset is not an error. Retention has just removed it, and the next fetch starts at a
            // later offset.
            None | Some(ReadError::OutOfRange { .. }) => {}
            Some(error) if found.batches.is_empty() => {
                self.fetch_result = Err(read_rejection(&error))
            }
            Some(_) => {}
        }
    }

    /// Puts the records that were read into the response. `later` is the outcome of a follow-up request to the
    /// coordinator, which may have locked the rest of the last batch too. Records are sent even if their locks have
    /// expired meanwhile, because their delivery count has already been incremented.
    pub fn deliver(
        &mut self,
        found: ShareFetchReadResult,
        locked: &[AcquiredRecordRange],
        later: Option<&PartitionAcquireOutcome>,
    ) {
        let end = locked.last().map_or(0, |AcquiredRecordRange(offsets, _)| offsets.end);
        let rest = later
            .and_then(|outcome| outcome.acquired.last())
            .filter(|AcquiredRecordRange(offsets, _)| offsets.end > end)
            .map(|AcquiredRecordRange(offsets, count)| {
                AcquiredRecordRange(offsets.start.max(end)..offsets.end, *count)
            });
        let all: Vec<_> = locked.iter().cloned().chain(rest).collect();
        self.acquired = found.within(&all);
        if !self.acquired.is_empty() {
            self.batches = found.batches.into_iter().map(|(_, bytes)| bytes).collect();
        }
    }

    /// Returns a request for the share coordinator to release the records that this fetch may have locked but does not
    /// send. Returns `None` if there can be no such records.
    pub fn unsent(&self) -> Option<PartitionAckAndAcquireRequest> {
        if !self.may_hold_unsent {
            return None;
        }
        let of = self.pending.as_ref()?;
        let sent_end =
            self.acquired.last().map_or(0, |AcquiredRecordRange(offsets, _)| offsets.end);
        let nothing = PartitionAckAndAcquireRequest::new(of.name.clone(), of.topic, of.partition);
        Some(PartitionAckAndAcquireRequest { unsent_from: Some(sent_end), ..nothing })
    }

    /// Records that a request to the share coordinator failed.
    pub fn fail(&mut self, error: &RelayError, sent: SharePartitionRequestFlags) {
        self.may_hold_unsent |= sent.changes_locks && *error == RelayError::Unavailable;
        // Use only error codes that clients expect in these responses, because they treat any other code as a bug.
        let (of_acks, of_fetch) = match error {
            RelayError::Unavailable => (Code::RequestTimedOut, Code::NotLeaderOrFollower),
            RelayError::UnknownGroup => {
                (Code::UnknownTopicOrPartition, Code::UnknownTopicOrPartition)
            }
            _ => (Code::UnknownServerError, Code::UnknownServerError),
        };
        if sent.has_acks {
            self.ack_result = Some(Err((of_acks, error.to_string())));
        }
        if sent.has_offer {
            self.fetch_result = Err((of_fetch, error.to_string()));
        }
    }
}

pub fn read_rejection(error: &ReadError) -> KafkaError {
    (read_error_code(error), error.to_string())
}
