//! Imports a schema under the id that another registry assigned to it. The schema is stored even if it cannot be
//! parsed, because existing records refer to that id.

use super::error::RegistryApiError;
use super::indexes::{AMBIGUITY_CONFLICT, would_lose_ambiguity};
use super::register::CandidateSchema;
use super::request::SubjectName;
use super::work::{RegistryRequestHandler, RegistryResult};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use duramen_api::schemas::{SchemaIdCounter, StoredSchema, SubjectVersion};
use duramen_schemas::{Definition, Format, SchemaWorkBudget};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Prepares a schema for storage without validating it. The digest is computed from the schema's text rather than its
/// normal form. If the text is JSON, its whitespace does not affect the digest.
pub fn stored_verbatim(definition: Definition) -> StoredSchema {
    let text = match serde_json::from_str::<Value>(&definition.text) {
        Ok(json) if definition.format != Format::Protobuf => json.to_string(),
        _ => definition.text.trim().to_owned(),
    };
    let references = BTreeSet::from_iter(&definition.references);
    let identity = json!(["verbatim", definition.format, text, references]).to_string();
    let digest = STANDARD.encode(digest(&SHA256, identity.as_bytes())).into();
    StoredSchema { definition, digest }
}

impl RegistryRequestHandler<'_> {
    pub fn import(
        &self,
        subject: &SubjectName,
        id: u32,
        number: i32,
        candidate: CandidateSchema,
    ) -> RegistryResult {
        let budget = &mut SchemaWorkBudget::default();
        let known = self.registry.schema(id);
        if known.is_some_and(|known| !self.is_same_schema(known, &candidate, budget)) {
            return Err(RegistryApiError::not_permitted(format!(
                "the id {id} belongs to another schema here"
            )));
        }
        if known.is_some_and(|known| would_lose_ambiguity(&candidate.stored, known)) {
            return Err(RegistryApiError::not_permitted(format!(
                "the id {id} is in use here: {AMBIGUITY_CONFLICT}"
            )));
        }
        let mut response = json!({"id": id, "version": number});
        if let Err(error) = &candidate.schema {
            response["parseError"] = error.message().into();
        }
        match self.registry.version(subject, number) {
            Some(SubjectVersion { id: other, .. }) if other != id => {
                Err(RegistryApiError::not_permitted(format!(
                    "version {number} of {subject} has the id {other} here"
                )))
            }
            Some(version) if !version.deleted || candidate.is_deleted => Ok(response.into()),
            // The version is new, or is soft-deleted in this registry but not in the source registry.
            _ => {
                let counter = self.registry.counter();
                let counter = SchemaIdCounter { last_id: counter.last_id.max(id), ..counter };
                let version = SubjectVersion { id, deleted: candidate.is_deleted };
                let mut outcome =
                    self.store(subject, number, version, candidate.stored, counter)?;
                outcome.body = response.to_string();
                Ok(outcome)
            }
        }
    }
}
