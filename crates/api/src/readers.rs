//! Tracks the current readers of a partition, with each reader's next offset and the event that it is waiting for. The
//! list needs no size limit of its own, because the number of open client calls is already limited.

use super::changes::ChangeSet;
use duramen_model::{Clock, Offset};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The event that a reader is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReaderWait {
    /// The reader is waiting for new records.
    Records,
    /// The reader is waiting for the node to read the records.
    Node,
    /// The reader is waiting for its client to consume the last response.
    Client,
}

/// The reason why a reader must stop because no more records will arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gone {
    /// The topic was deleted.
    Deleted,
    /// The replica left this node, or was started again with other settings.
    Replaced,
}

/// The state of a reader at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReaderStatus {
    /// An id that is unique among the readers of one partition.
    pub number: u64,
    /// The client's address; `None` if the reader is in this process.
    pub peer: Option<SocketAddr>,
    /// The offset that the reader gets next.
    pub next: Offset,
    /// The event that the reader is waiting for.
    pub wait: ReaderWait,
    /// The monotonic time at which the wait began.
    pub since: Duration,
}

/// The readers of one partition.
#[derive(Debug, Default)]
pub struct Readers {
    numbers: AtomicU64,
    open: Mutex<BTreeMap<u64, ReaderStatus>>,
    /// The readers to wake at the partition's next change. Maps each reader's number to its change set, and to the slot
    /// that represents this partition in that set.
    change_watchers: Mutex<BTreeMap<u64, (Arc<ChangeSet>, u32)>>,
    gone: OnceLock<Gone>,
    is_left_behind: AtomicBool,
}

impl Readers {
    /// Terminates all current and future readers with the reason `gone`. Later calls do not change the reason.
    pub fn end(&self, gone: Gone) {
        self.gone.get_or_init(|| gone);
        self.changed();
    }

    /// Returns the reason why all readers of the partition must stop, or `None` while more records may arrive.
    pub fn gone(&self) -> Option<Gone> {
        self.gone.get().copied()
    }

    /// Sets the flag that [`Reader::is_left_behind`] reports to all readers, and returns the flag's previous value.
    pub fn set_left_behind(&self, is_left_behind: bool) -> bool {
        self.is_left_behind.swap(is_left_behind, Ordering::AcqRel)
    }

    /// Returns the flag that [`Reader::is_left_behind`] reports.
    pub fn is_left_behind(&self) -> bool {
        self.is_left_behind.load(Ordering::Acquire)
    }

    /// Wakes the readers that registered with [`Reader::mark_at_change`]. Must be called after every change that a
    /// reader could see: a change of the partition's offsets, role or state, or a completed load from the object store.
    pub fn changed(&self) {
        let mut watching = self.change_watchers.lock();
        // Pop the entries one by one, so that the map's allocation can be reused. `clear` would free it.
        while let Some((_, (changes, slot))) = watching.pop_first() {
            changes.mark(slot);
        }
    }

    /// Registers a reader.
    pub fn open(
        self: &Arc<Self>,
        peer: Option<SocketAddr>,
        next: Offset,
        clock: &Arc<dyn Clock>,
    ) -> Reader {
        let number = self.numbers.fetch_add(1, Ordering::Relaxed) + 1;
        let since = clock.monotonic();
        let status = ReaderStatus { number, peer, next, wait: ReaderWait::Node, since };
        self.lock().insert(number, status);
        Reader { number, readers: Arc::clone(self), clock: Arc::clone(clock) }
    }

    /// Returns the status of all readers, starting with the one that has waited longest.
    pub fn list(&self) -> Vec<ReaderStatus> {
        let mut list: Vec<_> = self.lock().values().cloned().collect();
        list.sort_by_key(|reader| reader.since);
        list
    }

    /// Returns the number of readers.
    pub fn count(&self) -> usize {
        self.lock().len()
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, BTreeMap<u64, ReaderStatus>> {
        self.open.lock()
    }
}

/// A reader's registration with a partition. Dropping this value unregisters the reader.
pub struct Reader {
    number: u64,
    readers: Arc<Readers>,
    clock: Arc<dyn Clock>,
}

impl Reader {
    /// Returns the reason why this reader must stop, or `None` while more records may arrive.
    pub fn gone(&self) -> Option<Gone> {
        self.readers.gone()
    }

    /// Returns whether this replica is missing new records because its node's disk has stalled. The other replicas
    /// still receive those records.
    pub fn is_left_behind(&self) -> bool {
        self.readers.is_left_behind()
    }

    /// Requests that `slot` be marked in `changes` when the partition next changes. Call this method before reading the
    /// partition's state, so that no change is missed. The notification fires only once, so an inactive reader adds no
    /// cost to later appends.
    pub fn mark_at_change(&self, changes: &Arc<ChangeSet>, slot: u32) {
        self.readers.change_watchers.lock().insert(self.number, (Arc::clone(changes), slot));
    }

    /// Sets what the reader waits for from now on, and its next offset.
    pub fn waits(&self, wait: ReaderWait, next: Offset) {
        let now = self.clock.monotonic();
        if let Some(status) = self.readers.lock().get_mut(&self.number) {
            // Restart the wait's timer whenever the reader advances or begins to wait for something else.
            if status.wait != wait || status.next != next {
                status.since = now;
            }
            status.wait = wait;
            status.next = next;
        }
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Reader({})", self.number)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.readers.lock().remove(&self.number);
        self.readers.change_watchers.lock().remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::{ManualClock, Timestamp};

    #[test]
    fn a_reader_is_listed_while_it_lives_and_its_time_begins_anew_with_each_step() {
        let manual = Arc::new(ManualClock::at(Timestamp(0)));
        let clock: Arc<dyn Clock> = Arc::clone(&manual) as _;
        let readers = Arc::<Readers>::default();
        let slow = readers.open(None, Offset(5), &clock);
        slow.waits(ReaderWait::Client, Offset(6));
        manual.advance(Duration::from_secs(1));
        let quick = readers.open(None, Offset(0), &clock);
        slow.waits(ReaderWait::Client, Offset(6));
        let list = readers.list();
        assert_eq!((list[0].next, list[0].since), (Offset(6), Duration::ZERO), "longest first");
        slow.waits(ReaderWait::Client, Offset(7));
        assert_eq!(readers.list()[1].since, Duration::from_secs(1));
        drop((slow, quick));
        assert_eq!(readers.count(), 0);
    }

    #[test]
    fn readers_learn_that_their_partition_is_gone_and_the_first_reason_counts() {
        let clock: Arc<dyn Clock> = Arc::new(ManualClock::at(Timestamp(0)));
        let readers = Arc::<Readers>::default();
        let early = readers.open(None, Offset(0), &clock);
        assert_eq!(early.gone(), None);
        readers.end(Gone::Deleted);
        readers.end(Gone::Replaced);
        let late = readers.open(None, Offset(0), &clock);
        assert_eq!((early.gone(), late.gone()), (Some(Gone::Deleted), Some(Gone::Deleted)));
    }
}
