//! `--encode`: converts JSON to records in Confluent's wire format.

use crate::input::{InputFormat, InputOptions};
use clap::Args;
use duramen_commands::schema::{RegistryArgs, RegistryClient};
use duramen_commands::{ClusterAddress, Failure, FailureClass};
use duramen_schemas::Schema;

/// Arguments of `duramen produce` about schemas.
#[derive(Debug, Args)]
#[command(next_help_heading = "Schemas")]
pub struct SchemaArgs {
    /// Parse each value as JSON and encode it with the latest schema of the subject TOPIC-value. If --input is not
    /// given, a line may also be an unquoted string, as `consume --decode` prints it.
    #[arg(long, conflicts_with = "tombstones")]
    pub encode: bool,
    /// The subject for --encode, in place of TOPIC-value.
    #[arg(long, value_name = "NAME", requires = "encode")]
    subject: Option<String>,
    /// The Protobuf message type for --encode [default: the first in the schema].
    #[arg(long, value_name = "NAME", requires = "encode")]
    message: Option<String>,
    /// Encode each key with the latest schema of the subject TOPIC-key. A key is JSON or an unquoted string.
    #[arg(long, requires = "keyed")]
    encode_key: bool,
    #[command(flatten)]
    registry: RegistryArgs,
}

/// The latest schema of a subject.
#[derive(Debug)]
struct LatestSchema {
    id: u32,
    schema: Schema,
    subject: String,
}

/// The schemas with which keys and values are encoded. A key or value without a schema is written unchanged.
#[derive(Debug, Default)]
pub struct KeyValueSchemas {
    key: Option<LatestSchema>,
    value: Option<LatestSchema>,
    /// The file format selected with `--input`, or `None` if the values are plain lines or command-line arguments.
    input: Option<InputFormat>,
}

impl SchemaArgs {
    pub fn fetch(
        &self,
        topic: &str,
        cluster: &ClusterAddress,
        input: Option<InputFormat>,
    ) -> Result<KeyValueSchemas, Failure> {
        let Some(registry) =
            self.registry.open(cluster, self.encode || self.encode_key, "--encode")?
        else {
            return Ok(KeyValueSchemas::default());
        };
        let key =
            self.encode_key.then(|| LatestSchema::fetch_latest(&registry, format!("{topic}-key")));
        let subject = self.subject.clone().unwrap_or_else(|| format!("{topic}-value"));
        let mut value =
            self.encode.then(|| LatestSchema::fetch_latest(&registry, subject)).transpose()?;
        if let Some((latest, name)) = value.as_mut().zip(self.message.as_ref()) {
            latest.schema.choose_message(name)?;
        }
        Ok(KeyValueSchemas { key: key.transpose()?, value, input })
    }
}

impl LatestSchema {
    fn fetch_latest(registry: &RegistryClient, subject: String) -> Result<Self, Failure> {
        let found =
            registry.version(&subject, "latest", false).map_err(|failure| match failure.class {
                FailureClass::BadInput => failure
                    .advice(format!("`duramen schema add {subject} FILE` registers a schema")),
                _ => failure,
            })?;
        let schema = registry.parse_for_records(found.id, &found.definition)?;
        Ok(Self { id: found.id, schema, subject })
    }

    fn mismatch_failure(&self, what: String, error: &duramen_schemas::Error) -> Failure {
        Failure::new(
            FailureClass::BadInput,
            format!("{what} does not fit the schema of {}", self.subject),
        )
        .cause(error.to_string())
        .advice(format!("`duramen schema show {}` prints the schema", self.subject))
    }
}

impl KeyValueSchemas {
    /// Adjusts the options so that the JSON Lines reader accepts what `consume --decode` prints for the value schema.
    pub fn adjust(&self, options: InputOptions) -> InputOptions {
        let Some(latest) = &self.value else { return options };
        let top_level = latest.schema.top_level();
        let allows_text = top_level.strings && self.input.is_none();
        InputOptions { allows_text, allows_lone_array: top_level.arrays, ..options }
    }

    /// Encodes a key with the key schema. Returns `None` if the key is to be left unchanged.
    pub fn encode_key(&self, line: u64, key: Option<&[u8]>) -> Result<Option<Vec<u8>>, Failure> {
        let Some((latest, key)) = self.key.as_ref().zip(key) else { return Ok(None) };
        let encoded = latest.schema.encode(latest.id, key).or_else(|error| {
            let quoted =
                serde_json::json!(str::from_utf8(key).map_err(|_| error.clone())?).to_string();
            latest.schema.encode(latest.id, quoted.as_bytes()).map_err(|_| error)
        });
        encoded
            .map(Some)
            .map_err(|error| latest.mismatch_failure(format!("the key of line {line}"), &error))
    }

    /// Encodes a value with the value schema. Returns `None` if the value is to be left unchanged.
    pub fn encode_value(
        &self,
        line: u64,
        value: Option<&[u8]>,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let Some((latest, value)) = self.value.as_ref().zip(value) else { return Ok(None) };
        let encoded = match self.input {
            None => latest.schema.encode_line(latest.id, value),
            Some(InputFormat::Csv) => latest.schema.encode_row(latest.id, value),
            Some(InputFormat::Jsonl | InputFormat::Records) => {
                latest.schema.encode(latest.id, value)
            }
        };
        encoded.map(Some).map_err(|error| latest.mismatch_failure(format!("line {line}"), &error))
    }
}
