//! What a kind of store must provide. Keys arrive checked, and with the store's prefix.

use crate::error::Cause;
use crate::{Object, Patience};
use async_trait::async_trait;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

#[async_trait]
pub(crate) trait Backend: Send + Sync {
    /// Makes the store itself, where that is duramen's job.
    async fn create(&self) -> Result<(), Cause> {
        Ok(())
    }

    /// For stores that repeat requests.
    fn set_patience(&self, _: Patience) {}

    /// Whether a deletion has shown that deleted objects stay as older versions.
    fn keeps_versions(&self) -> bool {
        false
    }

    /// Starts an object, without a request.
    fn writer(self: Arc<Self>, key: String) -> Box<dyn Writer>;

    /// Without a range, the whole object. A range is not empty, and may be answered in part.
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, Cause>;

    async fn size(&self, key: &str) -> Result<u64, Cause>;

    /// `prefix` is empty or ends with a slash. Any order will do.
    async fn list(&self, prefix: &str) -> Result<Vec<Object>, Cause>;

    /// Like `list`. It may leave out `key` and all that sort before it.
    async fn list_after(&self, prefix: &str, _key: &str) -> Result<Vec<Object>, Cause> {
        self.list(prefix).await
    }

    /// Like `list`. The results end without a slash, and may repeat.
    async fn list_prefixes(&self, prefix: &str) -> Result<Vec<String>, Cause>;

    async fn delete(&self, key: &str) -> Result<(), Cause>;

    async fn copy(&self, from: &str, to: &str) -> Result<(), Cause>;
}

/// An object that is being written. Dropping it discards what was written.
#[async_trait]
pub(crate) trait Writer: Send + Sync {
    /// The size of every part but the last.
    fn part_bytes(&self) -> usize;

    async fn write(&mut self, part: Vec<Bytes>) -> Result<(), Cause>;

    /// Writes the last part, which may be empty, and makes the object visible and durable.
    async fn finish(&mut self, part: Vec<Bytes>) -> Result<(), Cause>;
}
