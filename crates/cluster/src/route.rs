//! Routes a request to the partition on this node or to its leader on another node, or rejects it with the reason.
//! Start reading at `PartitionRouter::append` and `PartitionRouter::readable`.

use crate::peers::forward::ProduceForwarder;
use crate::refusal::Refusal;
use bytes::Bytes;
use duramen_api::append::AppendRequest;
use duramen_api::current_topic::{
    FreshlyResolvedTopic, LinearizableReadTopic, partition_by_id, read_while_confirming,
};
use duramen_api::partition::{
    Isolation, LeaderHint, Partition, PartitionApi, PendingAck, ProduceError, ReadError,
    until_stable,
};
use duramen_api::topics::{LocalOrRemotePartition, TopicError, Topics};
use duramen_client::wire::convert::record_to_duramen;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Offset, Record};
use duramen_net::authenticator::CallerAuthorizer;
use duramen_net::quota::{ClientQuotaEnforcer, QuotaViolation};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The retry delay suggested to a client when the local replica cannot serve reads yet.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Routes requests to partitions, either locally or at their leaders.
#[derive(Debug, Clone)]
pub struct PartitionRouter {
    /// Finds partitions and their leaders.
    pub topics: Topics,
    /// Forwards appends to leaders on other nodes; `None` if that is turned off.
    pub forwarder: Option<ProduceForwarder>,
    /// Limits what each client appends and reads.
    pub quotas: ClientQuotaEnforcer,
    /// The number of the client's stream whose appends this router forwards, or 0.
    pub client_stream: u64,
}

/// The data that a request appends.
#[derive(Debug)]
pub enum AppendPayload {
    /// Individual records.
    Records(Vec<Record>),
    /// Whole record batches in Kafka's layout.
    Batches(Bytes),
}

impl AppendPayload {
    fn len_bytes(&self) -> usize {
        match self {
            Self::Records(records) => records.iter().map(Record::len_bytes).sum(),
            Self::Batches(batches) => batches.len(),
        }
    }
}

/// The error of an append that stored nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RoutedAppendError {
    /// The client is over its quota.
    #[error(transparent)]
    Quota(#[from] QuotaViolation),
    /// There is no such topic or partition.
    #[error(transparent)]
    Topic(#[from] TopicError),
    /// The partition rejects the request.
    #[error(transparent)]
    Produce(#[from] ProduceError),
}

/// The error of a read that cannot be served.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RoutedReadError {
    /// The client is over its quota.
    #[error(transparent)]
    Quota(#[from] QuotaViolation),
    /// There is no such topic or partition.
    #[error(transparent)]
    Topic(#[from] TopicError),
    /// The partition cannot be read on this node.
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl PartitionRouter {
    /// Returns a router for one client's stream. Leaders keep the appends that it forwards in order after a rejection.
    pub fn for_new_stream(&self) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        Self { client_stream: NEXT.fetch_add(1, Ordering::Relaxed), ..self.clone() }
    }

    /// Returns the number of a topic's partitions in this node's catalogue, or 1 if it lacks the topic.
    pub fn partition_count(&self, topic: &str) -> u32 {
        self.topics.keyed_topic(topic).map_or(1, |known| known.partitions.max(1))
    }

    /// Starts an append without waiting for it, and charges it to the quota of `client`. If another node leads the
    /// partition, the records are forwarded there on behalf of the client named in `forward_for`. If `forward_for` is
    /// `None`, such an append is rejected instead. The leader checks a forwarded append against `topic_id`, which
    /// defaults to the id in this node's catalogue.
    ///
    /// # Errors
    /// Returns a [`RoutedAppendError`] if the append is rejected. No record is stored in that case.
    pub fn append(
        &self,
        topic: &str,
        topic_id: Option<u32>,
        partition: u32,
        what: AppendPayload,
        forward_for: Option<&str>,
        client: Option<&CallerAuthorizer>,
    ) -> Result<PendingAck, RoutedAppendError> {
        self.quotas.admit_write(client, topic, what.len_bytes())?;
        self.append_admitted(topic, topic_id, partition, what, forward_for, client)
    }

    /// Appends like [`PartitionRouter::append`], but without charging the client's quota. Use it for each partition of
    /// a request that has already been charged as a whole.
    ///
    /// # Errors
    /// Returns a [`RoutedAppendError`] if the append is rejected. No record is stored in that case.
    pub fn append_admitted(
        &self,
        topic: &str,
        topic_id: Option<u32>,
        partition: u32,
        what: AppendPayload,
        forward_for: Option<&str>,
        client: Option<&CallerAuthorizer>,
    ) -> Result<PendingAck, RoutedAppendError> {
        self.admit_flood(topic, partition, client, || what.len_bytes())?;
        let leader = match self.topics.partition(topic, partition)? {
            LocalOrRemotePartition::Here(here) if self.takes_writes(&here, topic, partition) => {
                let request = match what {
                    AppendPayload::Records(records) => AppendRequest::Records(records),
                    AppendPayload::Batches(batches) => AppendRequest::Batches(batches),
                };
                return Ok(here.propose_append(request)?);
            }
            LocalOrRemotePartition::Here(_) => self.topics.leader(topic, partition),
            LocalOrRemotePartition::Elsewhere(there) => there.leader,
        };
        let leader = leader.filter(|leader| !leader.rpc_addr.is_empty());
        match (&self.forwarder, leader, forward_for) {
            (Some(forwarder), Some(leader), Some(auth)) => {
                let name = format!("{topic}/{partition}");
                let topic_id = topic_id
                    .unwrap_or_else(|| self.topics.keyed_topic(topic).map_or(0, |known| known.id));
                let request = pb::ProduceRequest {
                    client_stream: self.client_stream,
                    ..request(topic, topic_id, partition, what, auth)
                };
                Ok(forwarder.forward(
                    &leader,
                    || self.topics.name_of(leader.node),
                    &name,
                    request,
                )?)
            }
            (_, leader, _) => Err(self.not_leader(topic, partition, leader).into()),
        }
    }

    /// Returns whether a partition's writes go to its replica on this node. A replica that is starting or out of service
    /// gets them, and rejects them with its reason, only while no other node leads.
    pub fn takes_writes(&self, here: &Partition, topic: &str, partition: u32) -> bool {
        here.leads().is_some()
            || !here.is_follower() && !self.topics.is_led_elsewhere(topic, partition)
    }

    /// Rejects an append if its client is being throttled for sending the partition far more data than usual.
    pub fn admit_flood(
        &self,
        topic: &str,
        partition: u32,
        client: Option<&CallerAuthorizer>,
        bytes: impl FnOnce() -> usize,
    ) -> Result<(), ProduceError> {
        let Some((flood, client)) = self.quotas.floods().find(topic, partition).zip(client) else {
            return Ok(());
        };
        flood.admit(client, bytes()).map_err(|retry_after| {
            let message = format!(
                "this client is flooding {topic}/{partition} and is throttled \
                 (alerts.throttle_floods); nothing was stored: try again in {retry_after:.0?}"
            );
            ProduceError::Overloaded { message, retry_after }
        })
    }

    /// Returns this node's replica of a partition, and charges the request to the client's quota. The caller then
    /// counts the bytes that were read, with [`ClientQuotaEnforcer::count_read`].
    ///
    /// # Errors
    /// Returns [`RoutedReadError`] if this node has no replica, or the client is over its quota.
    pub fn readable(
        &self,
        topic: &str,
        partition: u32,
        client: &CallerAuthorizer,
    ) -> Result<Partition, RoutedReadError> {
        self.quotas.admit_read(Some(client))?;
        self.local_replica(topic, partition)
    }

    fn local_replica(&self, topic: &str, partition: u32) -> Result<Partition, RoutedReadError> {
        match self.topics.partition(topic, partition)? {
            LocalOrRemotePartition::Here(here) => Ok(here),
            // The only replica is assigned to this node, which has not created it yet.
            LocalOrRemotePartition::Elsewhere(there)
                if there.nodes.is_empty() && self.topics.topic_id(topic, partition) == 0 =>
            {
                let message = format!("{topic}/{partition} is being created: retry the request");
                Err(ReadError::unavailable(message, RETRY_AFTER).into())
            }
            LocalOrRemotePartition::Elsewhere(there) => {
                Err(ReadError::Elsewhere { message: there.sentence() }.into())
            }
        }
    }

    /// Like [`PartitionRouter::readable`], but first waits up to `time` until the replica has every record that was
    /// acknowledged before this call.
    ///
    /// # Errors
    /// Returns the errors of [`PartitionRouter::readable`]. Also fails if no majority confirms in time which topic has
    /// this name, or what the partition's end offset is.
    pub async fn linearizable(
        &self,
        topic: &str,
        partition: u32,
        client: &CallerAuthorizer,
        time: Duration,
        isolation: Isolation,
    ) -> Result<Partition, Refusal> {
        self.quotas.admit_read(Some(client)).map_err(RoutedReadError::from)?;
        let read = move |current: LinearizableReadTopic| async move {
            partition_by_id(&self.topics, topic, current.layout().id, partition)?;
            let replica = self.local_replica(topic, partition)?;
            catch_up(&replica, time, isolation).await?;
            Ok::<_, Refusal>(replica)
        };
        let confirmation = FreshlyResolvedTopic::confirm(&self.topics, topic);
        // The caller reads the records after both confirmations, so the result cannot be outdated.
        read_while_confirming(self.topics.keyed_topic(topic), confirmation, read, |_| false).await
    }

    /// Adds the leader's name and address to a `NotLeader` error, because a replica only knows the leader's id.
    pub fn with_address(&self, mut error: ProduceError) -> ProduceError {
        if let ProduceError::NotLeader { leader: Some(leader), message } = &mut error
            && leader.rpc_addr.is_empty()
        {
            leader.rpc_addr = self.topics.address_of(leader.node);
            let name = self.topics.name_of(leader.node);
            *message = format!("this node does not lead the partition; {name} does");
        }
        error
    }

    pub fn not_leader(
        &self,
        topic: &str,
        partition: u32,
        leader: Option<LeaderHint>,
    ) -> ProduceError {
        let message = match leader.as_ref().map(|leader| self.topics.name_of(leader.node)) {
            Some(name) => format!("this node does not lead {topic}/{partition}; {name} does"),
            None => format!("no node is known to lead {topic}/{partition} at present"),
        };
        ProduceError::NotLeader { message, leader }
    }
}

fn request(
    topic: &str,
    topic_id: u32,
    partition: u32,
    what: AppendPayload,
    auth: &str,
) -> pb::ProduceRequest {
    let (records, batch) = match what {
        AppendPayload::Records(records) => {
            let records = records.into_iter();
            (records.map(|record| record_to_duramen(Offset(0), record)).collect(), Bytes::new())
        }
        AppendPayload::Batches(batches) => (Vec::new(), batches),
    };
    pb::ProduceRequest {
        topic: topic.into(),
        partition: Some(partition),
        correlation_id: 0,
        records,
        batch,
        no_forward: true,
        on_behalf_of: auth.into(),
        topic_id,
        client_stream: 0,
    }
}

/// Waits briefly until a replica that has just started can be read. This is for proglog's clients, which do not retry.
pub async fn wait_for_recovery(partition: &Partition) {
    const WAIT_MAX: Duration = Duration::from_secs(5);
    let mut changes = partition.watch();
    let recovered =
        async { while partition.readable().is_err() && changes.changed().await.is_ok() {} };
    let _ = tokio::time::timeout(WAIT_MAX, recovered).await;
}

/// Waits up to `time` until the local replica can serve a linearizable read. Every record that was acknowledged before
/// this call must by then be readable, or belong to an aborted transaction.
///
/// # Errors
/// Fails if the leader is unreachable, the replica is too far behind, or a transaction stays open.
async fn catch_up(
    partition: &Partition,
    time: Duration,
    isolation: Isolation,
) -> Result<(), ReadError> {
    let unavailable = |message: &str| ReadError::unavailable(message.into(), RETRY_AFTER);
    let mut index = None;
    let caught_up = async {
        let wanted = *index.insert(partition.read_index().await?);
        let mut watermark = partition.watch();
        let moved = match isolation {
            Isolation::Everything => {
                watermark.wait_for(|end| *end >= wanted).await.map(drop).map_err(drop)
            }
            _ => until_stable(partition, &mut watermark, |end| end >= wanted)
                .await
                .map(drop)
                .map_err(drop),
        };
        moved.map_err(|_| unavailable("the partition has stopped"))
    };
    if let Ok(outcome) = tokio::time::timeout(time, caught_up).await {
        return outcome;
    }
    Err(unavailable(if index.is_some_and(|index| partition.high_watermark() >= index) {
        "an open transaction holds back records that were acknowledged (`duramen transaction \
         list` shows it): retry, or read without linearizable consistency"
    } else {
        "this replica did not learn in time what was acknowledged: retry, or read without \
         linearizable consistency"
    }))
}
