//! `POST /v1/schemas/restore`: adds the schemas of topics that are restored into this cluster.
//!
//! Records refer to their schema by id, so a schema is added only if it can keep its original id. Its version number
//! and its references may change, because the subjects that already exist in this cluster take precedence.

use super::error::RegistryApiError;
use super::import::stored_verbatim;
use super::indexes::{AMBIGUITY_CONFLICT, with_mark_of, would_lose_ambiguity};
use super::request::{SubjectName, named_subject};
use super::work::{
    RegistryRequestHandler, RegistryResponseWithEdits, RegistryResult, VERSIONS_MAX,
};
use duramen_api::schemas::{
    BackedUpSubjectVersion, GLOBAL, RegistryConfig, RegistryEdit, RegistryState, RestoreRequest,
    RestoreResponse, SchemaIdCounter, StoredSchema, SubjectVersion,
};
use duramen_metadata::access::Action;
use duramen_schemas::{Definition, Error, ImportedSchemaText, Reference, Schema};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

const ID_MAX: u32 = i32::MAX as u32;

/// A subject and a version number in the backup.
type BackupVersionKey = (String, i32);

/// The registry changes that one restore request makes.
struct RestorePlan<'r> {
    request: &'r RestoreRequest,
    versions: BTreeMap<BackupVersionKey, &'r BackedUpSubjectVersion>,
    /// The state of the schema registry before this restore request changes it.
    before: &'r RegistryState,
    /// The schema ids that earlier restores reserved for the backup's cluster.
    reservations: Vec<RangeInclusive<u32>>,
    /// The registry with `edits` applied.
    after: RegistryState,
    edits: Vec<RegistryEdit>,
    /// Maps each subject version in the backup to the subject and version number that it has after the restore.
    version_map: BTreeMap<BackupVersionKey, (SubjectName, i32)>,
    changed_subjects: BTreeSet<SubjectName>,
    response: RestoreResponse,
}

impl RegistryRequestHandler<'_> {
    pub fn restore(&self) -> RegistryResult {
        self.check(Action::Admin, GLOBAL)?;
        let request: RestoreRequest = self.request.body()?;
        let mut plan = RestorePlan::new(&request, self.registry)?;
        for version in &request.versions {
            plan.add(version)?;
        }
        let is_blocked = request.versions.iter().any(|version| {
            version.is_required && plan.response.conflicts.contains_key(&version.id)
        });
        let response = json!(plan.response);
        if request.is_dry_run || is_blocked || plan.edits.is_empty() {
            return Ok(response.into());
        }
        for subject in &plan.changed_subjects {
            self.check_writable(subject)?;
            if plan.after.versions(subject).count() > VERSIONS_MAX {
                return Err(RegistryApiError::not_permitted(format!(
                    "the subject {subject} would have more than {VERSIONS_MAX} versions"
                )));
            }
        }
        plan.raise_counter();
        RegistryRequestHandler { registry: &plan.after, ..*self }.check_capacity(0)?;
        let subjects: Vec<&str> = plan.changed_subjects.iter().map(|name| &**name).collect();
        let change = format!(
            "restore versions of the subjects {:.1000} from a backup of the cluster {:.100}",
            subjects.join(", "),
            request.cluster_id
        );
        Ok(RegistryResponseWithEdits { edits: plan.edits, change, ..response.into() })
    }
}

impl<'r> RestorePlan<'r> {
    fn new(request: &'r RestoreRequest, registry: &'r RegistryState) -> RegistryResult<Self> {
        let is_valid =
            |it: &BackedUpSubjectVersion| (1..=request.last_id).contains(&it.id) && it.number >= 1;
        if request.last_id > ID_MAX || !request.versions.iter().all(is_valid) {
            return Err(RegistryApiError::new(
                422,
                "the backup has an id or a version that is out of range",
            ));
        }
        Ok(Self {
            request,
            versions: request
                .versions
                .iter()
                .map(|it| ((it.subject.clone(), it.number), it))
                .collect(),
            before: registry,
            reservations: registry.reservations(&request.cluster_id),
            after: registry.clone(),
            edits: Vec::new(),
            version_map: BTreeMap::new(),
            changed_subjects: BTreeSet::new(),
            response: RestoreResponse::default(),
        })
    }

    fn apply(&mut self, edit: RegistryEdit) {
        self.after.apply(edit.clone());
        self.edits.push(edit);
    }

    fn add(&mut self, version: &BackedUpSubjectVersion) -> RegistryResult<()> {
        let subject = named_subject(&version.new_subject)?;
        match self.add_schema(version) {
            Ok(()) => {
                let number = self.add_version(&subject, version)?;
                self.version_map
                    .insert((version.subject.clone(), version.number), (subject, number));
            }
            Err(reason) => {
                self.response.conflicts.insert(version.id, reason);
            }
        }
        Ok(())
    }

    /// Stores the backup's schema under its original id, or returns the reason why that is not possible.
    fn add_schema(&mut self, version: &BackedUpSubjectVersion) -> Result<(), String> {
        let id = version.id;
        if let Some(here) = self.after.schema(id) {
            if self.is_same_schema(id, version) {
                if would_lose_ambiguity(&version.schema, here) {
                    return Err(AMBIGUITY_CONFLICT.into());
                }
                return Ok(());
            }
            return Err(match self.after.uses(id).next() {
                Some((subject, number)) => {
                    format!("it is another schema here, version {number} of {subject}")
                }
                None => "it is another schema here".into(),
            });
        }
        let is_unused = self.request.is_same_cluster
            || id > self.before.counter().last_id
            || self.reservations.iter().any(|ids| ids.contains(&id));
        if !is_unused {
            return Err(
                "it was deleted permanently or skipped here, so other records may have it".into()
            );
        }
        let original = &version.schema.definition;
        let references = original.references.iter().map(|reference| self.translate(reference));
        let references = references.collect::<Result<Vec<_>, _>>()?;
        let stored = if references == original.references {
            version.schema.clone()
        } else {
            // Compute a new digest. The digest in the backup covers the original references, which point to different
            // schemas in this registry.
            let stored = stored_verbatim(Definition { references, ..original.clone() });
            with_mark_of(&version.schema, stored)
        };
        self.apply(RegistryEdit::Schema(id, Some(Arc::new(stored))));
        self.response.new_ids.insert(id);
        Ok(())
    }

    /// Translates a reference in the backup to one that names the same schema in this registry.
    fn translate(&self, reference: &Reference) -> Result<Reference, String> {
        let key = (reference.subject.clone(), reference.version);
        let in_backup = self.versions.get(&key);
        let is_equivalent =
            match (in_backup, self.after.version(&reference.subject, reference.version)) {
                (Some(version), Some(here)) => self.is_same_schema(here.id, version),
                // An import may have stored a reference to a version that does not exist.
                (None, None) => true,
                _ => false,
            };
        if is_equivalent {
            return Ok(reference.clone());
        }
        let Some((subject, number)) = self.version_map.get(&key) else {
            return Err(format!(
                "it refers to version {} of {}, which cannot be restored",
                reference.version, reference.subject
            ));
        };
        Ok(Reference {
            name: reference.name.clone(),
            subject: subject.to_string(),
            version: *number,
        })
    }

    /// Returns whether the schema `id` in this registry equals the schema of the backup's `version`. Comparing digests
    /// is not enough, because a digest covers only the names of the referenced schemas, not their content.
    fn is_same_schema(&self, id: u32, version: &BackedUpSubjectVersion) -> bool {
        let Some(StoredSchema { definition: here, .. }) = self.after.schema(id) else {
            return false;
        };
        let backup = &version.schema.definition;
        if here.format != backup.format {
            return false;
        }
        let imports_here = imports_of(here, |subject, number| {
            self.after.schema(self.after.version(subject, number)?.id)
        });
        let imports_in_backup = imports_of(backup, |subject, number| {
            self.versions.get(&(subject.to_owned(), number)).map(|version| &version.schema)
        });
        if imports_here != imports_in_backup {
            return false;
        }
        let Some(imports) = imports_here else { return here == backup };
        let form = |definition: &Definition| {
            let schema = Schema::parse(definition.format, &definition.text, &imports);
            schema.ok().map(|schema| schema.lookup_form(false))
        };
        here.text == backup.text || form(here).is_some_and(|it| Some(it) == form(backup))
    }

    /// Adds the backup's schema as a version of `subject`, unless the subject has it already. Returns the version
    /// number.
    fn add_version(
        &mut self,
        subject: &SubjectName,
        version: &BackedUpSubjectVersion,
    ) -> RegistryResult<i32> {
        let id = version.id;
        let is_new_subject = self.before.versions(subject).next().is_none();
        let occupant = self.after.version(subject, version.number);
        if occupant.is_some_and(|it| it.id == id) {
            return Ok(version.number);
        }
        let is_copied =
            occupant.is_none() && (is_new_subject || self.precedes_latest(subject, version));
        let existing = self.after.uses(id).find(|(name, _)| *name == subject);
        if !is_copied && let Some((_, number)) = existing {
            return Ok(number);
        }
        let number = if occupant.is_none() {
            version.number
        } else {
            let last = self.after.versions(subject).next_back().map_or(0, |(number, _)| number);
            let full =
                || RegistryApiError::not_permitted(format!("{subject} has no free version number"));
            last.checked_add(1).ok_or_else(full)?
        };
        // Storing a version as soft-deleted lets consumers resolve its schema id without affecting the subject. Such a
        // version never counts as the latest, and compatibility checks ignore it.
        let deleted = version.is_deleted || !is_copied;
        self.apply(RegistryEdit::Version(
            Arc::clone(subject),
            number,
            Some(SubjectVersion { id, deleted }),
        ));
        let config = self.after.config(subject);
        if is_new_subject && config.level.is_none() && version.level.is_some() {
            let config = RegistryConfig { level: version.level, ..config };
            self.apply(RegistryEdit::Config(Arc::clone(subject), Some(config)));
        }
        self.changed_subjects.insert(Arc::clone(subject));
        Ok(number)
    }

    /// Returns whether the subject's latest version was restored from the backup's cluster and is newer than `version`.
    /// This can happen because a large subject is restored in several requests. The result is always `false` in the
    /// cluster that made the backup, because a version that is missing there was deleted on purpose.
    fn precedes_latest(&self, subject: &str, version: &BackedUpSubjectVersion) -> bool {
        let Some((number, latest)) = self.before.versions(subject).rfind(|(_, it)| !it.deleted)
        else {
            return false;
        };
        let in_backup = self.versions.get(&(version.subject.clone(), number));
        !self.request.is_same_cluster
            && version.number < number
            && in_backup.is_some_and(|it| it.id == latest.id)
    }

    /// Raises the id counter past all schema ids of the backup, and reserves the skipped ids. The schemas of the
    /// backup's other topics can then still be restored later under their original ids.
    fn raise_counter(&mut self) {
        let counter = self.before.counter();
        let last_id = self.request.last_id;
        if last_id > counter.last_id {
            let skipped = counter.last_id + 1..=last_id;
            self.apply(RegistryEdit::Counter(SchemaIdCounter { last_id, ..counter }));
            self.apply(RegistryEdit::reservation(&self.request.cluster_id, &skipped));
        }
    }
}

/// Returns the transitive references of a schema, or `None` if one is missing or a limit is exceeded.
fn imports_of<'s>(
    definition: &Definition,
    find: impl Fn(&str, i32) -> Option<&'s StoredSchema>,
) -> Option<Vec<ImportedSchemaText>> {
    let imports = duramen_schemas::imports(definition, &mut |reference| {
        let stored = find(&reference.subject, reference.version);
        stored.map(|it| it.definition.clone()).ok_or_else(|| Error::new("it is missing"))
    });
    imports.ok()
}
