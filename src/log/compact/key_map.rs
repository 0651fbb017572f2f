//! The map that compaction uses to find the newest record of each key among the dirty (not yet compacted) records.
//!
//! A key is identified by 128 bits of its SHA-256. A bitmap with one bit per offset says whether the record is kept, so
//! that the dirty records are hashed only once.

use crate::batch::{BatchError, BatchHeader, DecompressedBatch};
use duramen_model::{Chance, Offset};
use std::hint::black_box;
use std::ops::Range;

/// The number of keys that are hashed as a group before their slots are looked up, so that the cache misses overlap.
const GROUP_KEYS: usize = 32;

/// A slot of the hash table. The first four words are the key's hash. The fifth is `offset - origin + 1` for the key's
/// newest record, or zero if the slot is free.
type KeyMapSlot = [u32; 5];

pub(super) struct CompactionOffsetMap {
    bytes_max: usize,
    /// The maximum number of offsets that the map may have to cover, which limits how much memory it allocates.
    span: u64,
    /// A hash table with linear probing, at most four fifths full. It is allocated when the first batch is admitted.
    slots: Vec<KeyMapSlot>,
    keys: usize,
    /// An odd multiplier that spreads hashes over the slots, so that crafted keys cannot cause long probe sequences.
    salt: u64,
    origin: Offset,
    kept_bitmap: Vec<u64>,
    has_tombstones: bool,
}

impl CompactionOffsetMap {
    pub fn new(bytes_max: usize, span: u64, seed: u64) -> Self {
        Self {
            bytes_max: bytes_max.min(1 << 30),
            span,
            slots: Vec::new(),
            keys: 0,
            salt: Chance::new(seed).next_u64() | 1,
            origin: Offset(0),
            kept_bitmap: Vec::new(),
            has_tombstones: false,
        }
    }

    /// Makes room for the records of a batch. Returns false if the map is full. The first batch always fits.
    pub fn admit(&mut self, header: &BatchHeader) -> bool {
        // An eighth of the memory is reserved for the bitmap.
        let count = header.record_count as usize;
        let offsets_max = self.bytes_max as u64;
        let slots_for = |keys: usize| keys + keys / 4 + 1;
        if self.slots.is_empty() {
            let span = self.span.min(offsets_max) as usize;
            let slots = slots_for(span).min(self.bytes_max / 8 * 7 / size_of::<KeyMapSlot>());
            self.slots = vec![[0; 5]; slots.max(slots_for(count))];
            self.kept_bitmap.reserve_exact(span / 64 + 1);
            self.origin = header.base_offset;
        } else if slots_for(self.keys + count) > self.slots.len()
            || header.next_offset().0 - self.origin.0 > offsets_max
        {
            return false;
        }
        self.kept_bitmap.resize((header.next_offset().0 - self.origin.0).div_ceil(64) as usize, 0);
        true
    }

    /// Inserts the keys of a batch's records. `admit` must have returned true for the batch.
    pub fn insert(&mut self, batch: &DecompressedBatch) -> Result<(), BatchError> {
        let mut group = [[0; 5]; GROUP_KEYS];
        let mut count = 0;
        batch.each(&mut |record| {
            let relative = (record.offset.0 - self.origin.0) as u32;
            self.kept_bitmap[relative as usize / 64] |= 1 << (relative % 64);
            let Some(key) = record.key else { return };
            self.has_tombstones |= record.value.is_none();
            let [a, b, c, d] = key_hash(key);
            group[count] = [a, b, c, d, relative + 1];
            count = (count + 1) % GROUP_KEYS;
            if count == 0 {
                self.store(&group);
            }
        })?;
        self.store(&group[..count]);
        Ok(())
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.keys > 0 && self.slots[self.find_slot(&key_hash(key))][4] != 0
    }

    /// Returns whether any inserted record has a key but no value.
    pub fn has_tombstones(&self) -> bool {
        self.has_tombstones
    }

    /// Returns whether compaction keeps the record at `offset`, which it does if the record was inserted and no later
    /// record has the same key.
    pub fn is_kept(&self, offset: Offset) -> bool {
        let Some(relative) = offset.0.checked_sub(self.origin.0) else { return false };
        self.kept_bitmap
            .get((relative / 64) as usize)
            .is_some_and(|word| word >> (relative % 64) & 1 == 1)
    }

    /// Returns how many of the records at these offsets survive compaction.
    pub fn count_kept(&self, offsets: Range<Offset>) -> u32 {
        (offsets.start.0..offsets.end.0).filter(|offset| self.is_kept(Offset(*offset))).count()
            as u32
    }

    fn store(&mut self, group: &[KeyMapSlot]) {
        // Prefetch the slots. The loads do not depend on each other, so their cache misses overlap.
        black_box(group.iter().fold(0, |all, slot| all | self.slots[self.home_slot(slot)][4]));
        for slot in group {
            let place = self.find_slot(&slot[..4]);
            match self.slots[place][4].checked_sub(1) {
                Some(older) => self.kept_bitmap[older as usize / 64] &= !(1 << (older % 64)),
                None => self.keys += 1,
            }
            self.slots[place] = *slot;
        }
    }

    /// Returns the index of the hash table slot at which probing for `hash` begins.
    fn home_slot(&self, hash: &[u32]) -> usize {
        let spread = (u64::from(hash[0]) << 32 | u64::from(hash[1])).wrapping_mul(self.salt);
        ((u128::from(spread) * self.slots.len() as u128) >> 64) as usize
    }

    /// Returns the index of the slot that holds `hash`, or of the free slot where `hash` would be inserted.
    fn find_slot(&self, hash: &[u32]) -> usize {
        let mut place = self.home_slot(hash);
        while self.slots[place][4] != 0 && self.slots[place][..4] != *hash {
            place = if place + 1 == self.slots.len() { 0 } else { place + 1 };
        }
        place
    }
}

/// Returns the first 128 bits of the SHA-256 of a key.
pub fn key_hash(key: &[u8]) -> [u32; 4] {
    let digest = ring::digest::digest(&ring::digest::SHA256, key);
    let (words, _) = digest.as_ref().as_chunks::<4>();
    [0, 1, 2, 3].map(|word| u32::from_le_bytes(words[word]))
}
