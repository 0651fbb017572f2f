//! Chooses the output format: tables on a terminal and JSON otherwise, unless `--table` or `--json` is given.

use super::stdout;
use crate::Failure;
use clap::Args;
use duramen_model::escape;
use serde::Serialize;
use std::io::IsTerminal;

/// Options that select the output format.
#[derive(Debug, Clone, Copy, Args)]
pub struct OutputFormatArgs {
    /// Print JSON, even on a terminal.
    #[arg(long, conflicts_with = "table")]
    json: bool,
    /// Print human-readable text, even if standard output is not a terminal.
    #[arg(long)]
    table: bool,
}

impl OutputFormatArgs {
    /// Whether to print JSON.
    #[inline]
    pub fn is_json(self) -> bool {
        self.json || !self.table && !std::io::stdout().is_terminal()
    }

    /// Returns the format for output that is meant to be redirected as text, such as a script.
    #[must_use]
    pub fn text_by_default(self) -> Self {
        Self { table: !self.json, ..self }
    }

    /// Prints a response as JSON, or as the text that `as_text` returns.
    pub fn print<T: Serialize>(
        self,
        response: &T,
        as_text: impl FnOnce(&T) -> String,
    ) -> Result<(), Failure> {
        if self.is_json() {
            stdout::write(json_line(response).as_bytes())
        } else {
            stdout::write_text(&as_text(response))
        }
    }
}

/// Serialises a response as one line of JSON, [escaped](escape_json) for a terminal.
pub fn json_line<T: Serialize>(response: &T) -> String {
    let written =
        serde_json::to_string(response).expect("a response has string keys and plain values");
    escape_json(&written) + "\n"
}

/// Makes JSON safe to print on a terminal, by escaping the characters that could move the cursor or reverse the text
/// direction. The result parses to the same value, and line breaks between values are preserved.
#[inline]
pub fn escape_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len() + 1);
    for c in json.chars() {
        if escape::is_odd(c) && c != '\n' {
            escaped.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_moves_no_cursor_and_is_read_back_the_same() {
        let text = "\x1b[2J\u{9b}2J\x7f\né\u{202e}\u{2066}\u{2028}";
        let line = json_line(&text);
        assert_eq!(line.chars().filter(|c| escape::is_odd(*c)).count(), 1, "the newline: {line:?}");
        assert_eq!(serde_json::from_str::<String>(&line).unwrap(), text);
    }
}
