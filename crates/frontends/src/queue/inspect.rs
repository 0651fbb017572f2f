//! Handles the work queue's requests that get, delete or redrive a single message, or list delayed or leased messages.

use super::convert::{limit, message_id, wire_delivery};
use super::shard::AuthorizedNamespaceAccess;
use super::{QueueRouter, WorkQueueCallerIdentity};
use duramen_api::queue::{
    BulkQueueAction, ListDelayedOrLeasedRequest, MessageListingCursor, QueueError, QueueMessageRef,
};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_metadata::access::Action;
use duramen_model::DetailedReason;

/// The maximum number of shard queries that one `ListMessages` request makes while the results are empty. It then
/// responds with a cursor, from which the client continues.
const LIST_STEPS_MAX: usize = 32;

impl QueueRouter {
    /// Handles `GetMessage`.
    pub async fn message(
        &self,
        request: pb::MessageRequest,
        client: &mut WorkQueueCallerIdentity,
    ) -> Result<pb::DeliveredMessage, Refusal> {
        let (scope, message) = self.find_message(&request, client).await?;
        if let Some(link) = self.link(&scope, message.id.partition())? {
            return link.send_request(request, async |to, ask| to.get_message(ask).await).await;
        }
        let (delivery, current_queue) = self.queue.message(message).await?;
        let namespace = scope.namespace.name.to_string();
        Ok(pb::DeliveredMessage { current_queue, namespace, ..wire_delivery(delivery) })
    }

    /// Handles `DeleteMessage` and `RedriveMessage`.
    pub async fn sweep_message(
        &self,
        request: pb::MessageRequest,
        sweep: BulkQueueAction,
        client: &mut WorkQueueCallerIdentity,
    ) -> Result<pb::SweepQueueResponse, Refusal> {
        let (scope, message) = self.find_message(&request, client).await?;
        let id = message.id;
        let swept = self.sweep_found(&scope, message, request, sweep).await;
        // Deleting a single message is not audited, because it is how programs routinely cancel jobs.
        if sweep == BulkQueueAction::Redrive {
            client.audit(format!("redrive the message {id}"), &swept);
        }
        swept
    }

    async fn sweep_found(
        &self,
        scope: &AuthorizedNamespaceAccess,
        message: QueueMessageRef,
        request: pb::MessageRequest,
        sweep: BulkQueueAction,
    ) -> Result<pb::SweepQueueResponse, Refusal> {
        if let Some(link) = self.link(scope, message.id.partition())? {
            let response = link.send_request(request, async |to, ask| match sweep {
                BulkQueueAction::Purge => to.delete_message(ask).await,
                BulkQueueAction::Redrive => to.redrive_message(ask).await,
            });
            return response.await;
        }
        self.queue.sweep_message(message, sweep).await?;
        Ok(pb::SweepQueueResponse { messages: 1 })
    }

    /// Handles `ListMessages`.
    pub async fn list(
        &self,
        mut request: pb::ListMessagesRequest,
        client: &mut WorkQueueCallerIdentity,
    ) -> Result<pb::ListMessagesResponse, Refusal> {
        let scope = self.find(&request.namespace, Action::Consume, client).await?;
        if let Some(shard) = scope.forwarded_to {
            return self.list_at(&scope, shard, request).await;
        }
        for _ in 0..LIST_STEPS_MAX {
            let shard = request.from.map_or(0, |from| from.shard);
            if !scope.shards().contains(&shard) {
                // The shard was retired since the previous response, so it is empty.
                return Ok(pb::ListMessagesResponse::default());
            }
            let pb::ListMessagesResponse { messages, next } =
                self.list_at(&scope, shard, request.clone()).await?;
            let following = pb::ListPosition { shard: shard + 1, ..pb::ListPosition::default() };
            let next = next.or(scope.shards().contains(&following.shard).then_some(following));
            if !messages.is_empty() || next.is_none() {
                return Ok(pb::ListMessagesResponse { messages, next });
            }
            request.from = next;
        }
        Ok(pb::ListMessagesResponse { messages: Vec::new(), next: request.from })
    }

    async fn list_at(
        &self,
        scope: &AuthorizedNamespaceAccess,
        shard: u32,
        request: pb::ListMessagesRequest,
    ) -> Result<pb::ListMessagesResponse, Refusal> {
        if let Some(link) = self.link(scope, shard)? {
            return link.send_request(request, async |to, ask| to.list_messages(ask).await).await;
        }
        let pb::ListPosition { leader, due, place, .. } = request.from.unwrap_or_default();
        let from = MessageListingCursor { leader, due, place };
        let limit = limit(request.limit);
        let list = ListDelayedOrLeasedRequest {
            queue: request.queue,
            leased: request.leased,
            limit,
            from,
        };
        let (deliveries, next) = self.queue.list(&scope.namespace, shard, list).await?;
        let position = |MessageListingCursor { leader, due, place }| pb::ListPosition {
            shard,
            leader,
            due,
            place,
        };
        let messages = deliveries.into_iter().map(wire_delivery).collect();
        Ok(pb::ListMessagesResponse { messages, next: next.map(position) })
    }

    /// Looks up the namespace and the message that a request refers to, and checks that the client may consume from
    /// that namespace.
    async fn find_message(
        &self,
        request: &pb::MessageRequest,
        client: &mut WorkQueueCallerIdentity,
    ) -> Result<(AuthorizedNamespaceAccess, QueueMessageRef), Refusal> {
        let named = match request.namespace.as_str() {
            "" => None,
            name => Some(self.find(name, Action::Consume, client).await?.namespace),
        };
        let id = message_id(&request.id)?;
        if let Some(named) = named.filter(|named| named.id != id.namespace()) {
            let name = named.name;
            let message = format!("message {id} does not belong to the namespace {name}");
            return Err(
                Refusal::not_found(message).with_detailed_reason(DetailedReason::QueueMessage)
            );
        }
        let found = self.find_after_catch_up(|| self.queue.namespace_of(id)).await?;
        let scope = client.scope(Action::Consume, found.ok_or(QueueError::UnknownMessage(id))?)?;
        Ok((scope, QueueMessageRef { id, queue: request.queue.clone() }))
    }
}
