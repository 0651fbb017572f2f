//! The content of the schema registry, with its indexes. `docs/dev/formats/schemas.md` describes its records.

use duramen_model::schema::{CompatibilityLevel, Definition};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The subject name under which the global configuration is stored.
pub const GLOBAL: &str = "";

/// A registered schema, as the registry stores it under its schema id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSchema {
    /// The schema as it was registered.
    #[serde(flatten)]
    pub definition: Definition,
    /// A digest that is equal for equivalent schemas.
    pub digest: Arc<str>,
}

/// A version of a subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubjectVersion {
    /// The id of the version's schema.
    pub id: u32,
    /// Whether the version is soft-deleted. Its schema can then still be found by id.
    pub deleted: bool,
}

/// The mode of a subject or of the registry, which decides which changes are accepted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum RegistryMode {
    /// All changes are accepted.
    #[default]
    ReadWrite,
    /// No changes are accepted.
    ReadOnly,
    /// No changes are accepted, regardless of the subject's own mode.
    #[serde(rename = "READONLY_OVERRIDE")]
    ReadOnlyOverride,
    /// Schemas are accepted with explicit ids.
    Import,
}

/// The configuration of a subject, or the global configuration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryConfig {
    /// The compatibility level.
    pub level: Option<CompatibilityLevel>,
    /// The mode, which decides which changes are accepted. `None` inherits the default.
    pub mode: Option<RegistryMode>,
    /// Whether requests are treated as if they had `normalize=true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub normalize: Option<bool>,
}

/// The state of the schema id allocator.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaIdCounter {
    /// The highest schema id that has been assigned or reserved.
    pub last_id: u32,
    /// The number of restores that the cluster had been through when the registry last allocated a schema id. See
    /// [`super::SchemasApi::restores`].
    pub restores: u64,
}

/// The new state of one entry of the registry. `None` removes the entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegistryEdit {
    /// Sets the schema that is stored under a schema id.
    Schema(u32, Option<Arc<StoredSchema>>),
    /// Sets a version of a subject.
    Version(Arc<str>, i32, Option<SubjectVersion>),
    /// Sets the configuration of a subject, or of [`GLOBAL`].
    Config(Arc<str>, Option<RegistryConfig>),
    /// Sets the id counter.
    Counter(SchemaIdCounter),
}

/// All schemas, subjects and settings.
#[derive(Debug, Clone, Default)]
pub struct RegistryState {
    schemas: BTreeMap<u32, Arc<StoredSchema>>,
    versions: BTreeMap<(Arc<str>, i32), SubjectVersion>,
    configs: BTreeMap<Arc<str>, RegistryConfig>,
    counter: SchemaIdCounter,
    by_digest: BTreeSet<(Arc<str>, u32)>,
    /// An index from each schema id to the subject versions that use it.
    uses: BTreeSet<(u32, Arc<str>, i32)>,
    /// An index from each subject version to the ids of the schemas that reference it.
    referrers: BTreeSet<(Arc<str>, i32, u32)>,
    bytes: usize,
}

impl StoredSchema {
    /// Returns the number of bytes that this schema contributes to the registry's size.
    pub fn bytes(&self) -> usize {
        let references = self.definition.references.iter();
        self.definition.text.len()
            + references.map(|it| it.name.len() + it.subject.len() + 128).sum::<usize>()
    }
}

impl RegistryState {
    /// Applies an edit. Edits of different entries may be applied in any order.
    pub fn apply(&mut self, edit: RegistryEdit) {
        match edit {
            RegistryEdit::Schema(id, stored) => self.set_schema(id, stored),
            RegistryEdit::Version(subject, number, version) => {
                if let Some(old) = self.versions.remove(&(Arc::clone(&subject), number)) {
                    self.uses.remove(&(old.id, Arc::clone(&subject), number));
                }
                self.uses.extend(version.map(|new| (new.id, Arc::clone(&subject), number)));
                self.versions.extend(version.map(|new| ((subject, number), new)));
            }
            RegistryEdit::Config(subject, config) => {
                self.configs.remove(&subject);
                self.configs.extend(config.map(|config| (subject, config)));
            }
            RegistryEdit::Counter(counter) => self.counter = counter,
        }
    }

    fn set_schema(&mut self, id: u32, stored: Option<Arc<StoredSchema>>) {
        let referred = |of: &StoredSchema| {
            Vec::from_iter(
                of.definition
                    .references
                    .iter()
                    .map(|it| (it.subject.as_str().into(), it.version, id)),
            )
        };
        if let Some(old) = self.schemas.remove(&id) {
            self.by_digest.remove(&(Arc::clone(&old.digest), id));
            for entry in referred(&old) {
                self.referrers.remove(&entry);
            }
            self.bytes -= old.bytes();
        }
        if let Some(new) = stored {
            self.by_digest.insert((Arc::clone(&new.digest), id));
            self.referrers.extend(referred(&new));
            self.bytes += new.bytes();
            self.schemas.insert(id, new);
        }
    }

    /// Returns the schema that is registered under `id`, if any.
    pub fn schema(&self, id: u32) -> Option<&StoredSchema> {
        self.schemas.get(&id).map(|stored| &**stored)
    }

    /// The ids of all schemas, in order.
    pub fn all_ids(&self) -> impl Iterator<Item = u32> + use<'_> {
        self.schemas.keys().copied()
    }

    /// Returns a version of a subject, even if it is soft-deleted.
    pub fn version(&self, subject: &str, number: i32) -> Option<SubjectVersion> {
        self.versions.get(&(subject.into(), number)).copied()
    }

    /// Returns the versions of a subject in order, including soft-deleted versions.
    pub fn versions(
        &self,
        subject: &str,
    ) -> impl DoubleEndedIterator<Item = (i32, SubjectVersion)> + use<'_> {
        let range = (subject.into(), i32::MIN)..=(subject.into(), i32::MAX);
        self.versions.range(range).map(|((_, number), version)| (*number, *version))
    }

    /// Returns the subjects that start with `prefix` in order, including soft-deleted subjects.
    pub fn subjects<'r>(&'r self, prefix: &'r str) -> impl Iterator<Item = &'r Arc<str>> {
        let from = |key| self.versions.range(key..).map(|((subject, _), _)| subject);
        let first = from((prefix.into(), i32::MIN)).next();
        let next = move |last: &&Arc<str>| from((Arc::clone(last), i32::MAX)).find(|it| it != last);
        std::iter::successors(first, next).take_while(move |subject| subject.starts_with(prefix))
    }

    /// Returns the ids of the schemas with this digest. Several ids can share a digest, for example after an import.
    pub fn ids(&self, digest: &Arc<str>) -> impl Iterator<Item = u32> + use<'_> {
        self.by_digest
            .range((Arc::clone(digest), 0)..=(Arc::clone(digest), u32::MAX))
            .map(|(_, id)| *id)
    }

    /// Returns the subjects and version numbers that use the schema `id`.
    pub fn uses(&self, id: u32) -> impl Iterator<Item = (&Arc<str>, i32)> {
        let all = self.uses.range((id, GLOBAL.into(), i32::MIN)..);
        all.take_while(move |(own, ..)| *own == id).map(|(_, subject, number)| (subject, *number))
    }

    /// Returns the ids of the schemas that reference a version of a subject.
    pub fn referrers(&self, subject: &str, number: i32) -> impl Iterator<Item = u32> + use<'_> {
        self.referrers
            .range((subject.into(), number, 0)..=(subject.into(), number, u32::MAX))
            .map(|it| it.2)
    }

    /// Returns the configuration set directly on a subject, or on [`GLOBAL`].
    pub fn config(&self, subject: &str) -> RegistryConfig {
        self.configs.get(subject).copied().unwrap_or_default()
    }

    /// Returns the subjects that have their own configuration. They include `GLOBAL` if a global one is stored.
    pub(super) fn configured_names(&self) -> impl Iterator<Item = &str> {
        self.configs.keys().map(|name| &**name)
    }

    /// Returns the effective compatibility level of a subject.
    pub fn level(&self, subject: &str) -> CompatibilityLevel {
        self.config(subject).level.or(self.config(GLOBAL).level).unwrap_or_default()
    }

    /// Returns the `normalize` setting in force for a subject.
    pub fn normalize(&self, subject: &str) -> Option<bool> {
        self.config(subject).normalize.or(self.config(GLOBAL).normalize)
    }

    /// Returns the effective mode of a subject.
    pub fn mode(&self, subject: &str) -> RegistryMode {
        let global = self.config(GLOBAL).mode.unwrap_or_default();
        if global == RegistryMode::ReadOnlyOverride {
            return global;
        }
        self.config(subject).mode.unwrap_or(global)
    }

    /// Returns the state of the schema id allocator.
    pub fn counter(&self) -> SchemaIdCounter {
        self.counter
    }

    /// Returns the total number of versions and configurations, and the total size of the schemas in bytes.
    pub fn size(&self) -> (usize, usize) {
        (self.versions.len() + self.configs.len(), self.bytes)
    }
}
