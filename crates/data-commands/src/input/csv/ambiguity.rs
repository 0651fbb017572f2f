//! Detects CSV rows that would be parsed differently with another quote character or with backslash escapes. A check is
//! skipped if the user has set the corresponding option explicitly.

use super::layout::CsvLayout;
use super::rows::{BACKSLASHES_ESCAPE, CsvRowParser, NULL, QUOTES_ARE_TEXT};
use crate::input::{InputError, InputOptions, InputRecordSink};

const APOSTROPHES_QUOTE: &str = "if apostrophes enclose the cells of this file, give --quote \"'\"";

/// Detects CSV rows that could be parsed in more than one way. Each kind of ambiguity is reported only for the first
/// row that shows it.
pub struct CsvAmbiguityDetector {
    is_quote_given: bool,
    are_escapes_given: bool,
    pads_rows: bool,
    should_note_joined_lines: bool,
    should_note_removed_quotes: bool,
    should_note_apostrophes: bool,
    should_note_backslashes: bool,
}

impl CsvAmbiguityDetector {
    pub fn new(layout: &CsvLayout, options: &InputOptions) -> Self {
        let is_quote_given = options.quote.is_some();
        let are_escapes_given = options.escapes.is_some();
        let has_tabs = layout.dialect.separator == b'\t';
        Self {
            is_quote_given,
            are_escapes_given,
            pads_rows: options.pads_rows,
            should_note_joined_lines: !is_quote_given,
            should_note_removed_quotes: !is_quote_given && has_tabs && !layout.has_quoted_header,
            should_note_apostrophes: !is_quote_given,
            should_note_backslashes: !are_escapes_given,
        }
    }

    /// Checks a completed row. Fails if a stray quote has probably joined several rows.
    pub fn check(
        &mut self,
        layout: &CsvLayout,
        rows: &CsvRowParser,
        sink: &mut impl InputRecordSink,
    ) -> Result<(), InputError> {
        let line = rows.line;
        let last = rows.last_line;
        let has_tabs = layout.dialect.separator == b'\t';
        let mut note = |should_note: &mut bool, text: &str, advice: &str| {
            if std::mem::take(should_note) {
                sink.note(&format!("line {line} {text}; {advice}"));
            }
        };
        if let Some((fewest, most)) = rows.line_cells
            && rows.quoted_cells().any(|cell| cell.contains('\n'))
        {
            let cells = rows.cells(false).len().min(layout.width).max(layout.columns());
            let are_whole = fewest >= cells && most <= layout.width;
            // If the row also has a quoted cell without a line break, the file really uses quoting, so the quotes
            // around the line break are not stray.
            let is_only_quoting = rows.quoted_cells().all(|cell| cell.contains('\n'));
            if !self.is_quote_given && has_tabs && are_whole && fewest > 1 && is_only_quoting {
                return Err(InputError::new(
                    line,
                    "can be read in two ways",
                    format!(
                        "a quote joins lines {line} to {last} into one row, but each has the \
                         cells of a row"
                    ),
                    format!("{QUOTES_ARE_TEXT}\nif they enclose cells, give --quote '\"'"),
                ));
            }
            let has_joined_tabs = has_tabs && rows.quoted_cells().any(|cell| cell.contains('\t'));
            if are_whole || has_joined_tabs || self.pads_rows {
                let text = format!("has a quote that joins lines {line} to {last} into one row");
                note(&mut self.should_note_joined_lines, &text, QUOTES_ARE_TEXT);
            }
        }
        if self.should_note_removed_quotes
            && rows.quoted_cells().any(|cell| !cell.contains(['"', '\n']))
        {
            let text = "has a cell in quotes; such quotes are removed";
            note(&mut self.should_note_removed_quotes, text, QUOTES_ARE_TEXT);
        }
        if self.should_note_apostrophes && rows.cells(true).any(is_in_apostrophes) {
            let text = "has a cell in apostrophes, which are kept";
            note(&mut self.should_note_apostrophes, text, APOSTROPHES_QUOTE);
        }
        if self.should_note_backslashes
            && rows.has_backslash
            && rows.cells(true).any(|cell| looks_escaped(cell, has_tabs))
        {
            let text = "has backslashes, which are kept";
            note(&mut self.should_note_backslashes, text, BACKSLASHES_ESCAPE);
        }
        Ok(())
    }

    /// Returns additional lines of advice for a row whose cells do not match the columns.
    pub fn advice(&self, rows: &CsvRowParser) -> String {
        let should_note = !self.is_quote_given;
        let hints = [
            (should_note && rows.quoted_cells().next().is_some(), QUOTES_ARE_TEXT),
            (should_note && rows.cells(true).any(|cell| cell.starts_with('\'')), APOSTROPHES_QUOTE),
            (!self.are_escapes_given && rows.has_backslash, BACKSLASHES_ESCAPE),
        ];
        hints
            .into_iter()
            .filter(|(applies, _)| *applies)
            .flat_map(|(_, hint)| ["\n", hint])
            .collect()
    }
}

fn is_in_apostrophes(cell: &str) -> bool {
    cell.len() > 1 && cell.starts_with('\'') && cell.ends_with('\'')
}

fn looks_escaped(cell: &str, has_tabs: bool) -> bool {
    let has_any = |escapes: [&str; 2]| escapes.iter().any(|escape| cell.contains(escape));
    cell == NULL || has_any(["\\\"", "\\\\"]) || has_tabs && has_any(["\\t", "\\n"])
}
