//! Handles the schema registry requests that carry a schema: lookup, compatibility check and registration.

use super::error::RegistryApiError;
use super::import::stored_verbatim;
use super::indexes::{marked_digest, would_lose_ambiguity};
use super::lookup::SchemaSearchResult;
use super::request::{SubjectName, VersionSelector, named_subject};
use super::work::{
    RegistryRequestHandler, RegistryResponseWithEdits, RegistryResult, VERSIONS_MAX,
};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use duramen_api::schemas::{
    RegistryEdit, RegistryMode, SchemaIdCounter, StoredSchema, SubjectVersion,
};
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_metadata::access::Action;
use duramen_schemas::limits::{IMPORTS_MAX, INCOMPATIBILITIES_MAX, SCHEMA_BYTES_MAX};
use duramen_schemas::{Definition, Format, Reference, Schema, SchemaWorkBudget};
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The number of schema ids that the registry skips after it is restored from a backup. Ids that were assigned after
/// the backup must not be assigned again, because producers may still be using them.
const RESTORE_GAP: u64 = 1_000_000;
const ID_MAX: u64 = i32::MAX as u64;
const REFERENCE_NAME_BYTES_MAX: usize = 1024;

/// The JSON body of a request that carries a schema. Clients may send additional fields, and may send null or -1 for a
/// field that is not set.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SchemaRequestBody {
    schema: Option<String>,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
    id: Option<i32>,
    version: Option<i32>,
    deleted: Option<bool>,
    #[serde(default)]
    metadata: Value,
    #[serde(default)]
    rule_set: Value,
    #[serde(default)]
    schema_tags_to_add: Value,
    /// An extension to Confluent's API: whether the imported id had ambiguous message indexes at its source.
    #[serde(default)]
    ambiguous_indexes: bool,
}

/// The schema that a request carries, before it is registered.
pub struct CandidateSchema {
    /// The result of parsing the schema. A parse error is tolerated only if the schema is being imported, or was stored
    /// by an earlier import.
    pub schema: RegistryResult<Schema>,
    pub stored: StoredSchema,
    pub id: Option<u32>,
    version: Option<i32>,
    /// Whether an imported schema version is soft-deleted in the registry that it is imported from.
    pub is_deleted: bool,
}

impl CandidateSchema {
    /// Returns the schema, if it could be parsed.
    pub fn parsed(&self) -> Option<&Schema> {
        self.schema.as_ref().ok()
    }

    /// Returns the parsed schema, or the parse error.
    fn require_parsed(&self) -> RegistryResult<&Schema> {
        self.schema.as_ref().map_err(RegistryApiError::clone)
    }
}

/// Returns whether a JSON value is null, false or empty, or an object that holds only such values.
pub fn is_blank(value: &Value) -> bool {
    match value {
        Value::Object(all) => all.values().all(is_blank),
        Value::Array(all) => all.is_empty(),
        other => other.is_null() || other == "" || other == false,
    }
}

impl RegistryRequestHandler<'_> {
    fn candidate(&self, budget: &mut SchemaWorkBudget) -> RegistryResult<CandidateSchema> {
        let body: SchemaRequestBody = self.request.body()?;
        if !is_blank(&body.rule_set) {
            return Err(RegistryApiError::unsupported(42210, "rule sets"));
        }
        if !is_blank(&body.metadata) || !is_blank(&body.schema_tags_to_add) {
            return Err(RegistryApiError::unsupported(42201, "metadata and tags"));
        }
        let format = match body.schema_type.filter(|name| !name.is_empty()) {
            Some(name) => Format::ALL.into_iter().find(|format| format.to_string() == name),
            None => Some(Format::Avro),
        };
        let format = format.ok_or_else(|| {
            RegistryApiError::new(42201, "schemaType must be AVRO, JSON or PROTOBUF")
        })?;
        let text = body.schema.filter(|text| !text.trim().is_empty());
        let text =
            text.ok_or_else(|| RegistryApiError::new(42201, "Invalid schema: it is empty"))?;
        let references = body.references.unwrap_or_default();
        let is_long = |it: &Reference| it.name.len() > REFERENCE_NAME_BYTES_MAX;
        if text.len() > SCHEMA_BYTES_MAX
            || references.len() > IMPORTS_MAX
            || references.iter().any(is_long)
        {
            return Err(RegistryApiError::new(
                42209,
                format!(
                    "a schema has at most {SCHEMA_BYTES_MAX} bytes and {IMPORTS_MAX} references, whose names \
                 have at most {REFERENCE_NAME_BYTES_MAX} bytes"
                ),
            ));
        }
        let id = body.id.filter(|id| *id > 0).map(i32::unsigned_abs);
        let references = references.into_iter().map(|it| self.resolve(it, id.is_some()));
        let mut definition =
            Definition { format, text, references: references.collect::<RegistryResult<_>>()? };
        let mut schema = self.parse(&definition, budget);
        // Remove explicit map entry messages if the client requests normalization. With `normalize.schemas`, Java's
        // serializer includes them in the schema text, but does not count them in message indexes. The subject's own
        // `normalize` setting is ignored here, because it says nothing about how the client numbers messages.
        if self.request.query.normalize
            && id.is_none()
            && let Some(text) = schema.as_ref().ok().and_then(Schema::text_without_map_entries)
        {
            definition.text = text.into();
            schema = self.parse(&definition, budget);
        }
        let stored = match &mut schema {
            Ok(schema) => {
                let identity =
                    json!([format, schema.canonical, BTreeSet::from_iter(&definition.references)]);
                let hash = STANDARD.encode(digest(&SHA256, identity.to_string().as_bytes())).into();
                let digest =
                    if body.ambiguous_indexes { hash } else { marked_digest(hash, schema) };
                let text = std::mem::take(&mut schema.text);
                StoredSchema { definition: Definition { text, ..definition }, digest }
            }
            Err(error) => {
                let stored = stored_verbatim(definition);
                if id.is_none() && self.registry.ids(&stored.digest).next().is_none() {
                    return Err(error.clone());
                }
                stored
            }
        };
        Ok(CandidateSchema {
            schema,
            stored,
            id,
            version: body.version.filter(|it| *it > 0),
            is_deleted: body.deleted == Some(true),
        })
    }

    /// Validates a reference to another schema, and replaces the version -1 with the subject's latest version number.
    fn resolve(&self, reference: Reference, is_imported: bool) -> RegistryResult<Reference> {
        let Reference { name, subject, version } = reference;
        let subject = named_subject(&subject)?;
        let which =
            if version == -1 { VersionSelector::Latest } else { VersionSelector::Number(version) };
        let found = self.find(&subject, which, is_imported || self.request.query.deleted);
        self.check_may_read_version(&subject, found.as_ref().map_or(0, |(number, _)| *number))?;
        // Accept a dangling reference in a forced import, because other registries can hold schemas whose references
        // were deleted.
        if found.is_err() && is_imported && self.request.query.force && version > 0 {
            return Ok(Reference { name, subject: subject.to_string(), version });
        }
        let missing = format!(
            "Invalid schema: it refers to version {version} of {subject}, which does not exist"
        );
        let (version, _) = found.map_err(|_| RegistryApiError::new(42201, missing))?;
        Ok(Reference { name, subject: subject.to_string(), version })
    }

    pub fn lookup(&self, subject: &str) -> RegistryResult<Value> {
        let budget = &mut SchemaWorkBudget::default();
        let with_deleted = self.request.query.deleted;
        if let Err(missing) = self.find(subject, VersionSelector::Latest, with_deleted) {
            return self.check_may_read_subject(subject).and(Err(missing));
        }
        let candidate = self.candidate(budget)?;
        let mut search = self.search(subject, &candidate, with_deleted);
        if search.version().is_none()
            && let Some((number, version)) =
                self.search_ambiguous(subject, &candidate, with_deleted)
        {
            search = SchemaSearchResult::Found(number, version);
        }
        self.check_may_read_version(subject, search.version().map_or(0, |(number, _)| number))?;
        let (number, version) = search.into_result()?;
        self.version_to_json(subject, number, version, budget)
    }

    pub fn check_compatibility(
        &self,
        subject: &str,
        which: Option<VersionSelector>,
    ) -> RegistryResult<Value> {
        self.check_may_read_subject(subject)?;
        let budget = &mut SchemaWorkBudget::default();
        let candidate = self.candidate(budget)?;
        let earlier = match which {
            Some(VersionSelector::Number(number)) => {
                vec![
                    self.find(subject, VersionSelector::Number(number), false)
                        .map_err(|_| RegistryApiError::no_version(number))?,
                ]
            }
            Some(VersionSelector::Latest) => self.live(subject).next_back().into_iter().collect(),
            // The schema is already registered in this subject, so it needs no compatibility check.
            None if self.search(subject, &candidate, false).version().is_some() => Vec::new(),
            None => self.versions_to_check(subject),
        };
        let obstacles = self.find_incompatibilities(subject, &candidate, &earlier, budget)?;
        Ok(if self.request.query.verbose {
            json!({"is_compatible": obstacles.is_empty(), "messages": obstacles})
        } else {
            json!({"is_compatible": obstacles.is_empty()})
        })
    }

    /// Returns the versions that a new version must be compatible with, latest first.
    fn versions_to_check(&self, subject: &str) -> Vec<(i32, SubjectVersion)> {
        let count = if self.registry.level(subject).is_transitive() { usize::MAX } else { 1 };
        self.live(subject).rev().take(count).collect()
    }

    fn find_incompatibilities(
        &self,
        subject: &str,
        new: &CandidateSchema,
        earlier: &[(i32, SubjectVersion)],
        budget: &mut SchemaWorkBudget,
    ) -> RegistryResult<Vec<String>> {
        self.check_if_new(subject, new)?;
        let level = self.registry.level(subject);
        if !level.is_backward() && !level.is_forward() {
            return Ok(Vec::new());
        }
        let mut found = Vec::new();
        for (number, version) in earlier {
            let stored = self.stored(version.id)?;
            if found.len() >= INCOMPATIBILITIES_MAX || self.is_same_schema(stored, new, budget) {
                continue;
            }
            let schema = new.require_parsed()?;
            let old = match self.parse(&stored.definition, budget) {
                Ok(old) => old,
                Err(error) if budget.is_exhausted() => return Err(error),
                Err(error) => {
                    found.push(format!(
                        "version {number} cannot be parsed, so compatibility with it cannot be checked: {}",
                        error.message()
                    ));
                    continue;
                }
            };
            if level.is_backward() {
                let all = schema.incompatibilities(&old, budget).into_iter();
                found.extend(all.map(|reason| {
                    format!("the new schema cannot read version {number}: {reason}")
                }));
            }
            if level.is_forward() {
                let all = old.incompatibilities(schema, budget).into_iter();
                found.extend(all.map(|reason| {
                    format!("version {number} cannot read the new schema: {reason}")
                }));
            }
        }
        Ok(found)
    }

    pub fn register(&self, subject: &SubjectName) -> RegistryResult {
        let budget = &mut SchemaWorkBudget::default();
        let candidate = self.candidate(budget)?;
        let is_meant = |(number, version): &(i32, SubjectVersion)| {
            candidate.id.is_none_or(|id| id == version.id)
                && candidate.version.is_none_or(|it| it == *number)
        };
        // Look for an existing version before requiring write permission. Serializers also register every schema that
        // their own schema references, even if they have only read permission for it.
        let existing = match self.search(subject, &candidate, false) {
            SchemaSearchResult::GaveUpAt(number) => {
                self.check(Action::Produce, subject)?;
                self.finish_search(subject, &candidate, number)?
            }
            finished => finished.version(),
        };
        // Do not reuse the existing id if the imported schema has ambiguous message indexes and the stored one does
        // not. In that case, fall through to the import, which rejects the request.
        let loses_ambiguity = candidate
            .id
            .and_then(|id| self.registry.schema(id))
            .is_some_and(|known| would_lose_ambiguity(&candidate.stored, known));
        if !loses_ambiguity && let Some((number, version)) = existing.filter(is_meant) {
            self.check_may_read_version(subject, number)?;
            return Ok(json!({"id": version.id, "version": number}).into());
        }
        self.check(if candidate.id.is_some() { Action::Admin } else { Action::Produce }, subject)?;
        self.check_writable(subject)?;
        let last = self.registry.versions(subject).next_back().map_or(0, |(number, _)| number);
        let has_room = self.registry.versions(subject).count() < VERSIONS_MAX;
        let next = if has_room { last.checked_add(1) } else { None };
        let full = || {
            RegistryApiError::not_permitted(format!(
                "a subject has at most {VERSIONS_MAX} versions"
            ))
        };
        let next = next.ok_or_else(full)?;
        match (self.registry.mode(subject), candidate.id) {
            (RegistryMode::Import, Some(id)) => {
                self.import(subject, id, candidate.version.unwrap_or(next), candidate)
            }
            (RegistryMode::Import, None) => Err(RegistryApiError::not_permitted(format!(
                "Subject {subject} is in import mode, which takes only schemas with an id"
            ))),
            (_, Some(_)) => Err(RegistryApiError::not_permitted(format!(
                "Subject {subject} is not in import mode"
            ))),
            _ if candidate.version.is_some_and(|version| version != next) => {
                Err(RegistryApiError::new(
                    42201,
                    format!("Invalid schema: the subject's next version is {next}"),
                ))
            }
            _ => self.add(subject, next, candidate, budget),
        }
    }

    fn add(
        &self,
        subject: &SubjectName,
        number: i32,
        candidate: CandidateSchema,
        budget: &mut SchemaWorkBudget,
    ) -> RegistryResult {
        let obstacles = self.find_incompatibilities(
            subject,
            &candidate,
            &self.versions_to_check(subject),
            budget,
        )?;
        if !obstacles.is_empty() {
            return Err(RegistryApiError::new(
                409,
                format!(
                    "Schema being registered is incompatible with an earlier schema for subject \"{subject}\" ({}): {}",
                    self.registry.level(subject),
                    obstacles.join("; ")
                ),
            ));
        }
        let counter = self.registry.counter();
        let known_id = self.ids_of(&candidate).first().copied();
        if let Some(id) = known_id {
            let version = SubjectVersion { id, deleted: false };
            return self.store(subject, number, version, candidate.stored, counter);
        }
        let restores = counter.restores.max(self.restores);
        let gaps =
            if is_injected(InjectedBug::ReuseSchemaIds) { 0 } else { restores - counter.restores };
        let id = gaps.saturating_mul(RESTORE_GAP).saturating_add(u64::from(counter.last_id) + 1);
        if id > ID_MAX {
            return Err(RegistryApiError::not_permitted(format!(
                "all ids up to {ID_MAX} have been assigned"
            )));
        }
        self.store(
            subject,
            number,
            SubjectVersion { id: id as u32, deleted: false },
            candidate.stored,
            SchemaIdCounter { last_id: id as u32, restores },
        )
    }

    pub fn store(
        &self,
        subject: &SubjectName,
        number: i32,
        version: SubjectVersion,
        stored: StoredSchema,
        counter: SchemaIdCounter,
    ) -> RegistryResult {
        let id = version.id;
        let is_new = self.registry.schema(id).is_none();
        self.check_capacity(if is_new { stored.bytes() } else { 0 })?;
        let mut edits = vec![RegistryEdit::Version(Arc::clone(subject), number, Some(version))];
        if is_new {
            edits.extend([
                RegistryEdit::Schema(id, Some(Arc::new(stored))),
                RegistryEdit::Counter(counter),
            ]);
        }
        let change =
            format!("register version {number} of the subject {subject}, with the id {id}");
        Ok(RegistryResponseWithEdits {
            edits,
            change,
            ..json!({"id": id, "version": number}).into()
        })
    }
}
