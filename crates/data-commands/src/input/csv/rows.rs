//! Splits lines into rows of cells.
//!
//! The parser rejects text between a closing quote and the end of its cell. Without this rule, an unclosed quote would
//! pair up with the opening quote of a later cell, and silently merge all rows in between.

use crate::input::text::InputLine;
use crate::input::{CsvEscapeStyle, CsvQuoteCharacter, InputError, InputOptions, ROW_BYTES_MAX};

/// The maximum number of cells in a row, which is the column limit of spreadsheets.
const CELLS_MAX: usize = 16_384;

/// The text that stands for a null value in files exported by MySQL and PostgreSQL.
const NULL: &str = "\\N";
pub const QUOTES_ARE_TEXT: &str =
    "if quotes are ordinary characters in this file, give --quote none";

/// The separator, the quote character and the escape style that a CSV file uses.
#[derive(Debug, Clone, Copy)]
pub struct CsvDialect {
    pub separator: u8,
    pub quote: Option<u8>,
    pub escapes: CsvEscapeStyle,
}

impl CsvDialect {
    pub fn new(separator: u8, options: &InputOptions) -> Self {
        let quote = options.quote.unwrap_or(CsvQuoteCharacter::Character(b'"')).character();
        Self { separator, quote, escapes: options.escapes.unwrap_or(CsvEscapeStyle::None) }
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct CsvCell {
    start: usize,
    end: usize,
    is_quoted: bool,
    follows_space: bool,
    is_null: bool,
}

/// An incremental row parser, which holds one row at a time.
pub struct CsvRowParser {
    pub dialect: CsvDialect,
    /// The concatenated text of the current row's cells, with quotes and escapes removed.
    text: Vec<u8>,
    cells: Vec<CsvCell>,
    /// A cell that continues in the next line.
    unfinished_cell: Option<CsvCell>,
    /// The row's first line.
    pub line: u64,
    /// The number of the last input line that was added to the current row.
    pub last_line: u64,
}

impl CsvRowParser {
    pub fn new(dialect: CsvDialect) -> Self {
        Self {
            dialect,
            text: Vec::new(),
            cells: Vec::new(),
            unfinished_cell: None,
            line: 0,
            last_line: 0,
        }
    }

    /// Adds a line, and returns whether it completes a row. After an error, the next line starts a new row.
    pub fn push(&mut self, line: InputLine<'_>) -> Result<bool, InputError> {
        self.last_line = line.number;
        let mut text = line.text;
        if self.unfinished_cell.is_none() {
            self.text.clear();
            self.cells.clear();
            self.line = line.number;
            text = line.without_bom();
            if text == "\n" {
                return Ok(true);
            }
        }
        self.split(text.as_bytes())
    }

    /// Fails if the input ended within a row.
    pub fn finish(&self) -> Result<(), InputError> {
        match self.unfinished_cell {
            Some(cell) => Err(self.unclosed(cell, "the file ends within that cell")),
            None => Ok(()),
        }
    }

    /// Returns the cells of the row. With `trims`, spaces around unquoted cells are removed.
    pub fn cells(&self, trims: bool) -> impl ExactSizeIterator<Item = &str> {
        self.cells.iter().map(move |cell| {
            let text = str::from_utf8(&self.text[cell.start..cell.end]);
            let text = text.expect("only ASCII characters were removed from a text");
            if trims && !cell.is_quoted { text.trim_matches(' ') } else { text }
        })
    }

    /// Returns the cells that were quoted.
    pub fn quoted_cells(&self) -> impl Iterator<Item = &str> {
        self.cells(false).zip(&self.cells).filter(|(_, cell)| cell.is_quoted).map(|(text, _)| text)
    }

    pub fn is_null(&self, column: usize) -> bool {
        self.cells.get(column).is_some_and(|cell| cell.is_null)
    }

    /// Whether each separator is followed by a space.
    pub fn is_spaced(&self) -> bool {
        self.cells.len() > 1 && self.cells[1..].iter().all(|cell| cell.follows_space)
    }

    fn split(&mut self, mut rest: &[u8]) -> Result<bool, InputError> {
        loop {
            let mut cell = self.unfinished_cell.take().unwrap_or_else(|| self.begin(&mut rest));
            let Some(last) = self.read(cell, &mut rest)? else {
                if self.text.len() > ROW_BYTES_MAX {
                    let cause = format!("the row has more than {ROW_BYTES_MAX} bytes");
                    return Err(self.unclosed(cell, &cause));
                }
                self.unfinished_cell = Some(cell);
                return Ok(false);
            };
            if self.cells.len() == CELLS_MAX {
                let cause = format!("a row may have {CELLS_MAX}");
                let advice = "check that the file is CSV, and that its rows end with line breaks";
                return Err(InputError::new(self.line, "has too many cells", cause, advice));
            }
            cell.end = self.text.len();
            self.cells.push(cell);
            if last == b'\n' {
                return Ok(true);
            }
        }
    }

    /// Starts a cell, consuming its opening quote or its null marker.
    fn begin(&mut self, rest: &mut &[u8]) -> CsvCell {
        let CsvDialect { separator, quote, escapes } = self.dialect;
        let spaces = spaces(rest);
        let mut cell =
            CsvCell { start: self.text.len(), follows_space: spaces > 0, ..CsvCell::default() };
        if quote.is_some() && rest.get(spaces) == quote.as_ref() {
            cell.is_quoted = true;
            *rest = &rest[spaces + 1..];
        } else if escapes == CsvEscapeStyle::Mysql
            && let Some(after) = rest.strip_prefix(NULL.as_bytes())
            && after.first().is_some_and(|byte| [separator, b'\n'].contains(byte))
        {
            // Keep the marker as the cell's text, so that a row of nulls is not mistaken for an empty row.
            self.text.extend_from_slice(NULL.as_bytes());
            cell.is_null = true;
            *rest = after;
        }
        cell
    }

    /// Reads to the end of a cell, and returns the separator or newline that terminates it. Returns `None` if the cell
    /// continues on the next line.
    fn read(&mut self, cell: CsvCell, rest: &mut &[u8]) -> Result<Option<u8>, InputError> {
        let CsvDialect { separator, quote, escapes } = self.dialect;
        let quote = if cell.is_quoted { quote } else { None };
        let ends = quote.map_or([separator, b'\n'], |quote| [quote; 2]);
        let has_escapes =
            escapes == CsvEscapeStyle::Mysql || escapes == CsvEscapeStyle::Spark && cell.is_quoted;
        let is_special = |byte: &u8| ends.contains(byte) || has_escapes && *byte == b'\\';
        while let Some(at) = rest.iter().position(is_special) {
            self.text.extend_from_slice(&rest[..at]);
            let byte = rest[at];
            let next = rest.get(at + 1).copied();
            *rest = &rest[at + 1..];
            let meant = match next {
                _ if quote.is_none() && ends.contains(&byte) => return Ok(Some(byte)),
                Some(next) if Some(byte) == quote && next == byte => byte,
                _ if Some(byte) == quote => return self.after_quote(cell, rest).map(Some),
                Some(next) if escapes == CsvEscapeStyle::Mysql => unescaped(next),
                Some(next) if next == b'\\' || Some(next) == quote => next,
                _ => {
                    self.text.push(byte);
                    continue;
                }
            };
            self.text.push(meant);
            *rest = &rest[1..];
        }
        self.text.extend_from_slice(rest);
        Ok(None)
    }

    /// Consumes the spaces after a closing quote, and the separator or newline that follows.
    fn after_quote(&self, cell: CsvCell, rest: &mut &[u8]) -> Result<u8, InputError> {
        *rest = &rest[spaces(rest)..];
        match rest.split_off_first() {
            Some(&last) if last == self.dialect.separator || last == b'\n' => Ok(last),
            _ if self.last_line > self.line => {
                let last = self.last_line;
                let cause = format!("the row continues to line {last}, where text follows a quote");
                Err(self.unclosed(cell, &cause))
            }
            _ => {
                let cause =
                    format!("text follows the closing quote of cell {}", self.cells.len() + 1);
                Err(InputError::new(self.line, "has a misplaced quote", cause, quoting_advice()))
            }
        }
    }

    fn unclosed(&self, cell: CsvCell, cause: &str) -> InputError {
        if cell.is_quoted {
            let advice = quoting_advice();
            return InputError::new(self.line, "has a quote that is not closed", cause, advice);
        }
        let advice = "if backslashes are ordinary characters in this file, leave out --escapes";
        InputError::new(self.line, "has a cell that a backslash continues", cause, advice)
    }
}

fn quoting_advice() -> String {
    format!(
        "{QUOTES_ARE_TEXT}\n\
         if backslashes escape characters in this file, give --escapes spark or --escapes mysql\n\
         or enclose the whole cell in quotes, and write each quote within it twice: \"5\"\" disk\""
    )
}

fn spaces(text: &[u8]) -> usize {
    text.iter().take_while(|byte| **byte == b' ').count()
}

/// Returns the byte that a backslash followed by `byte` stands for in MySQL and PostgreSQL.
fn unescaped(byte: u8) -> u8 {
    match byte {
        b'0' => 0,
        b'b' => 0x08,
        b't' => b'\t',
        b'n' => b'\n',
        b'v' => 0x0b,
        b'f' => 0x0c,
        b'r' => b'\r',
        b'Z' => 0x1a,
        other => other,
    }
}
