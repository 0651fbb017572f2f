//! Hash tables that grow and shrink in small steps. A plain table rehashes all its entries when it grows, which blocks
//! its thread for long if it has millions of them.
//!
//! A [`SplitTable`] consists of small tables, its *parts*, and adds or removes one part at a time (linear hashing).

use hashbrown::HashTable;
use std::borrow::Borrow;
use std::hash::{BuildHasher, Hash, RandomState};

/// The average number of entries per part, above which a table adds a part. A single part holds up to twice as many.
const PART_ENTRIES: usize = 1_024;

/// A replacement for [`HashTable`], in which one change rehashes at most a few thousand entries. As there, the caller
/// supplies the hashes, and `hasher` must return the hash with which an entry was inserted.
#[derive(Debug)]
pub(crate) struct SplitTable<T> {
    /// Empty until the first entry is inserted.
    parts: Vec<HashTable<T>>,
    len: usize,
}

impl<T> Default for SplitTable<T> {
    fn default() -> Self {
        Self { parts: Vec::new(), len: 0 }
    }
}

impl<T> SplitTable<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn find(&self, hash: u64, is_it: impl FnMut(&T) -> bool) -> Option<&T> {
        self.parts.get(self.part_of(hash))?.find(hash, is_it)
    }

    pub fn find_mut(&mut self, hash: u64, is_it: impl FnMut(&T) -> bool) -> Option<&mut T> {
        let part = self.part_of(hash);
        self.parts.get_mut(part)?.find_mut(hash, is_it)
    }

    /// Inserts an entry that is not in the table yet.
    pub fn insert_unique(&mut self, hash: u64, entry: T, hasher: impl Fn(&T) -> u64) {
        if self.parts.is_empty() {
            // Most tables never need a second part, so allocate no room for one.
            self.parts = vec![HashTable::new()];
        } else if self.len >= self.parts.len() * PART_ENTRIES {
            self.add_part(&hasher);
        }
        self.place(hash, entry, &hasher);
        self.len += 1;
    }

    /// Removes and returns an entry. `hasher` is called only for the entries that stay.
    pub fn remove(
        &mut self,
        hash: u64,
        is_it: impl FnMut(&T) -> bool,
        hasher: impl Fn(&T) -> u64,
    ) -> Option<T> {
        let part = self.part_of(hash);
        let (entry, _) = self.parts.get_mut(part)?.find_entry(hash, is_it).ok()?.remove();
        self.len -= 1;
        if 2 * self.len < (self.parts.len() - 1) * PART_ENTRIES {
            let last = self.parts.pop().unwrap_or_default();
            self.place_all(last, &hasher);
        }
        Some(entry)
    }

    fn part_of(&self, hash: u64) -> usize {
        let span = self.parts.len().next_power_of_two();
        // Use the middle bits, because a part places an entry by the lowest bits and tags it with the highest.
        let part = (hash >> 32) as usize & (span - 1);
        if part < self.parts.len() { part } else { part - span / 2 }
    }

    /// Adds a part, which takes over half of the entries of one other part.
    fn add_part(&mut self, hasher: &impl Fn(&T) -> u64) {
        let source = self.parts.len() - (1_usize << self.parts.len().ilog2());
        let half = self.parts[source].len() / 2;
        let entries = std::mem::replace(&mut self.parts[source], HashTable::with_capacity(half));
        self.parts.push(HashTable::with_capacity(half));
        self.place_all(entries, hasher);
    }

    fn place_all(&mut self, entries: HashTable<T>, hasher: &impl Fn(&T) -> u64) {
        for entry in entries {
            self.place(hasher(&entry), entry, hasher);
        }
    }

    fn place(&mut self, hash: u64, entry: T, hasher: &impl Fn(&T) -> u64) {
        let part = self.part_of(hash);
        self.parts[part].insert_unique(hash, entry, hasher);
    }
}

/// A replacement for [`std::collections::HashMap`] on a [`SplitTable`].
#[derive(Debug)]
pub(crate) struct SplitMap<K, V> {
    entries: SplitTable<(K, V)>,
    hasher: RandomState,
}

impl<K, V> Default for SplitMap<K, V> {
    fn default() -> Self {
        Self { entries: SplitTable::default(), hasher: RandomState::new() }
    }
}

impl<K: Eq + Hash, V> SplitMap<K, V> {
    pub fn len(&self) -> usize {
        self.entries.len
    }

    pub fn is_empty(&self) -> bool {
        self.entries.len == 0
    }

    pub fn get<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        if self.is_empty() {
            return None;
        }
        let is_it = |entry: &(K, V)| Borrow::<Q>::borrow(&entry.0) == key;
        self.entries.find(self.hasher.hash_one(key), is_it).map(|(_, value)| value)
    }

    /// Sets the value of a key.
    pub fn insert(&mut self, key: K, value: V) {
        let Self { entries, hasher } = self;
        let hash = hasher.hash_one(&key);
        match entries.find_mut(hash, |entry| entry.0 == key) {
            Some(entry) => entry.1 = value,
            None => entries.insert_unique(hash, (key, value), |entry| hasher.hash_one(&entry.0)),
        }
    }

    pub fn remove<Q: Eq + Hash + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        if self.is_empty() {
            return None;
        }
        let Self { entries, hasher } = self;
        let is_it = |entry: &(K, V)| Borrow::<Q>::borrow(&entry.0) == key;
        let hash_of = |entry: &(K, V)| hasher.hash_one(&entry.0);
        entries.remove(hasher.hash_one(key), is_it, hash_of).map(|(_, value)| value)
    }
}

impl<K: Eq + Hash, V: PartialEq> PartialEq for SplitMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        let mut entries = self.entries.parts.iter().flatten();
        self.len() == other.len() && entries.all(|(key, value)| other.get(key) == Some(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::Chance;
    use std::cell::Cell;
    use std::collections::HashMap;

    #[test]
    fn one_change_rehashes_few_entries_and_removals_free_the_parts() {
        const ENTRIES: u64 = 200_000;
        let hash = |entry: u64| Chance::new(entry).next_u64();
        let rehashed = Cell::new(0_usize);
        let hasher = |entry: &u64| {
            rehashed.set(rehashed.get() + 1);
            hash(*entry)
        };
        let mut table = SplitTable::<u64>::default();
        let mut rehashed_max = 0;
        for entry in 0..ENTRIES {
            table.insert_unique(hash(entry), entry, hasher);
            rehashed_max = rehashed.take().max(rehashed_max);
        }
        for entry in 0..ENTRIES {
            assert_eq!(table.remove(hash(entry), |known| *known == entry, hasher), Some(entry));
            rehashed_max = rehashed.take().max(rehashed_max);
        }
        assert!(rehashed_max <= 8 * PART_ENTRIES, "{rehashed_max}");
        assert_eq!((table.len(), table.parts.len()), (0, 1));
    }

    #[test]
    fn a_map_agrees_with_a_plain_one_while_it_grows_and_shrinks() {
        let mut chance = Chance::new(1);
        let mut map = SplitMap::<u64, u64>::default();
        let mut plain = HashMap::new();
        for inserts_of_ten in [9, 1, 9, 0] {
            for value in 0..30_000_u64 {
                let key = chance.below(10_000);
                if chance.below(10) < inserts_of_ten {
                    map.insert(key, value);
                    plain.insert(key, value);
                } else {
                    assert_eq!(map.remove(&key), plain.remove(&key));
                }
            }
            assert_eq!(map.len(), plain.len());
            assert!(plain.iter().all(|(key, value)| map.get(key) == Some(value)));
        }
    }
}
