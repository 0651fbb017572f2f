//! Determines which Protobuf schema ids have ambiguous message indexes.
//!
//! A Protobuf record identifies its message type by indexes into its schema. A `map<K, V>` field adds an implicit entry
//! message, so a nested message declared after it has one index in the `.proto` text, and another in a descriptor.
//! Earlier releases gave both forms of the schema the same id, so the records of such an id can use either numbering.
//! When this release assigns an id to such a schema, it appends a suffix to the schema's digest. The suffix marks the
//! id as unambiguous. It also keeps a leader of an earlier release from reusing the id for the schema's other form.

use super::work::{RegistryRequestHandler, RegistryResult};
use duramen_api::schemas::StoredSchema;
use duramen_schemas::{Schema, SchemaWorkBudget};
use std::sync::Arc;

/// The digest suffix that marks a schema id as having unambiguous message indexes. No digest from an earlier release
/// can end with this suffix, because those digests are Base64, which has no colon.
const SUFFIX: &str = ":text-indexes";

/// Returns the digest to store with a newly assigned schema id. It is `hash`, the hash of the normalized schema. If the
/// schema declares a nested message after a map field, a suffix marks its message indexes as unambiguous.
pub fn marked_digest(hash: Arc<str>, schema: &Schema) -> Arc<str> {
    if schema.has_message_after_map() { format!("{hash}{SUFFIX}").into() } else { hash }
}

/// Returns `copy` with `SUFFIX` appended to its digest, if the digest of `original` ends with `SUFFIX`. This keeps a
/// schema marked as unambiguous when its digest is recomputed.
pub fn with_mark_of(original: &StoredSchema, mut copy: StoredSchema) -> StoredSchema {
    if original.digest.ends_with(SUFFIX) {
        copy.digest = format!("{}{SUFFIX}", copy.digest).into();
    }
    copy
}

/// Returns a schema's digest without `SUFFIX`. This is the hash of the schema's normal form, which earlier releases use
/// as the whole digest.
pub fn hash_of(stored: &StoredSchema) -> &str {
    stored.digest.strip_suffix(SUFFIX).unwrap_or(&stored.digest)
}

/// Returns the two digests that a schema with the same normal form as `stored` can have: without and with `SUFFIX`.
pub fn digests_like(stored: &StoredSchema) -> [Arc<str>; 2] {
    let hash = hash_of(stored);
    [hash.into(), format!("{hash}{SUFFIX}").into()]
}

/// Returns whether the id of `stored` has ambiguous message indexes. `schema` is the parsed form of `stored`.
pub fn is_ambiguous(stored: &StoredSchema, schema: &Schema) -> bool {
    !stored.digest.ends_with(SUFFIX) && schema.has_message_after_map()
}

/// Returns whether `copy`, a schema from a backup or another registry, has ambiguous message indexes although `here`,
/// the same schema in this registry, does not. If the two were merged, the records of `copy` could silently be decoded
/// with the wrong message numbering.
pub fn would_lose_ambiguity(copy: &StoredSchema, here: &StoredSchema) -> bool {
    here.digest.ends_with(SUFFIX) && !copy.digest.ends_with(SUFFIX)
}

/// The error message for the case that [`would_lose_ambiguity`] detects.
pub const AMBIGUITY_CONFLICT: &str = "an earlier release gave it to two spellings of a map, so its records \
    may count nested messages differently than those of the same schema here";

/// Returns whether `requested` must get its own id although it is equivalent to `stored`. `known` is the parsed form of
/// `stored`. This exception lets users replace an id that has ambiguous message indexes. They register the schema
/// again, with its nested messages declared before its map fields.
pub fn avoids_ambiguous_id(requested: &Schema, stored: &StoredSchema, known: &Schema) -> bool {
    is_ambiguous(stored, known) && !requested.has_message_after_map()
}

impl RegistryRequestHandler<'_> {
    /// Parses a stored schema so that it can decode the records that were written with its id.
    pub fn parse_for_records(
        &self,
        stored: &StoredSchema,
        budget: &mut SchemaWorkBudget,
    ) -> RegistryResult<Schema> {
        let mut schema = self.parse(&stored.definition, budget)?;
        if is_ambiguous(stored, &schema) {
            schema.mark_indexes_ambiguous();
        }
        Ok(schema)
    }
}
