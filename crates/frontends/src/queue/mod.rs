//! The work queue front end, shared by all protocols. It validates requests, checks permissions, and calls the leaders
//! of the namespace's shards, on this node or on others. Requests and responses are the messages of `duramen.v1.Queue`.
//! Start reading at `QueueRouter`.

mod convert;
mod inspect;
mod merge;
mod order;
mod previews;
mod probes;
mod remote_shard;
mod shard;
mod slow_shards;
mod spread;
mod stream;

pub use convert::{namespace_name, shard_count};
pub use merge::CrossShardDequeueState;
pub use remote_shard::requested_shard;

use bytes::Bytes;
use convert::{
    parse_settlement, size, time, too_many, validate_messages, warnings, wire_namespace,
};
use duramen_api::current_topic::ResolveTopicError;
use duramen_api::queue::{
    BulkQueueAction, JobResultRecord, MESSAGES_MAX, Namespace, QueueApi, QueueError,
    REQUEST_BYTES_MAX,
};
use duramen_client::partition_of_key;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::peers::connection_pool::PeerConnectionPool;
use duramen_cluster::peers::router::at_leaders;
use duramen_cluster::refusal::Refusal;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_metadata::access::Action;
use duramen_model::{Clock, DetailedReason, Payload};
use duramen_net::authenticator::{CachedPermissions, CallerAuthorizer};
use duramen_net::drain::GracefulShutdownSignal;
use duramen_net::per_thread::PerThread;
use duramen_net::quota::ClientQuotaEnforcer;
use duramen_observe::metrics::Outcome;
use duramen_observe::{TraceContext, Tracer};
use futures_util::future::join_all;
use shard::AuthorizedNamespaceAccess;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The caller of a work queue request: a client, or another node that forwards a client's request.
#[derive(Debug, Clone)]
pub struct WorkQueueCallerIdentity {
    /// The client's permissions.
    pub permissions: CachedPermissions,
    /// The queue shard to which another node forwarded the request, or `None` if it came directly from a client.
    pub forwarded_to: Option<u32>,
    /// The id that the forwarding node knows the namespace by.
    pub namespace_id: Option<u32>,
    /// The client on whose behalf another node calls.
    pub on_behalf_of: String,
    /// The request's span, if it is traced.
    pub trace: Option<TraceContext>,
}

impl WorkQueueCallerIdentity {
    fn scope(
        &mut self,
        action: Action,
        namespace: Namespace,
    ) -> Result<AuthorizedNamespaceAccess, Refusal> {
        let client =
            self.permissions.check_for(&self.on_behalf_of, action, namespace.name.as_str())?;
        if self.namespace_id.is_some_and(|id| id != namespace.id) {
            return Err(ResolveTopicError::Recreated { topic: namespace.name.to_string() }.into());
        }
        Ok(AuthorizedNamespaceAccess { namespace, client, forwarded_to: self.forwarded_to })
    }

    /// Audits a purge or redrive, but only on the node that the client contacted.
    fn audit(&self, what: String, swept: &Result<pb::SweepQueueResponse, Refusal>) {
        if self.forwarded_to.is_none() {
            let outcome = swept.as_ref().map_or_else(ToString::to_string, |_| "done".into());
            self.auth().audit_client_change(what, outcome);
        }
    }

    fn auth(&self) -> &CallerAuthorizer {
        self.permissions.auth()
    }
}

/// Converts an error from the change to a namespace that `verb` names. If only this node lags, the error says that the
/// change was made. It stays retriable, because repeating the request at another node returns the result.
fn namespace_change_refusal(error: QueueError, verb: &str) -> Refusal {
    if !matches!(error, QueueError::NotKnownYet) {
        return error.into();
    }
    let message = format!(
        "the namespace was {verb}, but this node's catalogue does not show it: run `duramen queue \
         namespace list` at another node"
    );
    Refusal::unavailable(message).with_detailed_reason(DetailedReason::NotApplied)
}

/// Sums the shards' counts for the purge or redrive that `verb` names. If a shard has failed and any shard may have been
/// changed, the error says so. Otherwise the client would retry, and report only the count of the retry.
fn total_swept(counts: Vec<Result<u64, Refusal>>, verb: &str) -> Result<u64, Refusal> {
    let may_have_changed = counts.iter().any(|count| match count {
        Ok(count) => *count > 0,
        Err(refusal) => refusal.outcome() == Outcome::Failed,
    });
    let total: Result<u64, Refusal> = counts.into_iter().sum();
    if total.is_ok() || !may_have_changed {
        return total;
    }
    Err(Refusal::interrupted(format!(
        "the {verb} was interrupted, and may have affected only some of the messages: repeat it \
         to {verb} the rest; if this lasts, `duramen cluster health` names the cause"
    )))
}

/// Routes requests to the work queue. Cheap to clone.
#[derive(Debug, Clone)]
pub struct QueueRouter {
    /// The work queue's shards that this node leads.
    pub queue: Arc<dyn QueueApi>,
    /// The connections to other nodes, or `None` if requests are not forwarded.
    pub links: Option<PeerConnectionPool>,
    /// The per-client quotas for enqueueing and dequeueing.
    pub quotas: ClientQuotaEnforcer,
    /// The maximum time that a request may wait.
    pub wait_max: Duration,
    /// The shutdown signal, which makes requests stop waiting for messages.
    pub drain: GracefulShutdownSignal,
    /// Records how long traced messages have waited.
    pub tracer: Arc<Tracer>,
    /// The clock for message times.
    pub clock: Arc<dyn Clock>,
    /// The per-thread state shared by requests to namespaces with several shards.
    pub merge_state: Arc<PerThread<CrossShardDequeueState>>,
}

impl QueueRouter {
    /// Looks up a namespace, and checks that the client may perform `action` on it. A client without that permission
    /// does not learn whether the namespace exists.
    async fn find(
        &self,
        name_or_id: &str,
        action: Action,
        client: &mut WorkQueueCallerIdentity,
    ) -> Result<AuthorizedNamespaceAccess, Refusal> {
        let mut found = self.queue.namespace(name_or_id);
        if found.is_err() {
            client.permissions.check_for(&client.on_behalf_of, action, name_or_id)?;
            // The namespace may have been created through another node a moment ago, so catch up with the catalogue.
            self.queue.catch_up().await?;
            found = self.queue.namespace(name_or_id);
        }
        client.scope(action, found?)
    }

    /// Runs the catalogue lookup `find`. If it finds nothing, brings this node's catalogue up to date and runs it
    /// again.
    async fn find_after_catch_up<T>(
        &self,
        find: impl Fn() -> Option<T>,
    ) -> Result<Option<T>, QueueError> {
        if let Some(found) = find() {
            return Ok(Some(found));
        }
        self.queue.catch_up().await?;
        Ok(find())
    }

    /// Handles `CreateNamespace`.
    pub async fn create_namespace(
        &self,
        request: pb::CreateNamespaceRequest,
        client: &WorkQueueCallerIdentity,
    ) -> Result<pb::Namespace, Refusal> {
        let auth = client.auth();
        auth.check(Action::Create, &request.name)?;
        let name = namespace_name(&request.name)?;
        let shards = shard_count(request.shards.max(1))?;
        let what = format!("create the namespace {name}");
        let created = self.queue.create_namespace(name, shards, auth.on_behalf()).await;
        let created = created.map_err(|error| namespace_change_refusal(error, "created"));
        let outcome = created.as_ref().map_or_else(ToString::to_string, |_| "done".into());
        auth.audit_admin_action(what, outcome);
        Ok(wire_namespace(created?))
    }

    /// Handles `ResizeNamespace`.
    pub async fn resize_namespace(
        &self,
        request: pb::ResizeNamespaceRequest,
        client: &mut WorkQueueCallerIdentity,
    ) -> Result<pb::Namespace, Refusal> {
        let Namespace { name, shards, .. } =
            self.find(&request.name, Action::Alter, client).await?.namespace;
        shards
            .check_resize(&name, shard_count(request.shards)?)
            .map_err(|rejection| Refusal::invalid(rejection.message))?;
        let shards = request.shards;
        let auth = client.auth();
        let what = format!("resize the namespace {name} to {shards} shards");
        let resized = self.queue.resize_namespace(name, shards, auth.on_behalf()).await;
        let resized = resized.map_err(|error| namespace_change_refusal(error, "resized"));
        auth.audit_admin_action(
            what,
            resized.as_ref().map_or_else(ToString::to_string, |_| "done".into()),
        );
        Ok(wire_namespace(resized?))
    }

    /// Handles `DeleteNamespace`.
    pub async fn delete_namespace(
        &self,
        request: pb::DeleteNamespaceRequest,
        client: &WorkQueueCallerIdentity,
    ) -> Result<pb::DeleteNamespaceResponse, Refusal> {
        let auth = client.auth();
        auth.check(Action::Delete, &request.name)?;
        let namespace =
            self.find_after_catch_up(|| self.queue.namespace(&request.name).ok()).await?;
        let namespace = namespace.ok_or(QueueError::UnknownNamespace)?;
        auth.check(Action::Delete, namespace.name.as_str())?;
        let what = format!("delete the namespace {}", namespace.name);
        let deleted = self.queue.delete_namespace(namespace.name, auth.on_behalf()).await;
        let outcome = deleted.as_ref().map_or_else(ToString::to_string, |()| "done".into());
        auth.audit_admin_action(what, outcome);
        deleted?;
        Ok(pb::DeleteNamespaceResponse {})
    }

    /// Handles `ListNamespaces`.
    pub fn namespaces(
        &self,
        client: &WorkQueueCallerIdentity,
    ) -> Result<Vec<pb::Namespace>, Refusal> {
        let all = self.queue.namespaces()?;
        let uses = [Action::Produce, Action::Consume];
        let usable =
            client.auth().filter_permitted(&uses, all, |namespace| namespace.name.as_str())?;
        Ok(usable.into_iter().map(wire_namespace).collect())
    }

    /// Handles `Enqueue`.
    pub async fn enqueue(
        &self,
        request: pb::EnqueueRequest,
        client: &mut WorkQueueCallerIdentity,
    ) -> Result<pb::EnqueueResponse, Refusal> {
        let scope = self.find(&request.namespace, Action::Produce, client).await?;
        let mut messages = request.messages;
        let bytes = validate_messages(&messages)?;
        let warnings = warnings(&messages);
        self.quotas.admit_write(client.permissions.client(), &request.namespace, bytes)?;
        if let Some(trace) = client.trace.map(|trace| trace.to_string()) {
            let untraced = messages.iter_mut().filter(|message| message.traceparent.is_empty());
            untraced.for_each(|message| message.traceparent.clone_from(&trace));
        }
        let messages = match scope.only_shard() {
            Some(shard) => self.enqueue_at(&scope, shard, messages).await?,
            None => Box::pin(self.enqueue_spread(&scope, messages)).await?,
        };
        Ok(pb::EnqueueResponse { messages, warnings })
    }

    /// Handles `Dequeue`.
    pub async fn dequeue(
        &self,
        request: pb::DequeueRequest,
        client: &mut WorkQueueCallerIdentity,
    ) -> Result<pb::DequeueResponse, Refusal> {
        let mut scope = self.find(&request.namespace, Action::Consume, client).await?;
        self.quotas.admit_read(client.permissions.client())?;
        time("lease", request.lease_ms)?;
        if !request.lanes.is_empty() && scope.forwarded_to.is_none() {
            return Err(Refusal::invalid("only a node may choose lanes: leave that field empty"));
        }
        let until = self.clock.monotonic() + self.capped_wait(request.wait_ms);
        let mut messages = Vec::new();
        if let Some(shard) = scope.only_shard() {
            messages = self.dequeue_at(&scope, shard, request.clone()).await?;
        }
        if messages.is_empty() {
            // Check the shard count again, because a dequeue from a single shard returns early when the namespace
            // gains shards. In that case, continue on all shards.
            self.refresh(&mut scope)?;
            if scope.only_shard().is_none() {
                messages = Box::pin(self.dequeue_merged(scope, &request, until)).await?;
            }
        }
        let bytes = messages.iter().map(size).sum();
        self.quotas.count_read(client.permissions.client(), &request.namespace, bytes);
        Ok(pb::DequeueResponse { messages })
    }

    /// Handles `GetOffer`.
    pub async fn offer(
        &self,
        request: pb::GetOfferRequest,
        client: &mut WorkQueueCallerIdentity,
    ) -> Result<pb::ShardOffer, Refusal> {
        let scope = self.find(&request.namespace, Action::Consume, client).await?;
        self.quotas.admit_read(client.permissions.client())?;
        self.offer_at(&scope, scope.forwarded_to.unwrap_or_default(), request).await
    }

    /// Handles `Settle`.
    pub async fn settle(
        &self,
        request: pb::SettleRequest,
        client: &mut WorkQueueCallerIdentity,
    ) -> Result<pb::SettleResponse, Refusal> {
        if request.messages.len() > MESSAGES_MAX {
            return Err(too_many());
        }
        let results = request.messages.iter().filter_map(|message| message.produce.as_ref());
        let bytes = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
        let result_bytes: usize =
            results.map(|record| bytes(&record.key) + bytes(&record.value)).sum();
        if result_bytes > REQUEST_BYTES_MAX {
            return Err(Refusal::invalid(format!(
                "the results in a request have at most {REQUEST_BYTES_MAX} bytes"
            )));
        }
        let mut settlements = Vec::with_capacity(request.messages.len());
        for message in &request.messages {
            let mut settle = parse_settlement(message)?;
            if let Some(produce) = &message.produce {
                settle.produce = Some(self.resolve_result_record(produce, client).await?);
            }
            settlements.push((settle.id.shard, (settle, message)));
        }
        let shards: BTreeMap<_, _> =
            settlements.iter().map(|(shard, (settle, _))| (*shard, settle.id)).collect();
        let is_known = shards.values().all(|id| self.queue.namespace_of(*id).is_some());
        if !is_known && !is_injected(InjectedBug::SettleUnknownShards) {
            self.queue.catch_up().await?;
        }
        let mut scopes = BTreeMap::new();
        for (shard, id) in shards {
            if let Some(namespace) = self.queue.namespace_of(id) {
                scopes.insert(shard, (client.scope(Action::Consume, namespace)?, id.partition()));
            }
        }
        let scopes = &scopes;
        let outcomes = at_leaders(settlements, |shard, messages| async move {
            // If the namespace has been deleted, its messages no longer exist, so there is nothing to settle.
            let Some((scope, partition)) = scopes.get(&shard) else { return Vec::new() };
            let (messages, as_sent): (_, Vec<_>) = messages.into_iter().unzip();
            let to_wire_messages = || as_sent.iter().copied().cloned().collect();
            match self.settle_at(scope, *partition, messages, &to_wire_messages).await {
                Ok(done) => done.settled.into_iter().map(Ok).collect(),
                Err(refusal) => vec![Err(refusal)],
            }
        });
        let outcomes = outcomes.await.into_iter().map(|outcome| outcome.unwrap_or(Ok(false)));
        let settled = outcomes.collect::<Result<_, _>>()?;
        Ok(pb::SettleResponse { settled, stores_errors: true })
    }

    /// Resolves the topic and partition of the record that a worker appends as a message's result, and checks that the
    /// client may append it.
    async fn resolve_result_record(
        &self,
        produce: &pb::ProducedResult,
        client: &mut WorkQueueCallerIdentity,
    ) -> Result<JobResultRecord, Refusal> {
        let pb::ProducedResult { topic, partition, key, value } = produce;
        let name = client.permissions.check_for(&client.on_behalf_of, Action::Produce, topic)?;
        let target = self.find_after_catch_up(|| self.queue.result_topic(topic)).await?;
        let (number, partitions) = target.ok_or_else(|| {
            Refusal::not_found(format!("there is no topic {topic:?} to append a result to"))
                .with_detailed_reason(DetailedReason::UnknownTopic)
        })?;
        let by_key = || key.as_ref().map_or(0, |key| partition_of_key(key, partitions));
        let partition = partition.unwrap_or_else(by_key);
        if partition >= partitions {
            return Err(Refusal::not_found(format!(
                "topic {topic:?} has no partition {partition}"
            )));
        }
        let payload = |bytes: &Option<Bytes>| bytes.clone().map(Payload);
        Ok(JobResultRecord {
            topic: number,
            partition,
            key: payload(key),
            value: payload(value),
            on_behalf_of: name.to_string(),
        })
    }

    /// Handles `DescribeQueues`.
    pub async fn describe(
        &self,
        request: pb::DescribeQueuesRequest,
        client: &mut WorkQueueCallerIdentity,
    ) -> Result<pb::DescribeQueuesResponse, Refusal> {
        let scope = self.find(&request.namespace, Action::Consume, client).await?;
        let Some(shard) = scope.only_shard() else { return self.describe_all(&scope).await };
        let queues = self.describe_at(&scope, shard).await?;
        Ok(pb::DescribeQueuesResponse { queues, shards: Vec::new() })
    }

    /// Handles `PeekQueue`.
    pub async fn peek(
        &self,
        request: pb::PeekQueueRequest,
        client: &mut WorkQueueCallerIdentity,
    ) -> Result<pb::DequeueResponse, Refusal> {
        let scope = self.find(&request.namespace, Action::Consume, client).await?;
        let messages = match scope.only_shard() {
            Some(shard) => self.peek_at(&scope, shard, request).await?,
            None => self.peek_merged(&scope, &request).await?,
        };
        Ok(pb::DequeueResponse { messages })
    }

    /// Handles `PurgeQueue` and `RedriveQueue`.
    pub async fn sweep(
        &self,
        request: pb::SweepQueueRequest,
        sweep: BulkQueueAction,
        client: &mut WorkQueueCallerIdentity,
    ) -> Result<pb::SweepQueueResponse, Refusal> {
        let scope = self.find(&request.namespace, Action::Consume, client).await?;
        let sweeps =
            scope.shards().map(|shard| self.sweep_at(&scope, shard, request.clone(), sweep));
        let counts = join_all(sweeps).await;
        let verb = if sweep == BulkQueueAction::Purge { "purge" } else { "redrive" };
        let swept = total_swept(counts, verb).map(|messages| pb::SweepQueueResponse { messages });
        let queue = format!("{}/{}", scope.namespace.name, request.queue);
        client.audit(format!("{verb} the queue {queue:?}"), &swept);
        swept
    }
}
