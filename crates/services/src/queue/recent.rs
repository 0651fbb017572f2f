//! A cache of recently enqueued or read messages in their stored form, so that most deliveries need not read the log.

use bytes::Bytes;
use duramen_api::queue::TimeOrderedUniqueId;
use std::collections::HashMap;
use std::collections::VecDeque;

/// The capacity of the cache, in bytes.
const BYTES_MAX: usize = 8 << 20;
/// Limits the stale ids that removed messages leave behind in the eviction queue. The queue may hold this many stale
/// ids, plus one for each cached message.
const STALE_IDS_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub struct RecentMessageCache {
    messages: HashMap<TimeOrderedUniqueId, Bytes>,
    order: VecDeque<TimeOrderedUniqueId>,
    bytes: usize,
}

impl RecentMessageCache {
    /// Adds a message, evicting the oldest ones if there is no room.
    pub fn add(&mut self, id: TimeOrderedUniqueId, message: Bytes) {
        self.take(id);
        self.bytes += message.len();
        self.messages.insert(id, message);
        self.order.push_back(id);
        while self.bytes > BYTES_MAX || self.order.len() > 2 * self.messages.len() + STALE_IDS_MAX {
            let Some(oldest) = self.order.pop_front() else { break };
            self.take(oldest);
        }
    }

    /// Removes a message from the cache, and returns it.
    pub fn take(&mut self, id: TimeOrderedUniqueId) -> Option<Bytes> {
        let message = self.messages.remove(&id)?;
        self.bytes -= message.len();
        Some(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u32) -> TimeOrderedUniqueId {
        let mut id = [0; 12];
        id[..4].copy_from_slice(&number.to_be_bytes());
        TimeOrderedUniqueId(id)
    }

    #[test]
    fn the_oldest_messages_go_when_there_is_no_room() {
        let mut recent = RecentMessageCache::default();
        let message = Bytes::from(vec![0; BYTES_MAX / 4]);
        (0..5).for_each(|number| recent.add(id(number), message.clone()));
        assert!(recent.take(id(0)).is_none() && recent.take(id(1)).is_some());
        recent.add(id(5), message);
        assert!(recent.take(id(2)).is_some());
    }

    #[test]
    fn messages_that_were_delivered_leave_nothing_behind() {
        let mut recent = RecentMessageCache::default();
        for number in 0..100_000 {
            recent.add(id(number), "x".into());
            assert!(recent.take(id(number)).is_some());
        }
        assert!(recent.order.len() <= STALE_IDS_MAX + 2 && recent.bytes == 0);
    }
}
