//! Dequeues from a namespace with several queue shards. A dequeue asks each shard what it would deliver next, and then
//! leases the messages that come first in the merged order. Nothing is leased in advance, so a crash of this node
//! delays only the messages that it was delivering.
//!
//! While a queue is empty, its dequeue requests wait in line, and only the first of them watches the shards. A new
//! message therefore wakes one request on each node, however many workers are waiting.

use super::QueueRouter;
use super::convert::{millis, parse_settlement};
use super::order::ShardDeliveryOrder;
use super::previews::with_shard_timeout;
use super::shard::AuthorizedNamespaceAccess;
use super::slow_shards::{DequeueOrPeek, SlowShardTracker};
use duramen_api::queue::ANSWER_BYTES_MAX;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_model::Chance;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use pb::settled_message::Verdict;
use prost::Message;
use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The maximum duration of one long poll that waits for a shard to have a message. New shards and leaders are noticed
/// when the poll expires.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before a shard is polled for messages again after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The maximum number of retries after a dequeue's wait has elapsed. A retry is needed when other workers lease a
/// shard's messages between this node's query and its own attempt to lease them.
const LOST_RACES_MAX: u32 = 3;

type DequeueResult = Result<Vec<pb::DeliveredMessage>, Refusal>;

/// The state that one thread's requests share in order to use namespaces with several queue shards.
#[derive(Debug, Default)]
pub struct CrossShardDequeueState {
    seed_counter: AtomicU64,
    pub(super) slow_shards: Mutex<SlowShardTracker>,
    /// The slow shards that a task is probing, by namespace id and shard number.
    pub(super) probed_shards: Mutex<HashSet<(u32, u32)>>,
    /// The dequeue requests that are waiting for messages, by namespace id and queue name.
    wait_lists: Mutex<HashMap<(u32, String), Weak<DequeueWaiters>>>,
}

/// The requests waiting on one queue. Each request holds a reference, as does each task that polls a shard for them.
#[derive(Debug, Default)]
struct DequeueWaiters {
    head_lock: tokio::sync::Mutex<()>,
    polled_shards: Mutex<HashSet<u32>>,
    message_ready: Notify,
}

impl CrossShardDequeueState {
    /// Picks one of `shards` queue shards at random. Round-robin is avoided because clients that send requests in a
    /// regular pattern could then always get the same shard.
    pub(super) fn random_shard(&self, shards: usize) -> usize {
        Chance::new(self.seed_counter.fetch_add(1, Ordering::Relaxed)).below(shards as u64) as usize
    }

    fn wait_list(&self, scope: &AuthorizedNamespaceAccess, queue: &str) -> Arc<DequeueWaiters> {
        let mut wait_lists = self.wait_lists.lock();
        if wait_lists.len() == wait_lists.capacity() {
            wait_lists.retain(|_, wait_list| wait_list.strong_count() > 0);
        }
        let known = wait_lists.entry((scope.namespace.id, queue.into())).or_default();
        let wait_list = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&wait_list);
        wait_list
    }
}

impl QueueRouter {
    /// Leases a queue's next messages across all its shards. If the queue is empty, waits for a message until the
    /// monotonic time `until`.
    pub(super) async fn dequeue_merged(
        &self,
        mut scope: AuthorizedNamespaceAccess,
        request: &pb::DequeueRequest,
        until: Duration,
    ) -> DequeueResult {
        let mut overtaken = 0;
        while overtaken < LOST_RACES_MAX {
            let (mut order, away) = self
                .poll_shards(DequeueOrPeek::Dequeue, &scope, &request.queue, request.limit)
                .await?;
            // If a shard is unreachable, fail a request that does not wait, because its caller would take an empty
            // response to mean an empty queue. For a request that waits, an empty response only means a timeout.
            if order.is_empty()
                && request.wait_ms == 0
                && let Some(error) = away
            {
                return Err(error);
            }
            let left = until.saturating_sub(self.clock.monotonic());
            if order.is_empty() {
                order = tokio::select! {
                    order = self.wait_for_offer(&mut scope, request), if !left.is_zero() => order?,
                    () = sleep(left) => break,
                    () = self.drain.clone().begun() => break,
                };
            }
            let lease = |shard, limit| -> BoxFuture<'_, DequeueResult> {
                let lanes = order.lanes(shard);
                let request = pb::DequeueRequest { limit, wait_ms: 0, lanes, ..request.clone() };
                Box::pin(self.dequeue_at(&scope, shard, request))
            };
            let mut messages = gather(&scope, &order, &lease).await?;
            if !messages.is_empty() {
                let excess = messages.split_off(count_fitting(&messages));
                self.release(&scope, excess).await;
                return Ok(messages);
            }
            overtaken += u32::from(left.is_zero());
        }
        Ok(Vec::new())
    }

    pub(super) async fn peek_merged(
        &self,
        scope: &AuthorizedNamespaceAccess,
        request: &pb::PeekQueueRequest,
    ) -> DequeueResult {
        let (order, away) =
            self.poll_shards(DequeueOrPeek::Peek, scope, &request.queue, request.limit).await?;
        if order.is_empty()
            && let Some(error) = away
        {
            return Err(error);
        }
        let peek = |shard, limit| -> BoxFuture<'_, DequeueResult> {
            Box::pin(self.peek_at(scope, shard, pb::PeekQueueRequest { limit, ..request.clone() }))
        };
        let mut messages = gather(scope, &order, &peek).await?;
        messages.truncate(count_fitting(&messages));
        Ok(messages)
    }

    /// Waits until a shard reports that it has messages to deliver.
    async fn wait_for_offer(
        &self,
        scope: &mut AuthorizedNamespaceAccess,
        request: &pb::DequeueRequest,
    ) -> Result<ShardDeliveryOrder, Refusal> {
        let wait_list = self.merge_state.get().wait_list(scope, &request.queue);
        let _first = wait_list.head_lock.lock().await;
        loop {
            self.refresh(scope)?;
            self.watch(scope, &request.queue, &wait_list);
            // Check again even without a notification, because an unresponsive shard may have a new leader by now.
            let _ = timeout(LONG_POLL_TIMEOUT, wait_list.message_ready.notified()).await;
            let (order, _) = self
                .poll_shards(DequeueOrPeek::Dequeue, scope, &request.queue, request.limit)
                .await?;
            if !order.is_empty() {
                return Ok(order);
            }
        }
    }

    /// Starts a long poll on each queue shard that is not being polled yet. A poll wakes the first request in
    /// `wait_list` when its shard has a message. Polls outlive the request that started them, and serve the next one.
    #[allow(clippy::disallowed_methods, reason = "one request to a shard")]
    fn watch(
        &self,
        scope: &AuthorizedNamespaceAccess,
        queue: &str,
        wait_list: &Arc<DequeueWaiters>,
    ) {
        let mut watched = wait_list.polled_shards.lock();
        let workers = Arc::strong_count(wait_list).saturating_sub(watched.len()) as u32;
        let queue = queue.into();
        let wait_ms = millis(LONG_POLL_TIMEOUT);
        let request = pb::GetOfferRequest { queue, wait_ms, workers, ..Default::default() };
        for shard in scope.shards().filter(|shard| watched.insert(*shard)) {
            let offered = self.offer_of(scope, shard, request.clone());
            let wait_list = Arc::clone(wait_list);
            tokio::spawn(async move {
                if offered.await.1.is_err() {
                    sleep(RETRY_DELAY).await;
                }
                wait_list.polled_shards.lock().remove(&shard);
                wait_list.message_ready.notify_one();
            });
        }
    }

    /// Releases leased messages that do not fit into the response. If that fails, their leases simply expire.
    async fn release(
        &self,
        scope: &AuthorizedNamespaceAccess,
        messages: Vec<pb::DeliveredMessage>,
    ) {
        let mut by_shard = vec![(Vec::new(), Vec::new()); scope.shards().len()];
        for pb::DeliveredMessage { id, attempt, .. } in messages {
            let settlement = pb::SettledMessage {
                id,
                attempt,
                verdict: Some(Verdict::Release(true)),
                ..Default::default()
            };
            if let Ok(settle) = parse_settlement(&settlement)
                && let Some(part) = by_shard.get_mut(settle.id.partition() as usize)
            {
                part.0.push(settle);
                part.1.push(settlement);
            }
        }
        for (shard, (messages, settlement)) in (0..).zip(by_shard) {
            if !messages.is_empty() {
                let _ = with_shard_timeout(
                    self.settle_at(scope, shard, messages, &|| settlement.clone()),
                )
                .await;
            }
        }
    }
}

/// Calls `take` to fetch from each queue shard the number of messages that `order` assigns to it, and merges the
/// results. A shard's failure is only reported if no other shard returns a message.
async fn gather<'r>(
    scope: &AuthorizedNamespaceAccess,
    order: &ShardDeliveryOrder,
    take: &(dyn Fn(u32, u32) -> BoxFuture<'r, DequeueResult> + Sync),
) -> DequeueResult {
    let taking = scope.shards().map(|shard| async move {
        match order.share(shard) {
            0 => Ok(Vec::new()),
            share => with_shard_timeout(take(shard, share)).await,
        }
    });
    let responses = join_all(taking).await;
    let failure = responses.iter().find_map(|response| response.as_ref().err().cloned());
    let messages = order.arrange(responses.into_iter().map(Result::unwrap_or_default).collect());
    if messages.is_empty()
        && let Some(error) = failure
    {
        return Err(error);
    }
    Ok(messages)
}

/// Returns how many of the messages fit into one response. The first one always does.
fn count_fitting(messages: &[pb::DeliveredMessage]) -> usize {
    let mut bytes = 0;
    let excess = messages.iter().position(|message| {
        let length = message.encoded_len();
        bytes += 1 + prost::length_delimiter_len(length) + length;
        bytes > ANSWER_BYTES_MAX
    });
    excess.map_or(messages.len(), |excess| excess.max(1))
}
