//! Decodes records in Confluent's wire format, and keeps their schemas.

use crate::{Error, MAGIC, Schema};
use std::collections::BTreeMap;

/// Beyond this many ids, or bytes of their schemas, the decoder forgets all of them before it takes another. A parsed
/// schema can need 200 times its size.
const KEPT_MAX: usize = 10_000;
const KEPT_BYTES_MAX: usize = 1 << 20;

/// The id of the schema that a key or value names; `None` if it is not in the wire format.
pub fn schema_id(bytes: &[u8]) -> Option<u32> {
    let [MAGIC, id @ ..] = *bytes.first_chunk::<5>()? else { return None };
    // No registry gives out others. Small numbers of eight bytes, which are common as keys, begin like the id 0.
    Some(u32::from_be_bytes(id)).filter(|id| (1..=i32::MAX as u32).contains(id))
}

/// A key or value in the wire format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decoded {
    pub id: u32,
    /// One line of JSON, or why there is none.
    pub json: Result<String, Error>,
}

#[derive(Debug, Default)]
pub struct Decoder {
    schemas: BTreeMap<u32, Result<Schema, Error>>,
    bytes: usize,
}

impl Decoder {
    /// `fetch` is asked once for each id, also if it fails. `None`: the bytes are not in the wire format.
    pub fn decode(
        &mut self,
        bytes: &[u8],
        fetch: impl FnOnce(u32) -> Result<Schema, Error>,
    ) -> Option<Decoded> {
        let id = schema_id(bytes)?;
        let is_full = self.schemas.len() > KEPT_MAX || self.bytes > KEPT_BYTES_MAX;
        if is_full && !self.schemas.contains_key(&id) {
            *self = Self::default();
        }
        let schema = self
            .schemas
            .entry(id)
            .or_insert_with(|| fetch(id).inspect(|schema| self.bytes += schema.bytes));
        let json = schema.as_ref().map_err(Error::clone).and_then(|it| it.decode(&bytes[5..]));
        Some(Decoded { id, json })
    }

    /// Returns the schema of the id that was decoded last. Those of earlier ids may have been forgotten.
    pub fn schema(&self, id: u32) -> Option<&Schema> {
        self.schemas.get(&id)?.as_ref().ok()
    }

    /// Has the schemas that could not be fetched asked for again.
    pub fn forget_failures(&mut self) {
        self.schemas.retain(|_, schema| schema.is_ok());
    }
}
