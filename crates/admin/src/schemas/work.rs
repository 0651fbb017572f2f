//! Executes one request against a snapshot of the schema registry. This does no I/O, but may use a second of CPU time.

use super::RESPONSE_BYTES_MAX;
use super::error::RegistryApiError;
use super::request::{RegistryOperation, RegistryRequest, VersionSelector};
use duramen_api::schemas::{
    RegistryEdit, RegistryMode, RegistryState, StoredSchema, SubjectVersion,
};
use duramen_net::authenticator::CallerAuthorizer;
use duramen_schemas::{Definition, Format, Reference, Schema, SchemaWorkBudget};
use serde_json::{Value, json};

/// The maximum total number of versions and configurations. The registry's size is limited because every node keeps it
/// in memory.
const ENTRIES_MAX: usize = 100_000;
pub const VERSIONS_MAX: usize = 10_000;
const BYTES_MAX: usize = 256 << 20;
/// The number of parsed schema bytes that count as one step of a request's work budget.
const BYTES_PER_STEP: usize = 8;

pub struct RegistryRequestHandler<'w> {
    pub registry: &'w RegistryState,
    pub auth: &'w CallerAuthorizer,
    pub request: &'w RegistryRequest,
    /// See [`duramen_api::schemas::SchemasApi::restores`].
    pub restores: u64,
    /// Whether the client has stopped waiting.
    pub is_abandoned: &'w dyn Fn() -> bool,
}

/// The result of a registry request. The response `body` may be sent only after `edits` have been stored.
#[derive(Debug, Default)]
pub struct RegistryResponseWithEdits {
    pub body: String,
    pub edits: Vec<RegistryEdit>,
    /// A description of the edits for the audit log.
    pub change: String,
}

pub type RegistryResult<T = RegistryResponseWithEdits> = Result<T, RegistryApiError>;

impl From<Value> for RegistryResponseWithEdits {
    fn from(body: Value) -> Self {
        Self { body: body.to_string(), ..Self::default() }
    }
}

impl RegistryRequestHandler<'_> {
    pub fn run(&self) -> RegistryResult {
        use RegistryOperation::*;
        let outcome: RegistryResponseWithEdits = match &self.request.operation {
            Types => json!(Format::ALL).into(),
            Contexts => json!(["."]).into(),
            Schemas => self.schemas()?.into(),
            ById(id) => self.by_id(*id)?.into(),
            TextById(id) => text_of(&self.by_id(*id)?),
            SubjectsOfId(id) => self.subjects_of(*id)?.into(),
            VersionsOfId(id) => self.versions_of(*id)?.into(),
            Subjects => self.subjects()?.into(),
            Versions(subject) => self.versions(subject)?.into(),
            Version(subject, which) => self.version(subject, *which)?.into(),
            Text(subject, which) => text_of(&self.version(subject, *which)?),
            Referrers(subject, which) => self.referrers(subject, *which)?.into(),
            Lookup(subject) => self.lookup(subject)?.into(),
            Register(subject) => self.register(subject)?,
            Check(subject, which) => self.check_compatibility(subject, *which)?.into(),
            DeleteSubject(subject) => self.delete_subject(subject)?,
            DeleteVersion(subject, which) => self.delete_version(subject, *which)?,
            Get(setting, subject) => self.setting(*setting, subject)?.into(),
            Set(setting, subject) => self.set(*setting, subject)?,
            Unset(setting, subject) => self.unset(*setting, subject)?,
            Overview => self.overview()?.into(),
            Decode => self.decode()?.into(),
            Encode => self.encode()?.into(),
            Restore => self.restore()?,
        };
        if outcome.body.len() > RESPONSE_BYTES_MAX {
            Err(response_too_large())
        } else {
            Ok(outcome)
        }
    }

    pub fn stored(&self, id: u32) -> RegistryResult<&StoredSchema> {
        self.registry.schema(id).ok_or_else(|| RegistryApiError::no_schema(id))
    }

    /// Returns the versions of a subject that are not soft-deleted.
    pub fn live(&self, subject: &str) -> impl DoubleEndedIterator<Item = (i32, SubjectVersion)> {
        self.registry.versions(subject).filter(|(_, version)| !version.deleted)
    }

    /// Returns whether the schema `id` is used by a version that is not soft-deleted.
    pub fn is_live(&self, id: u32) -> bool {
        self.registry.uses(id).any(|(subject, number)| !self.is_deleted(subject, number))
    }

    pub fn is_deleted(&self, subject: &str, number: i32) -> bool {
        self.registry.version(subject, number).is_none_or(|version| version.deleted)
    }

    pub fn find(
        &self,
        subject: &str,
        which: VersionSelector,
        with_deleted: bool,
    ) -> RegistryResult<(i32, SubjectVersion)> {
        let counts = |version: &SubjectVersion| with_deleted || !version.deleted;
        let latest = self.registry.versions(subject).rfind(|(_, version)| counts(version));
        let latest = latest.ok_or_else(|| RegistryApiError::no_subject(subject))?;
        let VersionSelector::Number(number) = which else { return Ok(latest) };
        let version = self.registry.version(subject, number).filter(counts);
        Ok((number, version.ok_or_else(|| RegistryApiError::no_version(number))?))
    }

    /// Parses a schema whose references are known to exist.
    pub fn parse(
        &self,
        definition: &Definition,
        budget: &mut SchemaWorkBudget,
    ) -> RegistryResult<Schema> {
        let imports =
            duramen_schemas::imports(definition, &mut |Reference { subject, version, .. }| {
                let (_, version) = self.find(subject, VersionSelector::Number(*version), true)?;
                Ok::<_, RegistryApiError>(self.stored(version.id)?.definition.clone())
            })?;
        let bytes = definition.text.len() + imports.iter().map(|it| it.text.len()).sum::<usize>();
        budget.spend(bytes / BYTES_PER_STEP + 100)?;
        Ok(Schema::parse(definition.format, &definition.text, &imports)?)
    }

    pub fn check_writable(&self, subject: &str) -> RegistryResult<()> {
        if !matches!(
            self.registry.mode(subject),
            RegistryMode::ReadOnly | RegistryMode::ReadOnlyOverride
        ) {
            return Ok(());
        }
        Err(RegistryApiError::not_permitted(format!("Subject {subject} is in read-only mode")))
    }

    /// Checks that the registry has room for one more version or setting, and for `more_bytes` more bytes of schemas.
    pub fn check_capacity(&self, more_bytes: usize) -> RegistryResult<()> {
        let (entries, bytes) = self.registry.size();
        if entries < ENTRIES_MAX && bytes + more_bytes <= BYTES_MAX {
            return Ok(());
        }
        Err(RegistryApiError::not_permitted(format!(
            "the registry holds at most {ENTRIES_MAX} versions and settings, and {BYTES_MAX} bytes of schemas: \
             make room with `duramen schema delete SUBJECT --permanent`"
        )))
    }
}

pub fn response_too_large() -> RegistryApiError {
    RegistryApiError::new(
        422,
        format!("the response has more than {RESPONSE_BYTES_MAX} bytes: request less at once"),
    )
}

fn text_of(body: &Value) -> RegistryResponseWithEdits {
    RegistryResponseWithEdits {
        body: body["schema"].as_str().unwrap_or_default().into(),
        ..RegistryResponseWithEdits::default()
    }
}
