//! Reads hand-written YAML, with errors that name a line and never quote one, because files can hold secrets.

use serde::de::DeserializeOwned;
use serde_saphyr::{Error, MessageFormatter, UserMessageFormatter};

/// The maximum number of nodes in a file, after aliases are expanded. A manifest of the largest cluster has fewer.
const NODES_MAX: usize = 500_000;

/// The reason why a text is not the expected YAML.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct YamlError {
    /// Counted from 1.
    pub line: usize,
    pub message: String,
}

/// Parses the documents of a file, and skips those that are empty. A repeated key or an unknown tag is an error.
///
/// # Errors
/// Returns the first error.
pub fn read_documents<T: DeserializeOwned>(text: &str) -> Result<Vec<T>, YamlError> {
    let options = serde_saphyr::options! {
        // Many topics may share one anchor's settings.
        budget: serde_saphyr::budget! { max_nodes: NODES_MAX, enforce_alias_anchor_ratio: false },
        with_snippet: false,
        strict_booleans: true,
        // Templates often quote every value.
        coerce_quoted_scalars: true,
        reject_unsupported_tags: true,
    };
    serde_saphyr::from_multiple_with_options(text, options).map_err(|error| {
        let line = error.location().map_or(1, |at| at.line().max(1) as usize);
        let message = match error.original_error() {
            Error::InvalidScalar { ty: "u32" | "u64", .. } => {
                "this is not a count, or too large: write a whole number without a unit".into()
            }
            _ => UserMessageFormatter.format_message(&error).into_owned(),
        };
        YamlError { line, message: message + invisible_character_hint(text, line).as_str() }
    })
}

/// Points out the last character up to a line that looks like a space or like nothing. Text that was copied from a web
/// page often has one, and a parser may notice it only in a later line.
pub(crate) fn invisible_character_hint(text: &str, last_line: usize) -> String {
    let is_zero_width = |c: char| matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}');
    let is_invisible = |c: char| is_zero_width(c) || (c.is_whitespace() && !c.is_ascii());
    let hints = (1..=last_line).zip(text.lines()).filter_map(|(number, line)| {
        let (column, character) = (1..).zip(line.chars()).find(|(_, c)| is_invisible(*c))?;
        Some(format!(
            "; line {number}, column {column} has the invisible character U+{:04X}: delete it, or \
             type an ordinary space",
            u32::from(character)
        ))
    });
    hints.last().unwrap_or_default()
}
