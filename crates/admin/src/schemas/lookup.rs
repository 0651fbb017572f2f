//! Searches a subject for the version that holds the schema sent in a request. One schema can be written as several
//! equivalent texts, called spellings, and the search matches any of them.
//!
//! Stored digests never change, and every release computes the same ones. They serve as an index. Whether two
//! spellings are the same schema is decided by [`Schema::lookup_form`], which is not stored.

use super::error::RegistryApiError;
use super::indexes;
use super::register::CandidateSchema;
use super::request::RegistryOperation;
use super::work::{RegistryRequestHandler, RegistryResult};
use duramen_api::schemas::{StoredSchema, SubjectVersion};
use duramen_schemas::{Definition, Format, Schema, SchemaWorkBudget};
use std::collections::BTreeSet;

/// The result of searching a subject for a schema.
#[derive(Clone, Copy)]
pub enum SchemaSearchResult {
    Found(i32, SubjectVersion),
    Absent,
    /// The search exhausted its work budget at the given version. That version and older ones were compared only by
    /// their digests.
    GaveUpAt(i32),
}

impl SchemaSearchResult {
    pub fn version(self) -> Option<(i32, SubjectVersion)> {
        match self {
            Self::Found(number, version) => Some((number, version)),
            Self::Absent | Self::GaveUpAt(_) => None,
        }
    }

    pub fn into_result(self) -> RegistryResult<(i32, SubjectVersion)> {
        match self {
            Self::Found(number, version) => Ok((number, version)),
            Self::Absent => Err(RegistryApiError::new(40403, "Schema not found")),
            Self::GaveUpAt(number) => Err(RegistryApiError::new(
                40403,
                format!(
                    "Schema not found. The subject is too large to search version {number} and older ones for \
                     other spellings: send the schema as it was registered"
                ),
            )),
        }
    }
}

impl RegistryRequestHandler<'_> {
    /// Returns whether the request's query or its subject's settings ask for Confluent's normalization.
    pub fn normalizes(&self) -> bool {
        use RegistryOperation::{Check, Lookup, Register};
        let (Lookup(subject) | Register(subject) | Check(subject, _)) = &self.request.operation
        else {
            return false;
        };
        self.request.query.normalize || self.registry.normalize(subject) == Some(true)
    }

    /// Returns whether the request's schema is equivalent to `stored`, and may therefore share its id.
    pub fn is_same_schema(
        &self,
        stored: &StoredSchema,
        candidate: &CandidateSchema,
        budget: &mut SchemaWorkBudget,
    ) -> bool {
        if stored.definition == candidate.stored.definition {
            return true;
        }
        if indexes::hash_of(stored) != indexes::hash_of(&candidate.stored) {
            return false;
        }
        // Equal digests prove that two schemas are equivalent, except for Protobuf. A Protobuf digest ignores the order
        // of nested messages, but records rely on that order to identify their message type.
        if stored.definition.format != Format::Protobuf {
            return true;
        }
        let Some(schema) = candidate.parsed() else { return false };
        self.parse(&stored.definition, budget)
            .is_ok_and(|known| known.lookup_form(false) == schema.lookup_form(false))
    }

    /// Returns the ids under which the request's schema is already registered, in any subject.
    pub fn ids_of(&self, candidate: &CandidateSchema) -> BTreeSet<u32> {
        let budget = &mut SchemaWorkBudget::default();
        let mut ids = BTreeSet::new();
        let digests = indexes::digests_like(&candidate.stored);
        for id in digests.iter().flat_map(|digest| self.registry.ids(digest)) {
            let stored = self.registry.schema(id);
            if stored.is_some_and(|stored| self.is_same_schema(stored, candidate, budget)) {
                ids.insert(id);
            }
        }
        ids
    }

    /// Applies the stricter validation that new schemas must pass. A schema that already has an id, for example because
    /// it was imported, is exempt.
    pub fn check_if_new(&self, subject: &str, candidate: &CandidateSchema) -> RegistryResult<()> {
        let Some(Err(error)) = candidate.parsed().map(Schema::check_new) else { return Ok(()) };
        let is_known = !self.ids_of(candidate).is_empty()
            || self.search(subject, candidate, false).version().is_some();
        if is_known { Ok(()) } else { Err(error.into()) }
    }

    /// Searches `subject` for the request's schema. The latest version with the same digest is preferred. If there is
    /// none, the latest version with an equivalent text is returned. Digests take priority so that equivalent texts
    /// that an earlier release registered as separate versions each keep their own id.
    pub fn search(
        &self,
        subject: &str,
        candidate: &CandidateSchema,
        with_deleted: bool,
    ) -> SchemaSearchResult {
        let newest_first = || {
            let versions = self.registry.versions(subject).rev();
            versions.filter(|(_, version)| with_deleted || !version.deleted)
        };
        let ids = self.ids_of(candidate);
        // Also compare the texts, because the digest of an imported or restored schema may have been computed from its
        // text instead of its normal form.
        let has_same_text = |id| {
            self.registry.schema(id).is_some_and(|it| it.definition == candidate.stored.definition)
        };
        let same = newest_first().find(|(_, it)| ids.contains(&it.id) || has_same_text(it.id));
        if let Some((number, version)) = same {
            return SchemaSearchResult::Found(number, version);
        }
        // An import must not merge equivalent schemas to which the source registry gave different ids.
        if candidate.id.is_some() {
            return SchemaSearchResult::Absent;
        }
        self.search_spellings(newest_first(), candidate, &mut SchemaWorkBudget::for_search())
    }

    /// Continues a search that gave up at the version `newest`. Only the request's timeout limits this work, so it is
    /// reserved for clients that may change the subject.
    pub fn finish_search(
        &self,
        subject: &str,
        candidate: &CandidateSchema,
        mut newest: i32,
    ) -> RegistryResult<Option<(i32, SubjectVersion)>> {
        while !(self.is_abandoned)() {
            let left = self.live(subject).rev().filter(move |(number, _)| *number <= newest);
            match self.search_spellings(left, candidate, &mut SchemaWorkBudget::default()) {
                // Skip a version that exhausts a whole budget alone. No request can parse it.
                SchemaSearchResult::GaveUpAt(number) => newest = number.min(newest - 1),
                finished => return Ok(finished.version()),
            }
        }
        Err(RegistryApiError::new(50002, "the request timed out"))
    }

    /// Finds the first of `versions` whose text is equivalent to the request's schema.
    fn search_spellings(
        &self,
        versions: impl Iterator<Item = (i32, SubjectVersion)>,
        candidate: &CandidateSchema,
        budget: &mut SchemaWorkBudget,
    ) -> SchemaSearchResult {
        let Some(schema) = candidate.parsed() else { return SchemaSearchResult::Absent };
        let normalize = self.normalizes();
        let wanted = schema.lookup_form(normalize);
        for (number, version) in versions {
            let Some(stored) = self.registry.schema(version.id) else { continue };
            if !may_be_equivalent(&stored.definition, &candidate.stored.definition) {
                continue;
            }
            match self.parse(&stored.definition, budget) {
                Ok(known)
                    if known.lookup_form(normalize) == wanted
                        && !indexes::avoids_ambiguous_id(schema, stored, &known) =>
                {
                    return SchemaSearchResult::Found(number, version);
                }
                Err(_) if budget.is_exhausted() => return SchemaSearchResult::GaveUpAt(number),
                // A schema that cannot be parsed is never equivalent to one that can.
                Ok(_) | Err(_) => {}
            }
        }
        SchemaSearchResult::Absent
    }

    /// Finds the latest version that has the same normal form as the request's schema, but whose id was assigned by an
    /// earlier release and has ambiguous Protobuf message indexes. Lookups fall back to this version, because producers
    /// that are not allowed to register schemas still depend on its id.
    pub fn search_ambiguous(
        &self,
        subject: &str,
        candidate: &CandidateSchema,
        with_deleted: bool,
    ) -> Option<(i32, SubjectVersion)> {
        let budget = &mut SchemaWorkBudget::for_search();
        let hash = indexes::hash_of(&candidate.stored);
        self.registry.versions(subject).rfind(|(_, version)| {
            let Some(stored) = self.registry.schema(version.id) else { return false };
            (with_deleted || !version.deleted)
                && indexes::hash_of(stored) == hash
                && self
                    .parse(&stored.definition, budget)
                    .is_ok_and(|known| indexes::is_ambiguous(stored, &known))
        })
    }
}

/// Returns whether `requested` could be equivalent to `stored`, judging only by their formats and references.
fn may_be_equivalent(stored: &Definition, requested: &Definition) -> bool {
    let has_same_references =
        BTreeSet::from_iter(&stored.references) == BTreeSet::from_iter(&requested.references);
    match (stored.format, requested.format) {
        // Accept a request without references, because Java's Avro serializer inlines the referenced types.
        (Format::Avro, Format::Avro) => has_same_references || requested.references.is_empty(),
        (Format::Protobuf, Format::Protobuf) => has_same_references,
        // Equivalent JSON Schemas always have the same digest, so there is nothing more to compare.
        _ => false,
    }
}
