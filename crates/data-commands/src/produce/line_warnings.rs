//! Warns about input lines that may not be stored as the user intended, such as lines that end with CRLF. The records
//! themselves are never changed. This module does no I/O.

use crate::input::Encoding;

const DECODING_FLAGS: &str = "--input csv and --input jsonl";

/// Generates notes that warn the user about suspicious input lines. Each kind of note is returned only once.
#[derive(Debug, Default)]
pub struct InputLineWarnings {
    has_noted_crlf: bool,
    has_noted_separator: bool,
}

impl InputLineWarnings {
    /// Returns a note if the first line has a byte-order mark.
    pub fn encoding(first_line: &[u8]) -> Option<String> {
        let name = Encoding::for_bom(first_line)?.0.name();
        Some(match name {
            "UTF-8" => format!(
                "the input begins with a byte-order mark, which becomes part of the first record; \
                 {DECODING_FLAGS} remove it"
            ),
            _ => format!(
                "the input is {name}, but is split and stored as bytes; {DECODING_FLAGS} decode \
                 it, and so does `iconv -f {name} -t UTF-8`"
            ),
        })
    }

    /// Returns a note for the first line that ends with CRLF.
    pub fn line_end(&mut self, number: u64, line: &[u8]) -> Option<String> {
        (line.ends_with(b"\r") && !std::mem::replace(&mut self.has_noted_crlf, true)).then(|| {
            format!(
                "line {number} ends with CRLF, and the CR stays in the record; {DECODING_FLAGS} remove \
                 it, and so does `tr -d '\\r'`"
            )
        })
    }

    /// Returns a note for the first line that lacks the key separator.
    pub fn lacks_separator(&mut self, number: u64, separator: &[u8]) -> Option<String> {
        if std::mem::replace(&mut self.has_noted_separator, true) {
            return None;
        }
        let hint = match separator {
            b"\\t" => ". '\\t' is a backslash and a t: for a tab, write --key-separator $'\\t'",
            _ => "",
        };
        let separator = String::from_utf8_lossy(separator);
        Some(format!(
            "line {number} lacks the key separator '{separator}'; such lines get no key{hint}"
        ))
    }
}
