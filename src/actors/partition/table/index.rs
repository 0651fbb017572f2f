//! The keys of a table's replica, each with the offset of its newest record. Does no I/O.
//!
//! The index has two sections. The stable section covers the committed records below the last stable offset, and the
//! unstable section covers all later records. With this split, an open transaction delays only the lookups of keys
//! that were written in transactions.

use bytes::Bytes;
use duramen_log::batch::{self, BatchError, DecompressedBatch};
use duramen_log::compact::key_hash;
use duramen_model::Offset;
use std::collections::HashMap;
use std::fmt;

/// The number of hash maps that the keys are spread over, to keep rehashing pauses short. With ten million keys in
/// total, growing one of these maps takes 1 ms.
const MAPS: usize = 256;

/// The hash of a key, computed in the same way as in compaction.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct KeyHash([u32; 4]);

impl KeyHash {
    pub fn of(key: &[u8]) -> Self {
        Self(key_hash(key))
    }
}

/// Omits the hash, because a reader of the output could use it to confirm a guessed key.
impl fmt::Debug for KeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("key")
    }
}

/// The fields of a record that the index needs.
#[derive(Debug, Clone, Copy)]
pub struct RecordToIndex {
    key: KeyHash,
    offset: Offset,
    is_tombstone: bool,
    is_transactional: bool,
}

/// Extracts the records with keys from stored batches, starting at `from`.
pub fn keyed_records(batches: &Bytes, from: Offset) -> Result<Vec<RecordToIndex>, BatchError> {
    let mut all = Vec::new();
    for one in batch::batches(batches) {
        let (header, bytes) = one?;
        if header.is_control() {
            continue;
        }
        DecompressedBatch::new(&header, &bytes)?.each(&mut |record| {
            if let Some(key) = record.key
                && record.offset >= from
            {
                all.push(RecordToIndex {
                    key: KeyHash::of(key),
                    offset: record.offset,
                    is_tombstone: record.value.is_none(),
                    is_transactional: header.is_transactional(),
                });
            }
        })?;
    }
    Ok(all)
}

/// The result of looking up a key in the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyLookupResult {
    /// The offset of the record with the key's current value, or `None` if the key is absent or deleted.
    Known(Option<Offset>),
    /// The key's value is not known yet, because a transaction has written it at or after the last stable offset.
    InTransaction,
    /// The index has not yet reached the minimum offset that the lookup requires.
    Behind,
}

/// A section of a key index. `Stable` covers the records below the last stable offset, and `Unstable` covers the rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StableOrUnstableSection {
    Stable,
    Unstable,
}

#[derive(Debug, Default)]
pub struct KeyIndex {
    /// The keys below the stable offset, spread over `MAPS` maps. Empty until the first key is added.
    stable: Vec<HashMap<KeyHash, Offset>>,
    stable_end: Offset,
    /// The newest record of each key in the unstable section. Records below `stable_end` are ignored.
    unstable: HashMap<KeyHash, RecordToIndex>,
    unstable_end: Offset,
}

impl KeyIndex {
    /// Returns the offset up to which the stable or the unstable section of the index has been built.
    pub fn end_of(&self, section: StableOrUnstableSection) -> Offset {
        match section {
            StableOrUnstableSection::Stable => self.stable_end,
            StableOrUnstableSection::Unstable => self.unstable_end.max(self.stable_end),
        }
    }

    /// Adds records to the stable or the unstable section of the index. Call [`KeyIndex::advance`] afterwards.
    pub fn add(&mut self, section: StableOrUnstableSection, records: &[RecordToIndex]) {
        if section == StableOrUnstableSection::Unstable {
            return self.unstable.extend(records.iter().map(|record| (record.key, *record)));
        }
        for record in records {
            self.stable.resize_with(MAPS, HashMap::new);
            let map = &mut self.stable[map_of(record.key)];
            if !record.is_tombstone {
                map.insert(record.key, record.offset);
            } else if map.remove(&record.key).is_some() && 8 * map.len() < map.capacity() {
                map.shrink_to(2 * map.len());
            }
        }
    }

    /// Records that all records of a section below `end` have been added.
    pub fn advance(&mut self, section: StableOrUnstableSection, end: Offset) {
        match section {
            StableOrUnstableSection::Stable => self.stable_end = end,
            StableOrUnstableSection::Unstable => self.unstable_end = end,
        }
    }

    /// Frees the entries of the unstable section that the stable section now covers. Visits every unstable key.
    pub fn prune(&mut self) {
        self.unstable.retain(|_, record| record.offset >= self.stable_end);
        self.unstable.shrink_to(4 * self.unstable.len());
    }

    /// Returns a key's state as of offset `min_offset` or later.
    pub fn look_up(&self, key: KeyHash, min_offset: Offset) -> KeyLookupResult {
        if self.end_of(StableOrUnstableSection::Unstable) < min_offset {
            return KeyLookupResult::Behind;
        }
        match self.unstable.get(&key).filter(|record| record.offset >= self.stable_end) {
            Some(record) if !record.is_transactional => {
                KeyLookupResult::Known((!record.is_tombstone).then_some(record.offset))
            }
            Some(_) if self.stable_end < min_offset => KeyLookupResult::InTransaction,
            _ => KeyLookupResult::Known(
                self.stable.get(map_of(key)).and_then(|map| map.get(&key)).copied(),
            ),
        }
    }

    /// Returns the number of keys that have a value below the stable offset.
    pub fn keys(&self) -> usize {
        self.stable.iter().map(HashMap::len).sum()
    }

    /// Returns the memory usage in bytes.
    pub fn bytes(&self) -> usize {
        let stable = self.stable.iter().map(|map| size_of_val(map) + bytes_of(map));
        stable.sum::<usize>() + bytes_of(&self.unstable)
    }
}

fn map_of(key: KeyHash) -> usize {
    key.0[0] as usize % MAPS
}

/// Estimates a hash map's memory usage. The map has a power-of-two number of slots, of which its capacity is seven
/// eighths. Each slot holds one entry and one control byte.
fn bytes_of<V>(map: &HashMap<KeyHash, V>) -> usize {
    match map.capacity() {
        0 => 0,
        capacity => capacity.next_power_of_two() * (size_of::<(KeyHash, V)>() + 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::Chance;

    fn record(key: u64, offset: u64) -> RecordToIndex {
        let key = KeyHash::of(&key.to_le_bytes());
        RecordToIndex { key, offset: Offset(offset), is_tombstone: false, is_transactional: false }
    }

    #[test]
    fn a_known_state_is_that_of_the_committed_records_at_some_offset_from_the_wanted_one_on() {
        let mut seen = [0; 3];
        for seed in 0..300 {
            let mut chance = Chance::new(seed);
            let mut draw = |offset| {
                let is_tombstone = chance.below(4) == 0;
                let is_transactional = chance.coin();
                let is_aborted = is_transactional && chance.coin();
                (
                    RecordToIndex {
                        is_tombstone,
                        is_transactional,
                        ..record(chance.below(4), offset)
                    },
                    is_aborted,
                )
            };
            let log: Vec<_> = (0..60).map(&mut draw).collect();
            let state_at = |key, end: usize| {
                let newest =
                    log[..end].iter().rfind(|(it, is_aborted)| it.key == key && !is_aborted);
                newest.filter(|(it, _)| !it.is_tombstone).map(|(it, _)| it.offset)
            };
            let mut index = KeyIndex::default();
            while index.end_of(StableOrUnstableSection::Stable) < Offset(60) {
                let section = if chance.coin() {
                    StableOrUnstableSection::Stable
                } else {
                    StableOrUnstableSection::Unstable
                };
                let from = index.end_of(section).0 as usize;
                let end = (from + chance.below(6) as usize).min(60);
                let read = log[from..end].iter().filter(|(_, is_aborted)| {
                    section == StableOrUnstableSection::Unstable || !is_aborted
                });
                index.add(section, &read.map(|(it, _)| *it).collect::<Vec<_>>());
                index.advance(section, Offset(end as u64));
                if chance.coin() {
                    index.prune();
                }
                let last = index.end_of(StableOrUnstableSection::Unstable).0;
                let key = record(chance.below(4), 0).key;
                let min_offset = last + 1 - chance.below(last + 2).min(4);
                match index.look_up(key, Offset(min_offset)) {
                    KeyLookupResult::Known(found) => {
                        assert!(
                            (min_offset..=last).any(|end| state_at(key, end as usize) == found),
                            "seed {seed}"
                        );
                        seen[0] += 1;
                    }
                    KeyLookupResult::InTransaction => seen[1] += 1,
                    KeyLookupResult::Behind => seen[2] += 1,
                }
            }
        }
        assert!(seen.iter().all(|count| *count > 100), "{seen:?}");
    }

    #[test]
    fn a_key_takes_at_most_64_bytes_and_deleted_keys_give_their_memory_back() {
        let mut index = KeyIndex::default();
        let mut records = Vec::new();
        for step in 0..100 {
            let more: Vec<_> =
                (step * 1000..(step + 1) * 1000).map(|key| record(key, key)).collect();
            index.add(StableOrUnstableSection::Stable, &more);
            records.extend(more);
            assert!(
                step < 5 || index.bytes() <= 64 * index.keys(),
                "{} for {}",
                index.bytes(),
                index.keys()
            );
        }
        records.iter_mut().for_each(|record| record.is_tombstone = true);
        index.add(StableOrUnstableSection::Stable, &records);
        assert_eq!(index.keys(), 0);
        assert!(index.bytes() < 64 << 10, "{}", index.bytes());
    }
}
