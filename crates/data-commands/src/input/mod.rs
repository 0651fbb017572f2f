//! Parses the files that `duramen produce --input` accepts: CSV, JSON Lines, and exported records. This module does no
//! I/O. Start reading at `InputFileReader`, which passes records to an `InputRecordSink`.
//!
//! The input arrives in pieces, and the result does not depend on where they are split. Memory use is bounded by one
//! line or row, plus the first lines of a CSV file. The module is public so that fuzz targets can reach it.

mod csv;
mod jsonl;
mod records;
mod text;

#[cfg(test)]
mod tests;

pub use encoding_rs::Encoding;
pub use jsonl::values_at;
pub(crate) use text::{InputLine, InputLineSplitter};

use duramen_model::{Header, Timestamp};

/// The maximum size of an input line or a CSV row, in bytes. It is larger than the largest record that can be stored.
pub(crate) const ROW_BYTES_MAX: usize = 16 << 20;
/// The maximum size of a line with an exported record. It is larger than the limit for rows, because JSON escaping can
/// turn one byte into six.
const EXPORTED_BYTES_MAX: usize = 64 << 20;

/// The format of an input file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InputFormat {
    /// Each row becomes a JSON object whose values are strings.
    Csv,
    /// Each line is a JSON value, and is stored verbatim.
    Jsonl,
    /// The output of `duramen consume --format json`.
    Records,
}

/// The user's options for reading a file.
#[derive(Debug, Clone, Default)]
pub struct InputOptions {
    /// The encoding to use if the file has no byte-order mark. The default is UTF-8.
    pub encoding: Option<&'static Encoding>,
    /// The CSV column or the JSON path from which each record's key is taken.
    pub key_field: Option<String>,
    /// The first line to import. Records before it are skipped.
    pub from_line: u64,
    /// CSV: the names of the columns, if the file has no header.
    pub columns: Option<Vec<String>>,
    /// CSV: the character between cells. It must be a tab, or ASCII punctuation other than the quote character.
    pub separator: Option<u8>,
    /// CSV: the line number of the header row.
    pub header_line: Option<u64>,
    /// CSV: whether cells that are missing at the end of a row count as empty.
    pub pads_rows: bool,
    /// CSV: the quote character. The default is `"`.
    pub quote: Option<CsvQuoteCharacter>,
    /// CSV: the style of backslash escapes. By default there are none.
    pub escapes: Option<CsvEscapeStyle>,
    /// JSON Lines: whether lines that are not valid JSON are accepted as records. If so, lines are not trimmed.
    pub allows_text: bool,
    /// For JSON Lines input, whether a file that consists of a single JSON array is imported as one record. Otherwise
    /// such a file is rejected.
    pub allows_lone_array: bool,
}

/// The character that encloses the cells of a CSV file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CsvQuoteCharacter {
    /// No quoting, so quotes are ordinary characters.
    None,
    /// Cells are quoted with this character, which is ASCII punctuation other than the separator and the backslash.
    Character(u8),
}

impl CsvQuoteCharacter {
    fn character(self) -> Option<u8> {
        match self {
            Self::None => None,
            Self::Character(quote) => Some(quote),
        }
    }
}

/// The style of backslash escapes in a CSV file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CsvEscapeStyle {
    /// Backslashes are ordinary characters.
    None,
    /// Inside quotes, a backslash escapes a quote or a backslash. Elsewhere it is an ordinary character.
    Spark,
    /// A backslash escapes the next character in any cell, as in `\t`. A cell that is `\N` is null.
    Mysql,
}

/// A record that was parsed from an input file.
#[derive(Debug, Clone, Copy, Default)]
pub struct InputRecord<'e> {
    /// The record's first line in the file, counted from 1.
    pub line: u64,
    /// The record's last line in the file.
    pub last_line: u64,
    /// The record's key.
    pub key: Option<&'e [u8]>,
    /// The record's value, or `None` for null.
    pub value: Option<&'e [u8]>,
    /// The record's headers.
    pub headers: &'e [Header],
    /// The record's timestamp, if the file has one.
    pub timestamp: Option<Timestamp>,
    /// The record's partition, if the file has one.
    pub partition: Option<u32>,
}

/// Receives the records parsed from an input file, and any notes for the user, in file order.
pub trait InputRecordSink {
    /// The error that stops reading.
    type Error: From<InputError>;

    /// Receives a record.
    ///
    /// # Errors
    /// Fails if no more records are wanted.
    fn record(&mut self, entry: InputRecord<'_>) -> Result<(), Self::Error>;

    /// Receives a note for the user. Each kind of note is sent once. The note may contain raw text from the file, so
    /// escape it before printing it.
    fn note(&mut self, text: &str);
}

/// An error that prevents reading the rest of the file. The user must correct the file or pass a flag.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line} {problem}")]
pub struct InputError {
    /// The line number, counted from 1.
    pub line: u64,
    /// The problem, worded to follow "line N" in a sentence.
    pub problem: String,
    /// The cause of the problem.
    pub cause: String,
    /// Advice on how to fix the problem.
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
pub struct InputFileReader {
    lines: InputLineSplitter,
    parser: InputFormatParser,
}

enum InputFormatParser {
    Csv(Box<csv::CsvReader>),
    Jsonl(jsonl::JsonLinesReader),
    Records { from_line: u64 },
}

impl InputFileReader {
    /// Creates a reader at the start of a file.
    pub fn new(format: InputFormat, options: &InputOptions) -> Self {
        let (parser, line_bytes_max) = match format {
            InputFormat::Csv => {
                (InputFormatParser::Csv(Box::new(csv::CsvReader::new(options))), ROW_BYTES_MAX)
            }
            InputFormat::Jsonl => {
                (InputFormatParser::Jsonl(jsonl::JsonLinesReader::new(options)), ROW_BYTES_MAX)
            }
            InputFormat::Records => {
                (InputFormatParser::Records { from_line: options.from_line }, EXPORTED_BYTES_MAX)
            }
        };
        // MySQL escapes a line feed inside a value but not a carriage return, so a lone carriage return must not end
        // the line.
        let is_cr_text = options.escapes == Some(CsvEscapeStyle::Mysql);
        let encoding = options.encoding.unwrap_or(encoding_rs::UTF_8);
        Self { lines: InputLineSplitter::new(encoding, line_bytes_max, is_cr_text), parser }
    }

    /// Reads the next piece of the file.
    ///
    /// # Errors
    /// Fails if the file is malformed, or if the sink fails.
    pub fn push_bytes<S: InputRecordSink>(
        &mut self,
        piece: &[u8],
        sink: &mut S,
    ) -> Result<(), S::Error> {
        self.lines.push_bytes(piece, false, |line| self.parser.push_line(line, sink))
    }

    /// Emits the rows that were buffered to detect the header. Call this when the input has been idle for a while.
    ///
    /// # Errors
    /// Fails in the same cases as [`InputFileReader::push_bytes`].
    pub fn pause<S: InputRecordSink>(&mut self, sink: &mut S) -> Result<(), S::Error> {
        match &mut self.parser {
            InputFormatParser::Csv(csv) => csv.pause(sink),
            InputFormatParser::Jsonl(_) | InputFormatParser::Records { .. } => Ok(()),
        }
    }

    /// Processes the remaining input at the end of the file.
    ///
    /// # Errors
    /// Fails in the same cases as [`InputFileReader::push_bytes`].
    pub fn finish<S: InputRecordSink>(&mut self, sink: &mut S) -> Result<(), S::Error> {
        self.lines.push_bytes(&[], true, |line| self.parser.push_line(line, sink))?;
        match &mut self.parser {
            InputFormatParser::Csv(csv) => csv.finish(sink),
            InputFormatParser::Jsonl(jsonl) => Ok(jsonl.finish()?),
            InputFormatParser::Records { .. } => Ok(()),
        }
    }
}

impl InputFormatParser {
    fn push_line<S: InputRecordSink>(
        &mut self,
        line: InputLine<'_>,
        sink: &mut S,
    ) -> Result<(), S::Error> {
        match self {
            Self::Csv(csv) => csv.push_line(line, sink),
            Self::Jsonl(jsonl) => jsonl.push_line(line, sink),
            Self::Records { from_line } if line.number < *from_line => Ok(()),
            Self::Records { .. } => records::parse_line(line, sink),
        }
    }
}

/// Quotes text from the file for use in a message, truncating it if it is long.
fn quoted(text: &str) -> String {
    const CHARS_MAX: usize = 40;
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("\"{}…\"", &text[..end]),
        None => format!("\"{text}\""),
    }
}

/// Formats the first names of a list for use in a message.
fn listed<'n>(names: impl IntoIterator<Item = &'n String>) -> String {
    const NAMES_MAX: usize = 12;
    let mut names = names.into_iter().filter(|name| !name.is_empty());
    let mut shown: Vec<String> = names.by_ref().take(NAMES_MAX).map(|name| quoted(name)).collect();
    shown.extend(names.next().map(|_| "…".into()));
    shown.join(", ")
}
