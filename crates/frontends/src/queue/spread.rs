//! Distributes new messages over the queue shards of a namespace, and sums the shards' queue statistics.

use super::QueueRouter;
use super::previews::with_shard_timeout;
use super::shard::AuthorizedNamespaceAccess;
use duramen_api::queue::QueueError;
use duramen_client::partition_of_key;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use tonic::Code;

impl QueueRouter {
    /// Enqueues messages across queue shards. A message with a unique key goes to that key's shard, which deduplicates
    /// it. Messages without a unique key cannot be deduplicated, so they are stored last, all on one shard. A request
    /// that failed halfway can therefore be retried without storing anything twice.
    pub(super) async fn enqueue_spread(
        &self,
        scope: &AuthorizedNamespaceAccess,
        messages: Vec<pb::QueueMessage>,
    ) -> Result<Vec<pb::EnqueuedMessage>, Refusal> {
        let shard_of = |message: &pb::QueueMessage| {
            let key = message.unique_key.as_bytes();
            (!key.is_empty()).then(|| partition_of_key(key, scope.namespace.shards.keyed))
        };
        let order: Vec<Option<u32>> = messages.iter().map(shard_of).collect();
        let mut keyed = vec![Vec::new(); scope.namespace.shards.keyed as usize];
        let mut others = Vec::new();
        for (shard, message) in order.iter().zip(messages) {
            shard.map_or(&mut others, |shard| &mut keyed[shard as usize]).push(message);
        }
        let storing =
            (0..).zip(keyed).map(|(shard, part)| self.enqueue_at_first(scope, vec![shard], part));
        let mut keyed = Vec::new();
        for stored in join_all(storing).await {
            keyed.push(stored?.into_iter());
        }
        let mut shards: Vec<u32> = (0..scope.namespace.shards.active).collect();
        let merge_state = self.merge_state.get();
        let now = self.clock.monotonic();
        shards.rotate_left(merge_state.random_shard(scope.namespace.shards.active as usize));
        shards.sort_by_cached_key(|shard| {
            merge_state.slow_shards.lock().is_late((scope.namespace.id, *shard), now)
        });
        let mut others = self.enqueue_at_first(scope, shards, others).await?.into_iter();
        let next = |shard: Option<u32>| {
            shard.map_or(&mut others, |shard| &mut keyed[shard as usize]).next()
        };
        Ok(order.into_iter().filter_map(next).collect())
    }

    /// Stores messages in the first of these shards that accepts them.
    async fn enqueue_at_first(
        &self,
        scope: &AuthorizedNamespaceAccess,
        shards: Vec<u32>,
        messages: Vec<pb::QueueMessage>,
    ) -> Result<Vec<pb::EnqueuedMessage>, Refusal> {
        if messages.is_empty() {
            return Ok(Vec::new());
        }
        let mut full = None;
        for shard in shards {
            // Try the next shard only after `FAILED_PRECONDITION` or `RESOURCE_EXHAUSTED`, because only those errors
            // prove that nothing was stored.
            match self.enqueue_at(scope, shard, messages.clone()).await {
                Err(refusal) if refusal.code == Code::FailedPrecondition => {}
                Err(refusal) if refusal.code == Code::ResourceExhausted => full = Some(refusal),
                response => return response,
            }
        }
        Err(full.unwrap_or_else(|| QueueError::Busy.into()))
    }

    /// Returns the statistics of each queue, summed over all shards that respond. Fails if no shard responds.
    pub(super) async fn describe_all(
        &self,
        scope: &AuthorizedNamespaceAccess,
    ) -> Result<pb::DescribeQueuesResponse, Refusal> {
        let pending =
            scope.shards().map(|shard| with_shard_timeout(self.describe_at(scope, shard)));
        let responses = join_all(pending).await;
        if let Some(Err(refusal)) = responses.iter().min_by_key(|response| response.is_err()) {
            return Err(refusal.clone());
        }
        let mut queues = BTreeMap::new();
        let mut shards = Vec::new();
        for (shard, response) in (0..).zip(responses) {
            let error =
                response.as_ref().err().map(Refusal::message).unwrap_or_default().to_owned();
            let mut messages = 0;
            for status in response.unwrap_or_default() {
                messages += status.ready + status.delayed + status.leased;
                queues
                    .entry(status.queue.clone())
                    .and_modify(|sum| add(sum, &status))
                    .or_insert(status);
            }
            let draining = shard >= scope.namespace.shards.active;
            shards.push(pb::ShardStatus { shard, draining, messages, error });
        }
        Ok(pb::DescribeQueuesResponse { queues: queues.into_values().collect(), shards })
    }
}

fn add(sum: &mut pb::QueueStatus, status: &pb::QueueStatus) {
    sum.ready += status.ready;
    sum.delayed += status.delayed;
    sum.leased += status.leased;
    // A waiting worker is counted by every shard of the queue, so take the maximum instead of the sum.
    sum.waiting_workers = sum.waiting_workers.max(status.waiting_workers);
    sum.ready_for_ms = sum.ready_for_ms.max(status.ready_for_ms);
    sum.next_in_ms = sum.next_in_ms.into_iter().chain(status.next_in_ms).min();
}
