//! Queries each queue shard of a namespace for its *offer*: a preview of the messages that it would deliver next.

use super::QueueRouter;
use super::convert::limit;
use super::order::ShardDeliveryOrder;
use super::shard::AuthorizedNamespaceAccess;
use super::slow_shards::{DequeueOrPeek, LATE_AFTER, QueueShardsToQuery, RESPONSE_TIMEOUT};
use duramen_api::queue::QueueError;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_model::DetailedReason;
use futures_util::future::{BoxFuture, join, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// A queue shard's number, and the result of querying it for the messages that it would deliver next.
type ShardPreviewResult = (u32, Result<pb::ShardOffer, Refusal>);

/// Applies a timeout to a call to one queue shard, so that an unresponsive shard cannot block a request that involves
/// several shards.
pub(super) async fn with_shard_timeout<T>(
    pending: impl Future<Output = Result<T, Refusal>>,
) -> Result<T, Refusal> {
    let response = timeout(RESPONSE_TIMEOUT, pending).await;
    response.unwrap_or_else(|_| Err(Refusal::unavailable("the shard's leader does not respond")))
}

impl QueueRouter {
    /// Asks a shard which messages it would deliver next. The returned future may outlive the client's request.
    pub(super) fn offer_of(
        &self,
        scope: &AuthorizedNamespaceAccess,
        shard: u32,
        request: pb::GetOfferRequest,
    ) -> BoxFuture<'static, ShardPreviewResult> {
        let request =
            pb::GetOfferRequest { namespace: scope.namespace.name.to_string(), ..request };
        let route = self.clone();
        let scope = scope.clone();
        Box::pin(async move {
            (shard, with_shard_timeout(route.offer_at(&scope, shard, request)).await)
        })
    }

    /// Queries the queue shards, and returns the order in which to take the next messages from them. If only some
    /// shards fail to respond, an error is returned alongside that order. If no shard responds, the call fails.
    pub(super) async fn poll_shards(
        &self,
        purpose: DequeueOrPeek,
        scope: &AuthorizedNamespaceAccess,
        queue: &str,
        requested_count: u32,
    ) -> Result<(ShardDeliveryOrder, Option<Refusal>), Refusal> {
        let request = pb::GetOfferRequest {
            queue: queue.into(),
            limit: requested_count,
            ..Default::default()
        };
        let merge_state = self.merge_state.get();
        let now = self.clock.monotonic();
        let QueueShardsToQuery { responsive: prompt, due, fallback: last } = merge_state
            .slow_shards
            .lock()
            .plan(purpose, scope.namespace.id, scope.shards().len() as u32, queue, now);
        let (mut responses, slow) = join(
            self.collect_prompt_offers(scope, prompt, &request, now),
            self.collect_slow_offers(scope, due, &request),
        )
        .await;
        responses.extend(slow);
        if responses.iter().flat_map(|(_, offer)| offer).all(|offer| offer.ranks.is_empty()) {
            responses.extend(self.collect_slow_offers(scope, last, &request).await);
        }
        let mut offers = vec![pb::ShardOffer::default(); scope.shards().len()];
        let mut silent: Vec<u32> = scope.shards().collect();
        let mut response_result = Err(QueueError::Busy.into());
        for (shard, offer) in responses {
            match offer {
                Ok(offer) => {
                    silent.retain(|other| *other != shard);
                    offers[shard as usize] = offer;
                    response_result = Ok(());
                }
                Err(refusal) => response_result = response_result.or(Err(refusal)),
            }
        }
        let away = silent.first().map(|shard| {
            let message = format!(
                "shard {shard} does not respond, and the others have no message ready: retry in a moment"
            );
            Refusal::unavailable(message).with_detailed_reason(DetailedReason::ShardUnavailable)
        });
        response_result.map(|()| {
            (
                ShardDeliveryOrder::of(
                    &offers,
                    |count| merge_state.random_shard(count),
                    limit(requested_count),
                ),
                away,
            )
        })
    }

    /// Queries these shards for the messages they would deliver next, skipping shards that respond late.
    #[allow(clippy::disallowed_methods, reason = "one request to a shard")]
    async fn collect_prompt_offers(
        &self,
        scope: &AuthorizedNamespaceAccess,
        mut missing: Vec<u32>,
        request: &pb::GetOfferRequest,
        sent_at: Duration,
    ) -> Vec<ShardPreviewResult> {
        let mut pending: FuturesUnordered<_> =
            missing.iter().map(|shard| self.offer_of(scope, *shard, request.clone())).collect();
        let mut responses = Vec::with_capacity(missing.len());
        let mut wait_limit = RESPONSE_TIMEOUT;
        while let Ok(Some((shard, offer))) = timeout(wait_limit, pending.next()).await {
            missing.retain(|other| *other != shard);
            if offer.is_ok() {
                wait_limit = LATE_AFTER;
            }
            responses.push((shard, offer));
        }
        if !missing.is_empty() {
            let merge_state = self.merge_state.get();
            let clock = Arc::clone(&self.clock);
            let namespace = scope.namespace.id;
            for shard in missing {
                merge_state
                    .slow_shards
                    .lock()
                    .record_skipped((namespace, shard), clock.monotonic());
                self.queue.record_preview_delay(&scope.namespace, shard, true, clock.monotonic());
                self.start_probing(scope, shard);
            }
            tokio::spawn(async move {
                while let Some((shard, offer)) = pending.next().await {
                    let mut lateness = merge_state.slow_shards.lock();
                    match offer {
                        Ok(_) => {
                            lateness.record_response((namespace, shard), sent_at, clock.monotonic())
                        }
                        Err(_) => lateness.record_failure((namespace, shard)),
                    }
                }
            });
        }
        responses
    }

    /// Queries these slow shards for the messages they would deliver next, each within its own timeout.
    async fn collect_slow_offers(
        &self,
        scope: &AuthorizedNamespaceAccess,
        shards: Vec<(u32, Duration)>,
        request: &pb::GetOfferRequest,
    ) -> Vec<ShardPreviewResult> {
        let pending = shards.into_iter().map(|(shard, wait_limit)| async move {
            let sent_at = self.clock.monotonic();
            let response =
                timeout(wait_limit, self.offer_of(scope, shard, request.clone())).await.ok();
            let merge_state = self.merge_state.get();
            let key = (scope.namespace.id, shard);
            match response {
                Some((_, Ok(_))) => {
                    merge_state.slow_shards.lock().record_response(
                        key,
                        sent_at,
                        self.clock.monotonic(),
                    );
                }
                _ => merge_state.slow_shards.lock().record_failure(key),
            }
            let now = self.clock.monotonic();
            let is_late = now.saturating_sub(sent_at) >= LATE_AFTER;
            self.queue.record_preview_delay(&scope.namespace, shard, is_late, now);
            if is_late {
                self.start_probing(scope, shard);
            }
            response
        });
        join_all(pending).await.into_iter().flatten().collect()
    }
}
