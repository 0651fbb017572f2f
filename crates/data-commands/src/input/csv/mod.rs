//! The CSV reader. It buffers the first lines until they reveal the file's layout, and then streams the rows.

mod comments;
mod layout;
mod rows;
mod table;

use super::text::InputLine;
use super::{CsvEscapeStyle, InputError, InputOptions, InputRecordSink};
use layout::CsvLayout;
use rows::CsvDialect;
use table::CsvToJsonConverter;

/// The maximum number of lines buffered to detect the layout, not counting leading comments.
const HEAD_LINES_MAX: usize = 100;
/// The size at which the reader stops buffering lines for layout detection.
const HEAD_BYTES_MAX: usize = 1 << 20;

pub struct CsvReader {
    options: InputOptions,
    head: Vec<(u64, String)>,
    head_bytes: usize,
    /// The number of leading lines of `head` that are empty or look like comments.
    comments: usize,
    converter: Option<CsvToJsonConverter>,
}

impl CsvReader {
    pub fn new(options: &InputOptions) -> Self {
        Self {
            options: options.clone(),
            head: Vec::new(),
            head_bytes: 0,
            comments: 0,
            converter: None,
        }
    }

    pub fn push_line<S: InputRecordSink>(
        &mut self,
        line: InputLine<'_>,
        sink: &mut S,
    ) -> Result<(), S::Error> {
        if let Some(table) = &mut self.converter {
            return table.push_line(line, sink);
        }
        let first_line = match self.options.columns {
            Some(_) => self.options.from_line,
            None => self.options.header_line.unwrap_or(0),
        };
        if line.number < first_line || (self.head.is_empty() && line.text.trim().is_empty()) {
            return Ok(());
        }
        if line.number == 1 && matches!(line.text.as_bytes(), [b's', b'e', b'p', b'=', _, b'\n']) {
            let cause = "it is Excel's name of the separator";
            let advice = "give that character as --separator, and skip the line with --header-line 2, \
                          or with --from-line 2 if you give --columns";
            return Err(InputError::new(1, "is not a row", cause, advice).into());
        }
        let is_comment = comments::is_prose(line.text) || line.text.trim().is_empty();
        if is_comment && self.comments == self.head.len() {
            self.comments += 1;
        }
        self.head.push((line.number, line.text.into()));
        self.head_bytes += line.text.len();
        let is_full =
            self.head.len() - self.comments >= HEAD_LINES_MAX || self.head_bytes >= HEAD_BYTES_MAX;
        if is_full { self.process_buffered_lines(sink) } else { Ok(()) }
    }

    /// Called when the input pauses, so that buffered records are not delayed. Processes the lines that were buffered
    /// for layout detection, if they include a data row and do not end inside a quoted cell.
    pub fn pause<S: InputRecordSink>(&mut self, sink: &mut S) -> Result<(), S::Error> {
        let texts = self.head[self.comments..].iter().map(|(_, text)| text);
        let quotes: usize = texts.clone().map(|text| self.quotes_in(text)).sum();
        let lines = texts.filter(|text| !text.trim().is_empty()).count();
        let header_lines = usize::from(self.options.columns.is_none());
        if lines > header_lines && quotes.is_multiple_of(2) {
            self.process_buffered_lines(sink)
        } else {
            Ok(())
        }
    }

    pub fn finish<S: InputRecordSink>(&mut self, sink: &mut S) -> Result<(), S::Error> {
        self.process_buffered_lines(sink)?;
        match (&self.converter, self.options.header_line) {
            (Some(table), _) => Ok(table.finish()?),
            (None, Some(line)) => {
                let cause = "the file has no row from there on";
                let advice = "correct --header-line";
                Err(InputError::new(line, "cannot be the header", cause, advice).into())
            }
            (None, None) => Ok(()),
        }
    }

    /// Counts the quotes in a line that are not escaped by a backslash.
    fn quotes_in(&self, line: &str) -> usize {
        let CsvDialect { quote, escapes, .. } = CsvDialect::new(b',', &self.options);
        let mut bytes = line.bytes();
        let mut quotes = 0;
        while let Some(byte) = bytes.next() {
            quotes += usize::from(Some(byte) == quote);
            if byte == b'\\' && escapes != CsvEscapeStyle::None {
                bytes.next();
            }
        }
        quotes
    }

    fn process_buffered_lines<S: InputRecordSink>(&mut self, sink: &mut S) -> Result<(), S::Error> {
        let head = std::mem::take(&mut self.head);
        self.head_bytes = 0;
        self.comments = 0;
        let Some(layout) = CsvLayout::of(&head, &self.options, sink)? else { return Ok(()) };
        let table = self.converter.insert(CsvToJsonConverter::new(layout, &self.options));
        head.iter().try_for_each(|(number, text)| {
            table.push_line(InputLine { number: *number, text }, sink)
        })
    }
}
