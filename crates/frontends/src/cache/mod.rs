//! An in-memory key-value cache with a size limit in bytes and a time to live. It is a thin wrapper around moka, which
//! does the eviction and uses its own clock. Start reading at `Cache`.

use moka::future::Cache as Moka;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

#[cfg(test)]
mod tests;

/// A cache with string keys. When it is full, a new value may evict less frequently used values, or may not be
/// admitted.
pub struct Cache<V>(Moka<String, Option<V>>);

/// Omits the cached entries.
impl<V> fmt::Debug for Cache<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cache")
    }
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Creates an empty cache. `bytes_of` returns the size of a value. Keys also count towards the capacity.
    pub fn new(capacity_bytes: u64, time_to_live: Duration, bytes_of: fn(&V) -> usize) -> Self {
        let weigh = move |key: &String, value: &Option<V>| {
            u32::try_from(key.len() + value.as_ref().map_or(0, bytes_of)).unwrap_or(u32::MAX)
        };
        let builder = Moka::builder().max_capacity(capacity_bytes).weigher(weigh);
        Self(builder.time_to_live(time_to_live).build())
    }

    /// Returns the value, or `None` if it is not cached, has expired or is cached as absent.
    pub async fn get(&self, key: &str) -> Option<V> {
        self.0.get(key).await.flatten()
    }

    /// Returns the cached value, or loads it with `fetch`. Concurrent callers for the same key share one fetch and its
    /// result. An absent value is cached too, but an error is not.
    ///
    /// # Errors
    /// Returns the error from `fetch`.
    pub async fn get_or_fetch<E: Send + Sync + 'static>(
        &self,
        key: &str,
        fetch: impl Future<Output = Result<Option<V>, E>>,
    ) -> Result<Option<V>, Arc<E>> {
        self.0.try_get_with_by_ref(key, fetch).await
    }

    /// Adds or replaces a value.
    pub async fn insert(&self, key: &str, value: V) {
        self.0.insert(key.to_owned(), Some(value)).await;
    }

    /// Deletes the entry for `key`, including an entry that records the key as absent.
    pub async fn delete(&self, key: &str) {
        self.0.invalidate(key).await;
    }

    /// Deletes all entries from the cache.
    pub fn clear(&self) {
        self.0.invalidate_all();
    }

    /// Returns all entries, in arbitrary order.
    pub fn entries(&self) -> impl Iterator<Item = (Arc<String>, V)> + '_ {
        self.0.iter().filter_map(|(key, value)| Some((key, value?)))
    }
}
