//! Keeps measuring a queue shard that has responded late, so that its alert does not clear when the workers stop.

use super::QueueRouter;
use super::shard::AuthorizedNamespaceAccess;
use super::slow_shards::LATE_AFTER;
use duramen_client::wire::pb::duramen::v1 as pb;
use std::time::Duration;
use tonic::Code;

/// The interval between probes of a slow shard. The node forgets a late response after three times as long.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

impl QueueRouter {
    /// Probes a shard in the background until it responds in time. Does nothing if it is already being probed.
    #[allow(clippy::disallowed_methods, reason = "ends with the shard's delay, or with the port")]
    pub(super) fn start_probing(&self, scope: &AuthorizedNamespaceAccess, shard: u32) {
        let merge_state = self.merge_state.get();
        let key = (scope.namespace.id, shard);
        if !merge_state.probed_shards.lock().insert(key) {
            return;
        }
        let router = self.clone();
        let scope = scope.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = router.probe_while_late(scope, shard) => {}
                () = router.drain.clone().begun() => {}
            }
            merge_state.probed_shards.lock().remove(&key);
        });
    }

    /// Repeats the preview request of the client in `scope`. It leases no message.
    async fn probe_while_late(&self, mut scope: AuthorizedNamespaceAccess, shard: u32) {
        let namespace_id = scope.namespace.id;
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let is_in_use = self.refresh(&mut scope).is_ok()
                && scope.namespace.id == namespace_id
                && scope.shards().contains(&shard);
            if !is_in_use {
                return;
            }
            let sent_at = self.clock.monotonic();
            let (_, response) = self.offer_of(&scope, shard, pb::GetOfferRequest::default()).await;
            let now = self.clock.monotonic();
            let is_late = now.saturating_sub(sent_at) >= LATE_AFTER;
            self.queue.record_preview_delay(&scope.namespace, shard, is_late, now);
            // Further denials would fill the audit log with requests that the client never made.
            if !is_late || response.is_err_and(|refusal| refusal.code == Code::PermissionDenied) {
                return;
            }
        }
    }
}
