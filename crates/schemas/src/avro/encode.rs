//! Encodes JSON as an Avro datum. The writer of `apache-avro` is not used, because its errors do not name the invalid
//! field.

use super::logical::AvroLogicalType;
use super::union::{AvroUnion, EnumsBySymbol};
use super::{AvroField, AvroSchema, AvroType, AvroTypeKind, TypeId};
use crate::limits::{SchemaWorkBudget, deeper};
use crate::{Error, text};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};
use std::borrow::Cow;

/// The number of digits that the JSON parser preserves in a number with a fraction.
const EXACT_DIGITS_MAX: usize = 15;

/// The magnitude from which an `f64` cannot represent every integer. A JSON number this large may have lost digits in
/// parsing if it was written with a fraction or an exponent.
const EXACT_FLOAT_LIMIT: f64 = (1_u64 << 53) as f64;
/// The work budget that is charged for each union branch that a value fails to match. Most of that work is formatting
/// the error.
const BRANCH_MISMATCH_STEPS: usize = 4;
/// The maximum number of enum symbols or union branches that an error message lists.
const LISTED_MAX: usize = 100;

struct AvroEncoder<'w> {
    types: &'w [AvroType],
    symbols: &'w EnumsBySymbol,
    output: &'w mut Vec<u8>,
    budget: &'w mut SchemaWorkBudget,
    /// Whether the value being encoded is a field's default. Avro's specification gives defaults their own JSON form,
    /// in which each character of a string stands for one byte of binary data, and logical types are ignored.
    is_default: bool,
    /// Whether integer types reject a number written like `1.0`. Unions try this mode first, so that `1.0` is encoded
    /// as a double rather than as a long.
    is_strict: bool,
}

/// The branch of a union that a value was written with.
struct ChosenUnionBranch {
    position: usize,
    /// Whether the value was interpreted as `{"NAME": value}`.
    is_named: bool,
}

impl AvroSchema {
    fn writer<'w>(
        &'w self,
        output: &'w mut Vec<u8>,
        budget: &'w mut SchemaWorkBudget,
    ) -> AvroEncoder<'w> {
        AvroEncoder {
            types: &self.types,
            symbols: &self.symbols,
            output,
            budget,
            is_default: false,
            is_strict: false,
        }
    }

    pub fn encode(&self, value: &Value, output: &mut Vec<u8>) -> Result<(), Error> {
        self.writer(output, &mut SchemaWorkBudget::default()).write_value(self.root, value, 0)
    }

    /// Checks that a field's default value is valid for the field's type.
    pub(super) fn check_default(
        &self,
        of: TypeId,
        value: &Value,
        budget: &mut SchemaWorkBudget,
    ) -> Result<(), Error> {
        AvroEncoder { is_default: true, ..self.writer(&mut Vec::new(), budget) }
            .write_value(of, value, 0)
    }

    /// Returns whether `json`, a value of the union's branch at `position` without the `{"NAME": …}` wrapper, would be
    /// encoded as a different branch or value. Returns true if the budget is too small to find out.
    pub(super) fn is_misread(
        &self,
        union: &AvroUnion,
        position: usize,
        json: &[u8],
        budget: &mut SchemaWorkBudget,
    ) -> bool {
        if budget.spend(json.len() / 16).is_err() {
            return true;
        }
        let Ok(value) = text::value_of(json) else { return false };
        match self.writer(&mut Vec::new(), budget).union(union, &value, 0) {
            Ok(choice) => choice.is_named || choice.position != position,
            Err(error) => error.is_limit(),
        }
    }

    pub fn field_accepts(&self, name: &str, value: &Value) -> bool {
        let roots = match &self.types[self.root].kind {
            AvroTypeKind::Union(union) => &union.branches[..],
            _ => std::slice::from_ref(&self.root),
        };
        let field_types = roots.iter().filter_map(|root| match &self.types[*root].kind {
            AvroTypeKind::Record(fields) => {
                fields.iter().find(|it| it.name == name).map(|it| it.type_id)
            }
            AvroTypeKind::Map(values) => Some(*values),
            _ => None,
        });
        let mut field_types = field_types.peekable();
        let budget = &mut SchemaWorkBudget::default();
        field_types.peek().is_none()
            || field_types
                .any(|of| self.writer(&mut Vec::new(), budget).write_value(of, value, 0).is_ok())
    }
}

impl AvroEncoder<'_> {
    fn long(&mut self, number: i64) {
        prost::encoding::encode_varint(((number << 1) ^ (number >> 63)) as u64, self.output);
    }

    fn bytes(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.budget.spend(bytes.len() / 4)?;
        self.long(bytes.len() as i64);
        self.output.extend(bytes);
        Ok(())
    }

    /// Encodes `value` as the type `id`. `depth` is the number of records, arrays and maps that enclose the value.
    fn write_value(&mut self, id: TypeId, value: &Value, depth: usize) -> Result<(), Error> {
        let of = &self.types[id];
        self.budget.spend(1)?;
        match (&of.kind, value) {
            (AvroTypeKind::Union(union), _) => self.union(union, value, depth).map(drop),
            (AvroTypeKind::Record(fields), Value::Object(given)) => {
                self.record(fields, given, deeper(depth)?)
            }
            (AvroTypeKind::Array(of), Value::Array(items)) => {
                let depth = deeper(depth)?;
                self.long(items.len() as i64);
                for (index, item) in items.iter().enumerate() {
                    self.write_value(*of, item, depth)
                        .map_err(|error| error.within(&format!("[{index}]")))?;
                }
                self.output.extend((!items.is_empty()).then_some(0));
                Ok(())
            }
            (AvroTypeKind::Map(of), Value::Object(entries)) => {
                let depth = deeper(depth)?;
                self.long(entries.len() as i64);
                for (key, value) in entries {
                    self.bytes(key.as_bytes())?;
                    self.write_value(*of, value, depth).map_err(|error| error.within(key))?;
                }
                self.output.extend((!entries.is_empty()).then_some(0));
                Ok(())
            }
            _ => self.scalar(of, value),
        }
    }

    fn scalar(&mut self, avro_type: &AvroType, value: &Value) -> Result<(), Error> {
        let logical = if self.is_default { None } else { avro_type.logical };
        let wrong = || {
            Error::new(format!(
                "expected {}, found {}",
                avro_type.name,
                text::describe_value(value)
            ))
        };
        match (&avro_type.kind, value) {
            (AvroTypeKind::Null, Value::Null) => {}
            (AvroTypeKind::Boolean, Value::Bool(value)) => self.output.push((*value).into()),
            (AvroTypeKind::String, Value::String(text)) => self.bytes(text.as_bytes())?,
            (AvroTypeKind::Int | AvroTypeKind::Long, _) => {
                let number = match logical.zip(value.as_str()) {
                    Some((logical, text)) => logical.time_number(text)?,
                    None => self.integer(value).ok_or_else(wrong)?,
                };
                if avro_type.kind == AvroTypeKind::Int && i32::try_from(number).is_err() {
                    return Err(wrong());
                }
                self.long(number);
            }
            (AvroTypeKind::Float, _) => {
                self.output
                    .extend(float(value).and_then(narrow_to_f32).ok_or_else(wrong)?.to_le_bytes());
            }
            (AvroTypeKind::Double, _) => {
                self.output.extend(float(value).ok_or_else(wrong)?.to_le_bytes())
            }
            (AvroTypeKind::Enum { symbols, .. }, Value::String(symbol)) => {
                self.budget.spend(symbols.len() / 64)?;
                let unknown =
                    || Error::new(format!("{symbol:?} is not one of {}", join_names(symbols)));
                self.long(
                    symbols.iter().position(|known| known == symbol).ok_or_else(unknown)? as i64
                );
            }
            (AvroTypeKind::Bytes, _) => {
                self.bytes(&self.binary(value, logical, None).ok_or_else(wrong)??)?
            }
            (AvroTypeKind::Fixed(size), _) => {
                self.budget.spend(value.as_str().map_or(0, str::len) / 64)?;
                let bytes = self.binary(value, logical, Some(*size)).ok_or_else(wrong)??;
                if bytes.len() != *size {
                    return Err(Error::new(format!(
                        "expected {size} bytes, found {}",
                        bytes.len()
                    )));
                }
                self.budget.spend(size / 4)?;
                self.output.extend(bytes);
            }
            _ => return Err(wrong()),
        }
        Ok(())
    }

    fn integer(&self, value: &Value) -> Option<i64> {
        if self.is_strict || self.is_default || !value.is_f64() {
            return value.as_i64();
        }
        let whole =
            value.as_f64().filter(|it| it.fract() == 0.0 && it.abs() < EXACT_FLOAT_LIMIT)?;
        Some(whole as i64)
    }

    /// Converts a JSON value to the content of a `bytes` or `fixed`. Returns `None` if the value has the wrong JSON
    /// type.
    fn binary(
        &self,
        value: &Value,
        logical: Option<AvroLogicalType>,
        size: Option<usize>,
    ) -> Option<Result<Vec<u8>, Error>> {
        Some(match (value, logical) {
            (Value::String(text), Some(logical)) => logical.bytes(text, size),
            (Value::Number(number), Some(decimal @ AvroLogicalType::Decimal { .. })) => {
                let text =
                    if number.is_f64() { number.as_f64()?.to_string() } else { number.to_string() };
                if number.is_f64()
                    && text.trim_start_matches(['-', '0', '.']).len() > EXACT_DIGITS_MAX
                {
                    Err(Error::new("a decimal with so many digits must be in quotes"))
                } else {
                    decimal.bytes(&text, size)
                }
            }
            (Value::String(text), None) if self.is_default => {
                Ok(text.chars().map(|c| u8::try_from(c).ok()).collect::<Option<_>>()?)
            }
            (Value::String(text), None) => {
                STANDARD.decode(text).map_err(|_| Error::new("bytes must be in base64"))
            }
            _ => return None,
        })
    }

    fn record(
        &mut self,
        fields: &[AvroField],
        given: &Map<String, Value>,
        depth: usize,
    ) -> Result<(), Error> {
        self.budget.spend(fields.len() / 8)?;
        if fields.iter().filter(|field| given.contains_key(&field.name)).count() < given.len() {
            self.budget.spend(fields.len() * given.len() / 64)?;
            let unknown = given.keys().find(|key| fields.iter().all(|field| field.name != **key));
            let error = Error::new("the schema has no such field");
            return Err(error.within(unknown.map_or("", String::as_str)));
        }
        for AvroField { name, type_id: of, default, .. } in fields {
            let written = match (given.get(name), default) {
                (Some(value), _) => self.write_value(*of, value, depth),
                (None, Some(default)) => {
                    let was_default = std::mem::replace(&mut self.is_default, true);
                    let written = self.write_value(*of, default, depth);
                    self.is_default = was_default;
                    written
                }
                (None, None)
                    if !self.is_default && self.write_value(*of, &Value::Null, depth).is_ok() =>
                {
                    Ok(())
                }
                (None, None) => Err(Error::new("it is missing, and has no default")),
            };
            written.map_err(|error| error.within(name))?;
        }
        Ok(())
    }

    fn union(
        &mut self,
        union: &AvroUnion,
        value: &Value,
        depth: usize,
    ) -> Result<ChosenUnionBranch, Error> {
        if self.is_strict || self.is_default {
            return self.first_fitting_branch(union, value, depth);
        }
        self.is_strict = true;
        let strict = self.first_fitting_branch(union, value, depth);
        self.is_strict = false;
        match strict {
            Err(error) if !error.is_limit() => self.first_fitting_branch(union, value, depth),
            result => result,
        }
    }

    /// Encodes a union value. If the value is an object whose only key names a branch, that branch is tried first.
    /// Otherwise the first branch that fits is used.
    fn first_fitting_branch(
        &mut self,
        union: &AvroUnion,
        value: &Value,
        depth: usize,
    ) -> Result<ChosenUnionBranch, Error> {
        let types = self.types;
        let mut reason = None;
        if let Some((key, inner)) = only_member(value)
            && let Some(position) = union.position_of(key, types)
        {
            match self.try_branch(union, position, inner, depth)? {
                Ok(()) => return Ok(ChosenUnionBranch { position, is_named: true }),
                Err(misfit) => reason = Some(misfit),
            }
        }
        let candidates = union.candidates_for(value, types, self.symbols);
        if let Cow::Owned(narrowed) = &candidates {
            self.budget.spend(narrowed.len() / 4)?;
        }
        for &position in candidates.iter() {
            // Skip an enum that lacks the symbol, because that is far cheaper than trying it and formatting the error.
            if let AvroTypeKind::Enum { symbols, .. } = &types[union.branches[position]].kind
                && candidates.len() > 1
                && !symbols.iter().any(|symbol| value == symbol)
            {
                self.budget.spend(1 + symbols.len() / 8)?;
                continue;
            }
            match self.try_branch(union, position, value, depth)? {
                Ok(()) => return Ok(ChosenUnionBranch { position, is_named: false }),
                Err(misfit) if candidates.len() == 1 => reason = reason.or(Some(misfit)),
                Err(_) => {}
            }
        }
        Err(reason.unwrap_or_else(|| no_branch_fits(union, value, types)))
    }

    /// Tries to encode `value` as the union branch at `position`. If the value does not fit that branch, the output is
    /// left unchanged and the inner error gives the reason. The outer error means that a limit was exceeded.
    fn try_branch(
        &mut self,
        union: &AvroUnion,
        position: usize,
        value: &Value,
        depth: usize,
    ) -> Result<Result<(), Error>, Error> {
        let start = self.output.len();
        self.long(position as i64);
        match self.write_value(union.branches[position], value, depth) {
            Ok(()) => Ok(Ok(())),
            Err(error) if error.is_limit() => Err(error),
            Err(misfit) => {
                self.output.truncate(start);
                self.budget.spend(BRANCH_MISMATCH_STEPS)?;
                Ok(Err(misfit))
            }
        }
    }
}

fn only_member(value: &Value) -> Option<(&String, &Value)> {
    value.as_object().filter(|object| object.len() == 1)?.iter().next()
}

fn no_branch_fits(union: &AvroUnion, value: &Value, types: &[AvroType]) -> Error {
    let names = union.branches.iter().map(|id| &types[*id].name);
    let mut not_null = names.clone().filter(|name| *name != "null");
    let found = text::describe_value(value);
    match (not_null.next(), not_null.next()) {
        (Some(only), None) => Error::new(format!("expected {only}, found {found}")),
        _ => Error::new(format!("{found} fits none of {}", join_names(names))),
    }
}

fn join_names<'n>(names: impl IntoIterator<Item = &'n String>) -> String {
    Vec::from_iter(names.into_iter().take(LISTED_MAX).map(String::as_str)).join(", ")
}

/// Converts a number that the JSON parser has read as a double to a float. Returns `None` if it is too large.
fn narrow_to_f32(number: f64) -> Option<f32> {
    // Parse the decimal text instead of casting. A cast rounds twice (text to `f64` to `f32`), which can yield a
    // neighbour of the original `f32`.
    let float: f32 = format!("{number:e}").parse().ok()?;
    (float.is_finite() == number.is_finite()).then_some(float)
}

fn float(value: &Value) -> Option<f64> {
    match value.as_str() {
        Some("NaN") => Some(f64::NAN),
        Some("Infinity") => Some(f64::INFINITY),
        Some("-Infinity") => Some(f64::NEG_INFINITY),
        _ => value.as_f64(),
    }
}
