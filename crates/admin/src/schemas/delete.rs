//! Deletes schema versions. A soft deletion hides a version, but keeps its schema for the records that refer to it.
//! Only a soft-deleted version can be deleted permanently.

use super::error::RegistryApiError;
use super::request::{SubjectName, VersionSelector};
use super::work::{RegistryRequestHandler, RegistryResponseWithEdits, RegistryResult};
use duramen_api::schemas::{RegistryEdit, SubjectVersion};
use duramen_metadata::access::Action;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl RegistryRequestHandler<'_> {
    pub fn delete_subject(&self, subject: &SubjectName) -> RegistryResult {
        self.check(Action::Delete, subject)?;
        self.find(subject, VersionSelector::Latest, true)?;
        let live: Vec<_> = self.live(subject).collect();
        let versions = match (self.request.query.permanent, live.is_empty()) {
            (true, true) => self.registry.versions(subject).collect(),
            (false, false) => live,
            (true, false) => {
                let message = format!(
                    "Subject '{subject}' was not deleted first before being permanently deleted"
                );
                return Err(RegistryApiError::new(40405, message));
            }
            (false, true) => {
                let message = format!(
                    "Subject '{subject}' was soft deleted. Set permanent=true to delete permanently"
                );
                return Err(RegistryApiError::new(40404, message));
            }
        };
        let numbers = json!(Vec::from_iter(versions.iter().map(|(number, _)| number)));
        let mut edits = self.remove(subject, &versions.into_iter().collect())?;
        edits.push(RegistryEdit::Config(Arc::clone(subject), None));
        Ok(RegistryResponseWithEdits {
            edits,
            change: format!("{} the subject {subject}", self.deletion_verb()),
            ..numbers.into()
        })
    }

    pub fn delete_version(&self, subject: &SubjectName, which: VersionSelector) -> RegistryResult {
        self.check(Action::Delete, subject)?;
        let is_permanent = self.request.query.permanent;
        let (number, version) =
            self.find(subject, which, is_permanent || which != VersionSelector::Latest)?;
        let (code, state) = match (is_permanent, version.deleted) {
            (true, false) => (40407, "was not deleted first before being permanently deleted"),
            (false, true) => (40406, "was soft deleted. Set permanent=true to delete permanently"),
            _ => {
                let edits = self.remove(subject, &[(number, version)].into())?;
                let change =
                    format!("{} version {number} of the subject {subject}", self.deletion_verb());
                return Ok(RegistryResponseWithEdits { edits, change, ..json!(number).into() });
            }
        };
        Err(RegistryApiError::new(code, format!("Subject '{subject}' Version {number} {state}")))
    }

    fn deletion_verb(&self) -> &'static str {
        if self.request.query.permanent { "permanently delete" } else { "delete" }
    }

    fn remove(
        &self,
        subject: &SubjectName,
        versions: &BTreeMap<i32, SubjectVersion>,
    ) -> RegistryResult<Vec<RegistryEdit>> {
        self.check_writable(subject)?;
        let is_permanent = self.request.query.permanent;
        // Returns whether the schema `id` is still used by a version that this request does not remove.
        let stays = |id: u32| {
            self.registry.uses(id).any(|(other, number)| {
                !(other == subject && versions.contains_key(&number))
                    && (is_permanent || !self.is_deleted(other, number))
            })
        };
        let mut edits = Vec::new();
        for (number, version) in versions {
            if let Some(id) = self.registry.referrers(subject, *number).find(|id| stays(*id)) {
                let message = format!(
                    "schema {id} refers to version {number} of {subject}: {} that first",
                    self.deletion_verb()
                );
                return Err(RegistryApiError::new(42206, message));
            }
            let hidden = (!is_permanent).then_some(SubjectVersion { deleted: true, ..*version });
            edits.push(RegistryEdit::Version(Arc::clone(subject), *number, hidden));
        }
        if is_permanent {
            let ids = BTreeSet::from_iter(versions.values().map(|version| version.id));
            edits.extend(
                ids.into_iter().filter(|id| !stays(*id)).map(|id| RegistryEdit::Schema(id, None)),
            );
        }
        Ok(edits)
    }
}
