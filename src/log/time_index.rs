//! The sparse time index of a segment, which tells a search by timestamp where to begin. It is kept in memory while the
//! segment is written, and in a `.time` file once the segment is sealed.
//!
//! A slot `(max, relative)` states that no record before the relative offset `relative` is newer than `max`. A search
//! can therefore begin at the last slot whose `max` is older than the wanted time.
//!
//! Readers and the single writer share the index without a lock. The writer publishes a slot by incrementing `count`.

use super::index::partition_point;
use duramen_hooks::knob;
use duramen_model::Timestamp;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64, AtomicUsize, Ordering};

/// The maximum number of slots in a time index. That is one per 64 KiB of a 32 MiB segment, or per 512 KiB of 256 MiB.
const SLOTS: usize = CHUNKS * CHUNK_SLOTS;
/// The number of chunks of slots. Chunks are allocated on demand to save memory, as most partitions hold little data.
const CHUNKS: usize = 16;
const CHUNK_SLOTS: usize = 32;
const STEP_BYTES_MIN: u64 = 64 << 10;
const SLOT_BYTES: usize = 12;

#[derive(Debug, Default)]
struct AtomicTimeIndexEntry {
    max: AtomicI64,
    relative: AtomicU32,
}

#[derive(Debug)]
pub(super) struct TimeIndex {
    chunks: [OnceLock<Box<[AtomicTimeIndexEntry]>>; CHUNKS],
    count: AtomicUsize,
    max: AtomicI64,
    step_bytes: u64,
    noted_bytes: AtomicU64,
}

impl TimeIndex {
    /// Creates an empty time index, sized for a segment of about `segment_bytes` bytes.
    pub fn new(segment_bytes: u64) -> Self {
        let step_bytes_min = knob!("log.time-index-step-bytes", STEP_BYTES_MIN, [256, 8 << 10]);
        Self {
            chunks: Default::default(),
            count: AtomicUsize::new(0),
            max: AtomicI64::new(i64::MIN),
            step_bytes: (segment_bytes / SLOTS as u64).max(step_bytes_min),
            noted_bytes: AtomicU64::new(0),
        }
    }

    /// Creates a time index for a segment whose first `end_bytes` hold records with unknown timestamps. Those records
    /// count as being as new as `now`. They get no slots, so a search scans all of them.
    pub fn unknown(segment_bytes: u64, end_bytes: u64, now: Timestamp) -> Self {
        let index = Self::new(segment_bytes);
        index.max.store(now.0, Ordering::Relaxed);
        index.noted_bytes.store(end_bytes, Ordering::Relaxed);
        index
    }

    fn slot(&self, number: usize) -> Option<&AtomicTimeIndexEntry> {
        self.chunks.get(number / CHUNK_SLOTS)?.get()?.get(number % CHUNK_SLOTS)
    }

    /// Like [`TimeIndex::slot`], but allocates the slot if necessary. Returns `None` if the index is full.
    fn allocate_slot(&self, number: usize) -> Option<&AtomicTimeIndexEntry> {
        let chunk = self.chunks.get(number / CHUNK_SLOTS)?;
        let chunk = chunk
            .get_or_init(|| (0..CHUNK_SLOTS).map(|_| AtomicTimeIndexEntry::default()).collect());
        chunk.get(number % CHUNK_SLOTS)
    }

    /// Updates the index for an appended frame whose newest timestamp is `newest`. `relative_next` is the relative
    /// offset after the frame's last record, and `end_bytes` is the frame's end position in the data file.
    pub fn note(&self, newest: Timestamp, relative_next: u32, end_bytes: u64) {
        let max = self.max.load(Ordering::Relaxed).max(newest.0);
        self.max.store(max, Ordering::Relaxed);
        let count = self.count.load(Ordering::Relaxed);
        let due = end_bytes >= self.noted_bytes.load(Ordering::Relaxed) + self.step_bytes;
        if due && let Some(slot) = self.allocate_slot(count) {
            slot.max.store(max, Ordering::Relaxed);
            slot.relative.store(relative_next, Ordering::Relaxed);
            self.noted_bytes.store(end_bytes, Ordering::Relaxed);
            self.count.store(count + 1, Ordering::Release);
        }
    }

    /// Returns the highest record timestamp that the index has seen, or `None` if it has seen no record yet.
    pub fn newest(&self) -> Option<Timestamp> {
        let max = self.max.load(Ordering::Relaxed);
        (max != i64::MIN).then_some(Timestamp(max))
    }

    /// Returns the relative offset at which a search for `at` should begin. All earlier records are older than `at`.
    pub fn search_from(&self, at: Timestamp) -> u32 {
        let count = self.count.load(Ordering::Acquire);
        let slot = |number: u64| self.slot(number as usize);
        let older = |n| slot(n).is_some_and(|slot| slot.max.load(Ordering::Relaxed) < at.0);
        let above = partition_point(0, count as u64, older);
        let last = above.checked_sub(1).and_then(slot);
        last.map_or(0, |last| last.relative.load(Ordering::Relaxed))
    }

    /// Encodes the index for a `.time` file or a checkpoint, as the newest timestamp followed by the slots. Omits the
    /// slots beyond the relative offset `relative_end`.
    pub fn encode(&self, relative_end: u64) -> Vec<u8> {
        let mut bytes = self.max.load(Ordering::Relaxed).to_be_bytes().to_vec();
        let count = self.count.load(Ordering::Acquire);
        for slot in (0..count).filter_map(|number| self.slot(number)) {
            let relative = slot.relative.load(Ordering::Relaxed);
            if u64::from(relative) <= relative_end {
                bytes.extend_from_slice(&slot.max.load(Ordering::Relaxed).to_be_bytes());
                bytes.extend_from_slice(&relative.to_be_bytes());
            }
        }
        bytes
    }

    /// Decodes the result of [`TimeIndex::encode`], or returns `None` if the bytes are invalid. `end_bytes` is the size
    /// of the data that the index covers, which determines when the next slot is added.
    pub fn decode(bytes: &[u8], segment_bytes: u64, end_bytes: u64) -> Option<Self> {
        let (max, slots) = bytes.split_first_chunk::<8>()?;
        if !slots.len().is_multiple_of(SLOT_BYTES) || slots.len() / SLOT_BYTES > SLOTS {
            return None;
        }
        let index = Self::new(segment_bytes);
        index.max.store(i64::from_be_bytes(*max), Ordering::Relaxed);
        for (number, stored) in slots.chunks_exact(SLOT_BYTES).enumerate() {
            let slot = index.allocate_slot(number)?;
            let max = i64::from_be_bytes(stored[..8].try_into().expect("8 of 12 bytes"));
            let relative = u32::from_be_bytes(stored[8..].try_into().expect("4 of 12 bytes"));
            slot.max.store(max, Ordering::Relaxed);
            slot.relative.store(relative, Ordering::Relaxed);
        }
        index.count.store(slots.len() / SLOT_BYTES, Ordering::Release);
        index.noted_bytes.store(end_bytes, Ordering::Relaxed);
        Some(index)
    }
}
