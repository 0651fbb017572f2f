//! Parses and compares Avro, Protobuf and JSON Schema schemas, and converts records to and from JSON. Start with
//! `Schema`, which dispatches to one module for each format.
//!
//! This crate does no I/O, and is internal to duramen. All input is untrusted: `limits.rs` bounds time, memory and
//! stack depth.

mod avro;
mod decoder;
mod error;
mod imports;
mod input;
mod json;
pub mod limits;
mod protobuf;
mod text;

#[cfg(test)]
mod tests;

pub use avro::without_comments;
pub use decoder::{DecodedPayload, SchemaRecordDecoder, schema_id};
pub use duramen_model::schema::{CompatibilityLevel, Definition, Format, Reference};
pub use error::Error;
pub use imports::{ImportedSchemaText, imports};
pub use input::AllowedRootJsonTypes;
pub use limits::SchemaWorkBudget;

use limits::{INCOMPATIBILITIES_MAX, RECORD_BYTES_MAX, SCHEMA_BYTES_MAX};

/// The first byte of a record in Confluent's wire format. The schema's id follows, in four bytes.
const MAGIC: u8 = 0;

/// A parsed schema, together with its references.
#[derive(Debug)]
pub struct Schema {
    /// The text that the registry stores. It is compact JSON for Avro and JSON Schema, and source code for Protobuf.
    pub text: String,
    /// The normal form whose hash the registry stores. It includes defaults, documentation and options. The form must
    /// never change for a schema that an earlier release accepted, or the stored hash would no longer match. To treat
    /// more schemas as equivalent, change [`Schema::lookup_form`] instead.
    pub canonical: String,
    parsed: ParsedSchemaBody,
    /// The schema's size in bytes. Its imports are included, because each schema holds its own parsed copy of them.
    bytes: usize,
}

#[derive(Debug)]
enum ParsedSchemaBody {
    Avro(Box<avro::AvroSchema>),
    Json(json::CompiledJsonSchema),
    Protobuf(protobuf::ProtobufSchema),
}

impl Schema {
    /// Parses a schema. A Protobuf schema may be given as source code or as a base64-encoded `FileDescriptorProto`.
    ///
    /// # Errors
    /// Fails if the schema is invalid or exceeds a limit.
    pub fn parse(
        format: Format,
        text: &str,
        imports: &[ImportedSchemaText],
    ) -> Result<Self, Error> {
        if text.len() > SCHEMA_BYTES_MAX {
            return Err(Error::limit(format!("a schema has at most {SCHEMA_BYTES_MAX} bytes")));
        }
        let text = text.trim_start_matches('\u{feff}');
        let schema = match format {
            Format::Avro => avro::parse(text, imports),
            Format::Json => json::parse(text, imports),
            Format::Protobuf => protobuf::parse(text, imports),
        }?;
        let bytes = text.len() + imports.iter().map(|import| import.text.len()).sum::<usize>();
        Ok(Self { bytes: bytes.max(schema.bytes), ..schema })
    }

    pub fn format(&self) -> Format {
        match self.parsed {
            ParsedSchemaBody::Avro(_) => Format::Avro,
            ParsedSchemaBody::Json(_) => Format::Json,
            ParsedSchemaBody::Protobuf(_) => Format::Protobuf,
        }
    }

    /// Returns a key for finding this schema in the registry, which is the same for all equivalent ways of writing it.
    /// If `normalize` is set, the key also ignores the differences that Confluent's `normalize=true` ignores. The key
    /// is never stored, so it may change between releases.
    pub fn lookup_form(&self, normalize: bool) -> String {
        match &self.parsed {
            ParsedSchemaBody::Avro(schema) => schema.lookup_form(normalize),
            ParsedSchemaBody::Json(_) => self.canonical.clone(),
            ParsedSchemaBody::Protobuf(schema) => schema.lookup_form(normalize),
        }
    }

    /// Runs the extra checks for a newly registered schema. A schema that another registry has already accepted need
    /// not pass them.
    ///
    /// # Errors
    /// Fails if an Avro name contains a character that Avro's Java library rejects.
    pub fn check_new(&self) -> Result<(), Error> {
        match &self.parsed {
            ParsedSchemaBody::Avro(schema) => schema.check_names(),
            ParsedSchemaBody::Json(_) | ParsedSchemaBody::Protobuf(_) => Ok(()),
        }
    }

    /// Returns the reasons why this schema cannot read all data of `writer`, or an empty list if it can. Anything that
    /// cannot be proven compatible counts as incompatible.
    pub fn incompatibilities(&self, writer: &Self, budget: &mut SchemaWorkBudget) -> Vec<Error> {
        let mut found = Vec::new();
        let compared = match (&self.parsed, &writer.parsed) {
            (ParsedSchemaBody::Avro(reader), ParsedSchemaBody::Avro(writer)) => {
                reader.compare(writer, budget, &mut found)
            }
            (ParsedSchemaBody::Json(reader), ParsedSchemaBody::Json(writer)) => {
                reader.compare(writer, budget)
            }
            (ParsedSchemaBody::Protobuf(reader), ParsedSchemaBody::Protobuf(writer)) => {
                reader.compare(writer, budget, &mut found)
            }
            _ => Err(Error::new(format!("{} cannot read {}", self.format(), writer.format()))),
        };
        found.truncate(INCOMPATIBILITIES_MAX);
        found.extend(compared.err());
        found
    }

    /// Returns a Protobuf schema as a `FileDescriptorProto` in base64, or `None` for other formats.
    pub fn serialized(&self) -> Option<String> {
        let ParsedSchemaBody::Protobuf(schema) = &self.parsed else { return None };
        Some(schema.serialized())
    }

    /// Returns whether a nested Protobuf message is declared after a `map<K, V>` field. Clients disagree on such a
    /// message's index in Confluent's wire format, because some also count the map's implicit entry message.
    pub fn has_message_after_map(&self) -> bool {
        matches!(&self.parsed, ParsedSchemaBody::Protobuf(schema) if schema.has_message_after_map())
    }

    /// Declares that this schema's id may also be used by clients that count map entries in Protobuf message indexes.
    /// If a record's indexes could then mean two different messages, encoding and decoding report an error.
    pub fn mark_indexes_ambiguous(&mut self) {
        if let ParsedSchemaBody::Protobuf(schema) = &mut self.parsed {
            schema.mark_indexes_ambiguous();
        }
    }

    /// Returns the Protobuf source with its explicit map entry messages replaced by `map<K, V>` fields, which is what
    /// Confluent stores with `normalize=true`. Returns `None` if all message indexes would stay the same anyway.
    pub fn text_without_map_entries(&self) -> Option<&str> {
        let ParsedSchemaBody::Protobuf(schema) = &self.parsed else { return None };
        schema.has_message_after_spelled_entry().then_some(&self.canonical)
    }

    /// Selects the Protobuf message type that [`Schema::encode`] writes. The default is the schema's first message.
    ///
    /// # Errors
    /// Fails if the schema has no message with this name.
    pub fn choose_message(&mut self, name: &str) -> Result<(), Error> {
        match &mut self.parsed {
            ParsedSchemaBody::Protobuf(schema) => schema.choose(name),
            _ => Err(Error::new("only Protobuf has messages to choose from")),
        }
    }

    /// Converts the bytes after a record's schema id to one line of JSON.
    ///
    /// # Errors
    /// Fails if the bytes do not match the schema, or exceed a limit.
    pub fn decode(&self, body: &[u8]) -> Result<String, Error> {
        check_size(body)?;
        match &self.parsed {
            ParsedSchemaBody::Avro(schema) => schema.decode(body),
            ParsedSchemaBody::Json(_) => json::decode(body),
            ParsedSchemaBody::Protobuf(schema) => schema.decode(body),
        }
    }

    /// Converts JSON to a record in Confluent's wire format, with the schema id `id`.
    ///
    /// # Errors
    /// Fails if the JSON does not match the schema. The error names the offending field.
    pub fn encode(&self, id: u32, json: &[u8]) -> Result<Vec<u8>, Error> {
        check_size(json)?;
        let mut record = vec![MAGIC];
        record.extend(id.to_be_bytes());
        match &self.parsed {
            ParsedSchemaBody::Avro(schema) => schema.encode(&text::value_of(json)?, &mut record)?,
            ParsedSchemaBody::Json(schema) => schema.encode(json, &mut record)?,
            ParsedSchemaBody::Protobuf(schema) => schema.encode(json, &mut record)?,
        }
        check_size(&record).map(|()| record)
    }
}

fn check_size(record: &[u8]) -> Result<(), Error> {
    if record.len() <= RECORD_BYTES_MAX {
        return Ok(());
    }
    Err(Error::limit(format!("only records of up to {RECORD_BYTES_MAX} bytes are converted")))
}
