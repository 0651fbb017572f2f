//! The in-memory key index of a table's replica, which `actors/indexer.rs` keeps current. Any thread can read the index,
//! and the raft actor checks conditional writes against it. Compaction leaves records alone until they are indexed.

mod index;
mod memory;

pub(crate) use index::{KeyHash, KeyLookupResult, StableOrUnstableSection, keyed_records};
pub use memory::IndexMemory;

use duramen_hooks::coverage_point;
use duramen_model::{Offset, partition_of_key};
use index::{KeyIndex, RecordToIndex};
use parking_lot::RwLock;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{Notify, watch};

/// The maximum number of records that are added to the index each time its write lock is taken.
const RECORDS_AT_ONCE: usize = 1024;

/// Identifies the partition of a table that a replica holds, together with the table's partition count.
#[derive(Debug, Clone, Copy)]
pub struct Placement {
    pub partition: u32,
    pub partitions: u32,
}

impl Placement {
    /// Returns the partition that `key` belongs to, or `None` if the key belongs to this partition.
    pub fn elsewhere(self, key: &[u8]) -> Option<u32> {
        Some(partition_of_key(key, self.partitions)).filter(|own| *own != self.partition)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum IndexState {
    /// The key index is still being built, and has not caught up with the end of the partition.
    #[default]
    Building,
    Ready,
    /// The index was evicted when its size was `bytes`, because all indexes together exceeded `bytes_max`.
    NoRoom {
        bytes: usize,
        bytes_max: usize,
    },
    /// The partition cannot be read, for this reason.
    Failed(String),
}

impl IndexState {
    /// If the index was evicted or has failed, returns the reason and advice for the operator.
    pub fn trouble(&self) -> Option<(String, String)> {
        match self {
            Self::Building | Self::Ready => None,
            Self::NoRoom { bytes, bytes_max } => Some((
                format!(
                    "the index of its keys needs at least {} KiB, and the indexes of this node may take {} KiB together",
                    bytes.div_ceil(1024),
                    bytes_max / 1024
                ),
                "raise tables.index_bytes_max to 64 bytes for each key on the node, or give the node more \
                 memory if that setting is at its default; then restart the node".into(),
            )),
            Self::Failed(reason) => Some((
                format!("the index of its keys cannot be built: {reason}"),
                "`duramen partition check` shows whether the replica is damaged".into(),
            )),
        }
    }
}

/// The status of an index, for metrics and explanations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexStatus {
    pub state: IndexState,
    pub keys: usize,
    pub bytes: usize,
    /// The offset up to which the partition's records have been indexed.
    pub end: Offset,
}

#[derive(Debug, Default)]
struct KeyIndexWithStatus {
    index: KeyIndex,
    state: IndexState,
    /// Counts how often the index was discarded.
    generation: u64,
    /// The size of this index, as last reported to [`IndexMemory`].
    bytes: usize,
    /// The size that the index had when it was evicted. Cleared once the index has been fully rebuilt.
    evicted_at_bytes: Option<usize>,
}

#[derive(Debug)]
pub struct Table {
    pub placement: Placement,
    indexed: RwLock<KeyIndexWithStatus>,
    memory: Arc<IndexMemory>,
    changes: watch::Sender<()>,
    /// Wakes the indexing task when the index is discarded.
    discarded: Notify,
    /// Whether the raft actor is waiting for the next change of the index.
    is_awaited: AtomicBool,
    /// Mirrors [`KeyIndexWithStatus::is_loading`], for threads that must not wait for the lock.
    is_loading: AtomicBool,
}

impl Table {
    pub fn new(placement: Placement, memory: Arc<IndexMemory>) -> Arc<Self> {
        let (indexed, changes, discarded, is_awaited) = Default::default();
        let is_loading = AtomicBool::new(true);
        let table = Arc::new(Self {
            placement,
            indexed,
            memory,
            changes,
            discarded,
            is_awaited,
            is_loading,
        });
        table.memory.add(&table);
        table
    }

    /// Returns whether the index is being built, and is expected to fit.
    pub fn is_loading(&self) -> bool {
        self.is_loading.load(Ordering::Relaxed)
    }

    /// Returns a key's state as of offset `min_offset` or later, treating records below `start` as deleted. Returns `None`
    /// unless the index is ready.
    pub(crate) fn look_up(
        &self,
        key: KeyHash,
        min_offset: Offset,
        start: Offset,
    ) -> Option<KeyLookupResult> {
        let indexed = self.indexed.read();
        (indexed.state == IndexState::Ready).then(|| match indexed.index.look_up(key, min_offset) {
            KeyLookupResult::Known(offset) => {
                KeyLookupResult::Known(offset.filter(|offset| *offset >= start))
            }
            other => other,
        })
    }

    /// Returns the offset up to which a ready index has read, and arranges for the raft actor to be notified of the
    /// next change.
    pub(crate) fn await_end(&self) -> Option<Offset> {
        self.is_awaited.store(true, Ordering::SeqCst);
        let indexed = self.indexed.read();
        (indexed.state == IndexState::Ready)
            .then(|| indexed.index.end_of(StableOrUnstableSection::Unstable))
    }

    /// Returns the offset below which compaction must stay, so that it never removes a tombstone that the index has
    /// not read yet. The deleted key would otherwise stay in the index forever.
    pub(crate) fn compactable(&self) -> Offset {
        let indexed = self.indexed.read();
        match indexed.state {
            IndexState::Building | IndexState::Ready => {
                indexed.index.end_of(StableOrUnstableSection::Stable)
            }
            IndexState::NoRoom { .. } | IndexState::Failed(_) => Offset(u64::MAX),
        }
    }

    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub fn status(&self) -> IndexStatus {
        let KeyIndexWithStatus { index, state, bytes, evicted_at_bytes, .. } =
            &*self.indexed.read();
        // Keep reporting the lack of memory during a rebuild, because the rebuilt index may not fit either.
        let state = match (state, *evicted_at_bytes) {
            (IndexState::Building, Some(bytes)) => {
                IndexState::NoRoom { bytes, bytes_max: self.memory.bytes_max }
            }
            _ => state.clone(),
        };
        IndexStatus {
            state,
            keys: index.keys(),
            bytes: *bytes,
            end: index.end_of(StableOrUnstableSection::Stable),
        }
    }

    /// Discards the index, for example because the replica's records are being replaced by those of its leader.
    pub fn discard(&self) {
        coverage_point!("tables.index-discarded", self.status().keys > 0);
        self.replace(|old| match &old.state {
            no_room @ IndexState::NoRoom { .. } => no_room.clone(),
            _ => IndexState::Building,
        });
    }

    /// Waits until the index is discarded.
    pub(crate) async fn discarded(&self) {
        self.discarded.notified().await;
    }

    /// Replaces the index by an empty one in the given state.
    pub(crate) fn reset(&self, state: IndexState) {
        self.replace(|_| state);
    }

    /// Returns the state, and the generation to which later changes refer.
    pub(crate) fn state(&self) -> (IndexState, u64) {
        let indexed = self.indexed.read();
        (indexed.state.clone(), indexed.generation)
    }

    pub(crate) fn end_of(&self, section: StableOrUnstableSection) -> Offset {
        self.indexed.read().index.end_of(section)
    }

    pub(crate) fn free_memory_bytes(&self) -> usize {
        self.memory.free_bytes()
    }

    /// Wakes the subscribers of `changes`. Returns whether the raft actor is waiting too.
    pub(crate) fn announce_change(&self) -> bool {
        self.changes.send_replace(());
        self.is_awaited.swap(false, Ordering::SeqCst)
    }

    pub(crate) fn mark_building(&self, generation: u64) {
        self.change(generation, |indexed| indexed.state = IndexState::Building);
    }

    /// Notes that a section has caught up. The index is ready once it has reached the end of the partition.
    pub(crate) fn finish_section(
        &self,
        generation: u64,
        section: StableOrUnstableSection,
        is_at_end: bool,
    ) {
        self.change(generation, |indexed| {
            if section == StableOrUnstableSection::Stable {
                indexed.index.prune();
                self.recount(indexed);
            }
            if is_at_end {
                indexed.complete();
            }
        });
    }

    fn evict(&self) {
        let bytes_max = self.memory.bytes_max;
        self.replace(|old| {
            let bytes = old.bytes.max(old.evicted_at_bytes.unwrap_or(0));
            IndexState::NoRoom { bytes, bytes_max }
        });
    }

    /// Whether the index is being rebuilt after an eviction.
    fn is_rebuilding_after_eviction(&self) -> bool {
        self.indexed.read().evicted_at_bytes.is_some()
    }

    /// Replaces the index by an empty one.
    fn replace(&self, state: impl FnOnce(&KeyIndexWithStatus) -> IndexState) {
        let mut indexed = self.indexed.write();
        let state = state(&indexed);
        let evicted_at_bytes = match state {
            IndexState::NoRoom { bytes, .. } => Some(bytes),
            _ => indexed.evicted_at_bytes,
        };
        let generation = indexed.generation + 1;
        let empty = KeyIndexWithStatus {
            state,
            generation,
            evicted_at_bytes,
            ..KeyIndexWithStatus::default()
        };
        let old = std::mem::replace(&mut *indexed, empty);
        self.memory.record_resize(old.bytes, 0);
        self.is_loading.store(indexed.is_loading(), Ordering::Relaxed);
        drop(indexed);
        self.discarded.notify_one();
    }

    fn bytes(&self) -> usize {
        self.indexed.read().bytes
    }

    /// Applies `change` to the key index, unless the index has been discarded since the caller read `generation`.
    fn change(&self, generation: u64, change: impl FnOnce(&mut KeyIndexWithStatus)) {
        let mut indexed = self.indexed.write();
        if indexed.generation == generation {
            change(&mut indexed);
            self.is_loading.store(indexed.is_loading(), Ordering::Relaxed);
        }
    }

    /// Adds the records up to `end` to the stable or unstable section of the index.
    pub(crate) fn add(
        &self,
        generation: u64,
        section: StableOrUnstableSection,
        records: &[RecordToIndex],
        end: Offset,
    ) {
        for some in records.chunks(RECORDS_AT_ONCE) {
            self.change(generation, |indexed| indexed.index.add(section, some));
        }
        self.change(generation, |indexed| {
            indexed.index.advance(section, end);
            self.recount(indexed);
        });
        self.memory.enforce();
    }

    fn recount(&self, indexed: &mut KeyIndexWithStatus) {
        let bytes = indexed.index.bytes();
        self.memory.record_resize(std::mem::replace(&mut indexed.bytes, bytes), bytes);
    }
}

impl KeyIndexWithStatus {
    fn is_loading(&self) -> bool {
        self.state == IndexState::Building && self.evicted_at_bytes.is_none()
    }

    /// Marks the index as ready, once it has reached the end of the partition.
    fn complete(&mut self) {
        self.state = IndexState::Ready;
        self.evicted_at_bytes = None;
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        self.memory.record_resize(self.indexed.get_mut().bytes, 0);
    }
}
