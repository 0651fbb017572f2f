//! Tells the denial of a client's own topics from that of a group. [`GroupError`] is released and gets no further
//! variant, so the message says which it is.

use super::GroupError;

const OF_SUBSCRIPTION: &str = "the subscription is denied: ";

impl GroupError {
    /// The same; a denial now says that the client may consume no topic that it subscribes to.
    #[must_use]
    pub fn for_subscription(self) -> Self {
        match self {
            Self::Denied(why) => Self::Denied(format!("{OF_SUBSCRIPTION}{why}")),
            other => other,
        }
    }

    /// Whether it is such a denial.
    pub fn is_for_subscription(&self) -> bool {
        matches!(self, Self::Denied(why) if why.starts_with(OF_SUBSCRIPTION))
    }
}
