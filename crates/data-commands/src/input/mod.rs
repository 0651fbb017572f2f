//! Reads the files that `duramen produce --input` takes: CSV, JSON Lines, and exported records. Pure.
//!
//! The input arrives in pieces, and the result does not depend on where they are cut. Memory is
//! bounded by one line or row, and by the first lines of a CSV file. Whatever is not certain
//! becomes a note or an error. The module is public so that fuzz targets can reach it.

mod csv;
mod jsonl;
mod records;
mod text;

#[cfg(test)]
mod tests;

pub use encoding_rs::Encoding;
pub use jsonl::values_at;
pub use text::unicode_of;

use duramen_model::{Header, Timestamp};
use text::{Line, Lines};

/// The limit for a line or a row, above that of any record (unit: bytes).
const ROW_BYTES_MAX: usize = 16 << 20;
/// The limit for an exported record, in which one byte can take six (unit: bytes).
const EXPORTED_BYTES_MAX: usize = 64 << 20;

/// A kind of file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Each row becomes a JSON object of texts.
    Csv,
    /// Each line is a JSON value, and is stored as it is written.
    Jsonl,
    /// What `duramen consume --format json` writes.
    Records,
}

/// What the user said about the file.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The encoding, if the file has no byte-order mark; `None`: UTF-8.
    pub encoding: Option<&'static Encoding>,
    /// The column or JSON path of the key.
    pub key_field: Option<String>,
    /// Records before this line are left out.
    pub from_line: u64,
    /// CSV: the names of the columns, if the file has no header.
    pub columns: Option<Vec<String>>,
    /// CSV: the character between cells: a tab, or ASCII punctuation except the quote.
    pub separator: Option<u8>,
    /// CSV: the line of the header.
    pub header_line: Option<u64>,
    /// CSV: cells that are missing at the end of a row are empty.
    pub pads_rows: bool,
    /// CSV: what encloses cells; `None`: `"`, with a note or an error where that is doubtful.
    pub quote: Option<Quote>,
    /// CSV: what backslashes mean; `None`: nothing, with a note where that is doubtful.
    pub escapes: Option<Escapes>,
    /// JSON Lines: a line that is not JSON is a record too, and lines keep their white space.
    pub allows_text: bool,
    /// JSON Lines: a file that is one array is a record, and not a mistake.
    pub allows_lone_array: bool,
}

/// What encloses the cells of a CSV file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quote {
    /// Nothing: quotes are text.
    None,
    /// ASCII punctuation other than the separator and the backslash.
    Character(u8),
}

impl Quote {
    fn character(self) -> Option<u8> {
        match self {
            Self::None => None,
            Self::Character(quote) => Some(quote),
        }
    }
}

/// What backslashes mean in a CSV file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Escapes {
    /// Nothing: they are text.
    None,
    /// Within quotes, one stands before a quote or a backslash. Elsewhere they are text.
    Spark,
    /// One escapes the next character in any cell, as in `\t`. A cell that is `\N` is null.
    Mysql,
}

/// A record that was read.
#[derive(Debug, Clone, Copy, Default)]
pub struct Entry<'e> {
    /// Its first line, counted from 1.
    pub line: u64,
    /// Its last line.
    pub last_line: u64,
    /// Its key.
    pub key: Option<&'e [u8]>,
    /// Its value; `None` is null.
    pub value: Option<&'e [u8]>,
    /// Its headers.
    pub headers: &'e [Header],
    /// Its time, if the file has one.
    pub timestamp: Option<Timestamp>,
    /// Its partition, if the file has one.
    pub partition: Option<u32>,
}

/// Takes what a reader finds, in the order of the file.
pub trait Sink {
    /// Ends the reading.
    type Error: From<InputError>;

    /// Takes a record.
    ///
    /// # Errors
    /// If no more records are wanted.
    fn record(&mut self, entry: Entry<'_>) -> Result<(), Self::Error>;

    /// Takes a note for the user. Each kind comes once. It may quote the file, unescaped.
    fn note(&mut self, text: &str);
}

/// Why the file cannot be read further. The user must correct it, or give a flag.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line} {problem}")]
pub struct InputError {
    /// Counted from 1.
    pub line: u64,
    /// Completes a sentence that begins with the line.
    pub problem: String,
    /// Why.
    pub cause: String,
    /// What to do.
    pub advice: String,
}

impl InputError {
    fn new(
        line: u64,
        problem: impl Into<String>,
        cause: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Self { line, problem: problem.into(), cause: cause.into(), advice: advice.into() }
    }
}

/// Turns the bytes of one file into records. After an error it must not be used again.
pub struct Reader {
    lines: Lines,
    parser: Parser,
}

enum Parser {
    Csv(Box<csv::Csv>),
    Jsonl(jsonl::Jsonl),
    Records { from_line: u64 },
}

impl Reader {
    /// A reader at the start of a file.
    pub fn new(format: Format, options: &Options) -> Self {
        let (parser, line_bytes_max) = match format {
            Format::Csv => (Parser::Csv(Box::new(csv::Csv::new(options))), ROW_BYTES_MAX),
            Format::Jsonl => (Parser::Jsonl(jsonl::Jsonl::new(options)), ROW_BYTES_MAX),
            Format::Records => {
                (Parser::Records { from_line: options.from_line }, EXPORTED_BYTES_MAX)
            }
        };
        // MySQL escapes a value's LF, but not its CR.
        let is_cr_text = options.escapes == Some(Escapes::Mysql);
        Self { lines: Lines::new(options.encoding, line_bytes_max, is_cr_text), parser }
    }

    /// Reads the next piece of the file.
    ///
    /// # Errors
    /// If the file is wrong, or the sink fails.
    pub fn take<S: Sink>(&mut self, piece: &[u8], sink: &mut S) -> Result<(), S::Error> {
        self.lines.take(piece, false, sink, |line, sink| self.parser.take(line, sink))
    }

    /// The input has been silent for a while: gives out the rows that were held to find the header.
    ///
    /// # Errors
    /// As [`Reader::take`].
    pub fn pause<S: Sink>(&mut self, sink: &mut S) -> Result<(), S::Error> {
        match &mut self.parser {
            Parser::Csv(csv) => csv.pause(sink),
            Parser::Jsonl(_) | Parser::Records { .. } => Ok(()),
        }
    }

    /// The file has ended.
    ///
    /// # Errors
    /// As [`Reader::take`].
    pub fn finish<S: Sink>(&mut self, sink: &mut S) -> Result<(), S::Error> {
        self.lines.take(&[], true, sink, |line, sink| self.parser.take(line, sink))?;
        match &mut self.parser {
            Parser::Csv(csv) => csv.finish(sink),
            Parser::Jsonl(jsonl) => Ok(jsonl.finish()?),
            Parser::Records { .. } => Ok(()),
        }
    }
}

impl Parser {
    fn take<S: Sink>(&mut self, line: Line<'_>, sink: &mut S) -> Result<(), S::Error> {
        match self {
            Self::Csv(csv) => csv.take(line, sink),
            Self::Jsonl(jsonl) => jsonl.take(line, sink),
            Self::Records { from_line } if line.number < *from_line => Ok(()),
            Self::Records { .. } => records::take(line, sink),
        }
    }
}

/// The beginning of a text from the file, in quotes, for a message.
fn quoted(text: &str) -> String {
    const CHARS_MAX: usize = 40;
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("\"{}…\"", &text[..end]),
        None => format!("\"{text}\""),
    }
}

/// The first names of a list, for a message.
fn listed<'n>(names: impl IntoIterator<Item = &'n String>) -> String {
    const NAMES_MAX: usize = 12;
    let mut names = names.into_iter().filter(|name| !name.is_empty());
    let mut shown: Vec<String> = names.by_ref().take(NAMES_MAX).map(|name| quoted(name)).collect();
    shown.extend(names.next().map(|_| "…".into()));
    shown.join(", ")
}
