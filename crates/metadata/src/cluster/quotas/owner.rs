//! Whom a quota applies to, and which quota takes precedence. Both follow Kafka.

use crate::access::is_subject;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// The maximum length of a client id in a quota. Longer ids of clients are cut to this length.
pub const CLIENT_ID_BYTES_MAX: usize = 255;

/// A user or a client id in a quota.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QuotaName {
    /// Each user or client id, separately.
    Default,
    Named(Arc<str>),
}

/// The clients that a quota applies to. They share its rates, unless they differ in a part that the owner has.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QuotaOwner {
    // The client id is the first field, so that the quotas without one sort first.
    pub client_id: Option<QuotaName>,
    pub user: Option<QuotaName>,
}

impl QuotaName {
    /// Returns the default for `None`.
    pub fn of(name: Option<&str>) -> Self {
        name.map_or(Self::Default, |name| Self::Named(name.into()))
    }

    /// Returns `None` for the default.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Default => None,
            Self::Named(name) => Some(name),
        }
    }
}

impl QuotaOwner {
    /// Returns the owner for all of a user's clients, or that of the default quota for `None`.
    pub fn user(name: Option<&str>) -> Self {
        Self { user: Some(QuotaName::of(name)), client_id: None }
    }

    pub fn user_name(&self) -> Option<&str> {
        self.user.as_ref()?.name()
    }

    /// Returns the owners whose quotas can apply to a client, in the order of their precedence.
    pub(super) fn candidates(
        user: Option<&Arc<str>>,
        client_id: Option<&Arc<str>>,
    ) -> impl Iterator<Item = Self> {
        let choices = |name: Option<&Arc<str>>| {
            let named = name.map(|name| [QuotaName::Named(Arc::clone(name)), QuotaName::Default]);
            named.into_iter().flatten().map(Some).chain([None])
        };
        choices(user).flat_map(move |user| {
            choices(client_id).map(move |client_id| Self { user: user.clone(), client_id })
        })
    }

    /// Returns why no quota can have this owner, if that is so.
    pub(super) fn fault(&self) -> Option<String> {
        let is_id = |id: &str| {
            (1..=CLIENT_ID_BYTES_MAX).contains(&id.len())
                && id != "*"
                && !id.contains(char::is_control)
        };
        if self.user.is_none() && self.client_id.is_none() {
            Some("a quota needs a user, a client id, or both".into())
        } else if !self.user_name().is_none_or(is_subject) {
            let fault = "a user's name must be one that an ACL can name: not empty, without commas \
                and control characters, and neither * nor a role; the default quota is for all users";
            Some(fault.into())
        } else if !self.client_id.as_ref().and_then(QuotaName::name).is_none_or(is_id) {
            Some(format!(
                "a client id has 1 to {CLIENT_ID_BYTES_MAX} bytes without control characters, and \
                 is not *"
            ))
        } else {
            None
        }
    }
}

/// Names the quota, without an article.
impl fmt::Display for QuotaOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.user {
            Some(QuotaName::Named(user)) => write!(f, "quota of {user:?}")?,
            Some(QuotaName::Default) => f.write_str("default quota")?,
            None => f.write_str("quota")?,
        }
        match &self.client_id {
            Some(QuotaName::Named(id)) => write!(f, " for the client id {id:?}"),
            Some(QuotaName::Default) => f.write_str(" for each client id"),
            None => Ok(()),
        }
    }
}
