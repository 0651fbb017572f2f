//! Writes selected fields of JSON values as CSV columns. This module does no I/O.

use super::csv::push_cell;
use crate::input::values_at;
use duramen_model::Offset;

/// Writes the JSON fields selected by `--columns` as CSV rows. It remembers which problems it has reported, so that the
/// user sees each note only once.
#[derive(Debug)]
pub struct JsonToCsvWriter {
    paths: Vec<String>,
    /// For each field, whether any record has lacked it so far.
    was_missing: Vec<bool>,
    has_seen_non_object: bool,
}

impl JsonToCsvWriter {
    pub fn new(paths: Vec<String>) -> Self {
        Self { was_missing: vec![false; paths.len()], paths, has_seen_non_object: false }
    }

    pub fn header(&self, for_terminal: bool) -> Vec<u8> {
        let mut header = Vec::new();
        push_row(&mut header, self.paths.iter().map(String::as_str), for_terminal);
        header
    }

    /// Writes the CSV row for a record's value. Returns notes for the user about missing fields or non-JSON values,
    /// each only the first time that it applies.
    pub fn write(
        &mut self,
        output: &mut Vec<u8>,
        partition: u32,
        offset: Offset,
        value: Option<&[u8]>,
        for_terminal: bool,
    ) -> Vec<String> {
        let record = || format!("the record at offset {offset} of partition {partition}");
        let json = value.and_then(|value| str::from_utf8(value).ok());
        let Some(values) = json.and_then(|json| values_at(json, &self.paths)) else {
            push_row(output, self.paths.iter().map(|_| ""), for_terminal);
            let is_first = !std::mem::replace(&mut self.has_seen_non_object, true);
            let note = || {
                format!(
                    "{} has no JSON object as its value; such rows are empty. Without --columns, \
                     the value is one cell",
                    record()
                )
            };
            return is_first.then(note).into_iter().collect();
        };
        let mut notes = Vec::new();
        for (column, path) in self.paths.iter().enumerate() {
            if values[column].is_none() && !std::mem::replace(&mut self.was_missing[column], true) {
                notes.push(format!("{} has no field \"{path}\"; such cells are empty", record()));
            }
        }
        let texts: Vec<String> = values.into_iter().map(text_of).collect();
        push_row(output, texts.iter().map(String::as_str), for_terminal);
        notes
    }
}

/// Returns the text of a cell: a string without its quotes, nothing for null, and any other value verbatim.
fn text_of(json: Option<&str>) -> String {
    match json {
        None | Some("null") => String::new(),
        Some(json) if json.starts_with('"') => {
            serde_json::from_str(json).unwrap_or_else(|_| json.into())
        }
        Some(json) => json.into(),
    }
}

fn push_row<'c>(
    output: &mut Vec<u8>,
    cells: impl ExactSizeIterator<Item = &'c str>,
    for_terminal: bool,
) {
    // CSV readers skip empty lines, so a lone empty cell is quoted.
    let is_lone = cells.len() == 1;
    for (column, cell) in cells.enumerate() {
        if column > 0 {
            output.push(b',');
        }
        push_cell(output, (is_lone || !cell.is_empty()).then_some(cell.as_bytes()), for_terminal);
    }
    output.push(b'\n');
}
