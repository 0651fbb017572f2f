//! Tracks unique keys, which keep a queue from accepting duplicate messages. A message keeps its key when it changes
//! queues, so a redrive can bring several messages with the same key into one queue. The key then stays in use until
//! the last of those messages has left the queue.

use crate::split_table::SplitMap;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A queue's name, and a unique key within that queue.
type Key = Arc<(Box<str>, Box<str>)>;

/// The approximate memory of a key's allocations and map entries, without its text.
const KEY_BYTES: usize = 160;

/// An index of the deduplication keys (unique keys) of queued messages. Messages are identified by their slab index.
#[derive(Debug, Default)]
pub(super) struct DeduplicationKeyIndex {
    by_message: SplitMap<u32, Key>,
    first: SplitMap<Key, u32>,
    others: BTreeSet<(Key, u32)>,
    text_bytes: usize,
}

impl DeduplicationKeyIndex {
    pub fn memory_bytes(&self) -> usize {
        self.by_message.len() * KEY_BYTES + self.text_bytes
    }

    /// Returns the slab index of a message in `queue` that has the unique key `key`.
    pub fn find(&self, queue: &str, key: &str) -> Option<u32> {
        if key.is_empty() || self.first.is_empty() {
            return None;
        }
        let key: (Box<str>, Box<str>) = (queue.into(), key.into());
        self.first.get(&key).copied()
    }

    /// Returns the unique key of a message, or an empty string if it has none.
    pub fn of(&self, at: u32) -> &str {
        self.by_message.get(&at).map_or("", |key| &key.1)
    }

    pub fn add(&mut self, at: u32, queue: &str, key: &str) {
        if key.is_empty() {
            return;
        }
        self.text_bytes += queue.len() + key.len();
        let key: Key = Arc::new((queue.into(), key.into()));
        self.by_message.insert(at, Arc::clone(&key));
        if self.first.get(&key).is_some() {
            self.others.insert((key, at));
        } else {
            self.first.insert(key, at);
        }
    }

    pub fn remove(&mut self, at: u32) {
        let Some(key) = self.by_message.remove(&at) else { return };
        self.text_bytes -= key.0.len() + key.1.len();
        if self.others.remove(&(Arc::clone(&key), at)) {
            return;
        }
        let next = self.others.range((Arc::clone(&key), 0)..).next();
        match next.filter(|(other, _)| *other == key).cloned() {
            Some(next) => {
                self.others.remove(&next);
                self.first.insert(key, next.1);
            }
            None => drop(self.first.remove(&key)),
        }
    }

    /// Moves a message's key to another queue.
    pub fn transfer(&mut self, at: u32, queue: &str) {
        if let Some(key) = self.by_message.get(&at).cloned() {
            self.remove(at);
            self.add(at, queue, &key.1);
        }
    }
}
