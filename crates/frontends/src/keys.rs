//! Reads and writes by key, for gRPC and HTTP. A read queries a local or remote replica of each partition that may hold
//! the key. A write goes to the leader of the key's partition. Start reading at `KeyValueRequestHandler::get` and
//! `KeyValueRequestHandler::put`.

use bytes::Bytes;
use duramen_api::current_topic::{
    FreshOrStaleTopicMetadata, FreshlyResolvedTopic, ResolveTopicError, partition_by_id,
    read_while_confirming,
};
use duramen_api::keys::{
    ANSWER_BYTES_MAX, Condition, KeyValueRequestError, KeyValueTopicMetadata, KeyWriteOutcome,
    KeyWriteRequest,
};
use duramen_api::partition::{PartitionApi, ProduceError};
use duramen_api::topics::LocalOrRemotePartition;
use duramen_client::KEYS_MAX;
use duramen_client::wire::convert::{record_from_duramen, record_to_duramen};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::peers::connection_pool::{PeerCallError, PeerConnectionPool, with_topic_id};
use duramen_cluster::peers::router::{ITEMS_AT_ONCE, as_leaders_respond};
use duramen_cluster::refusal::Refusal;
use duramen_cluster::route::PartitionRouter;
use duramen_metadata::access::Action;
use duramen_model::memory::{MemoryCharge, MemoryPool};
use duramen_model::{Clock, Offset, Record, partition_of_key};
use duramen_net::authenticator::CallerAuthorizer;
use futures_util::{StreamExt, stream};
use pb::keys_client::KeysClient;
use pb::put_key_request::Condition::{IfAbsent, IfVersion};
use prost::Message;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::Code;

/// The maximum number of partitions or nodes from which one request reads records at once. A table's other partitions
/// confirm their leaders meanwhile.
const PARTITIONS_AT_ONCE: usize = 8;

/// The caller, timeout and forwarding details of a request that reads or writes keys.
pub struct KeyValueCallerAndOptions<'a> {
    pub auth: &'a CallerAuthorizer,
    /// How long the request may take.
    pub timeout: Duration,
    /// Whether another node forwarded the request, in which case it is not forwarded again.
    pub is_forwarded: bool,
    /// The id that the forwarding node knows the topic by.
    pub topic_id: Option<u32>,
}

impl KeyValueCallerAndOptions<'_> {
    /// Returns the client whose quota to charge, or `None` if the forwarding node has already charged it.
    fn client_to_charge(&self) -> Option<&CallerAuthorizer> {
        (!self.auth.is_relayed()).then_some(self.auth)
    }
}

#[derive(Clone)]
pub struct KeyValueRequestHandler {
    pub route: PartitionRouter,
    pub links: PeerConnectionPool,
    pub clock: Arc<dyn Clock>,
    pub response_memory: MemoryPool,
}

/// The result of a read. It is charged to the memory for responses, because it may have to wait for the controller.
struct FoundKeys {
    states: Vec<pb::KeyState>,
    memory: MemoryCharge,
}

impl KeyValueRequestHandler {
    /// Looks up the requested keys in a topic, and returns the current state of each.
    pub async fn get(
        &self,
        by: &KeyValueCallerAndOptions<'_>,
        request: pb::GetKeysRequest,
    ) -> Result<Vec<pb::KeyState>, Refusal> {
        by.auth.check(Action::Consume, &request.topic)?;
        if !(1..=KEYS_MAX).contains(&request.keys.len()) {
            return Err(Refusal::invalid(format!("a request must have 1 to {KEYS_MAX} keys")));
        }
        self.route.quotas.admit_read(by.client_to_charge())?;
        let found = timeout(by.timeout, self.find(by, &request)).await;
        // Check again, because the permission may have been revoked in the meantime. Errors can reveal data too.
        by.auth.check(Action::Consume, &request.topic)?;
        let found = found.map_err(|_| Refusal::search_deadline())??;
        self.route.quotas.count_read(by.client_to_charge(), &request.topic, found.memory.bytes());
        Ok(found.states)
    }

    async fn find(
        &self,
        by: &KeyValueCallerAndOptions<'_>,
        request: &pb::GetKeysRequest,
    ) -> Result<FoundKeys, Refusal> {
        let topics = &self.route.topics;
        let name = &request.topic;
        if request.stale {
            let partition = request.partition.unwrap_or(0);
            let topic = FreshOrStaleTopicMetadata::stale(topics, name, partition).await?;
            return self.find_in_topic(by, request, topic).await;
        }
        let read =
            move |topic| self.find_in_topic(by, request, FreshOrStaleTopicMetadata::Current(topic));
        let is_outdated = move |found: &FoundKeys| self.has_deleted_record(name, found);
        let confirmation = self.current_topic(by, name);
        read_while_confirming(topics.keyed_topic(name), confirmation, read, is_outdated).await
    }

    /// Kafka's `DeleteRecords` takes effect through the catalogue, so a read that overlapped its confirmation can miss it.
    fn has_deleted_record(&self, topic: &str, found: &FoundKeys) -> bool {
        found.states.iter().any(|state| {
            state.record.as_ref().is_some_and(|record| {
                Offset(record.offset) < self.route.topics.deleted_before(topic, state.partition)
            })
        })
    }

    async fn find_in_topic(
        &self,
        by: &KeyValueCallerAndOptions<'_>,
        request: &pb::GetKeysRequest,
        to_read: FreshOrStaleTopicMetadata,
    ) -> Result<FoundKeys, Refusal> {
        let topic = to_read.layout();
        let all = || (0..request.keys.len()).collect::<Vec<_>>();
        let mut places: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
        match request.partition {
            Some(partition) => places.extend([(partition, all())]),
            None if topic.is_table => (request.keys.iter().enumerate()).for_each(|(place, key)| {
                places.entry(partition_of_key(key, topic.partitions)).or_default().push(place);
            }),
            None => places.extend((0..topic.partitions).map(|partition| (partition, all()))),
        }
        let states = vec![pb::KeyState::default(); request.keys.len()];
        let mut found = MergedStates { states, encoded_bytes: 0 };
        if topic.is_table && places.len() > 1 && !by.is_forwarded {
            self.find_at_leaders(by, request, topic.id, &mut places, &mut found).await?;
        }
        let turns = &Semaphore::new(PARTITIONS_AT_ONCE);
        let reads = stream::iter(places).map(|(partition, places)| async move {
            let keys = places.iter().map(|place| request.keys[*place].clone()).collect();
            (self.find_in(by, request, to_read, partition, keys, turns).await, places)
        });
        let at_once = if topic.is_table { ITEMS_AT_ONCE } else { PARTITIONS_AT_ONCE };
        // Results that waited for earlier ones would hold memory beyond the limit.
        let mut reads = reads.buffer_unordered(at_once);
        while let Some((states, places)) = reads.next().await {
            found.add(places, states?)?;
        }
        // Do not report a key as missing from a stale read while this node is catching up. Its replicas may hold the
        // record without knowing yet that it is committed.
        if request.stale
            && !self.route.topics.is_current()
            && found.states.iter().any(|state| state.record.is_none())
        {
            return Err(ResolveTopicError::NotCaughtUp { topic: request.topic.clone() }.into());
        }
        let memory = self.response_memory.charge(found.encoded_bytes);
        Ok(FoundKeys { states: found.states, memory })
    }

    /// Reads a table's partitions that have no replica here, with one call to each of their leaders. Removes the
    /// partitions that it has read from `places`, and leaves those of a failed call to be read one by one.
    async fn find_at_leaders(
        &self,
        by: &KeyValueCallerAndOptions<'_>,
        args: &pb::GetKeysRequest,
        topic_id: u32,
        places: &mut BTreeMap<u32, Vec<usize>>,
        found: &mut MergedStates,
    ) -> Result<(), Refusal> {
        let mut elsewhere = Vec::new();
        for (partition, own) in &*places {
            let located = partition_by_id(&self.route.topics, &args.topic, topic_id, *partition)?;
            if let LocalOrRemotePartition::Elsewhere(there) = located
                && let Some(leader) = there.leader
            {
                elsewhere.extend(
                    own.iter().map(|place| (leader.rpc_addr.clone(), (*partition, *place))),
                );
            }
        }
        let mut calls =
            as_leaders_respond(elsewhere, PARTITIONS_AT_ONCE, |address, led| async move {
                let (partitions, all): (Vec<u32>, Vec<usize>) = led.into_iter().unzip();
                let keys = all.iter().map(|place| args.keys[*place].clone()).collect();
                let request = pb::GetKeysRequest {
                    topic: args.topic.clone(),
                    keys,
                    partition: None,
                    stale: args.stale,
                };
                (self.call_node(by, &address, topic_id, request).await, partitions, all)
            });
        while let Some((states, partitions, all)) = calls.next().await {
            let Some(states) = states.ok().filter(|states| states.len() == all.len()) else {
                continue;
            };
            found.add(all, states)?;
            for partition in partitions {
                places.remove(&partition);
            }
        }
        Ok(())
    }

    async fn call_node(
        &self,
        by: &KeyValueCallerAndOptions<'_>,
        address: &str,
        topic_id: u32,
        request: pb::GetKeysRequest,
    ) -> Result<Vec<pb::KeyState>, PeerCallError> {
        let send = |channel, request| async move {
            KeysClient::new(channel)
                .max_decoding_message_size(usize::MAX)
                .get_keys(with_topic_id(request, topic_id))
                .await
        };
        let response =
            self.links.call_idempotent(address, by.timeout, by.auth.name(), request, send);
        Ok(response.await?.keys)
    }

    /// Reads keys from this node's replica. If there is none or it cannot serve the read, tries the leader and then the
    /// other replicas.
    async fn find_in(
        &self,
        by: &KeyValueCallerAndOptions<'_>,
        args: &pb::GetKeysRequest,
        to_read: FreshOrStaleTopicMetadata,
        partition: u32,
        keys: Vec<Bytes>,
        turns: &Semaphore,
    ) -> Result<Vec<pb::KeyState>, Refusal> {
        let topic = to_read.layout();
        // Prefer the topic id that the forwarding node sent. For a stale read, nothing has checked yet that this node's
        // catalogue has the same topic under that name.
        let id = by.topic_id.unwrap_or(topic.id);
        let found = partition_by_id(&self.route.topics, &args.topic, id, partition)?;
        let (mut refusal, mut others) = match found {
            LocalOrRemotePartition::Here(here) => match here.read_keys(&keys, to_read, turns).await
            {
                Ok(records) => {
                    return Ok(records.into_iter().map(|it| state(topic, partition, it)).collect());
                }
                Err(KeyValueRequestError::Read(error)) if here.leads().is_none() => {
                    (error.into(), Vec::new())
                }
                Err(error) => return Err(error.into()),
            },
            LocalOrRemotePartition::Elsewhere(mut there) => {
                there.nodes.sort_by_key(|node| !node.is_there);
                (
                    Refusal::unavailable(there.sentence()),
                    there.nodes.into_iter().map(|it| it.rpc_addr).collect(),
                )
            }
        };
        if by.is_forwarded {
            return Err(refusal);
        }
        if let Some(leader) = self.route.topics.leader(&args.topic, partition) {
            others.retain(|address| *address != leader.rpc_addr);
            others.insert(0, leader.rpc_addr);
        }
        let request = pb::GetKeysRequest {
            topic: args.topic.clone(),
            keys,
            partition: Some(partition),
            stale: args.stale,
        };
        // The semaphore is never closed.
        let _turn = turns.acquire().await;
        for address in others {
            match self.call_node(by, &address, id, request.clone()).await {
                Ok(states) if states.len() == request.keys.len() => return Ok(states),
                Ok(_) => {
                    refusal =
                        Refusal::unavailable(format!("the node at {address} has left out keys"))
                }
                Err(error @ PeerCallError::Refused { .. }) => return Err(remote_rejection(error)),
                Err(error) => refusal = error.into(),
            }
        }
        Err(refusal)
    }

    pub async fn put(
        &self,
        by: &KeyValueCallerAndOptions<'_>,
        request: pb::PutKeyRequest,
    ) -> Result<pb::PutKeyResponse, Refusal> {
        let name = &request.topic;
        by.auth.check(Action::Produce, name)?;
        // A conditional write also requires the `consume` permission, because its response reveals whether the key
        // exists.
        if request.condition.is_some() {
            by.auth.check(Action::Consume, name)?;
        }
        let record =
            record_from_duramen(request.record.clone().unwrap_or_default(), self.clock.wall());
        let Some(key) = &record.key else { return Err(Refusal::invalid("the record needs a key")) };
        if request.producer_id.is_some_and(|id| id < 0) || request.sequence < 0 {
            return Err(Refusal::invalid("producer_id and sequence must not be negative"));
        }
        let current = self.current_topic(by, name).await?;
        let topic = current.layout();
        if !topic.is_table && topic.partitions > 1 {
            return Err(Refusal::invalid(format!(
                "{name} has several partitions and is not a table, so the key may be in any of them: write to \
                 the right one with `duramen produce --partition`, or use a table (key_index=true)"
            )));
        }
        let partition = partition_of_key(key, topic.partitions);
        let condition = request
            .condition
            .as_ref()
            .map(|it| condition(it, name, topic, partition))
            .transpose()?;
        self.route.quotas.admit_write(by.client_to_charge(), name, record.len_bytes())?;
        self.route.admit_flood(name, partition, by.client_to_charge(), || record.len_bytes())?;
        let here = match partition_by_id(&self.route.topics, name, topic.id, partition)? {
            LocalOrRemotePartition::Here(here)
                if self.route.takes_writes(&here, name, partition) =>
            {
                here
            }
            _ => return self.forward(by, request, current, partition).await,
        };
        let has_value = record.value.is_some();
        let write = KeyWriteRequest {
            record,
            condition,
            producer_sequence: request.producer_id.map(|id| (id, request.sequence)),
        };
        let version = |offset: Option<Offset>| {
            offset.map(|at| topic.version(partition, at)).unwrap_or_default()
        };
        let written = timeout(by.timeout, here.write_key(write, current)).await;
        match written.unwrap_or(Err(ProduceError::Deadline.into())) {
            Ok(KeyWriteOutcome::Stored(ack)) => Ok(pb::PutKeyResponse {
                stored: true,
                version: version(has_value.then_some(ack.base_offset)),
                partition,
                offset: ack.base_offset.0,
                durability: pb::Durability::from(ack.durability) as i32,
            }),
            Ok(KeyWriteOutcome::Conflict(current)) => Ok(pb::PutKeyResponse {
                version: version(current),
                partition,
                ..Default::default()
            }),
            Err(KeyValueRequestError::Produce(error)) => Err(self.route.with_address(error).into()),
            Err(error) => Err(error.into()),
        }
    }

    async fn forward(
        &self,
        by: &KeyValueCallerAndOptions<'_>,
        args: pb::PutKeyRequest,
        topic: FreshlyResolvedTopic,
        partition: u32,
    ) -> Result<pb::PutKeyResponse, Refusal> {
        let leader =
            self.route.topics.leader(&args.topic, partition).filter(|it| !it.rpc_addr.is_empty());
        let may_forward = self.route.forwarder.is_some() && !by.is_forwarded && !args.no_forward;
        let target = if may_forward { leader.as_ref() } else { None };
        let Some(address) = target.map(|it| &it.rpc_addr) else {
            return Err(self.route.not_leader(&args.topic, partition, leader).into());
        };
        let send = |channel, request| async move {
            KeysClient::new(channel).put_key(with_topic_id(request, topic.layout().id)).await
        };
        let response = self.links.call(address, by.timeout, by.auth.name(), args, send).await;
        response.map_err(|error| match error {
            PeerCallError::NoResponse { .. } => {
                let message =
                    format!("{error}; the write may be stored: read the key before you repeat it");
                ProduceError::Unknown { message }.into()
            }
            error => remote_rejection(error),
        })
    }

    async fn current_topic(
        &self,
        by: &KeyValueCallerAndOptions<'_>,
        name: &str,
    ) -> Result<FreshlyResolvedTopic, ResolveTopicError> {
        let topics = &self.route.topics;
        match by.topic_id {
            Some(id) => FreshlyResolvedTopic::forwarded(topics, name, id).await,
            None => FreshlyResolvedTopic::confirm(topics, name).await,
        }
    }
}

fn condition(
    request: &pb::put_key_request::Condition,
    name: &str,
    topic: KeyValueTopicMetadata,
    partition: u32,
) -> Result<Condition, Refusal> {
    match request {
        _ if !topic.is_table => Err(Refusal::invalid(format!(
            "{name} is not a table, so it takes no conditional writes: `duramen topic create NAME --set \
             cleanup=compact --set key_index=true` makes one"
        ))),
        IfVersion(version) if version.is_empty() => Err(Refusal::invalid(
            "the version is empty: use one from a read, or require that the key is absent",
        )),
        IfVersion(version) => Ok(topic.if_version(partition, version)),
        IfAbsent(true) => Ok(Condition::Absent),
        IfAbsent(false) => Ok(Condition::Present),
    }
}

fn state(
    topic: KeyValueTopicMetadata,
    partition: u32,
    newest: Option<(Offset, Record)>,
) -> pb::KeyState {
    let Some((offset, record)) = newest else { return pb::KeyState::default() };
    let found = record.value.is_some();
    pb::KeyState {
        found,
        record: Some(record_to_duramen(offset, record)),
        partition,
        version: if found { topic.version(partition, offset) } else { String::new() },
        other_partitions: Vec::new(),
    }
}

/// The states of a request's keys, from the partitions that were read so far.
struct MergedStates {
    states: Vec<pb::KeyState>,
    encoded_bytes: usize,
}

impl MergedStates {
    /// Adds the states of the keys at `places`. Fails if the response has become too large.
    fn add(&mut self, places: Vec<usize>, states: Vec<pb::KeyState>) -> Result<(), Refusal> {
        for (place, state) in places.into_iter().zip(states) {
            let known = &mut self.states[place];
            self.encoded_bytes -= known.encoded_len();
            merge(known, state);
            self.encoded_bytes += known.encoded_len();
        }
        if self.states.len() > 1 && self.encoded_bytes > ANSWER_BYTES_MAX {
            return Err(KeyValueRequestError::TooLarge.into());
        }
        Ok(())
    }
}

/// Merges the states that two partitions hold for the same key into `known`. The record with the newer timestamp wins,
/// even if it is a tombstone. On a tie, the higher partition wins.
fn merge(known: &mut pb::KeyState, mut other: pb::KeyState) {
    let rank = |state: &pb::KeyState| Some((state.record.as_ref()?.timestamp_ms, state.partition));
    if rank(&other) > rank(known) {
        std::mem::swap(known, &mut other);
        known.other_partitions = std::mem::take(&mut other.other_partitions);
    }
    if other.record.is_some() {
        known.other_partitions.push(other.partition);
        known.other_partitions.sort_unstable();
    }
}

/// Converts another node's error. That node may not know the topic yet, or may no longer know it, so its `NOT_FOUND` is
/// reported to the client as a temporary error.
fn remote_rejection(error: PeerCallError) -> Refusal {
    match error.code() {
        Some(Code::NotFound) => Refusal::unavailable(error.to_string()),
        _ => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::Timestamp;

    #[test]
    fn the_newest_timestamp_wins_and_the_other_partitions_are_named() {
        let topic = KeyValueTopicMetadata::new("c", 1, 5, false);
        let mut known = pb::KeyState::default();
        for (partition, time, value) in [
            (0, None, None),
            (1, Some(7), Some("a")),
            (2, Some(9), None),
            (3, Some(8), Some("b")),
            (4, None, None),
        ] {
            let record = |time| Record {
                value: value.map(Into::into),
                ..Record::of_value("", Timestamp(time))
            };
            merge(&mut known, state(topic, partition, time.map(|time| (Offset(0), record(time)))));
        }
        assert_eq!((known.found, known.partition, known.other_partitions), (false, 2, vec![1, 3]));
    }
}
