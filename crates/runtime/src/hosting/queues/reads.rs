//! Reads the payloads of messages from a queue shard's log.

use super::{QueueShardKey, WorkQueueService, namespace_by_number};
use bytes::Bytes;
use duramen_api::partition::PartitionApi;
use duramen_api::queue::{ANSWER_BYTES_MAX, LeasedQueueMessage, QueueError, TimeOrderedUniqueId};
use duramen_services::queue::{MessageLeasedFromShard, QueueShardRequest};
use std::time::Duration;

/// The approximate maximum size of one read from the log.
const READ_BYTES_MAX: usize = 1 << 20;
/// A read takes as many messages as its request still needs, within these bounds. Each read verifies and decodes its
/// batch from the beginning, so reading a large batch in small pieces would take quadratic time.
const READ_MESSAGES_MIN: usize = 100;
const READ_MESSAGES_MAX: usize = 2_000;
/// The maximum number of attempts to read a message. A read fails if the message has just been rewritten at a new
/// offset.
const READS_MAX: usize = 3;
/// How long messages wait for the memory to load them. It is short, because their leases are running.
const MEMORY_WAIT_MAX: Duration = Duration::from_millis(500);

impl WorkQueueService {
    /// Loads the payloads of messages and returns their deliveries. If a leased message cannot be read, its lease is
    /// released, so that it can be dequeued again immediately. If any other message cannot be read although it still
    /// exists, the call fails, because a list would silently lack that message.
    pub(super) async fn load_deliveries(
        &self,
        at: QueueShardKey,
        messages: Vec<MessageLeasedFromShard>,
        are_leased: bool,
    ) -> Result<Vec<LeasedQueueMessage>, QueueError> {
        // Reserve only now, or workers that wait for messages would hold the memory. Cached payloads need none.
        let reservation = if messages.iter().any(|message| message.stored.is_none()) {
            let account = self.response_memory.account();
            account.reserve_within(ANSWER_BYTES_MAX, MEMORY_WAIT_MAX).await.ok()
        } else {
            None
        };
        let mut deliveries = Vec::new();
        let mut undelivered = Vec::new();
        let count = messages.len();
        for (done, mut message) in messages.into_iter().enumerate() {
            let stored = match message.stored.take() {
                None if reservation.is_some() => {
                    self.read_stored_message(at, message.id.xid, count - done).await
                }
                stored => stored,
            };
            match stored {
                // A message in a newer version's format is skipped, and its lease simply expires.
                Some(stored) => deliveries.extend(message.delivery(stored)),
                None => undelivered.push(message),
            }
        }
        let is_unread = !undelivered.is_empty();
        if are_leased && is_unread {
            self.call_shard::<()>(at, QueueShardRequest::Undelivered(undelivered)).await?;
        } else if is_unread && !self.are_gone(at, &undelivered).await {
            return Err(QueueError::Busy);
        }
        if is_unread && deliveries.is_empty() { Err(QueueError::Busy) } else { Ok(deliveries) }
    }

    /// Returns whether all of `messages` are known to have left their shard.
    async fn are_gone(&self, at: QueueShardKey, messages: &[MessageLeasedFromShard]) -> bool {
        let Some(host) = self.hosts.get(at.0, at.1) else { return false };
        let ids: Vec<_> = messages.iter().map(|message| message.id.xid).collect();
        host.locate(ids).await.is_ok_and(|offsets| offsets.iter().all(Option::is_none))
    }

    /// Reads a message from the log, and caches the messages that follow it, because they are usually delivered next.
    async fn read_stored_message(
        &self,
        at: QueueShardKey,
        id: TimeOrderedUniqueId,
        needed_messages: usize,
    ) -> Option<Bytes> {
        let ahead = || self.read_ahead_cache.lock();
        let found = ahead().take(id);
        if found.is_some() {
            return found;
        }
        let name = namespace_by_number(&self.topics.control().catalogue(), at.0.0)?.name;
        let partition = self.topics.partitions.get(name.as_str(), at.1)?;
        let host = self.hosts.get(at.0, at.1)?;
        for _ in 0..READS_MAX {
            let offset = host.locate(vec![id]).await.ok()?.pop()??;
            let records = needed_messages.clamp(READ_MESSAGES_MIN, READ_MESSAGES_MAX);
            // A read error means that the message has moved to another offset since it was looked up.
            let read = partition.read_records(offset, records, READ_BYTES_MAX).await;
            let mut found = None;
            for (place, record) in read.unwrap_or_default() {
                if let (Some(key), Some(value)) = (record.key, record.value) {
                    match TimeOrderedUniqueId::from(&key.0[..]) {
                        // Copy the message, because a slice would keep the whole read in memory.
                        known if known == id && place == offset => {
                            found = Some(Bytes::copy_from_slice(&value.0))
                        }
                        other => ahead().add(other, &value.0),
                    }
                }
            }
            if found.is_some() {
                return found;
            }
        }
        None
    }
}
