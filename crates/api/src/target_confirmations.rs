//! Lets a leader make sure that its target replicas come from a current catalogue. Retention does the same for a
//! topic's settings.
//!
//! A stale catalogue can still list a replica that an earlier leader has removed. That replica's node deletes it as soon
//! as it learns of the removal, so making it a voter again can cost the Raft group its majority for good.

use super::wait::until_notified;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// The requests of a node's leaders to confirm their target replicas. The task in `replicas/reconcile.rs` serves all
/// pending requests with one call to the controller.
#[derive(Debug, Default)]
pub struct TargetConfirmations {
    requested: AtomicU64,
    confirmed: AtomicU64,
    new_request: Notify,
    new_confirmation: Notify,
}

/// The sequence number of a request to [`TargetConfirmations`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfirmationRequest(u64);

impl TargetConfirmations {
    /// Asks for target replicas that include all catalogue changes that were committed before this call.
    pub fn request(&self) -> ConfirmationRequest {
        let number = self.requested.fetch_add(1, Ordering::AcqRel) + 1;
        self.new_request.notify_one();
        ConfirmationRequest(number)
    }

    /// Returns whether the target replicas that are read after this call satisfy `request`.
    pub fn is_confirmed(&self, request: ConfirmationRequest) -> bool {
        self.confirmed.load(Ordering::Acquire) >= request.0
    }

    /// Makes a request, and resolves once it is confirmed.
    pub async fn until_current(&self) {
        let request = self.request();
        until_notified(&self.new_confirmation, || self.is_confirmed(request)).await;
    }

    /// Resolves once there is an unconfirmed request. Only one task may wait at a time.
    pub async fn until_requested(&self) {
        while self.is_confirmed(self.latest_request()) {
            self.new_request.notified().await;
        }
    }

    /// Returns the newest request. A confirmation that begins after this call serves it.
    pub fn latest_request(&self) -> ConfirmationRequest {
        ConfirmationRequest(self.requested.load(Ordering::Acquire))
    }

    /// Confirms `request` and all earlier ones.
    pub fn confirm(&self, request: ConfirmationRequest) {
        self.confirmed.fetch_max(request.0, Ordering::AcqRel);
        self.new_confirmation.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn a_request_during_a_confirmation_needs_another_confirmation() {
        let confirmations = TargetConfirmations::default();
        assert!(confirmations.until_requested().now_or_never().is_none());

        let early = confirmations.request();
        let in_progress = confirmations.latest_request();
        let late = confirmations.request();
        confirmations.confirm(in_progress);
        assert!(confirmations.is_confirmed(early));
        assert!(!confirmations.is_confirmed(late));
        assert!(confirmations.until_requested().now_or_never().is_some());

        confirmations.confirm(confirmations.latest_request());
        assert!(confirmations.is_confirmed(late));
        assert!(confirmations.until_requested().now_or_never().is_none());
    }
}
