//! Purges and redrives a queue in steps, so that other requests do not wait for long. Also seals an empty shard.

use super::changes::{removal, seal, store_event};
use super::stored::{MessageEventKind, StoredDeliveryState as State};
use super::{QueueShard, QueueShardResponse, STEP_MESSAGES_MAX};
use crate::state_machine::StateChangesAndResponses;
use duramen_api::queue::{BulkQueueAction, DEAD_SUFFIX, QueueError, QueueMessageRef};
use duramen_hooks::coverage_point;

/// The maximum number of slab indexes that one step of a purge or redrive scans. All queues share the slab, so a scan
/// may pass many messages that belong to other queues.
const STEP_INDEXES_MAX: usize = 200_000;

/// The position at which the next step of a purge or redrive resumes scanning messages. The default is the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PurgeOrRedriveCursor {
    /// The leader that issued the cursor. The cursor is valid only on that leader, because slab indexes differ between
    /// leaders.
    leader: [u8; 5],
    slab_index: usize,
}

impl QueueShard {
    pub(super) fn seal(
        &mut self,
        generation: u64,
        step: &mut StateChangesAndResponses<QueueShardResponse>,
    ) -> bool {
        // A pending result can still become a dead letter, which nobody would see in a retired shard.
        let is_empty = self.messages.len() == 0 && self.outbox.targets().is_empty();
        if is_empty {
            // Store the seal record even if the shard is already sealed. Committing a record proves that this replica
            // still leads, and therefore that the shard really is empty.
            self.sealed_generation = self.sealed_generation.max(generation);
            step.changes.push(seal(self.sealed_generation));
        }
        is_empty
    }

    /// Performs one step of a purge or redrive. The response has the number of affected messages, and the cursor to
    /// continue from.
    pub(super) fn sweep(
        &mut self,
        queue: &str,
        sweep: BulkQueueAction,
        cursor: PurgeOrRedriveCursor,
        now: i64,
        step: &mut StateChangesAndResponses<QueueShardResponse>,
    ) -> QueueShardResponse {
        let from = if cursor.leader == self.id_random_part { cursor.slab_index } else { 0 };
        let end = self.messages.index_bound();
        let mut place = from + STEP_INDEXES_MAX;
        let waiting = self.messages.waiting(queue, from..place.min(end));
        let waiting: Vec<u32> = waiting.take(STEP_MESSAGES_MAX).collect();
        if let Some(last) = waiting.get(STEP_MESSAGES_MAX - 1) {
            place = *last as usize + 1;
        }
        match (sweep, queue.strip_suffix(DEAD_SUFFIX)) {
            (BulkQueueAction::Purge, _) => {
                let removed = waiting.iter().map(|at| removal(self.messages.remove(*at)));
                step.changes.extend(removed);
            }
            (BulkQueueAction::Redrive, None) => return QueueShardResponse::Swept(0, None),
            (BulkQueueAction::Redrive, Some(source)) => self.redrive(&waiting, source, now, step),
        }
        let has_more = place < end && self.messages.has_queue(queue);
        QueueShardResponse::Swept(
            waiting.len(),
            has_more
                .then_some(PurgeOrRedriveCursor { leader: self.id_random_part, slab_index: place }),
        )
    }

    /// Applies `sweep` to a single message: a purge deletes it, and a redrive returns a dead letter to its queue.
    pub(super) fn sweep_message(
        &mut self,
        message: &QueueMessageRef,
        sweep: BulkQueueAction,
        now: i64,
        step: &mut StateChangesAndResponses<QueueShardResponse>,
    ) -> Result<(), QueueError> {
        let at = self.slab_index_of(message)?;
        let id = message.id;
        let queue = self.messages.queue_of(at);
        match (sweep, queue.strip_suffix(DEAD_SUFFIX)) {
            (BulkQueueAction::Purge, _) => step.changes.push(removal(self.messages.remove(at))),
            (BulkQueueAction::Redrive, None) => {
                return Err(QueueError::NotDeadLetter { id, queue: queue.to_string() });
            }
            (BulkQueueAction::Redrive, Some(_)) if self.messages.get(at).state == State::Leased => {
                return Err(QueueError::Leased { id, queue: queue.to_string() });
            }
            (BulkQueueAction::Redrive, Some(source)) => self.redrive(&[at], source, now, step),
        }
        Ok(())
    }

    fn redrive(
        &mut self,
        places: &[u32],
        source: &str,
        now: i64,
        step: &mut StateChangesAndResponses<QueueShardResponse>,
    ) {
        coverage_point!("queue.dead-letters-redriven", !places.is_empty());
        let first = self.allocate_ready_times(now, places.len());
        let ids = places.iter().map(|at| self.messages.get(*at).id);
        store_event(MessageEventKind::Redriven, first, ids, source, step);
        for (at, time) in places.iter().zip(first..) {
            self.messages.redrive(*at, source, time);
        }
        self.deliver_to_waiters(source, now, step);
    }
}
