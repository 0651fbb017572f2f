//! Splits lines into rows of cells.
//!
//! `csv_core` accepts any quoting. Here a quoted cell must end with its quote: otherwise a quote
//! that is never closed would join rows unnoticed, up to the next quoted cell.

use crate::input::text::Line;
use crate::input::{InputError, ROW_BYTES_MAX};
use csv_core::{ReadFieldResult, ReaderBuilder, Terminator};

/// The most cells in a row: as many as a spreadsheet has.
const CELLS_MAX: usize = 16_384;

const MEND_QUOTES: &str =
    "enclose the whole cell in quotes, and write each quote within it twice: \"5\"\" disk\"";

#[derive(Debug, Clone, Copy, Default)]
struct Cell {
    start: usize,
    end: usize,
    is_quoted: bool,
    follows_space: bool,
}

/// Holds one row at a time.
pub struct Rows {
    reader: csv_core::Reader,
    /// The cells, without their quotes.
    text: Vec<u8>,
    cells: Vec<Cell>,
    /// A cell that continues in the next line, and its length in the file so far.
    open: Option<(Cell, usize)>,
    /// The row's first line.
    pub line: u64,
    /// The row's last line so far.
    pub last_line: u64,
}

impl Rows {
    pub fn new(separator: u8) -> Self {
        let reader =
            ReaderBuilder::new().delimiter(separator).terminator(Terminator::Any(b'\n')).build();
        Self { reader, text: Vec::new(), cells: Vec::new(), open: None, line: 0, last_line: 0 }
    }

    /// Adds a line. Returns whether a row ends with it. After an error the next line begins a row.
    pub fn push(&mut self, line: Line<'_>) -> Result<bool, InputError> {
        self.last_line = line.number;
        let mut text = line.text;
        if self.open.is_none() {
            self.text.clear();
            self.cells.clear();
            self.line = line.number;
            text = line.unmarked();
            if text == "\n" {
                return Ok(true);
            }
        }
        self.split(text.as_bytes()).inspect_err(|_| self.reader.reset())
    }

    /// Fails if the input ended within a row.
    pub fn finish(&self) -> Result<(), InputError> {
        match self.open {
            Some(_) => Err(self.unclosed("the file ends within the quoted cell")),
            None => Ok(()),
        }
    }

    /// The cells of the row. `trims`: without the spaces around those that are not quoted.
    pub fn cells(&self, trims: bool) -> impl ExactSizeIterator<Item = &str> {
        self.cells.iter().map(move |cell| {
            let text = str::from_utf8(&self.text[cell.start..cell.end]);
            let text = text.expect("only ASCII characters were removed from a text");
            if trims && !cell.is_quoted { text.trim_matches(' ') } else { text }
        })
    }

    /// Whether each separator is followed by a space.
    pub fn is_spaced(&self) -> bool {
        self.cells.len() > 1 && self.cells[1..].iter().all(|cell| cell.follows_space)
    }

    fn split(&mut self, mut rest: &[u8]) -> Result<bool, InputError> {
        let mut used = self.text.len();
        self.text.resize(used + rest.len(), 0);
        loop {
            let (mut cell, mut raw_bytes) = self.open.take().unwrap_or_else(|| {
                let spaces = rest.iter().take_while(|byte| **byte == b' ').count();
                let is_quoted = rest.get(spaces) == Some(&b'"');
                if is_quoted {
                    rest = &rest[spaces..];
                }
                (Cell { start: used, end: used, is_quoted, follows_space: spaces > 0 }, 0)
            });
            let (result, read, written) = self.reader.read_field(rest, &mut self.text[used..]);
            used += written;
            let ReadFieldResult::Field { record_end } = result else {
                self.text.truncate(used);
                if used > ROW_BYTES_MAX {
                    let cause = format!("the row has more than {ROW_BYTES_MAX} bytes");
                    return Err(self.unclosed(&cause));
                }
                self.open = Some((cell, raw_bytes + read));
                return Ok(false);
            };
            cell.end = used;
            if cell.is_quoted {
                // Without the separator, and without spaces after the closing quote.
                let raw = &rest[..read - 1];
                let spaces = raw.iter().rev().take_while(|byte| **byte == b' ').count();
                let raw = &raw[..raw.len() - spaces];
                raw_bytes += raw.len();
                cell.end -= spaces;
                let text = &self.text[cell.start..cell.end];
                let quotes = text.iter().filter(|byte| **byte == b'"').count();
                if !raw.ends_with(b"\"") || raw_bytes != text.len() + quotes + 2 {
                    return Err(self.misquoted());
                }
            }
            if self.cells.len() == CELLS_MAX {
                let cause = format!("a row may have {CELLS_MAX}");
                let advice = "check that the file is CSV, and that its rows end with line breaks";
                return Err(InputError::new(self.line, "has too many cells", cause, advice));
            }
            self.cells.push(cell);
            rest = &rest[read..];
            if record_end {
                return Ok(true);
            }
        }
    }

    fn unclosed(&self, cause: &str) -> InputError {
        InputError::new(self.line, "has a quote that is not closed", cause, MEND_QUOTES)
    }

    fn misquoted(&self) -> InputError {
        if self.last_line > self.line {
            let last = self.last_line;
            return self
                .unclosed(&format!("the row goes on to line {last}, where text follows a quote"));
        }
        let cause = format!("text follows the closing quote of cell {}", self.cells.len() + 1);
        InputError::new(self.line, "has a misplaced quote", cause, MEND_QUOTES)
    }
}
