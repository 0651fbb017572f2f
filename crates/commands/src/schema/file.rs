//! Reads a schema from a file, together with its references.

use crate::support::path::path_text;
use crate::{Failure, FailureClass};
use clap::{Args, ValueEnum};
use duramen_model::text_of;
use duramen_schemas::limits::SCHEMA_BYTES_MAX;
use duramen_schemas::{Definition, Format, Reference, without_comments};
use serde_json::Value;
use std::io::{self, Read};

#[derive(Debug, Clone, Copy, ValueEnum)]
enum SchemaFormatArg {
    Avro,
    Protobuf,
    /// JSON Schema
    Json,
}

#[derive(Debug, Args)]
pub struct SchemaFile {
    /// The schema file, or - for standard input.
    #[arg(value_parser = path_text())]
    file: String,
    /// The schema format [default: detected from the file's name and content].
    #[arg(long = "type", value_name = "FORMAT", ignore_case = true)]
    kind: Option<SchemaFormatArg>,
    /// Another schema that this schema refers to; can be repeated. NAME is the imported file (Protobuf), the type's
    /// full name (Avro), or the target of $ref (JSON Schema). VERSION defaults to the subject's latest version.
    #[arg(long = "reference", value_name = "NAME=SUBJECT[:VERSION]", value_parser = reference)]
    references: Vec<Reference>,
}

fn reference(text: &str) -> Result<Reference, String> {
    let (name, rest) =
        text.rsplit_once('=').ok_or("expected NAME=SUBJECT, or NAME=SUBJECT:VERSION")?;
    let versioned =
        rest.rsplit_once(':').and_then(|(subject, version)| Some((subject, version.parse().ok()?)));
    let (subject, version) = versioned.unwrap_or((rest.trim_end_matches(":latest"), -1));
    Ok(Reference { name: name.into(), subject: subject.into(), version })
}

impl SchemaFile {
    #[allow(clippy::disallowed_methods, reason = "reads the user's file")]
    pub fn read(&self) -> Result<Definition, Failure> {
        let read = || {
            let input: Box<dyn Read> = if self.file == "-" {
                Box::new(io::stdin())
            } else {
                Box::new(std::fs::File::open(&self.file)?)
            };
            let mut bytes = Vec::new();
            // Read up to twice the schema size limit, because a file in UTF-16 takes twice as many bytes.
            input.take(2 * SCHEMA_BYTES_MAX as u64 + 4).read_to_end(&mut bytes)?;
            text_of(bytes)
        };
        let text =
            read().map_err(|error| Failure::io(format!("cannot read {}", self.file), &error))?;
        if text.len() > SCHEMA_BYTES_MAX {
            return Err(Failure::new(
                FailureClass::BadInput,
                format!("a schema has at most {SCHEMA_BYTES_MAX} bytes"),
            )
            .advice("move some of its types into schemas of their own, and refer to these"));
        }
        let format = match self.kind {
            Some(SchemaFormatArg::Avro) => Format::Avro,
            Some(SchemaFormatArg::Protobuf) => Format::Protobuf,
            Some(SchemaFormatArg::Json) => Format::Json,
            None => format_of(&self.file, &text).ok_or_else(|| {
                Failure::new(
                    FailureClass::BadInput,
                    format!("{} could be Avro or JSON Schema", self.file),
                )
                .advice("add --type avro or --type json")
            })?,
        };
        Ok(Definition {
            format,
            text: text.replace("\r\n", "\n"),
            references: self.references.clone(),
        })
    }
}

/// Guesses a schema's format from its file name and content. The name alone is not enough, because Avro is often kept
/// in `.json` files too.
fn format_of(file: &str, text: &str) -> Option<Format> {
    // Strip comments first, because both Avro and Protobuf files may begin with one.
    let text = &*without_comments(text);
    match file.rsplit('.').next().map(str::to_ascii_lowercase).as_deref() {
        Some("avsc") => return Some(Format::Avro),
        Some("proto") => return Some(Format::Protobuf),
        _ if !text.trim_start().starts_with(['{', '[', '"']) => {
            return Some(Format::Protobuf);
        }
        _ => {}
    }
    // Leave invalid JSON to the registry, which reports where the error is.
    let Ok(Value::Object(schema)) = serde_json::from_str(text) else {
        return Some(Format::Avro);
    };
    match schema.get("type").and_then(Value::as_str) {
        _ if schema.contains_key("$schema") => Some(Format::Json),
        None | Some("object" | "integer" | "number") => Some(Format::Json),
        Some("array" | "string" | "boolean" | "null") => None,
        Some(_) => Some(Format::Avro),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_found_unless_two_fit() {
        for (file, text, format) in [
            ("a.AVSC", r#"{"type":"string"}"#, Some(Format::Avro)),
            ("a.json", r#"{"type":"record"}"#, Some(Format::Avro)),
            ("a.json", r#"{"type":"object"}"#, Some(Format::Json)),
            ("-", "syntax = \"proto3\";", Some(Format::Protobuf)),
            ("-", r#"{"type":"string"}"#, None),
            ("-", "/* licence */\n{\"type\":\"record\"}", Some(Format::Avro)),
            ("a.json", "// orders\n{\"type\":\"enum\"}", Some(Format::Avro)),
            ("-", "// {\nsyntax = \"proto3\";", Some(Format::Protobuf)),
        ] {
            assert_eq!(format_of(file, text), format, "{text}");
        }
    }

    #[test]
    fn a_reference_has_the_latest_version_unless_it_names_one() {
        let parsed = |text| reference(text).map(|it| (it.name, it.subject, it.version));
        assert_eq!(parsed("a/b.proto=money:2"), Ok(("a/b.proto".into(), "money".into(), 2)));
        assert_eq!(parsed("a=urn:b"), Ok(("a".into(), "urn:b".into(), -1)));
        assert!(parsed("money").is_err());
    }
}
