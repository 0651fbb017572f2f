//! Writes an Avro datum as JSON.

use super::{Avro, Kind, Type, TypeId};
use crate::limits::DEPTH_MAX;
use crate::{Error, text};
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::types::Value;
use apache_avro::util::{max_allocation_bytes, max_decode_recursion_depth};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::ser::Error as _;
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;

/// The memory for one decoded datum. Without a limit, four bytes can stand for a billion nulls.
const MEMORY_BYTES_MAX: usize = 128 << 20;

impl Avro {
    pub fn decode(&self, mut body: &[u8]) -> Result<String, Error> {
        // The first call in a process sets them.
        max_allocation_bytes(MEMORY_BYTES_MAX);
        max_decode_recursion_depth(DEPTH_MAX);
        let reader = GenericDatumReader::builder(&self.structure).build().map_err(Error::new)?;
        let value = reader.read_value(&mut body).map_err(Error::new)?;
        if !body.is_empty() {
            return Err(Error::new(format!("{} bytes follow the datum", body.len())));
        }
        text::line(&Datum { schema: self, of: self.root, value: &value })
    }

    /// Whether JSON must name the branch of a union: several of them are objects.
    fn is_ambiguous(&self, branches: &[TypeId]) -> bool {
        branches.iter().filter(|id| self.is_object(**id)).nth(1).is_some()
    }

    fn is_object(&self, id: TypeId) -> bool {
        matches!(self.types[id].kind, Kind::Record(_) | Kind::Map(_))
    }
}

struct Datum<'d> {
    schema: &'d Avro,
    of: TypeId,
    value: &'d Value,
}

impl Serialize for Datum<'_> {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        let Self { schema, of, value } = *self;
        let Type { kind, logical, .. } = &schema.types[of];
        let part = |of: &TypeId, value| Datum { schema, of: *of, value };
        let integer = |number: i64, output: S| match logical.and_then(|it| it.time_text(number)) {
            Some(text) => output.serialize_str(&text),
            None => output.serialize_i64(number),
        };
        match (value, kind) {
            (Value::Null, _) => output.serialize_none(),
            (Value::Boolean(value), _) => output.serialize_bool(*value),
            (Value::Int(number), _) => integer((*number).into(), output),
            (Value::Long(number), _) => integer(*number, output),
            (Value::Float(number), _) if number.is_finite() => output.serialize_f32(*number),
            (Value::Double(number), _) if number.is_finite() => output.serialize_f64(*number),
            (Value::Float(number), _) => output.serialize_str(not_finite((*number).into())),
            (Value::Double(number), _) => output.serialize_str(not_finite(*number)),
            (Value::String(text) | Value::Enum(_, text), _) => output.serialize_str(text),
            (Value::Bytes(bytes) | Value::Fixed(_, bytes), _) => {
                let text = logical.and_then(|it| it.bytes_text(bytes));
                output.serialize_str(&text.unwrap_or_else(|| STANDARD.encode(bytes)))
            }
            (Value::Array(all), Kind::Array(of)) => {
                output.collect_seq(all.iter().map(|item| part(of, item)))
            }
            (Value::Map(all), Kind::Map(of)) => {
                BTreeMap::from_iter(all.iter().map(|(key, value)| (key, part(of, value))))
                    .serialize(output)
            }
            (Value::Record(all), Kind::Record(fields)) => {
                let named = fields.iter().zip(all);
                output
                    .collect_map(named.map(|(field, (name, value))| (name, part(&field.of, value))))
            }
            (Value::Union(index, value), Kind::Union(branches)) => {
                let of = &branches[*index as usize];
                match schema.is_object(*of) && schema.is_ambiguous(branches) {
                    true => output.collect_map([(&schema.types[*of].name, part(of, value))]),
                    false => part(of, value).serialize(output),
                }
            }
            _ => Err(S::Error::custom("the datum has another type than its schema")),
        }
    }
}

fn not_finite(number: f64) -> &'static str {
    match number {
        f64::INFINITY => "Infinity",
        f64::NEG_INFINITY => "-Infinity",
        _ => "NaN",
    }
}
