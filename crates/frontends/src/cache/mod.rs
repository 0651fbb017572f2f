//! Values in memory by key, up to a number of bytes and for a limited time. The work and the time are moka's.

use moka::future::Cache as Moka;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

#[cfg(test)]
mod tests;

/// At its capacity, a new value may push out others that are used less, or not stay itself.
pub struct Cache<V>(Moka<String, Option<V>>);

/// The content is left out.
impl<V> fmt::Debug for Cache<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cache")
    }
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// An empty cache. `bytes_of` measures values; the bytes of keys count too.
    pub fn new(capacity_bytes: u64, time_to_live: Duration, bytes_of: fn(&V) -> usize) -> Self {
        let weigh = move |key: &String, value: &Option<V>| {
            u32::try_from(key.len() + value.as_ref().map_or(0, bytes_of)).unwrap_or(u32::MAX)
        };
        let builder = Moka::builder().max_capacity(capacity_bytes).weigher(weigh);
        Self(builder.time_to_live(time_to_live).build())
    }

    /// The value, unless it is missing, too old or known to be absent.
    pub async fn get(&self, key: &str) -> Option<V> {
        self.0.get(key).await.flatten()
    }

    /// Returns the value, or asks its source with `fetch`. Concurrent callers of one key ask once, and all get
    /// the same. That the source has no value is remembered like a value; an error is not.
    ///
    /// # Errors
    /// The error of the source.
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

    /// Deletes a value, or the memory that there is none.
    pub async fn delete(&self, key: &str) {
        self.0.invalidate(key).await;
    }

    /// Deletes everything.
    pub fn clear(&self) {
        self.0.invalidate_all();
    }

    /// All values with their keys, in no order.
    pub fn entries(&self) -> impl Iterator<Item = (Arc<String>, V)> + '_ {
        self.0.iter().filter_map(|(key, value)| Some((key, value?)))
    }
}
