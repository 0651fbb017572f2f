//! A topic that an operator reshapes, with a model of the records, start offsets and settings that it must have.

use super::{Mismatch, apply_change, eventually};
use crate::cluster::{ANSWER_MAX, Cluster, connect, unless_it_exists};
use crate::kafka::{frame_of, response_in, topic_name};
use crate::node::{self, Port};
use crate::plan::pick;
use crate::rights::client_options;
use crate::{connection, read, settings_changes, story};
use bytes::Bytes;
use duramen::log::batch::{self, BatchLimits};
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, ClientError, Consistency, FetchOptions, Target};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::DeleteRecordsRequest;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::error::Error;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The beginning of the names of all tracked topics.
pub const PREFIX: &str = "tracked";
const SIZE_LIMIT: &str = "max.message.bytes";
/// Above the size of all ordinary records.
const SIZE_LIMIT_MIN: u64 = 10_000;
const VALUE_BYTES: [usize; 4] = [16, 16, 400, 6_000];
const RECORDS_KEPT: &str = "an operator's actions keep the records";

/// The acknowledged state of a topic.
#[derive(Clone, Default)]
pub struct TopicModel {
    name: String,
    id: u32,
    partitions: Vec<PartitionModel>,
    replication_factor: u32,
    size_limit: Option<u64>,
    /// An administrative request got no response, and may still take effect.
    has_pending_change: bool,
}

#[derive(Clone, Default)]
struct PartitionModel {
    start: u64,
    /// The offset after the last acknowledged record.
    end: u64,
    values: BTreeMap<u64, Bytes>,
}

/// Supports one producer and one administrative change at a time.
pub struct TrackedTopic {
    model: RefCell<TopicModel>,
    channels: RefCell<BTreeMap<usize, Channel>>,
}

impl From<TopicModel> for TrackedTopic {
    fn from(model: TopicModel) -> Self {
        Self { model: RefCell::new(model), channels: RefCell::default() }
    }
}

impl TrackedTopic {
    pub fn new(owner: &str) -> Self {
        TopicModel { name: format!("{PREFIX}-by-{owner}"), ..TopicModel::default() }.into()
    }

    pub fn name(&self) -> String {
        self.model.borrow().name.clone()
    }

    pub fn model(&self) -> TopicModel {
        self.model.borrow().clone()
    }

    pub async fn create(&self, cluster: &Cluster, chance: &mut Chance) {
        let name = self.name();
        let old_id = self.model.borrow().id;
        let request = pb::CreateTopicRequest {
            name: name.clone(),
            partitions: pick(chance, &[1, 1, 2, 3]),
            replication_factor: 3,
            settings: None,
        };
        let create =
            async |mut admin: Admin| unless_it_exists(admin.create_topic(request.clone()).await);
        let is_final = apply_change(cluster, "a tracked topic is created", create).await;
        let new_id = async || {
            let id = describe(cluster.any_node(), &name).await?.id;
            if id > old_id { Ok(id) } else { Err(format!("it has the old id {id}")) }
        };
        let id = cluster.retry("a new topic has a new id", new_id).await;
        story::say(format!("topic {name} has the id {id} and {} partitions", request.partitions));
        self.model.replace(TopicModel {
            name,
            id,
            partitions: vec![PartitionModel::default(); request.partitions as usize],
            replication_factor: request.replication_factor,
            size_limit: None,
            has_pending_change: !is_final,
        });
    }

    /// Deletes the topic, and creates another. That gets the same name, unless a late request could then hit it.
    pub async fn recreate(&self, cluster: &Cluster, chance: &mut Chance) {
        let is_final = cluster.delete_topic(&self.name()).await;
        if !is_final || self.model.borrow().has_pending_change {
            self.model.borrow_mut().name.push_str("-2");
        }
        self.create(cluster, chance).await;
    }

    pub async fn add_partition(&self, cluster: &Cluster) {
        let partitions = self.model.borrow().partitions.len() as u32 + 1;
        let request = pb::AlterTopicRequest { name: self.name(), partitions, ..Default::default() };
        self.alter(cluster, request).await;
        self.model.borrow_mut().partitions.push(PartitionModel::default());
    }

    pub async fn set_replication_factor(&self, cluster: &Cluster, replication_factor: u32) {
        let request =
            pb::AlterTopicRequest { name: self.name(), replication_factor, ..Default::default() };
        self.alter(cluster, request).await;
        self.model.borrow_mut().replication_factor = replication_factor;
    }

    pub async fn change_size_limit(&self, cluster: &Cluster, chance: &mut Chance) {
        let limit = SIZE_LIMIT_MIN + chance.below(SIZE_LIMIT_MIN);
        let request = settings_changes::request(&self.name(), (SIZE_LIMIT, &limit.to_string()));
        self.alter(cluster, request).await;
        self.model.borrow_mut().size_limit = Some(limit);
    }

    /// Checks that the running replicas enforce the limit that [`Self::change_size_limit`] has set.
    pub async fn verify_size_limit(&self, cluster: &Cluster) {
        let value = self.tagged(&"x".repeat(2 * SIZE_LIMIT_MIN as usize));
        eventually(cluster, "a changed setting takes effect", async || {
            match self.send(cluster.any_node(), 0, value.clone()).await {
                Ok(offset) => Ok(Some(format!("an oversized record is stored at {offset}"))),
                Err(status) if status.code() == Code::InvalidArgument => Ok(None),
                Err(status) => Err(status.to_string()),
            }
        })
        .await;
    }

    async fn alter(&self, cluster: &Cluster, request: pb::AlterTopicRequest) {
        story::say(format!("the operator sends {request:?}"));
        let alter = async |mut admin: Admin| admin.alter_topic(request.clone()).await;
        let is_final = apply_change(cluster, "a tracked topic is altered", alter).await;
        self.model.borrow_mut().has_pending_change |= !is_final;
    }

    /// Deletes some or all records of the longest partition.
    pub async fn delete_records(&self, cluster: &Cluster, chance: &mut Chance) {
        let TopicModel { name, partitions, .. } = self.model();
        let (index, longest) =
            partitions.iter().enumerate().max_by_key(|(_, it)| it.end - it.start).unwrap();
        let start = longest.end - chance.below((longest.end - longest.start).max(1));
        let is_final = delete_records(cluster, &name, index as u32, start).await;
        let mut model = self.model.borrow_mut();
        model.has_pending_change |= !is_final;
        model.partitions[index].start = start;
    }

    /// Makes one attempt to append a record to a random partition.
    pub async fn produce(&self, node: usize, chance: &mut Chance) -> Result<(), String> {
        let index = chance.below(self.model.borrow().partitions.len() as u64) as usize;
        self.produce_to(node, index, chance).await
    }

    /// Makes one attempt to append a record to each partition.
    pub async fn produce_to_all(&self, node: usize, chance: &mut Chance) -> Result<(), String> {
        let partitions = self.model.borrow().partitions.len();
        for index in 0..partitions {
            self.produce_to(node, index, chance).await?;
        }
        Ok(())
    }

    async fn produce_to(
        &self,
        node: usize,
        index: usize,
        chance: &mut Chance,
    ) -> Result<(), String> {
        let id = self.model.borrow().id;
        let bytes = pick(chance, &VALUE_BYTES);
        let value = self.tagged(&random_text(chance, bytes));
        let sent = timeout(ANSWER_MAX, self.send(node, index as u32, value.clone())).await;
        let sent = sent.map_err(|_| format!("n{node}: no response"))?;
        let offset = sent.map_err(|status| format!("n{node}: {status}"))?;
        let mut model = self.model.borrow_mut();
        if model.id == id {
            if offset < model.partitions[index].end {
                story::broken(
                    RECORDS_KEPT,
                    format!("n{node} reuses {offset} of {}/{index}", model.name),
                );
            }
            model.partitions[index].end = offset + 1;
            model.partitions[index].values.insert(offset, value);
        }
        Ok(())
    }

    fn tagged(&self, text: &str) -> Bytes {
        format!("{}{text}", self.model.borrow().tag()).into()
    }

    /// Returns the record's offset. The request includes the topic's id, so no other topic of this name may store it.
    async fn send(&self, node: usize, partition: u32, value: Bytes) -> Result<u64, Status> {
        let request = pb::ProduceRequest {
            topic: self.name(),
            topic_id: self.model.borrow().id,
            partition: Some(partition),
            records: vec![pb::Record { value: Some(value), ..Default::default() }],
            ..Default::default()
        };
        let cached = self.channels.borrow_mut().remove(&node);
        let channel = match cached {
            Some(channel) => channel,
            None => connection::grpc(node, &client_options()).await.map_err(Status::unavailable)?,
        };
        let mut client = pb::log_client::LogClient::new(channel.clone());
        let mut response = client.produce_once(request.clone()).await;
        // A request that meets the node's GOAWAY is cancelled before it is sent. gRPC allows a transparent retry then,
        // which tonic leaves to its caller.
        if response.as_ref().is_err_and(|it| it.code() == Code::Cancelled && it.source().is_some())
        {
            response = client.produce_once(request).await;
        }
        let response = response?.into_inner();
        self.channels.borrow_mut().insert(node, channel);
        match response.error {
            Some(error) => Err(Status::new(error.code.into(), error.message)),
            None => Ok(response.base_offset),
        }
    }
}

impl TopicModel {
    /// Returns the prefix of all values, which tells them from those of earlier topics with this name.
    fn tag(&self) -> String {
        format!("{}:", self.id)
    }

    /// Compares the model with the topic. `node` chooses the node for each request.
    pub async fn verify(&self, cluster: &Cluster, node: &dyn Fn() -> usize) {
        let compare = async || Ok(self.compare_shape(&describe(node(), &self.name).await?));
        eventually(cluster, "a topic has the shape and settings that it was given", compare).await;
        for index in 0..self.partitions.len() {
            let compare = async || {
                let node = node();
                let found = read_values(node, &self.name, index as u32).await?;
                Ok(self.compare_records(node, index, &found))
            };
            eventually(cluster, "deleted records stay deleted", compare).await;
        }
    }

    fn compare_shape(&self, found: &pb::TopicDescription) -> Mismatch {
        let size_limit = found.settings.as_ref().and_then(|it| it.values.get(SIZE_LIMIT));
        let has_settings = size_limit.cloned() == self.size_limit.map(|limit| limit.to_string())
            && found.replication_factor == self.replication_factor;
        let is_equal = found.id == self.id
            && found.partitions.len() == self.partitions.len()
            && (has_settings || self.has_pending_change);
        (!is_equal).then(|| format!("{found:?}"))
    }

    /// Fails the run if a record is missing or foreign. A deleted record is only a mismatch, because followers learn
    /// of the deletion later.
    fn compare_records(&self, node: usize, index: usize, found: &BTreeMap<u64, Bytes>) -> Mismatch {
        let PartitionModel { start, values, .. } = &self.partitions[index];
        let place = |offset: &u64| format!("offset {offset} of {}/{index} at n{node}", self.name);
        if let Some((offset, _)) =
            values.range(*start..).find(|(at, value)| found.get(*at) != Some(*value))
        {
            story::broken(RECORDS_KEPT, place(offset));
        }
        let tag = self.tag();
        if let Some((offset, _)) =
            found.iter().find(|(_, value)| !value.starts_with(tag.as_bytes()))
        {
            story::broken("a recreated topic has no old records", place(offset));
        }
        found.range(..*start).next().map(|(offset, _)| place(offset))
    }
}

/// Returns text that compresses to no less than half its length.
pub fn random_text(chance: &mut Chance, bytes: usize) -> String {
    let mut text = String::new();
    while text.len() < bytes {
        text += &format!("{:016x}", chance.next_u64());
    }
    text
}

/// Deletes a partition's records before `start`. Returns `false` if an attempt got no response. Kafka's request
/// has no topic id, so that attempt may still arrive, and would then apply to any topic with this name.
pub async fn delete_records(cluster: &Cluster, topic: &str, partition: u32, start: u64) -> bool {
    const VERSION: i16 = 1;
    const TIMEOUT_MS: i32 = 1_000;
    story::say(format!("the records before {start} of {topic}/{partition} are deleted"));
    let partition = DeleteRecordsPartition::default()
        .with_partition_index(partition as i32)
        .with_offset(start as i64);
    let topic =
        DeleteRecordsTopic::default().with_name(topic_name(topic)).with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default().with_timeout_ms(TIMEOUT_MS);
    let frame = frame_of(VERSION, &request.with_topics(vec![topic]));
    let mut unanswered = 0;
    let mut turn = 0;
    let attempt = async || {
        let nodes = cluster.nodes();
        for _ in &nodes {
            turn += 1;
            let address = node::address(nodes[turn % nodes.len()], Port::Kafka);
            let Ok(mut stream) = connection::open(address, &client_options()).await else {
                continue;
            };
            unanswered += 1;
            let Ok(response) = connection::kafka(&mut stream, &frame).await else { continue };
            unanswered -= 1;
            let response = response_in::<DeleteRecordsRequest>(VERSION, response);
            match ResponseError::try_from_code(response.topics[0].partitions[0].error_code) {
                None => return Ok(()),
                Some(ResponseError::NotLeaderOrFollower) => {}
                Some(error) => return Err(format!("{address}: {error}")),
            }
        }
        Err("no node leads the partition".to_owned())
    };
    cluster.retry("records are deleted", attempt).await;
    unanswered == 0
}

async fn describe(node: usize, name: &str) -> Result<pb::TopicDescription, String> {
    let mut admin = connect(node, client_options()).await?.admin();
    let described = admin.describe_topic(pb::DescribeTopicRequest { name: name.into() }).await;
    described.map_err(|error| format!("n{node}: {error}"))
}

/// Reads a whole partition linearizably, and returns its values by offset.
pub async fn read_values(
    node: usize,
    topic: &str,
    partition: u32,
) -> Result<BTreeMap<u64, Bytes>, String> {
    let mut client = connect(node, client_options()).await?;
    let target = Target { topic: topic.into(), partition };
    let options = FetchOptions { consistency: Consistency::Linearizable, ..read::from_start() };
    let failed = |error: ClientError| format!("n{node}: {error}");
    let mut chunks = client.fetch(&target, options).await.map_err(failed)?;
    let mut values = BTreeMap::new();
    while let Some(chunk) = chunks.next().await.map_err(failed)? {
        let records = batch::records(chunk.batches, BatchLimits::default()).map(Result::unwrap);
        values.extend(records.map(|(offset, record)| (offset.0, record.value.unwrap().0)));
    }
    Ok(values)
}
