//! `duramen schema import`: copies the contents of another registry, preserving its ids. The import only reads from the
//! source, and can be repeated.

mod source;

use super::registry::{RegistryClient, RegistryErrorResponse, escaped};
use crate::{Failure, FailureClass};
use duramen_model::escape::one_line;
use http::Method;
use serde::Serialize;
use serde_json::{Value, json};
use source::{RegistrySnapshot, SchemaVersionToImport, SubjectVersionKey, UNLISTED_SUBJECT};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of problems listed in an error.
const LISTED_PROBLEMS_MAX: usize = 10;
/// Error codes of the cluster's registry.
const ALREADY_DELETED: u32 = 40406;
const NOT_PERMITTED: u32 = 42205;
const INVALID_SUBJECT: u32 = 42208;

#[derive(Debug, Serialize)]
pub struct SchemaImportSummary {
    pub subjects: usize,
    pub versions: usize,
}

pub fn run(
    source: &RegistryClient,
    destination: &RegistryClient,
    keep_deleted: bool,
) -> Result<SchemaImportSummary, Failure> {
    let mode = destination.get::<Value>("/mode")?["mode"].clone();
    let mut snapshot = source::read(source)?;
    let deleted_here = deleted_versions(destination, &snapshot)?;
    if keep_deleted {
        keep_deletions(&mut snapshot, &deleted_here);
    }
    // Reserve all schema ids that the source has assigned. Old records may carry the id of a schema that is not
    // imported, and the cluster must never give that id to a different schema.
    let target = format!("/mode?force=true&reserveIds={}", snapshot.last_id);
    let set_mode = |mode: &Value| {
        destination.send_or_fail::<Value>(Method::PUT, &target, &json!({"mode": mode}))
    };
    // Import mode prevents clients from being assigned an id that the import needs.
    set_mode(&"IMPORT".into())?;
    let mut writer = RegistrySnapshotImporter {
        destination,
        rejections: Vec::new(),
        rejected_versions: BTreeSet::new(),
    };
    let written = writer.write(&snapshot);
    // Restore the registry's previous mode. If that was import mode, an earlier import was killed before it could
    // restore the mode, so use `READWRITE`.
    let restored = set_mode(&if mode == "IMPORT" { "READWRITE".into() } else { mode });
    written?;
    restored.map_err(|failure| {
        failure.advice("repeat the command: the registry is still in import mode")
    })?;
    for key in deleted_here.difference(&writer.rejected_versions) {
        if !snapshot.versions[key].deleted {
            warn_of_reactivation(key, keep_deleted);
        }
    }
    writer.check_complete(&snapshot)?;
    let subjects = snapshot.versions.keys().map(|(subject, _)| subject);
    let subjects: Vec<_> = subjects.filter(|subject| *subject != UNLISTED_SUBJECT).collect();
    Ok(SchemaImportSummary {
        versions: subjects.len(),
        subjects: BTreeSet::from_iter(subjects).len(),
    })
}

/// Returns the versions of `snapshot` that are soft-deleted in `destination`.
fn deleted_versions(
    destination: &RegistryClient,
    snapshot: &RegistrySnapshot,
) -> Result<BTreeSet<SubjectVersionKey>, Failure> {
    let imported: BTreeSet<&String> =
        snapshot.versions.keys().map(|(subject, _)| subject).collect();
    let known: Vec<String> = destination.get("/subjects?deleted=true")?;
    let mut deleted = BTreeSet::new();
    for subject in known.iter().filter(|subject| imported.contains(subject)) {
        let target = format!("/subjects/{}/versions?deletedOnly=true", escaped(subject));
        let numbers: Vec<i32> = destination.get(&target)?;
        let keys = numbers.into_iter().map(|number| (subject.clone(), number));
        deleted.extend(keys.filter(|key| snapshot.versions.contains_key(key)));
    }
    Ok(deleted)
}

/// Marks the versions in `deleted_here` as deleted in `snapshot`, except those that an active version refers to.
fn keep_deletions(snapshot: &mut RegistrySnapshot, deleted_here: &BTreeSet<SubjectVersionKey>) {
    let referrers_first: Vec<SubjectVersionKey> =
        in_dependency_order(&snapshot.versions).into_iter().rev().cloned().collect();
    let mut needed = BTreeSet::<SubjectVersionKey>::new();
    for key in referrers_first {
        let Some(version) = snapshot.versions.get_mut(&key) else { continue };
        if deleted_here.contains(&key) && !needed.contains(&key) {
            version.deleted = true;
        }
        if !version.deleted {
            needed.extend(version.referenced());
        }
    }
}

fn warn_of_reactivation((subject, number): &SubjectVersionKey, keep_deleted: bool) {
    let reason = if keep_deleted {
        "an active version refers to it"
    } else {
        "the source has it, and --revive-deleted was given"
    };
    let subject = one_line(subject);
    eprintln!("warning: the deleted version {number} of {subject} is active again: {reason}");
}

fn note(text: &str) {
    eprintln!("note: {}", one_line(text));
}

/// Writes the schemas and settings of a `RegistrySnapshot` to the cluster's registry, and collects any rejections.
struct RegistrySnapshotImporter<'r> {
    destination: &'r RegistryClient,
    rejections: Vec<RegistryErrorResponse>,
    rejected_versions: BTreeSet<SubjectVersionKey>,
}

impl RegistrySnapshotImporter<'_> {
    fn write(&mut self, snapshot: &RegistrySnapshot) -> Result<(), Failure> {
        let known: BTreeSet<String> = self.destination.get("/subjects?deleted=true")?;
        let is_repeated = snapshot.versions.keys().any(|(subject, _)| known.contains(subject));
        let ordered = in_dependency_order(&snapshot.versions);
        for key in &ordered {
            self.register(key, &snapshot.versions[*key])?;
        }
        for key in ordered.into_iter().rev() {
            if snapshot.versions[key].deleted && !self.rejected_versions.contains(key) {
                self.delete(key)?;
            }
        }
        for (path, level) in &snapshot.levels {
            self.set_level(path, level, is_repeated)?;
        }
        Ok(())
    }

    fn reject(&mut self, key: &SubjectVersionKey, code: u32, reason: &str) {
        let (subject, number) = key;
        let message = format!("version {number} of {subject}: {reason}");
        self.rejections.push(RegistryErrorResponse { code, message });
        self.rejected_versions.insert(key.clone());
    }

    fn register(
        &mut self,
        key: &SubjectVersionKey,
        version: &SchemaVersionToImport,
    ) -> Result<(), Failure> {
        // Reject a version that references a rejected one. Its reference would otherwise resolve to whatever schema has
        // that version number in this cluster.
        if let Some((subject, number)) =
            version.referenced().find(|key| self.rejected_versions.contains(key))
        {
            let reason = format!("it refers to version {number} of {subject}, which was rejected");
            self.reject(key, 0, &reason);
            return Ok(());
        }
        let (subject, number) = key;
        let mut body = json!(version);
        body["version"] = (*number).into();
        let target = format!("/subjects/{}/versions?force=true", escaped(subject));
        match self.destination.send::<Value>(Method::POST, &target, &body)? {
            Ok(response) => {
                if let Some(reason) = response["parseError"].as_str() {
                    note(&format!(
                        "version {number} of {subject} is served to clients, but duramen can neither decode its \
                         records nor check compatibility with it: {reason}"
                    ));
                }
            }
            Err(rejection) => self.reject(key, rejection.code, &rejection.message),
        }
        Ok(())
    }

    /// Soft-deletes a version that was deleted in the source after an earlier import had copied it.
    fn delete(&mut self, key: &SubjectVersionKey) -> Result<(), Failure> {
        let (subject, number) = key;
        let target = format!("/subjects/{}/versions/{number}", escaped(subject));
        match self.destination.send::<Value>(Method::DELETE, &target, &Value::Null)? {
            Ok(_) | Err(RegistryErrorResponse { code: ALREADY_DELETED, .. }) => {}
            Err(rejection) => self.reject(key, rejection.code, &rejection.message),
        }
        Ok(())
    }

    fn set_level(&mut self, path: &str, level: &str, is_repeated: bool) -> Result<(), Failure> {
        // On a repeated import, keep the cluster's compatibility level, which may have been changed since the first
        // import.
        if is_repeated
            && let Some(config) = self.destination.get_optional::<Value>(path)?
            && let Some(kept) = config["compatibilityLevel"].as_str()
        {
            if kept != level {
                note(&format!("{path} stays {kept}; the source has {level}"));
            }
            return Ok(());
        }
        let body = json!({"compatibility": level});
        if let Err(RegistryErrorResponse { code, message }) =
            self.destination.send::<Value>(Method::PUT, path, &body)?
        {
            self.rejections
                .push(RegistryErrorResponse { code, message: format!("{path}: {message}") });
        }
        Ok(())
    }

    /// Fails if the import is incomplete, because part of the source could not be read or the cluster rejected a write.
    fn check_complete(&self, snapshot: &RegistrySnapshot) -> Result<(), Failure> {
        let rejections = self.rejections.iter().map(|rejection| &rejection.message);
        let problems = snapshot.problems.iter().chain(rejections);
        let problems: Vec<&str> = problems.take(LISTED_PROBLEMS_MAX).map(String::as_str).collect();
        if problems.is_empty() {
            return Ok(());
        }
        let error = match self.rejected_versions.len() {
            0 => "the import is not complete".into(),
            count => format!("{count} of {} versions were not imported", snapshot.versions.len()),
        };
        let has = |code| self.rejections.iter().any(|rejection| rejection.code == code);
        let advice = if has(NOT_PERMITTED) {
            "an id or a version that is in use here must be deleted first: `duramen schema delete \
             SUBJECT --permanent`. So must a subject's own mode: DELETE /mode/SUBJECT"
        } else if has(INVALID_SUBJECT) {
            "the rest is imported; keep the source running for the clients of these subjects"
        } else {
            "the rest is imported; correct this in the source, and repeat the command"
        };
        Err(Failure::new(FailureClass::Runtime, error).cause(problems.join("\n")).advice(advice))
    }
}

/// Orders the versions so that each comes after the versions it refers to.
fn in_dependency_order(
    versions: &BTreeMap<SubjectVersionKey, SchemaVersionToImport>,
) -> Vec<&SubjectVersionKey> {
    let mut ordered = Vec::new();
    let mut seen = BTreeSet::new();
    let mut stack: Vec<_> = versions.keys().rev().map(|key| (key.clone(), false)).collect();
    while let Some((key, is_ready)) = stack.pop() {
        let Some((key, version)) = versions.get_key_value(&key) else { continue };
        if is_ready {
            ordered.push(key);
        } else if seen.insert(key) {
            stack.push((key.clone(), true));
            stack.extend(version.referenced().map(|key| (key, false)));
        }
    }
    ordered
}
