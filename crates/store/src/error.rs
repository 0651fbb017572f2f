//! Object store errors, classified by what the caller can do about them.

use object_store::client::{HttpError, HttpErrorKind};
use std::error::Error;
use std::{fmt, iter};

/// An error from an object store, with the URL of the object or store that it concerns. It never contains credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct StoreError {
    kind: StoreErrorKind,
    subject: String,
    reason: String,
    advice: Option<String>,
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.subject, self.reason)?;
        self.advice.iter().try_for_each(|advice| write!(f, "; {advice}"))
    }
}

impl StoreError {
    /// Returns the advice for this specific failure, if there is any, and removes it from the error's message.
    pub fn take_advice(&mut self) -> Option<String> {
        self.advice.take()
    }

    /// Returns whether the store responded that the object does not exist.
    pub fn is_not_found(&self) -> bool {
        self.kind == StoreErrorKind::NotFound
    }

    /// Returns whether the store denied the request because of the credentials, a permission, an object lock or clock
    /// skew.
    pub fn is_denied(&self) -> bool {
        matches!(self.kind, StoreErrorKind::Denied | StoreErrorKind::Forbidden)
    }

    /// Returns whether this error could mean that the object does not exist. That includes a missing permission,
    /// because Amazon S3 reports a missing object as forbidden if the credentials may list only part of the bucket.
    pub fn may_be_absent(&self) -> bool {
        matches!(self.kind, StoreErrorKind::NotFound | StoreErrorKind::Forbidden)
    }

    /// Returns whether the store could not serve the request, so that the object's state is unknown. The same call may
    /// succeed later.
    pub fn is_unavailable(&self) -> bool {
        matches!(
            self.kind,
            StoreErrorKind::Unavailable
                | StoreErrorKind::Rejected
                | StoreErrorKind::ChecksumHeader
                | StoreErrorKind::MissingStore
        )
    }

    /// Returns whether the region, the endpoint, a certificate or the source of the credentials is wrong. Retrying does
    /// not help.
    pub fn is_misconfigured(&self) -> bool {
        self.kind == StoreErrorKind::Misconfigured
    }

    /// Returns whether the object exists, but cannot be read until its owner restores it from an archive.
    pub fn is_archived(&self) -> bool {
        self.kind == StoreErrorKind::Archived
    }

    /// Returns whether the bucket or the directory does not exist. This also counts as unavailable, because an
    /// unmounted disk must not be mistaken for an empty store.
    pub fn is_missing_store(&self) -> bool {
        self.kind == StoreErrorKind::MissingStore
    }

    /// Returns whether the object ends before the requested range does.
    pub fn is_too_short(&self) -> bool {
        self.kind == StoreErrorKind::TooShort
    }

    /// Creates the error for an invalid URL, key or option, for which no request was sent.
    pub fn invalid(subject: impl Into<String>, reason: impl Into<String>) -> Self {
        BackendError::new(StoreErrorKind::Invalid, reason).into_store_error(subject.into())
    }

    /// Creates the error for an object that exists but was missing from a listing.
    pub fn unlisted(object: impl Into<String>) -> Self {
        BackendError::new(
            StoreErrorKind::Unavailable,
            "it exists, but the store's listing is incomplete and lacks it",
        )
        .with_advice("try again once the store is healthy: it may be starting or stopping")
        .into_store_error(object.into())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreErrorKind {
    NotFound,
    Denied,
    /// The bucket denied the request because the credentials lack a permission.
    Forbidden,
    /// A transient failure. The S3 backend retries the request.
    Unavailable,
    /// The store rejected the request, and an immediate retry would get the same response.
    Rejected,
    /// The server demands a checksum header in uploads, or cannot handle one.
    ChecksumHeader,
    Misconfigured,
    Archived,
    MissingStore,
    TooShort,
    Invalid,
}

/// A backend's failure, before the store adds the name of the object.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{reason}")]
pub(crate) struct BackendError {
    pub kind: StoreErrorKind,
    reason: String,
    advice: Option<String>,
}

impl BackendError {
    pub fn new(kind: StoreErrorKind, reason: impl Into<String>) -> Self {
        Self { kind, reason: reason.into(), advice: None }
    }

    pub fn invalid(reason: impl Into<String>) -> Self {
        Self::new(StoreErrorKind::Invalid, reason)
    }

    pub fn with_advice(self, advice: impl Into<String>) -> Self {
        Self { advice: Some(advice.into()), ..self }
    }

    pub fn reworded(self, reword: impl FnOnce(&str) -> String) -> Self {
        Self { reason: reword(&self.reason), ..self }
    }

    /// Recovers a `BackendError` that `object_store` has wrapped in its own error type.
    pub fn from_wrapped(error: &object_store::Error) -> Option<Self> {
        sources(error).find_map(|error| error.downcast_ref::<Self>()).cloned()
    }

    pub fn not_found() -> Self {
        Self::new(StoreErrorKind::NotFound, "no such object")
    }

    pub fn too_short() -> Self {
        Self::new(StoreErrorKind::TooShort, "the object is shorter than expected")
    }

    pub fn too_large() -> Self {
        let limit = crate::READ_BYTES_MAX;
        Self::new(
            StoreErrorKind::Invalid,
            format!("more than {limit} bytes cannot be read at once"),
        )
    }

    pub fn into_store_error(self, subject: String) -> StoreError {
        StoreError {
            kind: self.kind,
            subject: printable(&subject),
            reason: printable(&self.reason),
            advice: self.advice.as_deref().map(printable),
        }
    }
}

impl From<BackendError> for HttpError {
    fn from(cause: BackendError) -> Self {
        Self::new(HttpErrorKind::Unknown, cause)
    }
}

impl From<object_store::Error> for BackendError {
    /// Recovers the transport's error from a failed request. Any other error of `object_store` means that the response
    /// was malformed.
    fn from(error: object_store::Error) -> Self {
        Self::from_wrapped(&error)
            .unwrap_or_else(|| Self::invalid(format!("unexpected response: {error}")))
    }
}

/// Returns an iterator over an error and its sources.
pub(crate) fn sources<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    iter::successors(Some(error), |&error| error.source())
}

/// Replaces control characters, because object keys and messages from servers end up in terminals and logs.
fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}
