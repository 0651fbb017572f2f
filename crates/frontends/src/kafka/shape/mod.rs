//! Checks the lengths in a request before `kafka-protocol` decodes it.
//!
//! That crate reserves memory for as many items as an array claims to have, so a request of 20 bytes could ask for more
//! memory than the machine has. [`check`] therefore first skips through the request field by field, without allocating.
//! `requests.rs` lists the fields of each request.

// The formatter would scatter the nested lists, which are easier to read with one field per line.
#[rustfmt::skip]
mod requests;
#[cfg(test)]
mod tests;

use super::fields::{FatalRequestError, KafkaFieldReader};

/// A request whose fields are known, so that it can be checked before it is decoded.
pub trait RequestWireLayout {
    /// The fields of all supported versions, in the order in which they are sent.
    const FIELDS: &[FieldSpec];
}

/// A field of a request, or of a struct in it.
#[derive(Debug)]
pub struct FieldSpec {
    name: &'static str,
    value_type: WireFieldType,
    first_version: i16,
    last_version: i16,
}

/// The encoding of a value. Strings, bytes and arrays may be null.
#[derive(Debug, Clone, Copy)]
enum WireFieldType {
    Bool,
    Int8,
    Int16,
    Int32,
    Int64,
    Float64,
    Uuid,
    /// Kafka's `string`.
    Text,
    /// Kafka's `bytes`.
    Blob,
    /// An array of single values.
    Array(&'static WireFieldType),
    /// An array of structs with these fields.
    Structs(&'static [FieldSpec]),
    /// One struct with these fields, after a byte that says whether it is present.
    NullableStruct(&'static [FieldSpec]),
}

/// Checks that a request has all the fields of its version, and that no length in it exceeds what was sent.
///
/// # Errors
/// A field is missing or invalid, or the arrays have too many items.
pub fn check(
    fields: &[FieldSpec],
    version: i16,
    request: &mut KafkaFieldReader,
) -> Result<(), FatalRequestError> {
    for field in fields.iter().filter(|field| field.exists_in(version)) {
        skip(field.value_type, version, request).map_err(|error| field.add_to_error(&error))?;
    }
    request.skip_tagged_fields()
}

fn skip(
    value_type: WireFieldType,
    version: i16,
    request: &mut KafkaFieldReader,
) -> Result<(), FatalRequestError> {
    match value_type {
        WireFieldType::Bool | WireFieldType::Int8 => request.array::<1>().map(drop),
        WireFieldType::Int16 => request.array::<2>().map(drop),
        WireFieldType::Int32 => request.array::<4>().map(drop),
        WireFieldType::Int64 | WireFieldType::Float64 => request.array::<8>().map(drop),
        WireFieldType::Uuid => request.array::<16>().map(drop),
        WireFieldType::Text => request.text().map(drop),
        WireFieldType::Blob => request.blob().map(drop),
        WireFieldType::Array(item) => {
            (0..request.array_len()?).try_for_each(|_| skip(*item, version, request))
        }
        WireFieldType::Structs(fields) => {
            (0..request.array_len()?).try_for_each(|_| check(fields, version, request))
        }
        WireFieldType::NullableStruct(fields) => {
            let is_present = request.i8()? == 1;
            if is_present { check(fields, version, request) } else { Ok(()) }
        }
    }
}

/// Declares a field that exists in all versions.
const fn field(name: &'static str, value_type: WireFieldType) -> FieldSpec {
    FieldSpec { name, value_type, first_version: 0, last_version: i16::MAX }
}

impl FieldSpec {
    /// Limits the field to this version and later ones.
    const fn since(self, first_version: i16) -> Self {
        Self { first_version, ..self }
    }

    /// Limits the field to this version and earlier ones.
    const fn until(self, last_version: i16) -> Self {
        Self { last_version, ..self }
    }

    fn exists_in(&self, version: i16) -> bool {
        (self.first_version..=self.last_version).contains(&version)
    }

    /// Appends the field's name to an error that occurred while checking the field. For nested fields, the message
    /// lists the innermost name first.
    fn add_to_error(&self, error: &FatalRequestError) -> FatalRequestError {
        FatalRequestError::Invalid(format!("{error}, in `{}`", self.name))
    }
}
