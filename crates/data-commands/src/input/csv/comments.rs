//! Distinguishes comments at the top of a file from a header or rows that begin with `#`, such as `#id,name`.

use super::layout::{
    CsvLeadingLines, CsvSampleRow, column_of, extent, is_numeric, separator, split,
};
use super::rows::CsvDialect;
use crate::input::{InputOptions, InputRecordSink};

/// Returns the text after a line's leading `#`, or `None` if there is no such mark. An opening quote before the `#` is
/// skipped, because spreadsheets may quote a comment.
fn after_mark(line: &str) -> Option<&str> {
    let is_closed = |rest: &&str| !rest.matches('"').count().is_multiple_of(2);
    line.strip_prefix('"').filter(is_closed).unwrap_or(line).strip_prefix('#')
}

/// Returns whether a line begins with `# ` or `##`, which is typical of comments and rare in column names.
pub fn is_prose(line: &str) -> bool {
    after_mark(line).is_some_and(|rest| rest.starts_with([' ', '#', '\n']))
}

/// Returns the lines after the leading comments.
pub fn below_comments<'h>(
    head: &'h CsvLeadingLines,
    options: &InputOptions,
    sink: &mut impl InputRecordSink,
) -> &'h CsvLeadingLines {
    let is_marked =
        |(_, text): &&(u64, String)| after_mark(text).is_some() || text.trim().is_empty();
    let (marked, body) = head.split_at(head.iter().take_while(is_marked).count());
    let is_settled = match &options.columns {
        Some(columns) => columns.len() == 1 || options.pads_rows,
        None => options.header_line.is_some(),
    };
    if marked.is_empty() || is_settled {
        return head;
    }
    let comments = match body {
        [] => marked.iter().position(|(_, text)| !is_prose(text) && text != "\n").unwrap_or(0),
        _ => count(marked, body, options, sink),
    };
    if comments > 0 {
        let line = head[comments].0;
        let other = match options.columns {
            Some(_) => "",
            None => "; --header-line names another header",
        };
        sink.note(&format!("the comments above line {line} are left out{other}"));
    }
    &head[comments..]
}

/// Returns how many lines of `marked`, the leading lines that begin with `#`, are really comments. The remaining lines
/// have the same shape as the rows in `body`, so they are treated as the header or as data.
fn count(
    marked: &CsvLeadingLines,
    body: &CsvLeadingLines,
    options: &InputOptions,
    sink: &mut impl InputRecordSink,
) -> usize {
    // Detection fails if two separators fit equally well. That error can be ignored here, because layout detection
    // reports it later.
    let found = options.separator.or_else(|| separator(body, options).ok());
    let Some(separator) = found else { return marked.len() };
    let dialect = CsvDialect::new(separator, options);
    let rows: Vec<CsvSampleRow> =
        split(body, dialect).into_iter().filter(|row| row.filled() > 0).collect();
    let Some(first) = rows.first() else { return 0 };
    let widths = match &options.columns {
        Some(columns) => columns.len()..=columns.len(),
        None if options.pads_rows => extent(&first.cells)..=usize::MAX,
        None => extent(&first.cells)..=first.cells.len(),
    };
    let mut top = None;
    for (at, (_, text)) in marked.iter().enumerate().rev().filter(|(_, it)| !it.1.trim().is_empty())
    {
        let Some(row) = split(&marked[at..=at], dialect).pop() else { break };
        let fits = widths.contains(&extent(&row.cells))
            || widths.contains(&row.cells.len()) && row.filled() > 1;
        if !fits || is_prose(text) && (top.is_some() || row.filled() == 1) {
            break;
        }
        top = Some((at, row));
    }
    let Some((at, top)) = top else { return marked.len() };
    if options.columns.is_some() {
        return at;
    }
    let has_key = |row: &CsvSampleRow| {
        options.key_field.as_ref().is_some_and(|key| column_of(key, &row.cells).is_some())
    };
    if has_key(first) && !has_key(&top) {
        return marked.len();
    }
    let has_number = |row: &CsvSampleRow| row.cells.iter().any(|cell| is_numeric(cell));
    if is_prose(&marked[at].1) && !has_key(&top) && !has_number(first) {
        if rows.get(1).is_some_and(has_number) {
            return marked.len();
        }
        sink.note(&format!(
            "line {} begins with #, but is read as the header; if it is a comment, give \
             --header-line {}",
            top.line, first.line
        ));
    }
    at
}
