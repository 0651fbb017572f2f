//! Filters the records of a fetch by key.

use bytes::Bytes;
use duramen_api::partition::{Chunk, ReadError};
use duramen_client::KEYS_MAX;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_model::batch::{self, BatchError, DecompressedBatch};
use std::collections::HashSet;

pub struct KeyFilter {
    keys: HashSet<Bytes>,
    accepts_encoded_keys: bool,
}

impl KeyFilter {
    /// Returns the request's key filter, or `None` if it wants all records.
    pub fn of(request: &pb::FetchRequest) -> Result<Option<Self>, Refusal> {
        if request.keys.is_empty() {
            return Ok(None);
        }
        if !request.holes || request.uncommitted || request.keys.len() > KEYS_MAX {
            return Err(Refusal::invalid(format!(
                "`keys` requires `holes`, cannot be combined with `uncommitted`, and is limited \
                 to {KEYS_MAX} entries"
            )));
        }
        Ok(Some(Self {
            keys: request.keys.iter().cloned().collect(),
            accepts_encoded_keys: request.encoded_keys,
        }))
    }

    pub fn accepts(&self, key: Option<&[u8]>) -> bool {
        key.is_some_and(|key| {
            self.keys.contains(key) || self.accepts_encoded_keys && key.first() == Some(&0)
        })
    }

    /// Removes the records whose keys do not match. The chunk keeps its offset range, with gaps as after compaction.
    pub fn apply(&self, chunk: Chunk) -> Result<Chunk, ReadError> {
        let mut kept = Vec::new();
        let mut rebuilt = Vec::new();
        let mut records = 0;
        let sifted = batch::batches(&chunk.batches).try_for_each(|parsed_batch| {
            let (header, bytes) = parsed_batch?;
            let count = DecompressedBatch::new(&header, &bytes)?
                .rebuild(&mut |it| self.accepts(it.key), &mut rebuilt)?;
            match count {
                0 => {}
                _ if count == header.record_count => kept.extend_from_slice(&bytes),
                _ => kept.extend_from_slice(&rebuilt),
            }
            records += u64::from(count);
            Ok(())
        });
        sifted.map_err(|error: BatchError| ReadError::Corrupt { message: error.to_string() })?;
        Ok(Chunk { batches: kept.into(), records, ..chunk })
    }
}
