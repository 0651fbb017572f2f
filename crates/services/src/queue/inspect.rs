//! Inspects messages without leasing them. A client can look up one message by its id, or list the delayed or leased
//! messages of a queue.

use super::stored::StoredDeliveryState as State;
use super::{MessageLeasedFromShard, QueueShard, QueueShardResponse};
use duramen_api::queue::{
    ANSWER_BYTES_MAX, ListDelayedOrLeasedRequest, MessageListingCursor, QueueError, QueueMessageRef,
};

/// The maximum number of timers to scan for one page of a listing. The timers of all queues are interleaved, so a scan
/// may pass many timers that belong to other queues.
const STEP_TIMERS_MAX: usize = 50_000;
/// The space reserved in a response for the continuation cursor, in bytes.
const CURSOR_BYTES: usize = 64;

impl QueueShard {
    /// Describes the message at slab index `at`, without its content. The caller must read the content from the log.
    pub(super) fn describe_message(&self, at: u32) -> MessageLeasedFromShard {
        let message = self.messages.get(at);
        let status = self.messages.status(at);
        MessageLeasedFromShard {
            id: self.id(message.id),
            attempt: message.attempts,
            stored: None,
            status,
        }
    }

    pub(super) fn slab_index_of(
        &self,
        QueueMessageRef { id, queue }: &QueueMessageRef,
    ) -> Result<u32, QueueError> {
        let at = self.messages.find(id.xid).ok_or(QueueError::UnknownMessage(*id))?;
        let found = self.messages.queue_of(at);
        if queue.is_empty() || **queue == *found {
            return Ok(at);
        }
        Err(QueueError::InOtherQueue { id: *id, queue: found.to_string() })
    }

    pub(super) fn show(&self, message: &QueueMessageRef) -> QueueShardResponse {
        let shown = |at| (self.describe_message(at), self.messages.queue_of(at).to_string());
        QueueShardResponse::Shown(self.slab_index_of(message).map(shown))
    }

    /// Returns one page of a queue's delayed or leased messages, ordered by the time at which their timers are due.
    pub(super) fn list(
        &self,
        ListDelayedOrLeasedRequest { queue, leased, limit, from }: &ListDelayedOrLeasedRequest,
    ) -> QueueShardResponse {
        let state = if *leased { State::Leased } else { State::Delayed };
        let leader =
            self.id_random_part.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        // Slab indexes differ between leaders. With another leader's cursor, restart at the first message with the
        // cursor's time, so that messages may be listed twice but are never skipped.
        let first = (from.due, if from.leader == leader { from.place } else { 0 });
        let all = self.messages.count(queue, state);
        let mut listed = Vec::new();
        let mut bytes = CURSOR_BYTES;
        for (looked_at, (due, place)) in self.messages.timers_from(first).enumerate() {
            if listed.len() == all {
                break;
            }
            let is_wanted = self.messages.get(place).state == state
                && *self.messages.queue_of(place) == **queue;
            if is_wanted {
                bytes += self.messages.response_bytes(place);
            }
            let is_full =
                !listed.is_empty() && (listed.len() >= *limit || bytes > ANSWER_BYTES_MAX);
            if (is_wanted && is_full) || looked_at == STEP_TIMERS_MAX {
                return QueueShardResponse::Listed(
                    listed,
                    Some(MessageListingCursor { leader, due, place }),
                );
            }
            if is_wanted {
                listed.push(self.describe_message(place));
            }
        }
        QueueShardResponse::Listed(listed, None)
    }
}
