//! Decodes records in Confluent's wire format, and caches their schemas.

use crate::{Error, MAGIC, Schema};
use std::collections::BTreeMap;

/// The maximum number of schema ids in the decoder's cache. Beyond this limit, the cache is cleared before another
/// schema is added.
const CACHED_SCHEMAS_MAX: usize = 10_000;
/// The total size of schema texts beyond which the cache is cleared. The limit is low, because a parsed schema can need
/// 200 times as much memory as its text.
const CACHED_BYTES_MAX: usize = 1 << 20;

/// Returns the schema id of a record's key or value, or `None` if the bytes are not in Confluent's wire format.
pub fn schema_id(bytes: &[u8]) -> Option<u32> {
    let [MAGIC, id @ ..] = *bytes.first_chunk::<5>()? else { return None };
    // No registry assigns ids outside 1 to `i32::MAX`. The check matters because small 8-byte integers, which are
    // common as keys, look like the wire format with id 0.
    Some(u32::from_be_bytes(id)).filter(|id| (1..=i32::MAX as u32).contains(id))
}

/// The result of decoding a record's key or value from Confluent's wire format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecodedPayload {
    pub id: u32,
    /// One line of JSON, or the decoding error.
    pub json: Result<String, Error>,
}

#[derive(Debug, Default)]
pub struct SchemaRecordDecoder {
    schemas: BTreeMap<u32, Result<Schema, Error>>,
    bytes: usize,
}

impl SchemaRecordDecoder {
    /// Decodes a record's key or value, or returns `None` if it is not in Confluent's wire format. `fetch` loads a
    /// schema by id. Its result is cached, even if it is an error.
    pub fn decode(
        &mut self,
        bytes: &[u8],
        fetch: impl FnOnce(u32) -> Result<Schema, Error>,
    ) -> Option<DecodedPayload> {
        let id = schema_id(bytes)?;
        let is_full = self.schemas.len() > CACHED_SCHEMAS_MAX || self.bytes > CACHED_BYTES_MAX;
        if is_full && !self.schemas.contains_key(&id) {
            *self = Self::default();
        }
        let schema = self
            .schemas
            .entry(id)
            .or_insert_with(|| fetch(id).inspect(|schema| self.bytes += schema.bytes));
        let json = schema.as_ref().map_err(Error::clone).and_then(|it| it.decode(&bytes[5..]));
        Some(DecodedPayload { id, json })
    }

    /// Returns the cached schema with this id. Any schema except the most recently used one may have been evicted.
    pub fn schema(&self, id: u32) -> Option<&Schema> {
        self.schemas.get(&id)?.as_ref().ok()
    }

    /// Removes the cached errors of schemas that could not be loaded, so that these schemas are fetched again.
    pub fn forget_failures(&mut self) {
        self.schemas.retain(|_, schema| schema.is_ok());
    }
}
