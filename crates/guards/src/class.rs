//! Classifies errors as retryable or permanent. An error either implements `Classify` or is wrapped in `Marked`.

use std::error::Error;
use std::fmt;
use std::time::Duration;

/// Whether retrying a failed call may succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorClass {
    /// A retry may succeed.
    Retryable,
    /// A retry will fail again, and only adds load.
    Permanent,
}

/// An error that can tell whether it is retryable or permanent.
pub trait Classify {
    /// Returns whether retrying the failed call may succeed.
    fn class(&self) -> ErrorClass;

    /// Returns the minimum delay before a retry, if known.
    fn retry_after(&self) -> Option<Duration> {
        None
    }
}

/// A wrapper that marks an error as retryable or permanent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marked<E> {
    /// Whether the error is retryable or permanent.
    pub class: ErrorClass,
    /// The error.
    pub error: E,
}

/// Marks an error as temporary.
pub const fn retryable<E>(error: E) -> Marked<E> {
    Marked { class: ErrorClass::Retryable, error }
}

/// Marks an error as permanent.
pub const fn permanent<E>(error: E) -> Marked<E> {
    Marked { class: ErrorClass::Permanent, error }
}

impl<E> Classify for Marked<E> {
    fn class(&self) -> ErrorClass {
        self.class
    }
}

impl<E: fmt::Display> fmt::Display for Marked<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl<E: Error> Error for Marked<E> {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.error.source()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_changes_the_class_and_not_the_words() {
        let error = std::io::Error::other("the cable is out");
        let marked = retryable(error);
        assert_eq!(
            (marked.class(), marked.to_string().as_str()),
            (ErrorClass::Retryable, "the cable is out")
        );
        assert_eq!(permanent("no").class(), ErrorClass::Permanent);
    }
}
