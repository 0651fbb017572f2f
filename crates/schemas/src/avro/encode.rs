//! Writes JSON as an Avro datum. The library's writer would not name the field that is wrong.

use super::logical::Logical;
use super::{Avro, Field, Kind, Type, TypeId, unqualified};
use crate::limits::{Budget, deeper};
use crate::{Error, text};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};

/// JSON's parser keeps no more digits of a number with a fraction.
const EXACT_DIGITS_MAX: usize = 15;

struct Writer<'w> {
    types: &'w [Type],
    output: &'w mut Vec<u8>,
    budget: &'w mut Budget,
    /// Defaults are spelled as Avro's specification says: bytes as code points, and no logical types.
    is_default: bool,
}

impl Avro {
    pub fn encode(&self, value: &Value, output: &mut Vec<u8>) -> Result<(), Error> {
        let budget = &mut Budget::default();
        Writer { types: &self.types, output, budget, is_default: false }.any(self.root, value, 0)
    }

    /// Checks that a default has its field's type.
    pub(super) fn check_default(
        &self,
        of: TypeId,
        value: &Value,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        Writer { types: &self.types, output: &mut Vec::new(), budget, is_default: true }
            .any(of, value, 0)
    }
}

impl Writer<'_> {
    fn long(&mut self, number: i64) {
        prost::encoding::encode_varint(((number << 1) ^ (number >> 63)) as u64, self.output);
    }

    fn bytes(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.budget.spend(bytes.len() / 4)?;
        self.long(bytes.len() as i64);
        self.output.extend(bytes);
        Ok(())
    }

    fn any(&mut self, id: TypeId, value: &Value, depth: usize) -> Result<(), Error> {
        let (of, depth) = (&self.types[id], deeper(depth)?);
        self.budget.spend(1)?;
        match (&of.kind, value) {
            (Kind::Union(branches), _) => self.union(branches, value, depth),
            (Kind::Record(fields), Value::Object(given)) => self.record(fields, given, depth),
            (Kind::Array(of), Value::Array(items)) => {
                self.long(items.len() as i64);
                for (index, item) in items.iter().enumerate() {
                    self.any(*of, item, depth)
                        .map_err(|error| error.within(&format!("[{index}]")))?;
                }
                self.output.extend((!items.is_empty()).then_some(0));
                Ok(())
            }
            (Kind::Map(of), Value::Object(entries)) => {
                self.long(entries.len() as i64);
                for (key, value) in entries {
                    self.bytes(key.as_bytes())?;
                    self.any(*of, value, depth).map_err(|error| error.within(key))?;
                }
                self.output.extend((!entries.is_empty()).then_some(0));
                Ok(())
            }
            _ => self.scalar(of, value),
        }
    }

    fn scalar(&mut self, of: &Type, value: &Value) -> Result<(), Error> {
        let logical = of.logical.filter(|_| !self.is_default);
        let wrong =
            || Error::new(format!("expected {}, found {}", of.name, text::described(value)));
        match (&of.kind, value) {
            (Kind::Null, Value::Null) => {}
            (Kind::Boolean, Value::Bool(value)) => self.output.push((*value).into()),
            (Kind::String, Value::String(text)) => self.bytes(text.as_bytes())?,
            (Kind::Int | Kind::Long, _) => {
                let number = match logical.zip(value.as_str()) {
                    Some((logical, text)) => logical.time_number(text)?,
                    None => value.as_i64().ok_or_else(wrong)?,
                };
                if of.kind == Kind::Int && i32::try_from(number).is_err() {
                    return Err(wrong());
                }
                self.long(number);
            }
            (Kind::Float, _) => {
                let fits = |number: &f64| (*number as f32).is_finite() == number.is_finite();
                self.output
                    .extend((float(value).filter(fits).ok_or_else(wrong)? as f32).to_le_bytes());
            }
            (Kind::Double, _) => self.output.extend(float(value).ok_or_else(wrong)?.to_le_bytes()),
            (Kind::Enum { symbols, .. }, Value::String(symbol)) => {
                self.budget.spend(symbols.len() / 64)?;
                let unknown =
                    || Error::new(format!("{symbol:?} is none of {}", symbols.join(", ")));
                self.long(
                    symbols.iter().position(|known| known == symbol).ok_or_else(unknown)? as i64
                );
            }
            (Kind::Bytes, _) => {
                self.bytes(&self.binary(value, logical, None).ok_or_else(wrong)??)?
            }
            (Kind::Fixed(size), _) => {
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

    /// `None`: the value is of another kind.
    fn binary(
        &self,
        value: &Value,
        logical: Option<Logical>,
        size: Option<usize>,
    ) -> Option<Result<Vec<u8>, Error>> {
        Some(match (value, logical) {
            (Value::String(text), Some(logical)) => logical.bytes(text, size),
            (Value::Number(number), Some(decimal @ Logical::Decimal { .. })) => {
                let text =
                    if number.is_f64() { number.as_f64()?.to_string() } else { number.to_string() };
                match number.is_f64()
                    && text.trim_start_matches(['-', '0', '.']).len() > EXACT_DIGITS_MAX
                {
                    true => Err(Error::new("a decimal with so many digits must be in quotes")),
                    false => decimal.bytes(&text, size),
                }
            }
            (Value::String(text), None) if self.is_default => {
                Ok(text.chars().map(|c| u8::try_from(c).ok()).collect::<Option<_>>()?)
            }
            (Value::String(text), None) => {
                STANDARD.decode(text).map_err(|_| Error::new("bytes are written in base64"))
            }
            _ => return None,
        })
    }

    fn record(
        &mut self,
        fields: &[Field],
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
        for Field { name, of, default, .. } in fields {
            let written = match (given.get(name), default) {
                (Some(value), _) => self.any(*of, value, depth),
                (None, Some(default)) => {
                    let was_default = std::mem::replace(&mut self.is_default, true);
                    let written = self.any(*of, default, depth);
                    self.is_default = was_default;
                    written
                }
                (None, None) if !self.is_default && self.any(*of, &Value::Null, depth).is_ok() => {
                    Ok(())
                }
                (None, None) => Err(Error::new("it is missing, and has no default")),
            };
            written.map_err(|error| error.within(name))?;
        }
        Ok(())
    }

    /// Takes the branch that an object with one key names; else the first that fits, and exact ones first.
    fn union(&mut self, branches: &[TypeId], value: &Value, depth: usize) -> Result<(), Error> {
        self.budget.spend(branches.len() / 4)?;
        let (types, start) = (self.types, self.output.len());
        let all = || branches.iter().map(|id| &types[*id]).enumerate();
        let wrapped = value.as_object().filter(|it| it.len() == 1).and_then(|it| it.iter().next());
        let named = wrapped.and_then(|(key, inner)| {
            let exact = all().find(|(_, of)| of.name == *key);
            Some((exact.or_else(|| all().find(|(_, of)| unqualified(&of.name) == key))?.0, inner))
        });
        let fits = |of: &Type| value.is_null() == (of.kind == Kind::Null);
        let mut others: Vec<_> = all().filter(|(_, of)| fits(of)).collect();
        others.sort_by_key(|(_, of)| match of.kind {
            Kind::String | Kind::Int | Kind::Long => 0,
            Kind::Float | Kind::Bytes => 2,
            _ => 1,
        });
        let (is_clear, mut first) = (named.is_some() || others.len() == 1, None);
        for (index, value) in
            named.into_iter().chain(others.iter().map(|(index, _)| (*index, value)))
        {
            self.long(index as i64);
            match self.any(branches[index], value, depth) {
                Err(error) if !error.is_limit() => first = first.or(Some(error)),
                ended => return ended,
            }
            self.output.truncate(start);
        }
        Err(first.filter(|_| is_clear).unwrap_or_else(|| {
            let names: Vec<_> = all().map(|(_, of)| of.name.as_str()).collect();
            Error::new(format!("{} fits none of {}", text::described(value), names.join(", ")))
        }))
    }
}

fn float(value: &Value) -> Option<f64> {
    match value.as_str() {
        Some("NaN") => Some(f64::NAN),
        Some("Infinity") => Some(f64::INFINITY),
        Some("-Infinity") => Some(f64::NEG_INFINITY),
        _ => value.as_f64(),
    }
}
