//! Distinguishes two kinds of denial: the client may not read its subscribed topics, or it may not use the consumer
//! group. [`GroupError`] is part of the stable public API and cannot gain variants, so a prefix in the error message
//! marks the first kind.

use super::GroupError;
use duramen_model::DetailedReason;
use duramen_model::released_texts::{SUBSCRIPTION_DENIED, has_released_text};

impl GroupError {
    /// Marks a denial as meaning that the client may consume none of its subscribed topics. Other errors are returned
    /// unchanged.
    #[must_use]
    pub fn for_subscription(self) -> Self {
        match self {
            Self::Denied(reason) => Self::Denied(format!("{SUBSCRIPTION_DENIED}{reason}")),
            other => other,
        }
    }

    /// Returns whether this is a denial that `for_subscription` has marked.
    pub fn is_for_subscription(&self) -> bool {
        matches!(self, Self::Denied(reason) if has_released_text(reason, DetailedReason::SubscriptionDenied))
    }
}
