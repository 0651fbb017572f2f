//! The traits that each kind of object store implements. `Store` validates every key, and prepends its prefix, before
//! it passes the key to a backend.

use crate::error::BackendError;
use crate::{Object, Patience};
use async_trait::async_trait;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

#[async_trait]
pub(crate) trait ObjectStoreBackend: Send + Sync {
    /// Creates the underlying storage, such as a directory. The default implementation does nothing, which suits
    /// storage that the user must create, such as a bucket.
    async fn create(&self) -> Result<(), BackendError> {
        Ok(())
    }

    /// Sets the retry budget. Backends that do not retry requests ignore it.
    fn set_retry_budget(&self, _: Patience) {}

    /// Returns whether the store is known to keep deleted objects as older versions. A backend learns this only from
    /// the response to a deletion.
    fn keeps_versions(&self) -> bool {
        false
    }

    /// Returns a writer for a new object. Sends no request.
    fn writer(self: Arc<Self>, key: String) -> Box<dyn BackendObjectWriter>;

    /// Reads a byte range of an object, or the whole object if `range` is `None`. Callers never pass an empty range.
    /// The result may be shorter than the requested range.
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, BackendError>;

    async fn size(&self, key: &str) -> Result<u64, BackendError>;

    /// Lists the objects below `prefix`, in any order. `prefix` is empty or ends with a slash.
    async fn list(&self, prefix: &str) -> Result<Vec<Object>, BackendError>;

    /// Like `list`, but may omit `key` and all keys that sort before it.
    async fn list_after(&self, prefix: &str, _key: &str) -> Result<Vec<Object>, BackendError> {
        self.list(prefix).await
    }

    /// Lists the prefixes directly below `prefix`, in any order. The results have no trailing slash and may contain
    /// duplicates.
    async fn list_prefixes(&self, prefix: &str) -> Result<Vec<String>, BackendError>;

    async fn delete(&self, key: &str) -> Result<(), BackendError>;

    async fn copy(&self, from: &str, to: &str) -> Result<(), BackendError>;
}

/// An object that is being written. Dropping it discards what was written.
#[async_trait]
pub(crate) trait BackendObjectWriter: Send + Sync {
    /// Returns the size of the parts in which the object must be written, in bytes. Only the last part may be smaller.
    fn part_bytes(&self) -> usize;

    async fn write(&mut self, part: Vec<Bytes>) -> Result<(), BackendError>;

    /// Writes the last part, which may be empty, and makes the object visible and durable.
    async fn finish(&mut self, part: Vec<Bytes>) -> Result<(), BackendError>;
}
