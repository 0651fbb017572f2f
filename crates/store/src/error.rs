//! What can go wrong with a store, sorted by what the caller can do about it.

/// A failure, with the URL of the object or store that it concerns. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{subject}: {reason}")]
pub struct StoreError {
    kind: Kind,
    subject: String,
    reason: String,
}

impl StoreError {
    /// The store answered that it has no such object.
    pub fn is_not_found(&self) -> bool {
        self.kind == Kind::NotFound
    }

    /// The store rejected the keys, or they lack a permission.
    pub fn is_denied(&self) -> bool {
        self.kind == Kind::Denied
    }

    /// Nothing is known about the object. The same call may succeed later.
    pub fn is_unavailable(&self) -> bool {
        matches!(self.kind, Kind::Unavailable | Kind::MissingStore)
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
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    NotFound,
    Denied,
    Unavailable,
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
}

impl Cause {
    pub fn new(kind: Kind, reason: impl Into<String>) -> Self {
        Self { kind, reason: reason.into() }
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
        }
    }
}

/// Keys and servers' messages end up in terminals and logs.
fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}
