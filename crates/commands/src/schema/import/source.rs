//! Reads the entire contents of another registry.
//!
//! Registries silently truncate their lists of subjects and versions, and older ones do not support paging. To find
//! what the lists omit, this module also probes the schema ids next to the known ones. For each id that exists, it
//! reads the subjects that use the id.

use super::note;
use crate::schema::registry::{RegistryClient, escaped};
use crate::{Failure, FailureClass};
use duramen_schemas::{Format, Reference};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The placeholder subject for schema ids that belong to no subject in the source registry. Each such schema is stored
/// as a soft-deleted version of this subject, with the schema id as its version number.
pub const UNLISTED_SUBJECT: &str = "_unlisted";
/// The number of entries requested per page of a paginated list. The source registry may send fewer.
const PAGE_ENTRIES: usize = 1_000;
/// The maximum number of entries in one list, which also limits the total number of schema versions. The cluster's
/// registry cannot hold more.
const ENTRIES_MAX: usize = 100_000;
/// The number of schema ids to probe on each side of a known id, in search of unlisted schemas.
const PROBES_BESIDE: u32 = 2;
/// The number of schema ids to probe above the highest known id.
const PROBES_ABOVE: u32 = 16;
/// The number of schema ids to reserve above the highest known id, if the source does not report the highest id that it
/// has assigned. Schemas that were deleted from the source may have used these ids.
const ID_GAP: u32 = 1_000_000;
const ID_MAX: u32 = i32::MAX as u32;
/// The prefix of a subject in a non-default Confluent schema context. Each context has its own sequence of ids.
const CONTEXT_PREFIX: &str = ":.";

/// A subject and a version number.
pub type SubjectVersionKey = (String, i32);

/// A schema version from the source registry. Its format and text are passed on to the cluster's registry, which
/// validates them.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SchemaVersionToImport {
    /// The schema's id. It is missing from the response to a lookup by id.
    #[serde(default)]
    id: u32,
    schema: String,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
    #[serde(skip_deserializing)]
    pub deleted: bool,
    #[serde(skip_deserializing)]
    ambiguous_indexes: bool,
    #[serde(default, skip_serializing)]
    metadata: Value,
    #[serde(default, skip_serializing)]
    rule_set: Value,
}

impl SchemaVersionToImport {
    /// Returns the subject versions that this schema references.
    pub fn referenced(&self) -> impl Iterator<Item = SubjectVersionKey> {
        self.references.iter().flatten().map(|it| (it.subject.clone(), it.version))
    }
}

/// The schemas and settings that were read from the source registry.
#[derive(Default)]
pub struct RegistrySnapshot {
    pub versions: BTreeMap<SubjectVersionKey, SchemaVersionToImport>,
    /// The compatibility levels, keyed by the request path that sets them.
    pub levels: BTreeMap<String, String>,
    /// An upper bound on the schema ids that the source registry has assigned.
    pub last_id: u32,
    /// The reasons why the snapshot may be incomplete.
    pub problems: Vec<String>,
}

#[derive(Deserialize)]
struct SubjectAndVersion {
    subject: String,
    version: i32,
}

pub fn read(source: &RegistryClient) -> Result<RegistrySnapshot, Failure> {
    let mut reader = SourceRegistryReader {
        source,
        snapshot: RegistrySnapshot::default(),
        subjects: BTreeSet::new(),
        ids: BTreeSet::new(),
        pending_ids: BTreeSet::from([1]),
        probed_ids: BTreeSet::new(),
        is_denial_noted: false,
    };
    let path = "/subjects?deleted=true";
    let listed = reader.all_pages::<String>(path, source.get(path)?)?;
    for subject in &listed.entries {
        reader.read_subject(subject)?;
    }
    let max_id = reader.max_id()?;
    reader.pending_ids.extend(max_id);
    reader.find_unlisted(&listed)?;
    reader.read_settings()?;
    let highest = reader.highest_id();
    let last_id = match max_id {
        Some(max_id) => max_id.max(highest),
        None => {
            let last_id = highest + ID_GAP.min((ID_MAX - highest) / 2);
            note(&format!(
                "the source does not report its highest id, so new ids begin after {last_id}"
            ));
            last_id
        }
    };
    Ok(RegistrySnapshot { last_id, ..reader.snapshot })
}

/// The entries collected from all pages of a list in the source registry.
struct PaginatedList<T> {
    entries: BTreeSet<T>,
    /// Whether the source sent an empty page, which proves that it supports paging and has listed everything.
    is_complete: bool,
}

struct SourceRegistryReader<'r> {
    source: &'r RegistryClient,
    snapshot: RegistrySnapshot,
    /// The subjects whose lists of versions were read.
    subjects: BTreeSet<String>,
    /// The schema ids that are known to exist in the source registry.
    ids: BTreeSet<u32>,
    pending_ids: BTreeSet<u32>,
    probed_ids: BTreeSet<u32>,
    is_denial_noted: bool,
}

impl SourceRegistryReader<'_> {
    /// Requests further pages of a list until a page has no new entries. The caller must request the first page without
    /// `limit`: some registries apply `limit` but ignore `offset`, which would hide the rest of the list.
    fn all_pages<T: DeserializeOwned + Ord>(
        &self,
        path: &str,
        first_page: Vec<T>,
    ) -> Result<PaginatedList<T>, Failure> {
        let mut entries = BTreeSet::new();
        let mut page = first_page;
        let mut offset = 0;
        loop {
            let known = entries.len();
            let is_complete = page.is_empty();
            offset += page.len();
            entries.extend(page);
            if entries.len() == known {
                return Ok(PaginatedList { entries, is_complete });
            }
            check_size(entries.len())?;
            let target = format!("{path}&offset={offset}");
            let mut next = self.source.get_optional(&format!("{target}&limit={PAGE_ENTRIES}"))?;
            if next.is_none() {
                // Retry without `limit`, because the source may reject a limit above its own maximum.
                next = self.source.get_optional(&target)?;
            }
            let Some(next) = next else { return Ok(PaginatedList { entries, is_complete: false }) };
            page = next;
        }
    }

    fn read_subject(&mut self, subject: &str) -> Result<(), Failure> {
        if !self.subjects.insert(subject.to_owned()) {
            return Ok(());
        }
        let path = format!("/subjects/{}/versions", escaped(subject));
        let with_deleted = format!("{path}?deleted=true");
        let first_page = self.source.get_unless_missing(&with_deleted)?.unwrap_or_default();
        let all = self.all_pages::<i32>(&with_deleted, first_page)?.entries;
        let first_page: Vec<i32> = self.source.get_unless_missing(&path)?.unwrap_or_default();
        let mut live = BTreeSet::from_iter(first_page.iter().copied());
        if !live.is_superset(&all) {
            live = self.all_pages(&format!("{path}?deleted=false"), first_page)?.entries;
        }
        for number in all.union(&live) {
            if !self.read_version(subject, *number, !live.contains(number))? {
                let problem =
                    format!("the source lists version {number} of {subject}, but lacks it");
                self.snapshot.problems.push(problem);
            }
        }
        Ok(())
    }

    /// Reads one version of a subject into the snapshot. Returns whether that version exists in the source registry.
    fn read_version(&mut self, subject: &str, number: i32, deleted: bool) -> Result<bool, Failure> {
        let target = format!("/subjects/{}/versions/{number}?deleted=true", escaped(subject));
        let Some(version) = self.source.get_unless_missing::<SchemaVersionToImport>(&target)?
        else {
            return Ok(false);
        };
        if !is_unset(&version.metadata) || !is_unset(&version.rule_set) {
            note(&format!(
                "version {number} of {subject} is copied without its metadata and rules"
            ));
        }
        self.insert((subject.to_owned(), number), SchemaVersionToImport { deleted, ..version })?;
        Ok(true)
    }

    /// Reads a schema version that was discovered through a reference or a schema id rather than in a list. Returns
    /// whether that version exists in the source registry.
    fn follow(&mut self, key: &SubjectVersionKey) -> Result<bool, Failure> {
        let (subject, number) = key;
        self.read_subject(subject)?;
        if self.snapshot.versions.contains_key(key) {
            return Ok(true);
        }
        let target = format!("/subjects/{}/versions/{number}", escaped(subject));
        let is_deleted = self.source.get_unless_missing::<Value>(&target)?.is_none();
        self.read_version(subject, *number, is_deleted)
    }

    fn insert(
        &mut self,
        key: SubjectVersionKey,
        mut version: SchemaVersionToImport,
    ) -> Result<(), Failure> {
        if !key.0.starts_with(CONTEXT_PREFIX) {
            self.add_id(version.id.min(ID_MAX));
            // Clients disagree on whether Protobuf map entries count in message indexes, so only schemas with a
            // map need the check for ambiguous indexes.
            if version.schema_type.as_deref() == Some("PROTOBUF") && version.schema.contains("map")
            {
                version.ambiguous_indexes = self.source.has_ambiguous_indexes(version.id)?;
            }
        }
        self.snapshot.versions.insert(key, version);
        check_size(self.snapshot.versions.len())
    }

    fn add_id(&mut self, id: u32) {
        if self.ids.insert(id) {
            self.pending_ids.extend(id.saturating_sub(PROBES_BESIDE)..=id + PROBES_BESIDE);
        }
    }

    fn highest_id(&self) -> u32 {
        self.ids.last().copied().unwrap_or(0)
    }

    /// Returns the highest schema id that the source has assigned, or `None` if it reports no plausible value.
    fn max_id(&self) -> Result<Option<u32>, Failure> {
        let Some(highest) = self.ids.last() else { return Ok(None) };
        let target = format!("/schemas/ids/{highest}?fetchMaxId=true");
        let response = self.source.get_optional::<Value>(&target)?.unwrap_or_default();
        let max_id = response["maxId"].as_u64().and_then(|id| u32::try_from(id).ok());
        Ok(max_id.filter(|id| (*highest..=ID_MAX).contains(id)))
    }

    /// Finds and reads the schema versions that the source registry omitted from its lists.
    fn find_unlisted(&mut self, subjects: &PaginatedList<String>) -> Result<(), Failure> {
        let listed = subjects.entries.len();
        let listed_versions = self.snapshot.versions.len();
        let referenced =
            self.snapshot.versions.values().flat_map(SchemaVersionToImport::referenced);
        for key in BTreeSet::from_iter(referenced) {
            if key.1 > 0 {
                self.follow(&key)?;
            }
        }
        let mut is_use_unknown = false;
        while let Some(id) = self.next_probe() {
            is_use_unknown |= !self.probe(id)?;
        }
        if is_use_unknown {
            self.snapshot.problems.push(format!(
                "the source lists {listed} subjects, but has more schemas and does not report \
                 their subjects; raise its limit for lists"
            ));
            return Ok(());
        }
        if !subjects.is_complete || self.snapshot.versions.len() > listed_versions {
            // Look up the subjects of every id. The subject list may be truncated, and probing does not find a missing
            // subject whose ids are all shared with other subjects.
            for id in self.ids.clone() {
                self.follow_uses(id)?;
            }
        }
        if !subjects.is_complete {
            note(&format!(
                "the source cannot page its lists, so nothing proves that it has only the {} subjects that were \
                 found; before you switch it off, check that it has no limit for lists",
                self.subjects.len()
            ));
        }
        Ok(())
    }

    fn next_probe(&mut self) -> Option<u32> {
        let highest = self.highest_id();
        let pending = std::iter::from_fn(|| self.pending_ids.pop_first());
        let id = pending.chain(highest + 1..=highest + PROBES_ABOVE).find(|id| {
            (1..=ID_MAX).contains(id) && !self.ids.contains(id) && !self.probed_ids.contains(id)
        })?;
        self.probed_ids.insert(id);
        Some(id)
    }

    /// Checks whether the source has a schema with this id, which has not been seen so far, and reads the schema if so.
    /// Returns `false` only if the schema exists but the source cannot list the subjects that use it.
    fn probe(&mut self, id: u32) -> Result<bool, Failure> {
        let Some(schema) =
            self.get_permitted::<SchemaVersionToImport>(&format!("/schemas/ids/{id}"))?
        else {
            return Ok(true);
        };
        let has_uses = self.follow_uses(id)?;
        if self.ids.contains(&id) {
            return Ok(has_uses);
        }
        let name = schema.schema_type.as_deref().unwrap_or_default();
        if name.is_empty() || Format::ALL.iter().any(|format| format.to_string() == name) {
            note(&format!(
                "the source has the id {id} without a subject; it is kept in the deleted subject {UNLISTED_SUBJECT}"
            ));
            let key = (UNLISTED_SUBJECT.to_owned(), id.cast_signed());
            self.insert(key, SchemaVersionToImport { id, deleted: true, ..schema })?;
        } else {
            // Apicurio Registry numbers other documents, such as OpenAPI specifications, from the same sequence
            // as schemas, so this id is in use too.
            self.add_id(id);
            check_size(self.ids.len())?;
        }
        Ok(has_uses)
    }

    /// Reads the subject versions that use the schema `id`. Returns `false` if the source cannot list them.
    fn follow_uses(&mut self, id: u32) -> Result<bool, Failure> {
        let target = format!("/schemas/ids/{id}/versions?deleted=true");
        let Some(uses) = self.get_permitted::<Vec<SubjectAndVersion>>(&target)? else {
            return Ok(false);
        };
        for SubjectAndVersion { subject, version } in uses {
            self.follow(&(subject, version))?;
        }
        Ok(true)
    }

    /// Like `get_optional`, but treats a denied request as `None`, so that a user who may read only some subjects can
    /// import those.
    fn get_permitted<T: DeserializeOwned>(&mut self, target: &str) -> Result<Option<T>, Failure> {
        match self.source.get_optional(target) {
            Err(Failure { class: FailureClass::Permission, .. }) => {
                if !std::mem::replace(&mut self.is_denial_noted, true) {
                    note(&format!(
                        "the source denies {target}; what this user may not read is not imported"
                    ));
                }
                Ok(None)
            }
            result => result,
        }
    }

    /// Reads the compatibility levels, and prints a note about the settings that are not copied.
    fn read_settings(&mut self) -> Result<(), Failure> {
        self.read_config("/config".into())?;
        let subjects = self.snapshot.versions.keys().map(|(subject, _)| subject.clone());
        let subjects: BTreeSet<_> = subjects.filter(|name| name != UNLISTED_SUBJECT).collect();
        for subject in &subjects {
            self.read_config(format!("/config/{}", escaped(subject)))?;
        }
        if let Err(failure) = self.note_modes(&subjects) {
            note(&format!(
                "the subjects' modes are not copied, and cannot be read: {}",
                failure.error
            ));
        }
        Ok(())
    }

    fn read_config(&mut self, path: String) -> Result<(), Failure> {
        let config = self.source.get_unless_missing::<Map<String, Value>>(&path)?;
        let mut config = config.unwrap_or_default();
        let level = config.remove("compatibilityLevel");
        config.retain(|_, value| !is_unset(value));
        if !config.is_empty() {
            let names: Vec<&str> = config.keys().map(String::as_str).collect();
            note(&format!("these settings of {path} are not copied: {}", names.join(", ")));
        }
        if let Some(Value::String(level)) = level {
            self.snapshot.levels.insert(path, level);
        }
        Ok(())
    }

    /// Prints a note for each subject with its own mode.
    ///
    /// Modes are not copied, because operators make the source read-only for the migration, and a read-only subject
    /// would reject further imports.
    fn note_modes(&self, subjects: &BTreeSet<String>) -> Result<(), Failure> {
        let mode_at = |path: &str| -> Result<Option<String>, Failure> {
            let response = self.source.get_optional::<Value>(path)?.unwrap_or_default();
            Ok(response["mode"].as_str().map(str::to_owned))
        };
        // Ignore a mode that equals the global one, which some registries report for subjects without their own mode.
        let global = mode_at("/mode")?.unwrap_or_else(|| "READWRITE".into());
        for subject in subjects {
            let path = format!("/mode/{}", escaped(subject));
            if let Some(mode) = mode_at(&path)?.filter(|mode| *mode != global) {
                note(&format!(
                    "the mode {mode} of {subject} is not copied; after the last import, set it with PUT {path}"
                ));
            }
        }
        Ok(())
    }
}

fn is_unset(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().all(is_unset),
        Value::Array(items) => items.is_empty(),
        other => other.is_null() || other == "" || other == false,
    }
}

fn check_size(entries: usize) -> Result<(), Failure> {
    if entries <= ENTRIES_MAX {
        return Ok(());
    }
    let error = format!("the source has more than {ENTRIES_MAX} subjects or versions");
    Err(Failure::new(FailureClass::BadInput, error)
        .cause("the registry cannot hold them, and nothing was imported")
        .advice("permanently delete what is no longer needed in the source"))
}
