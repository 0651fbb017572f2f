//! Finds the separator, the header and the columns from the first lines of a CSV file.

use super::comments::below_comments;
use super::rows::{CsvDialect, CsvRowParser};
use crate::input::text::InputLine;
use crate::input::{InputError, InputOptions, InputRecordSink, listed, quoted};
use std::collections::BTreeSet;

/// The separators that are detected automatically.
const SEPARATORS: [u8; 4] = [b',', b';', b'\t', b'|'];
/// The maximum number of title rows above the header row that are detected and skipped automatically.
const TITLE_ROWS_MAX: usize = 5;

/// The first lines of a CSV file, each with its line number.
pub type CsvLeadingLines = [(u64, String)];

/// The layout of a CSV file, which determines how its rows are parsed.
pub struct CsvLayout {
    pub dialect: CsvDialect,
    /// The name of each column. An unnamed column must have no values.
    pub names: Vec<String>,
    /// The number of the first line to import: the line after the header, or `--from-line` if that is later.
    pub first_line: u64,
    /// Whether spaces around cells are removed.
    pub trims: bool,
    pub key_column: Option<usize>,
}

/// A row parsed from the first lines of the file.
pub struct CsvSampleRow {
    pub line: u64,
    last_line: u64,
    /// The trimmed cells. A row that cannot be split is a single cell.
    pub cells: Vec<String>,
    is_spaced: bool,
    error: Option<InputError>,
}

impl CsvSampleRow {
    pub fn filled(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.is_empty()).count()
    }
}

/// Returns the number of cells up to and including the last non-empty one.
pub fn extent(cells: &[String]) -> usize {
    cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1)
}

impl CsvLayout {
    /// Returns the number of cells that a row must have.
    pub fn columns(&self) -> usize {
        extent(&self.names)
    }

    /// Detects the layout from the first lines. Returns `None` if they contain no non-empty row.
    pub fn of(
        head: &CsvLeadingLines,
        options: &InputOptions,
        sink: &mut impl InputRecordSink,
    ) -> Result<Option<Self>, InputError> {
        let head = below_comments(head, options, sink);
        let separator = options.separator.map_or_else(|| separator(head, options), Ok)?;
        let dialect = CsvDialect::new(separator, options);
        let mut rows = split(head, dialect);
        if options.columns.is_none() && options.header_line.is_none() {
            skip_title(&mut rows, sink);
        }
        rows.retain(|row| row.filled() > 0);
        let Some(first) = rows.first() else { return Ok(None) };
        let (names, first_line) = match &options.columns {
            Some(columns) => (columns.clone(), first.line),
            None => (first.cells.clone(), first.last_line + 1),
        };
        // Include the rows before `--from-line` in the detection, so that a resumed import finds the same layout.
        let data: Vec<&CsvSampleRow> =
            rows.iter().filter(|row| row.line >= first_line && row.error.is_none()).collect();
        let names = match options.columns {
            Some(_) => names,
            None => header(first, &data, options, sink)?,
        };
        let key_column = key_column(&names, first.line, options)?;
        if first.is_spaced {
            let line = first.line;
            sink.note(&format!(
                "line {line} has a space after each separator, so spaces around cells are removed, \
                 except within quotes"
            ));
        }
        let first_line = first_line.max(options.from_line);
        let trims = first.is_spaced;
        Ok(Some(Self { dialect, names, first_line, trims, key_column }))
    }
}

pub fn split(head: &CsvLeadingLines, dialect: CsvDialect) -> Vec<CsvSampleRow> {
    let mut rows = CsvRowParser::new(dialect);
    let mut found = Vec::new();
    for (number, text) in head {
        let (cells, error) = match rows.push(InputLine { number: *number, text }) {
            Ok(false) => continue,
            Ok(true) => (rows.cells(false).map(|cell| cell.trim().to_owned()).collect(), None),
            Err(error) => (vec![text.clone()], Some(error)),
        };
        let is_spaced = rows.is_spaced();
        found.push(CsvSampleRow { line: rows.line, last_line: *number, cells, is_spaced, error });
    }
    if let Err(error) = rows.finish() {
        let line = rows.line;
        let last_line = rows.last_line;
        let cells = vec!["\"".into()];
        found.push(CsvSampleRow { line, last_line, cells, is_spaced: false, error: Some(error) });
    }
    found
}

/// Detects the file's separator. The best candidate is the one that gives the most rows an equal number of cells. Rows
/// with only one cell do not count.
pub fn separator(head: &CsvLeadingLines, options: &InputOptions) -> Result<u8, InputError> {
    let named = options.columns.as_ref().map(Vec::len);
    let score = |dialect| {
        let rows = split(head, dialect);
        let widths = rows.iter().filter(|row| row.filled() > 0).map(|row| row.cells.len());
        let widths: Vec<usize> = widths.filter(|width| *width > 1).collect();
        let rows_of = |width: usize| widths.iter().filter(|other| **other == width).count();
        let alike = widths.iter().map(|width| rows_of(*width)).max().unwrap_or(0);
        (named.map_or(0, rows_of), alike)
    };
    let begins_with_tabs = head.first().is_some_and(|(_, text)| text.contains('\t'));
    let mut scores = SEPARATORS.map(|separator| {
        let dialect = CsvDialect::new(separator, options);
        // Also try splitting at tabs with quoting disabled. In a tab-separated file with literal quotes, the tabs would
        // otherwise seem to be inside quoted cells, and the resulting error would not suggest `--quote`.
        let may_be_text = separator == b'\t' && begins_with_tabs && options.quote.is_none();
        let unquoted = may_be_text.then(|| score(CsvDialect { quote: None, ..dialect }));
        (score(dialect).max(unquoted.unwrap_or_default()), separator)
    });
    scores.sort_by_key(|(score, _)| std::cmp::Reverse(*score));
    let [(best, first), (next, second), ..] = scores;
    if best == next && best != (0, 0) {
        let first = flag_value(first);
        let second = flag_value(second);
        return Err(InputError::new(
            head.first().map_or(1, |(number, _)| *number),
            "can be split in two ways",
            format!("both {first} and {second} give rows of equal length"),
            format!("choose with --separator {first} or --separator {second}"),
        ));
    }
    Ok(first)
}

/// Formats a separator as it is typed after `--separator`.
pub fn flag_value(separator: u8) -> String {
    if separator == b'\t' { "tab".into() } else { format!("'{}'", char::from(separator)) }
}

/// Removes a title above the table, if there is one. A title consists of a few single-cell rows followed by an empty
/// row.
fn skip_title(rows: &mut Vec<CsvSampleRow>, sink: &mut impl InputRecordSink) {
    let Some(header) = rows.iter().position(|row| row.filled() > 1) else { return };
    let above = &rows[..header];
    let titles = above.iter().filter(|row| row.filled() == 1).count();
    let is_apart = above.last().is_some_and(|row| row.filled() == 0);
    if is_apart && (1..=TITLE_ROWS_MAX).contains(&titles) {
        let line = rows[header].line;
        sink.note(&format!(
            "the title above line {line} is left out; --header-line names another header"
        ));
        rows.drain(..header);
    }
}

/// Returns the column names in a header row. Fails if the row, or the rows below it, suggest that it is not a header.
fn header(
    row: &CsvSampleRow,
    data: &[&CsvSampleRow],
    options: &InputOptions,
    sink: &mut impl InputRecordSink,
) -> Result<Vec<String>, InputError> {
    let line = row.line;
    let names = row.cells.clone();
    if names[0].starts_with("{\"") {
        return Err(InputError::new(
            line,
            "is not CSV",
            "it begins like JSON",
            "use --input jsonl",
        ));
    }
    if let Some(error) = &row.error {
        return Err(error.clone());
    }
    let rename = format!("name all columns: --columns a,b,… --from-line {}", row.last_line + 1);
    let wrong = |cause: String, advice: String| {
        Err(InputError::new(line, "cannot be the header", cause, advice))
    };
    for below in data.iter().filter(|below| below.line >= options.from_line) {
        let is_unnamed = |column: &usize| names.get(*column).is_none_or(String::is_empty);
        let mut filled = (0..below.cells.len()).filter(|column| !below.cells[*column].is_empty());
        if let Some(column) = filled.find(is_unnamed) {
            let other = below.line;
            let column = column + 1;
            return Err(InputError::new(
                other,
                format!("has a value in column {column}, which has no name"),
                format!("line {line} is read as the header: {}", listed(&names)),
                format!(
                    "if that is a title, give the header's line, such as --header-line {other}\n\
                     if a cell contains the separator, quote it, or give another --separator\n\
                     if the file quotes in another way, give --quote or --escapes\n\
                     or {rename}"
                ),
            ));
        }
    }
    let mut seen = BTreeSet::new();
    if let Some(twice) = names.iter().find(|name| !name.is_empty() && !seen.insert(*name)) {
        let advice = format!("{rename}\nor give the header's line with --header-line");
        return wrong(format!("two columns are called {}", quoted(twice)), advice);
    }
    let has_key = options.key_field.as_ref().is_some_and(|key| column_of(key, &names).is_some());
    if options.header_line.is_none() && !has_key {
        if let Some(number) = names.iter().find(|name| is_numeric(name)) {
            let advice = format!(
                "if the file has no header, name its columns: --columns a,b,…\n\
                 if this is the header, say so: --header-line {line}"
            );
            return wrong(format!("{} looks like a value, not a name", quoted(number)), advice);
        }
        sink.note(&format!("line {line} names the columns: {}", listed(&names)));
    }
    Ok(names)
}

/// Whether a text has digits and no letters, as numbers and dates do.
pub fn is_numeric(text: &str) -> bool {
    text.contains(|c: char| c.is_ascii_digit()) && !text.contains(char::is_alphabetic)
}

/// Returns the index of the column called `name`. Without an exact match, a case-insensitive match is accepted if it is
/// unique.
pub fn column_of(name: &str, names: &[String]) -> Option<usize> {
    let lower = name.to_lowercase();
    let mut alike = (0..names.len()).filter(|column| names[*column].to_lowercase() == lower);
    let first = alike.next();
    let only = if alike.next().is_none() { first } else { None };
    names.iter().position(|other| other == name).or(only)
}

fn key_column(
    names: &[String],
    line: u64,
    options: &InputOptions,
) -> Result<Option<usize>, InputError> {
    let Some(key) = &options.key_field else { return Ok(None) };
    column_of(key, names).map(Some).ok_or_else(|| {
        InputError::new(
            line,
            format!("has no column {}", quoted(key)),
            format!("the columns are {}", listed(names)),
            "give one of them to --key-field; --header-line names another header, and --columns \
             reads a file without one",
        )
    })
}
