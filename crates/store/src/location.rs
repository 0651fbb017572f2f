//! Parses the location of an object store from a user-supplied path or URL.

use crate::{StoreError, directory, memory};
use std::fmt;
use std::str::FromStr;

/// S3's limit on the length of a key. Directories enforce it too, so that a store can be copied between a directory and
/// a bucket.
const KEY_BYTES_MAX: usize = 1024;
const BUCKET_BYTES_MAX: usize = 255;

/// The location of a store: a directory, or a prefix in a bucket. A location never contains a password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location(pub(crate) ObjectStoreLocationKind);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ObjectStoreLocationKind {
    Directory(String),
    S3 { bucket: String, prefix: String },
    Memory(String),
}

impl Location {
    /// Parses a path, `file:///PATH` or `s3://BUCKET/PREFIX`. Percent signs are taken literally.
    ///
    /// # Errors
    /// Fails if the text has none of these forms. The error does not quote the text, which may contain a password.
    pub fn parse(text: &str) -> Result<Self, StoreError> {
        parse_location_kind(text)
            .map(Self)
            .map_err(|reason| StoreError::invalid("the store's URL", reason))
    }

    /// Returns whether the location is in this machine's file system.
    pub fn is_directory(&self) -> bool {
        matches!(self.0, ObjectStoreLocationKind::Directory(_))
    }
}

impl FromStr for Location {
    type Err = StoreError;

    fn from_str(text: &str) -> Result<Self, StoreError> {
        Self::parse(text)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            ObjectStoreLocationKind::Directory(path) => f.write_str(path),
            ObjectStoreLocationKind::S3 { bucket, prefix } if prefix.is_empty() => {
                write!(f, "s3://{bucket}")
            }
            ObjectStoreLocationKind::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
            ObjectStoreLocationKind::Memory(name) => write!(f, "memory://{name}"),
        }
    }
}

fn parse_location_kind(text: &str) -> Result<ObjectStoreLocationKind, &'static str> {
    const FORMS: &str = "expected a directory or s3://BUCKET/PREFIX; \
        the address of a server that speaks S3 is given as the endpoint";
    if text.is_empty() || text.contains(char::is_control) {
        return Err(FORMS);
    }
    match text.split_once("://") {
        // Reject a mistyped URL. Otherwise a missing slash would put a backup into a local directory named `s3:`.
        None if text.to_ascii_lowercase().starts_with("s3:") || text.starts_with("file:") => {
            Err(FORMS)
        }
        None => Ok(ObjectStoreLocationKind::Directory(text.to_owned())),
        Some(("file", path)) if path.starts_with('/') && !path.contains("://") => {
            Ok(ObjectStoreLocationKind::Directory(path.to_owned()))
        }
        Some(("file", _)) => Err("file:// needs an absolute path, as in file:///var/backups"),
        Some(("s3", rest)) => parse_bucket(rest),
        Some(("memory", name)) if memory::find(name).is_some() => {
            Ok(ObjectStoreLocationKind::Memory(name.into()))
        }
        Some(_) => Err(FORMS),
    }
}

fn parse_bucket(text: &str) -> Result<ObjectStoreLocationKind, &'static str> {
    // Search the whole text for credentials, not only the bucket's name, because a secret key may contain slashes.
    if text.contains(['@', '?', '#']) {
        return Err("it cannot contain keys or options (@, ? or #); \
            set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY");
    }
    let (bucket, prefix) = text.split_once('/').unwrap_or((text, ""));
    let is_name = bucket.starts_with(|c: char| c.is_ascii_alphanumeric())
        && bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    if !is_name || bucket.len() > BUCKET_BYTES_MAX {
        return Err(
            "a bucket's name may contain only letters, digits, dots and hyphens; a server's \
             address is given as the endpoint",
        );
    }
    let prefix = prefix.strip_suffix('/').unwrap_or(prefix);
    if !prefix.is_empty() {
        check_key(prefix)?;
    }
    Ok(ObjectStoreLocationKind::S3 { bucket: bucket.to_owned(), prefix: prefix.to_owned() })
}

/// Validates an object key. Keys can come from backup manifests, so this check keeps a crafted key from reaching files
/// outside the store's directory.
pub(crate) fn check_key(key: &str) -> Result<(), &'static str> {
    let is_reserved = |part| matches!(part, "" | "." | ".." | directory::UPLOADS);
    if key.len() > KEY_BYTES_MAX {
        Err("an object's name has at most 1024 bytes")
    } else if key.contains(char::is_control) || key.split('/').any(is_reserved) {
        Err("an object's name cannot have control characters, or a path segment that is empty, \
             `.`, `..` or `.uploads`")
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_three_forms_are_read_and_near_misses_are_rejected() {
        for (text, shown) in
            [("backups", "backups"), ("file:///a/b", "/a/b"), ("s3://b/p/q/", "s3://b/p/q")]
        {
            assert_eq!(Location::parse(text).unwrap().to_string(), shown);
        }
        let wrong = ["", "s3:/b", "s3://", "s3://h:9000/b", "s3://b/../x", "gs://b", "file://a/b"];
        for text in wrong.into_iter().chain(["memory://unknown", "https://host/b"]) {
            assert!(Location::parse(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn an_accepted_location_reads_back_from_its_display(
            text in "(s3://|file://|s3:|)([ab./:@?é\n]|://){0,10}"
        ) {
            if let Ok(location) = Location::parse(&text) {
                prop_assert_eq!(Location::parse(&location.to_string()), Ok(location));
            }
        }

        #[test]
        fn a_password_is_rejected_and_not_repeated(
            scheme in "s3|https|file", user in "[a-z]{0,4}", password in "Z9[A-Z/+]{8}"
        ) {
            let error = Location::parse(&format!("{scheme}://{user}:{password}@b/p")).unwrap_err();
            let shown = format!("{error} {error:?}");
            prop_assert!(!shown.contains(&password));
        }
    }
}
