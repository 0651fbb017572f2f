//! Turns the rows of a CSV file into JSON objects, once its layout is known.

use super::layout::{CsvLayout, flag_value};
use super::rows::{CsvRowParser, QUOTES_ARE_TEXT};
use crate::input::text::InputLine;
use crate::input::{InputError, InputOptions, InputRecord, InputRecordSink, listed, quoted};
use std::collections::BTreeSet;

/// Words that identify a row of totals if they appear as the row's first cell.
const TOTALS: [&str; 4] = ["total", "totals", "grand total", "sum"];

/// The kinds of warnings about CSV rows. Each kind is reported only for the first row that it applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CsvRowWarningKind {
    RepeatedHeader,
    EmptyKey,
    SpacedKey,
    Total,
}

pub struct CsvToJsonConverter {
    layout: CsvLayout,
    pads_rows: bool,
    /// Whether the file has tabs, and the user has not said what its quotes mean.
    may_have_literal_quotes: bool,
    rows: CsvRowParser,
    /// Each column name as a JSON key, including the colon. Empty for an unnamed column.
    json_keys: Vec<Vec<u8>>,
    object: Vec<u8>,
    noted: BTreeSet<CsvRowWarningKind>,
}

impl CsvToJsonConverter {
    pub fn new(layout: CsvLayout, options: &InputOptions) -> Self {
        let label = |name: &String| {
            let mut label = Vec::new();
            if !name.is_empty() {
                push_string(&mut label, name);
                label.push(b':');
            }
            label
        };
        let labels = layout.names.iter().map(label).collect();
        let rows = CsvRowParser::new(layout.dialect);
        let may_have_literal_quotes = layout.dialect.separator == b'\t' && options.quote.is_none();
        let pads_rows = options.pads_rows;
        Self {
            layout,
            pads_rows,
            may_have_literal_quotes,
            rows,
            json_keys: labels,
            object: Vec::new(),
            noted: BTreeSet::new(),
        }
    }

    pub fn push_line<S: InputRecordSink>(
        &mut self,
        line: InputLine<'_>,
        sink: &mut S,
    ) -> Result<(), S::Error> {
        if line.number < self.layout.first_line || !self.rows.push(line)? {
            return Ok(());
        }
        if self.may_have_literal_quotes {
            check_no_rows_are_joined(&self.rows)?;
        }
        let Self { layout, rows, json_keys: labels, object, noted, pads_rows, .. } = self;
        let mut cells: Vec<&str> = rows.cells(layout.trims).collect();
        if cells.iter().all(|cell| cell.trim().is_empty()) {
            return Ok(());
        }
        let line = rows.line;
        let mut note = |kind, text: &str| {
            if noted.insert(kind) {
                sink.note(&format!("line {line} {text}"));
            }
        };
        check(layout, &cells, line, *pads_rows)?;
        cells.resize(labels.len(), "");
        if is_header_again(&layout.names, &cells, line)? {
            note(
                CsvRowWarningKind::RepeatedHeader,
                "repeats the names of the columns; such rows are left out",
            );
            return Ok(());
        }
        if TOTALS.iter().any(|total| cells[0].eq_ignore_ascii_case(total)) {
            note(
                CsvRowWarningKind::Total,
                "looks like a row of totals; it is a record like all others",
            );
        }
        let key =
            layout.key_column.map(|column| if rows.is_null(column) { "" } else { cells[column] });
        match key {
            Some("") => {
                note(CsvRowWarningKind::EmptyKey, "has an empty key cell; such records get no key")
            }
            Some(key) if key.trim() != key => {
                note(
                    CsvRowWarningKind::SpacedKey,
                    "has spaces around its key; they are part of the key",
                );
            }
            _ => {}
        }
        object.clear();
        for (column, label) in labels.iter().enumerate().filter(|(_, label)| !label.is_empty()) {
            object.push(if object.is_empty() { b'{' } else { b',' });
            object.extend_from_slice(label);
            if rows.is_null(column) {
                object.extend_from_slice(b"null")
            } else {
                push_string(object, cells[column])
            }
        }
        object.push(b'}');
        let key = key.filter(|key| !key.is_empty()).map(str::as_bytes);
        let last_line = rows.last_line;
        let value = Some(object.as_slice());
        sink.record(InputRecord { line, last_line, key, value, ..InputRecord::default() })
    }

    pub fn finish(&self) -> Result<(), InputError> {
        self.rows.finish()
    }
}

/// Fails if a row's only quoted cells span lines and contain tabs. Many programs write tab-separated files without
/// quoting, and two literal quotes in such a file would silently join the rows between them.
fn check_no_rows_are_joined(rows: &CsvRowParser) -> Result<(), InputError> {
    let is_joined = rows.quoted_cells().all(|cell| cell.contains('\n'))
        && rows.quoted_cells().any(|cell| cell.contains('\t'));
    if !is_joined {
        return Ok(());
    }
    Err(InputError::new(
        rows.line,
        "can be read in two ways",
        format!("a quote joins lines {} to {} into one row", rows.line, rows.last_line),
        format!("{QUOTES_ARE_TEXT}\nif they enclose cells, give --quote '\"'"),
    ))
}

/// Fails unless the cells match the columns. A surplus cell is an error even if it is empty, because an unquoted
/// separator may have shifted the others.
fn check(layout: &CsvLayout, cells: &[&str], line: u64, pads_rows: bool) -> Result<(), InputError> {
    let names = &layout.names;
    let count = cells.len();
    let wrong_length = |advice: &str| {
        let problem = format!("has {count} {}", if count == 1 { "cell" } else { "cells" });
        let columns = layout.columns();
        let separator = flag_value(layout.dialect.separator);
        let cause = format!("{columns} are expected, separated by {separator}: {}", listed(names));
        Err(InputError::new(line, problem, cause, advice))
    };
    if count < layout.columns() && !pads_rows {
        return wrong_length(
            "correct or remove that line; --pad-rows takes missing cells as empty",
        );
    }
    let is_unnamed = |column: usize| names.get(column).is_none_or(String::is_empty);
    let stray = (0..count).find(|column| is_unnamed(*column) && !cells[*column].trim().is_empty());
    match stray {
        Some(column) if column < names.len() => Err(InputError::new(
            line,
            format!("has a value in column {}, which has no name", column + 1),
            format!("the value is {}", quoted(cells[column])),
            "remove it, or name all columns: --columns a,b,…",
        )),
        _ if stray.is_some() || count > names.len() => wrong_length(
            "quote each cell that contains the separator, or name all columns with --columns\n\
             if the file quotes in another way, give --quote or --escapes",
        ),
        _ => Ok(()),
    }
}

/// Returns whether a row repeats the header, as in concatenated files. Fails if the names are in a different order,
/// because the rows below would get the wrong names.
fn is_header_again(names: &[String], cells: &[&str], line: u64) -> Result<bool, InputError> {
    let is_name = |name: &String, cell: &str| name == cell.trim();
    if names.len() < 2 {
        return Ok(false);
    }
    if names.iter().zip(cells).all(|(name, cell)| is_name(name, cell)) {
        return Ok(true);
    }
    let mut named = names.iter().filter(|name| !name.is_empty());
    if !named.all(|name| cells.iter().any(|cell| is_name(name, cell))) {
        return Ok(false);
    }
    Err(InputError::new(
        line,
        "is a header with another order of the columns",
        format!("they are read as {}", listed(names)),
        format!("read the rest by this header: --header-line {line}, without --columns"),
    ))
}

fn push_string(json: &mut Vec<u8>, text: &str) {
    serde_json::to_writer(json, text).expect("writing JSON to a Vec cannot fail");
}
