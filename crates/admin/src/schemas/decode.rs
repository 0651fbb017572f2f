//! `POST /v1/schemas/decode`: converts record keys and values to JSON. It serves clients that cannot decode Avro or
//! Protobuf themselves, such as the console.

use super::RESPONSE_BYTES_MAX;
use super::error::RegistryApiError;
use super::work::{RegistryRequestHandler, RegistryResult, response_too_large};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use duramen_schemas::{DecodedPayload, Error, SchemaRecordDecoder, SchemaWorkBudget};
use serde_json::{Value, json};

const VALUES_MAX: usize = 5_000;
/// The number of decoding failures after which the remaining values of a request are skipped. Failures can be costly,
/// because even a value of a few bytes can keep the decoder busy until it reaches its limits.
const FAILURES_MAX: usize = 20;

impl RegistryRequestHandler<'_> {
    pub fn decode(&self) -> RegistryResult<Value> {
        let values: Vec<String> = self.request.body()?;
        if values.len() > VALUES_MAX {
            return Err(RegistryApiError::new(
                422,
                format!("at most {VALUES_MAX} values are decoded at once"),
            ));
        }
        let mut decoder = SchemaRecordDecoder::default();
        let budget = &mut SchemaWorkBudget::default();
        let mut bytes = 0;
        let mut failures = 0;
        let mut has_schema = std::collections::BTreeSet::new();
        let decode = |value: &String| {
            let value = STANDARD
                .decode(value)
                .map_err(|_| RegistryApiError::new(400, "each value must be in base64"))?;
            if (self.is_abandoned)() {
                return Err(RegistryApiError::new(50002, "the request timed out"));
            }
            if failures >= FAILURES_MAX {
                return Ok(json!({"error": "too many values before it could not be decoded"}));
            }
            let fetch = |id| {
                let parsed = self.stored(id).and_then(|stored| {
                    self.check_may_read_id(id)?;
                    self.parse_for_records(stored, budget)
                });
                has_schema.extend(parsed.is_ok().then_some(id));
                parsed.map_err(|error| Error::new(error.message()))
            };
            Ok(match decoder.decode(&value, fetch) {
                None => Value::Null,
                Some(DecodedPayload { id, json: Ok(json) }) => {
                    bytes += json.len();
                    if bytes > RESPONSE_BYTES_MAX {
                        return Err(response_too_large());
                    }
                    json!({"id": id, "json": json})
                }
                Some(DecodedPayload { id, json: Err(error) }) => {
                    failures += usize::from(has_schema.contains(&id));
                    json!({"id": id, "error": error.to_string()})
                }
            })
        };
        values.iter().map(decode).collect()
    }
}
