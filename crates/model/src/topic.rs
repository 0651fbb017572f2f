//! Topic names. They are used in directory names, actor paths and metric labels, so their characters are checked
//! against an allow-list before any other use.

use crate::TopicId;
use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

const NAME_BYTES_MAX: usize = 249;
/// Begins the name of a deleted topic. No other name has a tilde.
const DELETED_PREFIX: &str = "deleted~";

/// The topic that every node has from its first start.
pub const FIRST_TOPIC: &str = "log";
/// The topic that holds the audit logs of all nodes. Only nodes write to it, and it cannot be deleted while access
/// control is on.
pub const AUDIT_TOPIC: &str = "_audit";

/// A validated topic name: 1 to 249 of the characters `A-Z a-z 0-9 . _ -`, and neither `.` nor `..`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TopicName(Arc<str>);

/// The name is not valid for a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the topic name is not valid; a name is 1 to 249 of the characters A-Z a-z 0-9 . _ - (and \
     neither . nor ..)"
)]
pub struct TopicNameError;

impl TopicName {
    /// Validates a topic name.
    ///
    /// # Errors
    /// Fails if the name is not a valid topic name.
    pub fn new(name: &str) -> Result<Self, TopicNameError> {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
        let length_fits = (1..=NAME_BYTES_MAX).contains(&name.len());
        if !length_fits || !name.bytes().all(allowed) || matches!(name, "." | "..") {
            return Err(TopicNameError);
        }
        Ok(Self(name.into()))
    }

    /// Returns the name that a deleted topic has until it is purged or undeleted. [`TopicName::new`] rejects it.
    pub fn of_deleted(topic: TopicId) -> Self {
        Self(format!("{DELETED_PREFIX}{}", topic.0).into())
    }

    /// Returns whether this is a result of [`TopicName::of_deleted`].
    pub fn is_of_deleted(&self) -> bool {
        self.0.starts_with(DELETED_PREFIX)
    }

    /// Returns the name as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Allows a map to be searched for a name from a request before that name is validated.
impl Borrow<str> for TopicName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

/// Reads a stored name, which may be that of a deleted topic.
impl TryFrom<String> for TopicName {
    type Error = TopicNameError;

    fn try_from(name: String) -> Result<Self, TopicNameError> {
        match name.strip_prefix(DELETED_PREFIX).and_then(|id| id.parse().ok()) {
            Some(id) => Ok(Self::of_deleted(TopicId(id))),
            None => Self::new(&name),
        }
    }
}

impl From<TopicName> for String {
    fn from(name: TopicName) -> Self {
        name.0.as_ref().to_owned()
    }
}

impl fmt::Display for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_outside_the_allow_list_are_refused() {
        let long = "x".repeat(250);
        for name in
            ["", ".", "..", "../log", "log/", "lög", "log\0", "a b", "deleted~1", long.as_str()]
        {
            assert_eq!(TopicName::new(name), Err(TopicNameError), "{name:?}");
        }
        for name in ["log", "Orders_2.v-1", "x", &long[..249]] {
            assert_eq!(TopicName::new(name).map(String::from).as_deref(), Ok(name));
        }
    }
}
