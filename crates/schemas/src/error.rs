//! The error for an invalid schema or record, with the path of the affected field.

use std::fmt;

/// The length at which error texts are truncated. They quote parts of schemas and records, which can be very long.
const TEXT_BYTES_MAX: usize = 400;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// The path of the field, such as `lines[2].price`. Empty if the error concerns the whole input.
    path: String,
    reason: String,
    is_limit: bool,
}

impl Error {
    pub fn new(reason: impl fmt::Display) -> Self {
        Self { path: String::new(), reason: truncate_text(reason.to_string()), is_limit: false }
    }

    /// Creates an error for an exceeded limit: the input may be valid, but cannot be checked.
    pub(crate) fn limit(reason: impl fmt::Display) -> Self {
        Self { is_limit: true, ..Self::new(reason) }
    }

    pub(crate) fn is_limit(&self) -> bool {
        self.is_limit
    }

    /// Prepends a field name or `[index]` to the error's path.
    pub(crate) fn within(self, step: &str) -> Self {
        let is_joined = step.is_empty() || self.path.is_empty() || self.path.starts_with('[');
        let step = &step[..step.floor_char_boundary(TEXT_BYTES_MAX)];
        Self {
            path: truncate_text(format!("{step}{}{}", if is_joined { "" } else { "." }, self.path)),
            ..self
        }
    }

    /// Attributes the error to the referenced schema `name`.
    pub(crate) fn of_reference(self, name: &str) -> Self {
        Self { is_limit: self.is_limit, ..Self::new(format!("in the reference {name}: {self}")) }
    }
}

fn truncate_text(mut text: String) -> String {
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
