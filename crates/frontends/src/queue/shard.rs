//! Sends requests to a single queue shard, either locally or on the node that leads it. The requests have already been
//! validated.

use super::QueueRouter;
use super::convert::{limit, new_message, wire_delivery, wire_status};
use super::remote_shard::RemoteQueueShard;
use duramen_api::queue::{
    BulkQueueAction, LEASE_DEFAULT, LeaseMessagesRequest, LeasedQueueMessage, Namespace,
    PeekReadyMessagesRequest, PeekReadyMessagesResponse, SettleMessageRequest,
};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_observe::{Attribute, TraceContext};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The queue namespace that a request has been authorized to access, and the client that made the request.
#[derive(Debug, Clone)]
pub struct AuthorizedNamespaceAccess {
    pub namespace: Namespace,
    /// The name of the client.
    pub client: Arc<str>,
    /// The target shard, if another node forwarded the request.
    pub forwarded_to: Option<u32>,
}

impl AuthorizedNamespaceAccess {
    /// Returns the shards that the request is for.
    pub fn shards(&self) -> Range<u32> {
        self.forwarded_to.map_or(0..self.namespace.shards.used, |shard| shard..shard + 1)
    }

    pub fn only_shard(&self) -> Option<u32> {
        let shards = self.shards();
        (shards.len() == 1).then_some(shards.start)
    }
}

impl QueueRouter {
    /// Reloads the namespace in `scope`, because its number of queue shards may have changed.
    pub(super) fn refresh(&self, scope: &mut AuthorizedNamespaceAccess) -> Result<(), Refusal> {
        scope.namespace = self.queue.namespace(scope.namespace.name.as_str())?;
        Ok(())
    }

    pub(super) fn capped_wait(&self, requested_ms: u64) -> Duration {
        Duration::from_millis(requested_ms).min(self.wait_max)
    }

    /// Returns a client that forwards requests to the queue shard's leader, or `None` if this node handles them.
    pub(super) fn link<'r>(
        &'r self,
        scope: &'r AuthorizedNamespaceAccess,
        shard: u32,
    ) -> Result<Option<RemoteQueueShard<'r>>, Refusal> {
        let Some(leader) = self.queue.remote_leader(&scope.namespace, shard) else {
            return Ok(None);
        };
        let links = if scope.forwarded_to.is_none() { self.links.as_ref() } else { None };
        match links {
            Some(links) => {
                // The timeout must exceed `wait_max`, because the leader may itself hold the request for that long.
                let time = 2 * self.wait_max;
                Ok(Some(RemoteQueueShard {
                    links,
                    leader,
                    namespace_id: scope.namespace.id,
                    shard,
                    on_behalf_of: &scope.client,
                    timeout: time,
                }))
            }
            None => {
                let name = self.queue.name_of(&leader);
                Err(Refusal::redirect(
                    leader,
                    format!("{name} leads the namespace: send the request there"),
                ))
            }
        }
    }

    pub(super) async fn enqueue_at(
        &self,
        scope: &AuthorizedNamespaceAccess,
        shard: u32,
        messages: Vec<pb::QueueMessage>,
    ) -> Result<Vec<pb::EnqueuedMessage>, Refusal> {
        if let Some(link) = self.link(scope, shard)? {
            let request =
                pb::EnqueueRequest { namespace: scope.namespace.name.to_string(), messages };
            return Ok(link
                .send_request(request, async |to, ask| to.enqueue(ask).await)
                .await?
                .messages);
        }
        let messages = messages.into_iter().map(new_message).collect();
        let enqueued = self.queue.enqueue(&scope.namespace, shard, messages).await?;
        let enqueued = enqueued.into_iter().map(|message| pb::EnqueuedMessage {
            id: message.id.to_string(),
            existed: !message.is_new,
        });
        Ok(enqueued.collect())
    }

    pub(super) async fn dequeue_at(
        &self,
        scope: &AuthorizedNamespaceAccess,
        shard: u32,
        request: pb::DequeueRequest,
    ) -> Result<Vec<pb::DeliveredMessage>, Refusal> {
        if let Some(link) = self.link(scope, shard)? {
            return Ok(link
                .send_request(request, async |to, ask| to.dequeue(ask).await)
                .await?
                .messages);
        }
        let lease = match request.lease_ms {
            0 => LEASE_DEFAULT,
            millis => Duration::from_millis(millis),
        };
        let limit = limit(request.limit);
        let wait = self.capped_wait(request.wait_ms);
        let dequeue =
            LeaseMessagesRequest { queue: request.queue, limit, wait, lease, lanes: request.lanes };
        let deliveries = tokio::select! {
            deliveries = self.queue.dequeue(&scope.namespace, shard, dequeue) => deliveries?,
            () = self.drain.clone().begun(), if !wait.is_zero() => Vec::new(),
        };
        Ok(deliveries
            .into_iter()
            .map(|delivery| wire_delivery(self.record_queue_span(delivery)))
            .collect())
    }

    /// Records a message's time in the queue as a span in its producer's trace. The worker's spans become children of
    /// that span.
    fn record_queue_span(&self, mut delivery: LeasedQueueMessage) -> LeasedQueueMessage {
        let above = delivery.message.trace.parse::<TraceContext>();
        if let Some(above) = above.ok().filter(|above| above.sampled && self.tracer.is_on()) {
            let now = self.tracer.now();
            let place = self.tracer.below(above);
            let waited = self.clock.wall().0.saturating_sub(delivery.enqueued.0);
            let waited = Duration::from_millis(u64::try_from(waited).unwrap_or_default());
            let id = Attribute::Text(delivery.id.to_string().into());
            let facts =
                vec![("messaging.message.id", id), ("attempt", u64::from(delivery.attempt).into())];
            let span = (now.saturating_sub(waited), now);
            self.tracer.internal("work queue", place, above.span_id, span, facts, None);
            delivery.message.trace = place.to_string();
        }
        delivery
    }

    pub(super) async fn offer_at(
        &self,
        scope: &AuthorizedNamespaceAccess,
        shard: u32,
        request: pb::GetOfferRequest,
    ) -> Result<pb::ShardOffer, Refusal> {
        if let Some(link) = self.link(scope, shard)? {
            return link.send_request(request, async |to, ask| to.get_offer(ask).await).await;
        }
        let limit = limit(request.limit);
        let wait = self.capped_wait(request.wait_ms);
        let preview = PeekReadyMessagesRequest {
            queue: request.queue,
            limit,
            wait,
            workers: request.workers as usize,
        };
        let PeekReadyMessagesResponse { ranks, fairness_key, lanes } = tokio::select! {
            offer = self.queue.preview_deliveries(&scope.namespace, shard, preview) => offer?,
            () = self.drain.clone().begun() => return Err(Refusal::draining()),
        };
        let (lanes, key_hashes) = lanes.into_iter().unzip();
        Ok(pb::ShardOffer { ranks, fairness_key, lanes, key_hashes })
    }

    /// Settles messages on one queue shard. If another node leads the shard, `to_wire_messages` is called to get the same
    /// messages as protobuf for forwarding.
    pub(super) async fn settle_at(
        &self,
        scope: &AuthorizedNamespaceAccess,
        shard: u32,
        messages: Vec<SettleMessageRequest>,
        to_wire_messages: &(dyn Fn() -> Vec<pb::SettledMessage> + Sync),
    ) -> Result<pb::SettleResponse, Refusal> {
        if let Some(link) = self.link(scope, shard)? {
            let request = pb::SettleRequest { messages: to_wire_messages() };
            return link.send_request(request, async |to, ask| to.settle(ask).await).await;
        }
        let settled = self.queue.settle(&scope.namespace, shard, messages).await?;
        Ok(pb::SettleResponse { settled, stores_errors: true })
    }

    pub(super) async fn describe_at(
        &self,
        scope: &AuthorizedNamespaceAccess,
        shard: u32,
    ) -> Result<Vec<pb::QueueStatus>, Refusal> {
        if let Some(link) = self.link(scope, shard)? {
            let request = pb::DescribeQueuesRequest { namespace: scope.namespace.name.to_string() };
            let response =
                link.send_request(request, async |to, ask| to.describe_queues(ask).await);
            return Ok(response.await?.queues);
        }
        Ok(self.queue.queues(&scope.namespace, shard).await?.into_iter().map(wire_status).collect())
    }

    pub(super) async fn peek_at(
        &self,
        scope: &AuthorizedNamespaceAccess,
        shard: u32,
        request: pb::PeekQueueRequest,
    ) -> Result<Vec<pb::DeliveredMessage>, Refusal> {
        if let Some(link) = self.link(scope, shard)? {
            return Ok(link
                .send_request(request, async |to, ask| to.peek_queue(ask).await)
                .await?
                .messages);
        }
        let peeked = self.queue.peek(&scope.namespace, shard, request.queue, limit(request.limit));
        Ok(peeked.await?.into_iter().map(wire_delivery).collect())
    }

    pub(super) async fn sweep_at(
        &self,
        scope: &AuthorizedNamespaceAccess,
        shard: u32,
        request: pb::SweepQueueRequest,
        sweep: BulkQueueAction,
    ) -> Result<u64, Refusal> {
        if let Some(link) = self.link(scope, shard)? {
            let response = link.send_request(request, async |to, ask| match sweep {
                BulkQueueAction::Purge => to.purge_queue(ask).await,
                BulkQueueAction::Redrive => to.redrive_queue(ask).await,
            });
            return Ok(response.await?.messages);
        }
        Ok(self.queue.sweep(&scope.namespace, shard, request.queue, sweep).await? as u64)
    }
}
