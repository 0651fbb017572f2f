//! What can go wrong with a store, sorted by what the caller can do about it.

use object_store::client::{HttpError, HttpErrorKind};
use std::error::Error;
use std::{fmt, iter};

/// A failure, with the URL of the object or store that it concerns. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct StoreError {
    kind: Kind,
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
    /// What to do about this very cause, if that is known. The message then no longer has it.
    pub fn take_advice(&mut self) -> Option<String> {
        self.advice.take()
    }

    /// The store answered that it has no such object.
    pub fn is_not_found(&self) -> bool {
        self.kind == Kind::NotFound
    }

    /// The store denies the request: because of the keys, a permission, a lock or the clock.
    pub fn is_denied(&self) -> bool {
        matches!(self.kind, Kind::Denied | Kind::Forbidden)
    }

    /// There is no such object, or none for these keys: Amazon denies the request for a missing
    /// object if the keys may list only a part of the bucket.
    pub fn may_be_absent(&self) -> bool {
        matches!(self.kind, Kind::NotFound | Kind::Forbidden)
    }

    /// Nothing is known about the object. The same call may succeed later.
    pub fn is_unavailable(&self) -> bool {
        matches!(
            self.kind,
            Kind::Unavailable | Kind::Rejected | Kind::ChecksumHeader | Kind::MissingStore
        )
    }

    /// The region, the endpoint, a certificate or the source of the keys is wrong. Waiting does not help.
    pub fn is_misconfigured(&self) -> bool {
        self.kind == Kind::Misconfigured
    }

    /// The object exists, but cannot be read until its owner brings it back from an archive.
    pub fn is_archived(&self) -> bool {
        self.kind == Kind::Archived
    }

    /// The bucket or the directory does not exist. This also counts as unavailable, because a disk
    /// that is not mounted must not be taken for an empty store.
    pub fn is_missing_store(&self) -> bool {
        self.kind == Kind::MissingStore
    }

    /// The object ends before the requested range does.
    pub fn is_too_short(&self) -> bool {
        self.kind == Kind::TooShort
    }

    /// A URL, a key or an option is wrong; no request was made.
    pub fn invalid(subject: impl Into<String>, reason: impl Into<String>) -> Self {
        Cause::new(Kind::Invalid, reason).about(subject.into())
    }

    /// A listing lacked this object, although it exists.
    pub fn unlisted(object: impl Into<String>) -> Self {
        Cause::new(
            Kind::Unavailable,
            "it exists, but the store's listing is incomplete and lacks it",
        )
        .advice("try again once the store is healthy: it may be starting or stopping")
        .about(object.into())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    NotFound,
    Denied,
    /// Denied for lack of a permission in a bucket.
    Forbidden,
    /// Passes with time, so a bucket repeats the request.
    Unavailable,
    /// Would be answered in the same way for now.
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
pub(crate) struct Cause {
    pub kind: Kind,
    reason: String,
    advice: Option<String>,
}

impl Cause {
    pub fn new(kind: Kind, reason: impl Into<String>) -> Self {
        Self { kind, reason: reason.into(), advice: None }
    }

    pub fn invalid(reason: impl Into<String>) -> Self {
        Self::new(Kind::Invalid, reason)
    }

    pub fn advice(self, advice: impl Into<String>) -> Self {
        Self { advice: Some(advice.into()), ..self }
    }

    pub fn reworded(self, reword: impl FnOnce(&str) -> String) -> Self {
        Self { reason: reword(&self.reason), ..self }
    }

    /// Ours, if it has passed through `object_store`.
    pub fn within(error: &object_store::Error) -> Option<Self> {
        sources(error).find_map(|error| error.downcast_ref::<Self>()).cloned()
    }

    pub fn not_found() -> Self {
        Self::new(Kind::NotFound, "no such object")
    }

    pub fn too_short() -> Self {
        Self::new(Kind::TooShort, "the object is shorter than expected")
    }

    pub fn too_large() -> Self {
        let limit = crate::READ_BYTES_MAX;
        Self::new(Kind::Invalid, format!("more than {limit} bytes cannot be read at once"))
    }

    pub fn about(self, subject: String) -> StoreError {
        StoreError {
            kind: self.kind,
            subject: printable(&subject),
            reason: printable(&self.reason),
            advice: self.advice.as_deref().map(printable),
        }
    }
}

impl From<Cause> for HttpError {
    fn from(cause: Cause) -> Self {
        Self::new(HttpErrorKind::Unknown, cause)
    }
}

impl From<object_store::Error> for Cause {
    /// Failed requests carry the transport's cause. The rest are answers that make no sense.
    fn from(error: object_store::Error) -> Self {
        Self::within(&error).unwrap_or_else(|| Self::invalid(format!("unexpected answer: {error}")))
    }
}

/// An error and its causes.
pub(crate) fn sources<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    iter::successors(Some(error), |&error| error.source())
}

/// Keys and servers' messages end up in terminals and logs.
fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}
