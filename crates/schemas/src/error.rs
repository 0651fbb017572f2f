//! What is wrong with a schema or a record, and in which field.

use std::fmt;

/// Texts quote schemas and records, so they are cut.
const TEXT_BYTES_MAX: usize = 400;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// As in `lines[2].price`; empty for the whole.
    path: String,
    reason: String,
    is_limit: bool,
}

impl Error {
    pub fn new(reason: impl fmt::Display) -> Self {
        Self { path: String::new(), reason: cut(reason.to_string()), is_limit: false }
    }

    /// The input may be valid, but that cannot be found out.
    pub(crate) fn limit(reason: impl fmt::Display) -> Self {
        Self { is_limit: true, ..Self::new(reason) }
    }

    pub(crate) fn is_limit(&self) -> bool {
        self.is_limit
    }

    /// The same error, seen from outside this field or `[index]`.
    pub(crate) fn within(self, step: &str) -> Self {
        let is_joined = step.is_empty() || self.path.is_empty() || self.path.starts_with('[');
        let step = &step[..step.floor_char_boundary(TEXT_BYTES_MAX)];
        Self {
            path: cut(format!("{step}{}{}", if is_joined { "" } else { "." }, self.path)),
            ..self
        }
    }

    /// The same error, of a schema that another one refers to.
    pub(crate) fn of_reference(self, name: &str) -> Self {
        Self { is_limit: self.is_limit, ..Self::new(format!("in the reference {name}: {self}")) }
    }
}

fn cut(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        text = format!("{}…", &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
    }
    text
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.path.is_empty() {
            write!(f, "field {}: ", self.path)?;
        }
        f.write_str(&self.reason)
    }
}

impl std::error::Error for Error {}
