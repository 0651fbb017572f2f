//! The work queue for all protocols: checks requests and permissions, and answers from the namespace's leader, on this
//! node or another one. Requests and answers are those of `duramen.v1.Queue`.

mod links;

pub use links::{QueueLinks, on_behalf_of};

use super::refusal::Refusal;
use crate::access::Action;
use crate::api::partition::LeaderHint;
use crate::api::queue::{
    Delivery, Dequeue, LEASE_DEFAULT, MESSAGES_MAX, MessageId, NAME_BYTES_MAX, Namespace,
    NewMessage, QueueApi, REQUEST_BYTES_MAX, SWEPT_MAX, Settle, Sweep, TIME_MAX, ToProduce,
    Verdict,
};
use crate::model::{Clock, Payload, TopicName};
use crate::net::authenticator::{AuthContext, StreamPass};
use crate::net::drain::Drain;
use crate::net::quota::Quotas;
use crate::observe::{Attribute, TraceContext, Tracer};
use crate::wire::client::partition_of_key;
use crate::wire::pb::duramen::v1 as pb;
use bytes::Bytes;
use pb::settled_message::Verdict as PbVerdict;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A client of the queue.
#[derive(Debug, Clone)]
pub struct QueueClient {
    /// What the client may do.
    pub pass: StreamPass,
    /// Whether another node asks, and for whom.
    pub is_forwarded: bool,
    /// See `is_forwarded`.
    pub on_behalf_of: String,
    /// The request's span, if it is traced.
    pub trace: Option<TraceContext>,
}

impl QueueClient {
    fn check(&mut self, action: Action, namespace: &Namespace) -> Result<Arc<str>, Refusal> {
        Ok(self.pass.check_for(&self.on_behalf_of, action, namespace.name.as_str())?)
    }

    fn auth(&self) -> &AuthContext {
        self.pass.auth()
    }
}

/// See the module. Cheap to clone.
#[derive(Debug, Clone)]
pub struct QueueRoute {
    /// The queue, as far as this node leads it.
    pub queue: Arc<dyn QueueApi>,
    /// Asks other nodes; `None`: requests are not forwarded.
    pub links: Option<QueueLinks>,
    /// Limits what each client enqueues and dequeues.
    pub quotas: Quotas,
    /// The longest that a request may wait.
    pub wait_max: Duration,
    /// Ends the wait for messages when the node stops.
    pub drain: Drain,
    /// Records how long traced messages have waited.
    pub tracer: Arc<Tracer>,
    /// The time of the messages.
    pub clock: Arc<dyn Clock>,
}

impl QueueRoute {
    /// Finds a namespace for a client. One without the permission does not learn whether there is one.
    fn find(
        &self,
        asked: &str,
        action: Action,
        client: &mut QueueClient,
    ) -> Result<(Namespace, Arc<str>), Refusal> {
        let found = self.queue.namespace(asked);
        let object = found.as_ref().map_or(asked, |namespace| namespace.name.as_str());
        let name = client.pass.check_for(&client.on_behalf_of, action, object)?;
        Ok((found?, name))
    }

    /// Where a client's request goes on to; `None`: this node answers.
    fn leader_elsewhere(
        &self,
        namespace: &Namespace,
        client: &QueueClient,
    ) -> Result<Option<(&QueueLinks, LeaderHint)>, Refusal> {
        let Some(leader) = self.queue.leader_elsewhere(namespace) else { return Ok(None) };
        match self.links.as_ref().filter(|_| !client.is_forwarded) {
            Some(links) => Ok(Some((links, leader))),
            None => Err(Refusal::elsewhere(leader)),
        }
    }

    /// As `CreateNamespace`.
    pub async fn create_namespace(
        &self,
        request: pb::CreateNamespaceRequest,
        client: &QueueClient,
    ) -> Result<pb::Namespace, Refusal> {
        let auth = client.auth();
        auth.check(Action::Create, &request.name)?;
        let name = TopicName::new(&request.name).map_err(|_| {
            Refusal::invalid("a namespace's name has 1 to 249 of the characters A-Z a-z 0-9 . _ -")
        })?;
        if name.as_str().parse::<u32>().is_ok() {
            return Err(Refusal::invalid("a namespace's name is not a number: these are its ids"));
        }
        let what = format!("create the namespace {name}");
        let created = self.queue.create_namespace(name, auth.on_behalf()).await;
        let outcome = created.as_ref().map_or_else(ToString::to_string, |_| "done".into());
        auth.acted(what, outcome);
        Ok(wire_namespace(created?))
    }

    /// As `DeleteNamespace`.
    pub async fn delete_namespace(
        &self,
        request: pb::DeleteNamespaceRequest,
        client: &QueueClient,
    ) -> Result<pb::DeleteNamespaceResponse, Refusal> {
        let auth = client.auth();
        auth.check(Action::Delete, &request.name)?;
        let namespace = self.queue.namespace(&request.name)?;
        auth.check(Action::Delete, namespace.name.as_str())?;
        let what = format!("delete the namespace {}", namespace.name);
        let deleted = self.queue.delete_namespace(namespace.name, auth.on_behalf()).await;
        let outcome = deleted.as_ref().map_or_else(ToString::to_string, |()| "done".into());
        auth.acted(what, outcome);
        deleted?;
        Ok(pb::DeleteNamespaceResponse {})
    }

    /// As `ListNamespaces`.
    pub fn namespaces(&self, client: &QueueClient) -> Vec<pb::Namespace> {
        let may_use = |namespace: &Namespace| {
            let may = |action| client.auth().may(action, namespace.name.as_str());
            may(Action::Produce) || may(Action::Consume)
        };
        self.queue.namespaces().into_iter().filter(may_use).map(wire_namespace).collect()
    }

    /// As `Enqueue`.
    pub async fn enqueue(
        &self,
        request: pb::EnqueueRequest,
        client: &mut QueueClient,
    ) -> Result<pb::EnqueueResponse, Refusal> {
        let (namespace, name) = self.find(&request.namespace, Action::Produce, client)?;
        let bytes = checked(&request.messages)?;
        self.quotas.admit(client.pass.client(), || bytes)?;
        if let Some((links, leader)) = self.leader_elsewhere(&namespace, client)? {
            return links.ask(&leader, &name, request, async |to, ask| to.enqueue(ask).await).await;
        }
        let trace = client.trace.map(|trace| trace.to_string()).unwrap_or_default();
        let messages = request.messages.into_iter().map(|message| new_message(message, &trace));
        let messages = messages.collect();
        let enqueued = self.queue.enqueue(namespace.id, messages).await?;
        let enqueued = enqueued.into_iter().map(|message| pb::EnqueuedMessage {
            id: message.id.to_string(),
            existed: !message.is_new,
        });
        Ok(pb::EnqueueResponse { messages: enqueued.collect() })
    }

    /// As `Dequeue`.
    pub async fn dequeue(
        &self,
        request: pb::DequeueRequest,
        client: &mut QueueClient,
    ) -> Result<pb::DequeueResponse, Refusal> {
        let (namespace, name) = self.find(&request.namespace, Action::Consume, client)?;
        self.quotas.admit(client.pass.client(), || 0)?;
        if let Some((links, leader)) = self.leader_elsewhere(&namespace, client)? {
            return links.ask(&leader, &name, request, async |to, ask| to.dequeue(ask).await).await;
        }
        let lease = match request.lease_ms {
            0 => LEASE_DEFAULT,
            millis => time("lease", millis)?,
        };
        let dequeue = Dequeue {
            queue: request.queue,
            limit: (request.limit.max(1) as usize).min(MESSAGES_MAX),
            wait: Duration::from_millis(request.wait_ms).min(self.wait_max),
            lease,
        };
        let deliveries = tokio::select! {
            deliveries = self.queue.dequeue(namespace.id, dequeue) => deliveries?,
            () = self.drain.clone().begun() => Vec::new(),
        };
        let bytes = || deliveries.iter().map(|delivery| delivery.message.payload.0.len()).sum();
        self.quotas.throttle(client.pass.client(), 0, bytes);
        let messages = deliveries.into_iter().map(|delivery| delivered(self.traced(delivery)));
        Ok(pb::DequeueResponse { messages: messages.collect() })
    }

    /// Records the wait of a message in the trace of its producer. The worker's spans belong below it.
    fn traced(&self, mut delivery: Delivery) -> Delivery {
        let above = delivery.message.trace.parse::<TraceContext>();
        if let Some(above) = above.ok().filter(|above| above.sampled && self.tracer.is_on()) {
            let (now, place) = (self.tracer.now(), self.tracer.below(above));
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

    /// As `Settle`.
    pub async fn settle(
        &self,
        request: pb::SettleRequest,
        client: &mut QueueClient,
    ) -> Result<pb::SettleResponse, Refusal> {
        if request.messages.len() > MESSAGES_MAX {
            return Err(too_many());
        }
        let results = request.messages.iter().filter_map(|message| message.produce.as_ref());
        let bytes = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
        let result_bytes: usize = results.map(|one| bytes(&one.key) + bytes(&one.value)).sum();
        if result_bytes > REQUEST_BYTES_MAX {
            return Err(Refusal::invalid(format!(
                "the results in a request have at most {REQUEST_BYTES_MAX} bytes"
            )));
        }
        let mut settled = vec![false; request.messages.len()];
        let mut by_namespace: BTreeMap<u32, (Vec<usize>, Vec<Settle>)> = BTreeMap::new();
        for (place, message) in request.messages.iter().enumerate() {
            let produce = message.produce.as_ref().map(|produce| self.result(produce, client));
            let settle = Settle { produce: produce.transpose()?, ..verdict(message)? };
            let (places, messages) = by_namespace.entry(settle.id.namespace()).or_default();
            places.push(place);
            messages.push(settle);
        }
        for (number, (places, messages)) in by_namespace {
            // Messages of a deleted namespace are gone.
            let namespace = messages.first().and_then(|first| self.queue.namespace_of(first.id));
            let Some(namespace) = &namespace else { continue };
            let name = client.check(Action::Consume, namespace)?;
            let done = match self.leader_elsewhere(namespace, client)? {
                None => self.queue.settle(number, messages).await?,
                Some((links, leader)) => {
                    let messages = places.iter().map(|place| request.messages[*place].clone());
                    let asked = pb::SettleRequest { messages: messages.collect() };
                    let answer =
                        links.ask(&leader, &name, asked, async |to, ask| to.settle(ask).await);
                    answer.await?.settled
                }
            };
            places.into_iter().zip(done).for_each(|(place, done)| settled[place] = done);
        }
        Ok(pb::SettleResponse { settled })
    }

    /// The result of a message, if the client may append it.
    fn result(
        &self,
        produce: &pb::ProducedResult,
        client: &mut QueueClient,
    ) -> Result<ToProduce, Refusal> {
        let pb::ProducedResult { topic, partition, key, value } = produce;
        let name = client.pass.check_for(&client.on_behalf_of, Action::Produce, topic)?;
        let target = self.queue.target(topic);
        let (number, partitions) = target.ok_or_else(|| {
            Refusal::not_found(format!("there is no topic {topic:?} to append a result to"))
        })?;
        let by_key = || key.as_ref().map_or(0, |key| partition_of_key(key, partitions));
        let partition = partition.unwrap_or_else(by_key);
        if partition >= partitions {
            return Err(Refusal::not_found(format!(
                "topic {topic:?} has no partition {partition}"
            )));
        }
        let payload = |bytes: &Option<Bytes>| bytes.clone().map(Payload);
        Ok(ToProduce {
            topic: number,
            partition,
            key: payload(key),
            value: payload(value),
            on_behalf_of: name.to_string(),
        })
    }

    /// As `DescribeQueues`.
    pub async fn describe(
        &self,
        request: pb::DescribeQueuesRequest,
        client: &mut QueueClient,
    ) -> Result<pb::DescribeQueuesResponse, Refusal> {
        let (namespace, name) = self.find(&request.namespace, Action::Consume, client)?;
        if let Some((links, leader)) = self.leader_elsewhere(&namespace, client)? {
            return links
                .ask(&leader, &name, request, async |to, ask| to.describe_queues(ask).await)
                .await;
        }
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let queues = self.queue.queues(namespace.id).await?;
        let queues = queues.into_iter().map(|status| pb::QueueStatus {
            queue: status.queue,
            ready: status.ready as u64,
            delayed: status.delayed as u64,
            leased: status.leased as u64,
            waiting_workers: status.waiting_workers as u64,
            ready_for_ms: status.ready_for.map(millis),
            next_in_ms: status.next_in.map(millis),
        });
        Ok(pb::DescribeQueuesResponse { queues: queues.collect() })
    }

    /// As `PeekQueue`.
    pub async fn peek(
        &self,
        request: pb::PeekQueueRequest,
        client: &mut QueueClient,
    ) -> Result<pb::DequeueResponse, Refusal> {
        let (namespace, name) = self.find(&request.namespace, Action::Consume, client)?;
        if let Some((links, leader)) = self.leader_elsewhere(&namespace, client)? {
            return links
                .ask(&leader, &name, request, async |to, ask| to.peek_queue(ask).await)
                .await;
        }
        let limit = (request.limit.max(1) as usize).min(MESSAGES_MAX);
        let peeked = self.queue.peek(namespace.id, request.queue, limit).await?;
        Ok(pb::DequeueResponse { messages: peeked.into_iter().map(delivered).collect() })
    }

    /// As `PurgeQueue` and `RedriveQueue`.
    pub async fn sweep(
        &self,
        request: pb::SweepQueueRequest,
        sweep: Sweep,
        client: &mut QueueClient,
    ) -> Result<pb::SweepQueueResponse, Refusal> {
        let (namespace, name) = self.find(&request.namespace, Action::Consume, client)?;
        if let Some((links, leader)) = self.leader_elsewhere(&namespace, client)? {
            let answer = links.ask(&leader, &name, request, async |to, ask| match sweep {
                Sweep::Purge => to.purge_queue(ask).await,
                Sweep::Redrive => to.redrive_queue(ask).await,
            });
            return answer.await;
        }
        let mut messages = 0;
        loop {
            let swept = self.queue.sweep(namespace.id, request.queue.clone(), sweep).await?;
            messages += swept as u64;
            if swept < SWEPT_MAX {
                return Ok(pb::SweepQueueResponse { messages });
            }
        }
    }
}

fn wire_namespace(Namespace { id, name }: Namespace) -> pb::Namespace {
    pb::Namespace { id, name: name.to_string() }
}

fn too_many() -> Refusal {
    Refusal::invalid(format!("a request has at most {MESSAGES_MAX} messages"))
}

/// Checks new messages. Returns how many bytes they hold.
fn checked(messages: &[pb::QueueMessage]) -> Result<usize, Refusal> {
    if messages.len() > MESSAGES_MAX {
        return Err(too_many());
    }
    for message in messages {
        if message.queue.is_empty() {
            return Err(Refusal::invalid("a message has no queue"));
        }
        let texts =
            [&message.queue, &message.unique_key, &message.fairness_key, &message.traceparent];
        if texts.iter().any(|text| text.len() > NAME_BYTES_MAX) {
            return Err(Refusal::invalid(format!(
                "the name of a queue, a key and a trace context have at most {NAME_BYTES_MAX} bytes"
            )));
        }
        time("delay", message.delay_ms)?;
        time("lifetime", message.lifetime_ms)?;
    }
    let bytes = messages.iter().map(|message| message.payload.len() + message.metadata.len()).sum();
    if bytes > REQUEST_BYTES_MAX {
        return Err(Refusal::invalid(format!(
            "the messages of a request have at most {REQUEST_BYTES_MAX} bytes: enqueue fewer at \
             once, or keep large data elsewhere"
        )));
    }
    Ok(bytes)
}

fn time(what: &str, millis: u64) -> Result<Duration, Refusal> {
    let time = Duration::from_millis(millis);
    if time <= TIME_MAX {
        return Ok(time);
    }
    let days = TIME_MAX.as_secs() / (24 * 3600);
    Err(Refusal::invalid(format!("a {what} is at most {days} days")))
}

/// `trace` is for a message without a trace context of its own.
fn new_message(message: pb::QueueMessage, trace: &str) -> NewMessage {
    let own = message.traceparent;
    NewMessage {
        queue: message.queue,
        priority: message.priority,
        payload: Payload(message.payload),
        metadata: Payload(message.metadata),
        delay: Duration::from_millis(message.delay_ms),
        lifetime: (message.lifetime_ms > 0).then(|| Duration::from_millis(message.lifetime_ms)),
        attempts_max: u16::try_from(message.attempts_max).unwrap_or(u16::MAX),
        unique_key: message.unique_key,
        fairness_key: message.fairness_key,
        trace: if own.is_empty() { trace.to_owned() } else { own },
    }
}

fn delivered(delivery: Delivery) -> pb::DeliveredMessage {
    let Delivery { id, attempt, enqueued, message } = delivery;
    let message = pb::QueueMessage {
        queue: message.queue,
        priority: message.priority,
        payload: message.payload.0,
        metadata: message.metadata.0,
        unique_key: message.unique_key,
        fairness_key: message.fairness_key,
        traceparent: message.trace,
        ..pb::QueueMessage::default()
    };
    let id = id.to_string();
    pb::DeliveredMessage {
        id,
        attempt: attempt.into(),
        enqueued_ms: enqueued.0,
        message: Some(message),
    }
}

fn verdict(message: &pb::SettledMessage) -> Result<Settle, Refusal> {
    let id: MessageId = message.id.parse().map_err(|_| {
        Refusal::invalid("this is not the id of a message, as Enqueue and Dequeue have it")
    })?;
    let verdict = match message.verdict {
        Some(PbVerdict::Done(true)) => Verdict::Done,
        Some(PbVerdict::ReturnAfterMs(delay)) => Verdict::Return(time("delay", delay)?),
        Some(PbVerdict::ExtendMs(lease)) => Verdict::Extend(time("lease", lease)?),
        Some(PbVerdict::Done(false)) | None => {
            return Err(Refusal::invalid("each message needs done, return_after_ms or extend_ms"));
        }
    };
    let attempt = u16::try_from(message.attempt).unwrap_or(u16::MAX);
    Ok(Settle { id, attempt: (attempt > 0).then_some(attempt), verdict, produce: None })
}
