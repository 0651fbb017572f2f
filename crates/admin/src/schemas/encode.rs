//! `POST /v1/schemas/encode`: converts JSON to a record's key or value. It serves clients that cannot encode Avro or
//! Protobuf themselves, such as the console.

use super::error::RegistryApiError;
use super::request::VersionSelector;
use super::work::{RegistryRequestHandler, RegistryResult};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use duramen_schemas::SchemaWorkBudget;
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EncodeRequest {
    subject: String,
    text: String,
}

impl RegistryRequestHandler<'_> {
    pub fn encode(&self) -> RegistryResult<Value> {
        let EncodeRequest { subject, text } = self.request.body()?;
        self.check_may_read_subject(&subject)?;
        let (_, version) = self.find(&subject, VersionSelector::Latest, false)?;
        let budget = &mut SchemaWorkBudget::default();
        let schema = self.parse_for_records(self.stored(version.id)?, budget)?;
        let encoded = schema.encode_line(version.id, text.as_bytes());
        let encoded = encoded.map_err(|error| RegistryApiError::new(422, error.to_string()))?;
        Ok(json!({"id": version.id, "base64": STANDARD.encode(encoded)}))
    }
}
