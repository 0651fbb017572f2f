//! Queries each queue shard of a namespace for its *offer*: a preview of the messages that it would deliver next.

use super::QueueRouter;
use super::convert::limit;
use super::lateness::{ANSWER_MAX, LATE_AFTER, OfferQueryPurpose, ShardQueryPlan};
use super::order::ShardDeliveryOrder;
use super::shard::QueueRequestScope;
use crate::refusal::Refusal;
use duramen_api::queue::QueueError;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::DetailedReason;
use duramen_model::released_texts::NO_OTHER_SHARD_READY;
use futures_util::future::{BoxFuture, join, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// A queue shard's number, and the result of querying it for the messages that it would deliver next.
type ShardOfferResult = (u32, Result<pb::ShardOffer, Refusal>);

/// Applies a timeout to a call to one queue shard, so that an unresponsive shard cannot block a request that involves
/// several shards.
pub(super) async fn with_shard_timeout<T>(
    asking: impl Future<Output = Result<T, Refusal>>,
) -> Result<T, Refusal> {
    let answer = timeout(ANSWER_MAX, asking).await;
    answer.unwrap_or_else(|_| Err(Refusal::unavailable("the shard's leader does not respond")))
}

impl QueueRouter {
    /// Asks a shard which messages it would deliver next. The returned future may outlive the client's request.
    pub(super) fn offer_of(
        &self,
        scope: &QueueRequestScope,
        shard: u32,
        request: pb::GetOfferRequest,
    ) -> BoxFuture<'static, ShardOfferResult> {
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
        purpose: OfferQueryPurpose,
        scope: &QueueRequestScope,
        queue: &str,
        asked: u32,
    ) -> Result<(ShardDeliveryOrder, Option<Refusal>), Refusal> {
        let request =
            pb::GetOfferRequest { queue: queue.into(), limit: asked, ..Default::default() };
        let merging = self.merging.get();
        let now = self.clock.monotonic();
        let ShardQueryPlan { prompt, due, last } = merging.lateness.lock().plan(
            purpose,
            scope.namespace.id,
            scope.shards().len() as u32,
            queue,
            now,
        );
        let (mut answers, slow) = join(
            self.collect_prompt_offers(scope, prompt, &request, now),
            self.collect_slow_offers(scope, due, &request),
        )
        .await;
        answers.extend(slow);
        if answers.iter().flat_map(|(_, offer)| offer).all(|offer| offer.ranks.is_empty()) {
            answers.extend(self.collect_slow_offers(scope, last, &request).await);
        }
        let mut offers = vec![pb::ShardOffer::default(); scope.shards().len()];
        let mut silent: Vec<u32> = scope.shards().collect();
        let mut answered = Err(QueueError::Busy.into());
        for (shard, offer) in answers {
            match offer {
                Ok(offer) => {
                    silent.retain(|other| *other != shard);
                    offers[shard as usize] = offer;
                    answered = Ok(());
                }
                Err(refusal) => answered = answered.or(Err(refusal)),
            }
        }
        let away = silent.first().map(|shard| {
            let message = format!(
                "shard {shard} does not respond, and {NO_OTHER_SHARD_READY}: retry in a moment"
            );
            Refusal::unavailable(message).because(DetailedReason::ShardUnavailable)
        });
        answered.map(|()| {
            (
                ShardDeliveryOrder::of(&offers, merging.random_shard(offers.len()), limit(asked)),
                away,
            )
        })
    }

    /// Queries these shards for the messages they would deliver next, skipping shards that respond late.
    #[allow(clippy::disallowed_methods, reason = "one request to a shard")]
    async fn collect_prompt_offers(
        &self,
        scope: &QueueRequestScope,
        mut missing: Vec<u32>,
        request: &pb::GetOfferRequest,
        asked: Duration,
    ) -> Vec<ShardOfferResult> {
        let mut asking: FuturesUnordered<_> =
            missing.iter().map(|shard| self.offer_of(scope, *shard, request.clone())).collect();
        let mut answers = Vec::with_capacity(missing.len());
        let mut patience = ANSWER_MAX;
        while let Ok(Some((shard, offer))) = timeout(patience, asking.next()).await {
            missing.retain(|other| *other != shard);
            if offer.is_ok() {
                patience = LATE_AFTER;
            }
            answers.push((shard, offer));
        }
        if !missing.is_empty() {
            let merging = self.merging.get();
            let clock = Arc::clone(&self.clock);
            let namespace = scope.namespace.id;
            for shard in missing {
                merging.lateness.lock().record_skipped((namespace, shard), clock.monotonic());
                self.queue.note_lateness(&scope.namespace, shard, true, clock.monotonic());
            }
            tokio::spawn(async move {
                while let Some((shard, offer)) = asking.next().await {
                    let mut lateness = merging.lateness.lock();
                    match offer {
                        Ok(_) => {
                            lateness.record_response((namespace, shard), asked, clock.monotonic())
                        }
                        Err(_) => lateness.record_failure((namespace, shard)),
                    }
                }
            });
        }
        answers
    }

    /// Queries these slow shards for the messages they would deliver next, each within its own timeout.
    async fn collect_slow_offers(
        &self,
        scope: &QueueRequestScope,
        shards: Vec<(u32, Duration)>,
        request: &pb::GetOfferRequest,
    ) -> Vec<ShardOfferResult> {
        let asking = shards.into_iter().map(|(shard, patience)| async move {
            let asked = self.clock.monotonic();
            let answer = timeout(patience, self.offer_of(scope, shard, request.clone())).await.ok();
            let merging = self.merging.get();
            let key = (scope.namespace.id, shard);
            match answer {
                Some((_, Ok(_))) => {
                    merging.lateness.lock().record_response(key, asked, self.clock.monotonic());
                }
                _ => merging.lateness.lock().record_failure(key),
            }
            let now = self.clock.monotonic();
            let is_late = now.saturating_sub(asked) >= LATE_AFTER;
            self.queue.note_lateness(&scope.namespace, shard, is_late, now);
            answer
        });
        join_all(asking).await.into_iter().flatten().collect()
    }
}
