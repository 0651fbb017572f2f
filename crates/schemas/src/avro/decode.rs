//! Writes an Avro datum as JSON.

use super::union::{AvroUnion, JsonKind};
use super::{AvroSchema, AvroType, AvroTypeKind, TypeId};
use crate::Error;
use crate::limits::{DECODED_BYTES_MAX, DEPTH_MAX, SchemaWorkBudget, deeper, too_deep};
use apache_avro::error::Details;
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::types::Value;
use apache_avro::util::{max_allocation_bytes, max_decode_recursion_depth};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use std::collections::BTreeMap;

/// The maximum memory for one decoded datum. Without a limit, a few bytes could declare an array of a billion nulls.
const MEMORY_BYTES_MAX: usize = 128 << 20;
/// The recursion limit that lets `apache-avro` decode `DEPTH_MAX` nested records, arrays or maps. The library recurses
/// up to three times for each level and for the innermost value, because it also counts unions and references to named
/// types.
const LIBRARY_DEPTH_MAX: usize = 3 * (DEPTH_MAX + 1);

impl AvroSchema {
    pub fn decode(&self, mut body: &[u8]) -> Result<String, Error> {
        // The limits of `apache-avro` are global, and only the first call in a process sets them.
        max_allocation_bytes(MEMORY_BYTES_MAX);
        max_decode_recursion_depth(LIBRARY_DEPTH_MAX);
        let reader = GenericDatumReader::builder(&self.structure).build().map_err(Error::new)?;
        let value = reader.read_value(&mut body).map_err(|error| match error.details() {
            Details::DecodeRecursionLimit { .. } => too_deep(),
            _ => Error::new(&error),
        })?;
        if !body.is_empty() {
            return Err(Error::new(format!("{} bytes follow the datum", body.len())));
        }
        let mut printer = AvroJsonPrinter {
            schema: self,
            output: Vec::new(),
            budget: SchemaWorkBudget::default(),
        };
        printer.print_value(self.root, &value, 0)?;
        printer.check_size()?;
        String::from_utf8(printer.output).map_err(Error::new)
    }
}

/// Prints an Avro value as JSON. It writes text instead of building a JSON tree, because it must inspect a union
/// value's printed text to decide whether that value needs a `{"NAME": …}` wrapper.
struct AvroJsonPrinter<'s> {
    schema: &'s AvroSchema,
    output: Vec<u8>,
    /// The budget for test-encoding union values to find out whether they are ambiguous. Once it is used up, every
    /// potentially ambiguous value is wrapped in its branch's name.
    budget: SchemaWorkBudget,
}

impl AvroJsonPrinter<'_> {
    fn check_size(&self) -> Result<(), Error> {
        if self.output.len() > DECODED_BYTES_MAX {
            return Err(Error::limit(format!("its JSON has more than {DECODED_BYTES_MAX} bytes")));
        }
        Ok(())
    }

    fn json(&mut self, value: impl Serialize) -> Result<(), Error> {
        serde_json::to_writer(&mut self.output, &value).map_err(Error::new)
    }

    fn print_value(&mut self, id: TypeId, value: &Value, depth: usize) -> Result<(), Error> {
        self.check_size()?;
        let avro_type = &self.schema.types[id];
        match (value, &avro_type.kind) {
            (Value::Array(items), AvroTypeKind::Array(item_type)) => {
                let depth = deeper(depth)?;
                self.output.push(b'[');
                for (index, item) in items.iter().enumerate() {
                    if index > 0 {
                        self.output.push(b',');
                    }
                    self.print_value(*item_type, item, depth)?;
                }
                self.output.push(b']');
                Ok(())
            }
            (Value::Map(entries), AvroTypeKind::Map(value_type)) => {
                let sorted = BTreeMap::from_iter(entries).into_iter();
                self.object(sorted.map(|(key, value)| (key.as_str(), *value_type, value)), depth)
            }
            (Value::Record(values), AvroTypeKind::Record(fields)) => {
                let pairs = fields.iter().zip(values);
                let entries =
                    pairs.map(|(field, (_, value))| (field.name.as_str(), field.type_id, value));
                self.object(entries, depth)
            }
            (Value::Union(position, value), AvroTypeKind::Union(union)) => {
                self.branch(union, *position as usize, value, depth)
            }
            _ => self.scalar(avro_type, value),
        }
    }

    fn object<'v>(
        &mut self,
        entries: impl Iterator<Item = (&'v str, TypeId, &'v Value)>,
        depth: usize,
    ) -> Result<(), Error> {
        let depth = deeper(depth)?;
        self.output.push(b'{');
        for (index, (key, avro_type, value)) in entries.enumerate() {
            if index > 0 {
                self.output.push(b',');
            }
            self.json(key)?;
            self.output.push(b':');
            self.print_value(avro_type, value, depth)?;
        }
        self.output.push(b'}');
        Ok(())
    }

    fn scalar(&mut self, avro_type: &AvroType, value: &Value) -> Result<(), Error> {
        match (value, &avro_type.kind) {
            (Value::Null, _) => self.json(()),
            (Value::Boolean(value), _) => self.json(value),
            (Value::Int(number), _) => self.integer(avro_type, (*number).into()),
            (Value::Long(number), _) => self.integer(avro_type, *number),
            (Value::Float(number), _) if number.is_finite() => self.json(number),
            (Value::Double(number), _) if number.is_finite() => self.json(number),
            (Value::Float(number), _) => self.json(not_finite((*number).into())),
            (Value::Double(number), _) => self.json(not_finite(*number)),
            (Value::String(text), _) => self.json(text),
            (Value::Enum(index, _), AvroTypeKind::Enum { symbols, .. }) => {
                self.json(&symbols[*index as usize])
            }
            (Value::Bytes(bytes) | Value::Fixed(_, bytes), _) => {
                let text = avro_type.logical.and_then(|logical| logical.bytes_text(bytes));
                self.json(text.unwrap_or_else(|| STANDARD.encode(bytes)))
            }
            _ => Err(Error::new("the datum's type does not match its schema")),
        }
    }

    fn integer(&mut self, avro_type: &AvroType, number: i64) -> Result<(), Error> {
        match avro_type.logical.and_then(|logical| logical.time_text(number)) {
            Some(text) => self.json(text),
            None => self.json(number),
        }
    }

    fn branch(
        &mut self,
        union: &AvroUnion,
        position: usize,
        value: &Value,
        depth: usize,
    ) -> Result<(), Error> {
        let start = self.output.len();
        self.print_value(union.branches[position], value, depth)?;
        if self.needs_name(union, position, value, start) {
            let key = serde_json::Value::String(union.key_of(position, &self.schema.types));
            self.output.splice(start..start, format!("{{{key}:").into_bytes());
            self.output.push(b'}');
        }
        Ok(())
    }

    /// Returns whether a union value, printed at `self.output[start..]`, needs a `{"NAME": …}` wrapper to identify its
    /// branch. It does if it is an object and the union has several records or maps, or if encoding the unwrapped JSON
    /// would yield a different branch or value.
    fn needs_name(
        &mut self,
        union: &AvroUnion,
        position: usize,
        value: &Value,
        start: usize,
    ) -> bool {
        let printed = &self.output[start..];
        let has_rival = |kind| union.candidates(kind).first() != Some(&position);
        let is_doubtful = match printed.first() {
            Some(b'{') if union.candidates(JsonKind::Object).len() > 1 => return true,
            Some(b'{') => only_key(&self.schema.types[union.branches[position]], value)
                .is_some_and(|key| union.position_of(key, &self.schema.types).is_some()),
            Some(b'"') => has_rival(JsonKind::String),
            Some(b'-' | b'0'..=b'9') => has_rival(JsonKind::Number),
            // Nulls, booleans and arrays are never ambiguous, because a union has at most one branch for each.
            _ => false,
        };
        is_doubtful && self.schema.is_misread(union, position, printed, &mut self.budget)
    }
}

/// Returns the field name of a record with exactly one field, or the key of a map with exactly one entry.
fn only_key<'v>(avro_type: &'v AvroType, value: &'v Value) -> Option<&'v str> {
    match (&avro_type.kind, value) {
        (AvroTypeKind::Record(fields), _) if fields.len() == 1 => Some(&fields[0].name),
        (_, Value::Map(entries)) if entries.len() == 1 => entries.keys().next().map(String::as_str),
        _ => None,
    }
}

fn not_finite(number: f64) -> &'static str {
    match number {
        f64::INFINITY => "Infinity",
        f64::NEG_INFINITY => "-Infinity",
        _ => "NaN",
    }
}
