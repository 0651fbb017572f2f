//! Formats human-readable tables and durations.

use duramen_model::escape::one_line;
use duramen_model::format_duration;
use std::fmt::Write;
use std::time::Duration;

/// Formats rows as a table with aligned columns. Control characters are escaped, and a row's last cell is not padded.
pub fn align(rows: &[Vec<String>]) -> String {
    let plain = |row: &Vec<String>| row.iter().map(|cell| one_line(cell).into_owned()).collect();
    let rows: Vec<Vec<String>> = rows.iter().map(plain).collect();
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max()
    };
    let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or(0)).collect();
    let mut text = String::new();
    for row in &rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            write!(line, "{cell:<width$}  ").expect("writing to a String cannot fail");
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Formats a number of nanoseconds as a duration.
pub fn time(ns: u64) -> String {
    format_duration(Duration::from_nanos(ns))
}

/// Like `time`, but takes milliseconds and returns a dash for `None`.
pub fn time_ms(ms: Option<u64>) -> String {
    ms.map_or_else(dash, |ms| time(ms.saturating_mul(1_000_000)))
}

/// Returns the placeholder for a missing value.
pub fn dash() -> String {
    "-".into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_time_is_a_dash() {
        assert_eq!((time_ms(None), time_ms(Some(5))), ("-".into(), "5.00 ms".into()));
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell_and_lines_end_clean() {
        let row = |a: &str, b: &str| vec![a.to_owned(), b.to_owned()];
        assert_eq!(align(&[row("µµµ", "b"), row("c", "")]), "µµµ  b\nc\n");
        assert_eq!(align(&[row("a\nb", "\x1bc"), row("d", "e")]), "a\\nb  \\u{1b}c\nd     e\n");
    }
}
