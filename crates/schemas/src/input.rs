//! Converts lines with an unquoted string, and CSV rows, into the JSON that [`Schema::encode`] expects.

use crate::{Error, ParsedSchemaBody, Schema};
use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::Value;
use std::fmt;

/// The JSON types that a schema allows at the top level of a record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AllowedRootJsonTypes {
    pub strings: bool,
    pub arrays: bool,
    pub objects: bool,
}

impl AllowedRootJsonTypes {
    /// Returns whether `line` may be interpreted as an unquoted string. If the schema accepts arrays or objects and the
    /// line starts like one, this returns `false`, so that malformed JSON is reported instead of being stored as text.
    fn accepts_bare_string(self, line: &str) -> bool {
        match line.trim_start().as_bytes().first() {
            Some(b'[') => self.strings && !self.arrays,
            Some(b'{') => self.strings && !self.objects,
            _ => self.strings,
        }
    }
}

impl Schema {
    pub fn top_level(&self) -> AllowedRootJsonTypes {
        match &self.parsed {
            ParsedSchemaBody::Avro(schema) => schema.top_level(),
            ParsedSchemaBody::Json(schema) => schema.top_level(),
            ParsedSchemaBody::Protobuf(schema) => schema.top_level(),
        }
    }

    /// Like [`Schema::encode`], but treats `line` as an unquoted string if it does not match the schema as JSON.
    ///
    /// # Errors
    /// Fails if the line matches the schema neither as JSON nor as an unquoted string.
    pub fn encode_line(&self, id: u32, line: &[u8]) -> Result<Vec<u8>, Error> {
        let Some(line) =
            str::from_utf8(line).ok().filter(|line| self.top_level().accepts_bare_string(line))
        else {
            return self.encode(id, line);
        };
        let as_string = || self.encode(id, Value::from(line).to_string().as_bytes());
        if !is_json(line.trim()) {
            return as_string();
        }
        self.encode(id, line.trim().as_bytes()).or_else(|error| as_string().map_err(|_| error))
    }

    /// Returns whether a string record must be quoted when it is printed as a line. That is the case if the bare text
    /// would be split, skipped, or read by [`Schema::encode_line`] as a different value.
    pub fn needs_quotes(&self, text: &str) -> bool {
        if text.trim().is_empty()
            || text.contains(['\n', '\r', '\0'])
            || text.starts_with('\u{feff}')
        {
            return true;
        }
        if self.top_level().accepts_bare_string(text) && !is_json(text.trim()) {
            return false;
        }
        let meant = self.encode(1, Value::from(text).to_string().as_bytes());
        meant.is_ok() && self.encode_line(1, text.as_bytes()) != meant
    }

    /// Like [`Schema::encode`], but for a CSV row, given as a JSON object with a string for each cell. A cell stays a
    /// string if its field accepts that string. Otherwise the cell is parsed as JSON, and an empty cell becomes null or
    /// a missing field.
    ///
    /// # Errors
    /// Fails if the row does not match the schema. The error names the offending field.
    pub fn encode_row(&self, id: u32, row: &[u8]) -> Result<Vec<u8>, Error> {
        let Ok(CsvRow(cells)) = serde_json::from_slice(row) else { return self.encode(id, row) };
        let mut members = Vec::with_capacity(cells.len());
        for (column, cell) in cells {
            if let Some(json) = self.json_of_cell(&column, &cell) {
                members.push(format!("{}:{json}", Value::String(column)));
            }
        }
        self.encode(id, format!("{{{}}}", members.join(",")).as_bytes())
    }

    /// Converts a CSV cell to the JSON text of its field. Returns `None` if the field is to be omitted.
    fn json_of_cell(&self, column: &str, cell: &Value) -> Option<String> {
        let Some(text) = cell.as_str().map(str::trim) else { return Some(cell.to_string()) };
        if self.field_accepts(column, cell) {
            return Some(cell.to_string());
        }
        if text.is_empty() {
            return self.field_accepts(column, &Value::Null).then(|| "null".into());
        }
        // Accept booleans in any letter case, because spreadsheets write `TRUE` and Python writes `True`.
        let boolean = ["true", "false"].into_iter().find(|it| text.eq_ignore_ascii_case(it));
        let json = boolean.unwrap_or(text);
        match serde_json::from_str(json) {
            Ok(value) if self.field_accepts(column, &value) => Some(json.into()),
            // Keep the cell as it is, so that encoding reports the error.
            _ => Some(cell.to_string()),
        }
    }

    /// Returns whether a field of the record accepts this value. Returns true for an unknown field, so that the field
    /// is passed on to the encoder.
    fn field_accepts(&self, name: &str, value: &Value) -> bool {
        match &self.parsed {
            ParsedSchemaBody::Avro(schema) => schema.field_accepts(name, value),
            ParsedSchemaBody::Json(schema) => schema.field_accepts(name, value),
            ParsedSchemaBody::Protobuf(schema) => schema.field_accepts(name, value),
        }
    }
}

fn is_json(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// A CSV row as a JSON object. It preserves the order of the columns, because records that are encoded with a JSON
/// Schema keep that order.
struct CsvRow(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for CsvRow {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for CsvRow {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<Self, A::Error> {
        while let Some(member) = members.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}
