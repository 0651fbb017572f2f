//! Turns the job results that their topic will never accept into dead letters.
//!
//! The job's own message is gone by then, and its workers would take a redriven result for a new job. The results
//! therefore have a dead-letter queue of their own. They are stored as ordinary messages, which every release can read.

use super::changes::to_stored_message;
use super::failures::truncate_middle;
use super::stored::{StoredDeliveryFailure, StoredJobResult};
use super::{QueueShard, QueueShardResponse};
use crate::state_machine::{KeyValueUpdate, StateChangesAndResponses};
use bytes::Bytes;
use duramen_api::queue::{NewMessage, TimeOrderedUniqueId};
use duramen_model::Payload;
use prost::Message;

/// The dead-letter queue of a namespace's rejected results.
pub const REJECTED_RESULTS_QUEUE: &str = "_results.dead";

impl QueueShard {
    /// Stores a dead letter for each result, with the record's value as its payload and the key as its metadata.
    pub(super) fn dead_letter_results(
        &mut self,
        results: Vec<(TimeOrderedUniqueId, StoredJobResult)>,
        error: &str,
        now: i64,
        step: &mut StateChangesAndResponses<QueueShardResponse>,
    ) {
        if results.is_empty() {
            return;
        }
        let error_bytes_max = self.messages.failures.error_bytes_max(results.len(), &self.room);
        let first = self.allocate_ready_times(now, results.len());
        for ((job, result), ready) in results.into_iter().zip(first..) {
            let kind = if result.value.is_some() { "result" } else { "tombstone result" };
            let error = format!("the {kind} of {} was not appended: {error}", self.id(job));
            let failure = StoredDeliveryFailure {
                attempts: 1,
                at: now,
                error: truncate_middle(&error, error_bytes_max),
                lease_ended: false,
            };
            let message = NewMessage {
                queue: REJECTED_RESULTS_QUEUE.into(),
                payload: Payload(result.value.unwrap_or_default()),
                metadata: Payload(result.key.unwrap_or_default()),
                ..NewMessage::default()
            };
            let mut stored = to_stored_message(message, now, ready);
            if let Some(head) = &mut stored.head {
                head.failure = Some(failure);
            }
            // With the job's id, a repeated acknowledgement of the job would delete the dead letter.
            let id = self.next_id(now);
            let value = Bytes::from(stored.encode_to_vec());
            if let Some(head) = &stored.head {
                self.messages.add(id, head, value.len());
            }
            let key = Bytes::copy_from_slice(&id.0);
            step.changes.push(KeyValueUpdate { key, value: Some(value) });
        }
        self.deliver_to_waiters(REJECTED_RESULTS_QUEUE, now, step);
    }
}
