//! The types that a schema registry stores. Their JSON names are those of Confluent's API.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The language of a schema.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Format {
    /// Apache Avro.
    #[default]
    Avro,
    /// JSON Schema.
    Json,
    /// Protocol Buffers.
    Protobuf,
}

impl Format {
    /// All formats.
    pub const ALL: [Self; 3] = [Self::Avro, Self::Json, Self::Protobuf];
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A reference from one schema to another schema in the registry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Reference {
    /// The name that the referring schema uses: a type's full name, an imported file, or the target of `$ref`.
    pub name: String,
    /// The subject of the referenced schema.
    pub subject: String,
    /// The version of the referenced schema within its subject.
    pub version: i32,
}

/// An unparsed schema.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// The schema's language.
    #[serde(rename = "schemaType", default)]
    pub format: Format,
    /// The schema's source text.
    #[serde(rename = "schema")]
    pub text: String,
    /// The schemas that this schema references.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<Reference>,
}

/// The compatibility that a new version of a subject must have with earlier versions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum CompatibilityLevel {
    /// No compatibility is required.
    None,
    /// The new version can read data written with the latest version.
    #[default]
    Backward,
    /// The new version can read data written with any earlier version.
    BackwardTransitive,
    /// The latest version can read data written with the new version.
    Forward,
    /// All earlier versions can read data written with the new version.
    ForwardTransitive,
    /// The new version is both backward and forward compatible with the latest version.
    Full,
    /// The new version is both backward and forward compatible with all earlier versions.
    FullTransitive,
}

impl CompatibilityLevel {
    /// Returns whether a new schema version must be able to read data written with earlier versions.
    pub const fn is_backward(self) -> bool {
        !matches!(self, Self::None | Self::Forward | Self::ForwardTransitive)
    }

    /// Returns whether earlier schema versions must be able to read data written with a new version.
    pub const fn is_forward(self) -> bool {
        !matches!(self, Self::None | Self::Backward | Self::BackwardTransitive)
    }

    /// Returns whether a new schema version is checked against all earlier versions instead of only the latest.
    pub const fn is_transitive(self) -> bool {
        matches!(self, Self::BackwardTransitive | Self::ForwardTransitive | Self::FullTransitive)
    }
}

impl fmt::Display for CompatibilityLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
