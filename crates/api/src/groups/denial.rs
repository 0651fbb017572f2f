//! Tells the denial of a client's own topics from that of a group. [`GroupError`] is released and gets no further
//! variant, so the message says which it is.

use super::GroupError;
use duramen_model::DetailedReason;
use duramen_model::released_texts::{SUBSCRIPTION_DENIED, has_released_text};

impl GroupError {
    /// The same; a denial now says that the client may consume no topic that it subscribes to.
    #[must_use]
    pub fn for_subscription(self) -> Self {
        match self {
            Self::Denied(why) => Self::Denied(format!("{SUBSCRIPTION_DENIED}{why}")),
            other => other,
        }
    }

    /// Whether it is such a denial.
    pub fn is_for_subscription(&self) -> bool {
        matches!(self, Self::Denied(why) if has_released_text(why, DetailedReason::SubscriptionDenied))
    }
}
