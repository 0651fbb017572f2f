//! Determines which Protobuf schema ids have ambiguous message indexes.
//!
//! A Protobuf record identifies its message type by indexes into its schema. A `map<K, V>` field adds an implicit entry
//! message, so a nested message declared after it has one index in the `.proto` text, and another in a descriptor.
//! Earlier releases gave both forms of the schema the same id, so the records of such an id can use either numbering.
//! When such a schema gets a new id, its digest gets a suffix. The suffix distinguishes the id from an old one, and
//! prevents a leader of an earlier release from assigning it to the other form.

use super::work::{RegistryRequestContext, RegistryResult};
use duramen_api::schemas::StoredSchema;
use duramen_schemas::{Schema, SchemaWorkBudget};
use std::sync::Arc;

/// The digest suffix of an unambiguous id. Base64 has no colon, so no digest of an earlier release ends with it.
const SUFFIX: &str = ":text-indexes";

/// Returns the digest to store for a new id, given the hash of the schema's normal form.
pub fn marked_digest(hash: Arc<str>, schema: &Schema) -> Arc<str> {
    if schema.has_message_after_map() { format!("{hash}{SUFFIX}").into() } else { hash }
}

/// Appends the suffix to the new digest of `copy` if the digest of `original` has it.
pub fn with_mark_of(original: &StoredSchema, mut copy: StoredSchema) -> StoredSchema {
    if original.digest.ends_with(SUFFIX) {
        copy.digest = format!("{}{SUFFIX}", copy.digest).into();
    }
    copy
}

/// Returns the hash of the normal form, which is the whole digest in earlier releases.
pub fn hash_of(stored: &StoredSchema) -> &str {
    stored.digest.strip_suffix(SUFFIX).unwrap_or(&stored.digest)
}

/// Returns all digests that schemas with the same normal form can have.
pub fn digests_like(stored: &StoredSchema) -> [Arc<str>; 2] {
    let hash = hash_of(stored);
    [hash.into(), format!("{hash}{SUFFIX}").into()]
}

/// Returns whether the id of `stored` has ambiguous message indexes. `schema` is the parsed form of `stored`.
pub fn is_ambiguous(stored: &StoredSchema, schema: &Schema) -> bool {
    !stored.digest.ends_with(SUFFIX) && schema.has_message_after_map()
}

/// Returns whether `copy`, from a backup or another registry, has ambiguous indexes while the same schema here does
/// not. Its records would then silently be decoded with one of the two numberings.
pub fn would_lose_ambiguity(copy: &StoredSchema, here: &StoredSchema) -> bool {
    here.digest.ends_with(SUFFIX) && !copy.digest.ends_with(SUFFIX)
}

/// The error message for the case that [`would_lose_ambiguity`] detects.
pub const AMBIGUITY_CONFLICT: &str = "an earlier release gave it to two spellings of a map, so its records \
    may count nested messages differently than those of the same schema here";

/// Returns whether `requested` needs its own id although it is equivalent to `stored`, whose parsed form is `known`.
/// This lets users replace an id with ambiguous message indexes, by declaring the nested messages before the maps.
pub fn avoids_ambiguous_id(requested: &Schema, stored: &StoredSchema, known: &Schema) -> bool {
    is_ambiguous(stored, known) && !requested.has_message_after_map()
}

impl RegistryRequestContext<'_> {
    /// Parses the schema of an id for use with that id's records.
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
