//! Requests to the Kafka port of one node.

use super::caller::{Failure, Outcome};
use super::history::{Answer, Group, Partition, RECORDS, Request};
use crate::kafka::{self, frame_of, group_id, response_in, subscription, topic_name};
use duramen::log::batch::{self, BatchBuilder, BatchLimits};
use duramen_model::{Record, Timestamp};
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    FetchRequest, FindCoordinatorRequest, JoinGroupRequest, ListGroupsRequest, ListOffsetsRequest,
    MetadataRequest, OffsetCommitRequest, OffsetFetchRequest, ProduceRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::{self};
use std::collections::BTreeMap;

/// The longest session that a node grants: no member expires during a fault.
const SESSION_MS: i32 = 30 * 60 * 1000;
const FETCH_BYTES_MAX: i32 = 1 << 20;
/// Stands for the end of a partition in `ListOffsets`.
const LATEST: i64 = -1;

pub struct Connection(kafka::Connection);

/// This workload counts nodes from 0.
fn node_at(host: &str) -> usize {
    kafka::node_at(host).unwrap() - 1
}

/// Goes on if the code is that of success. Kafka's own table says after which errors clients try again.
fn success(code: i16) -> Result<(), Failure> {
    match Code::try_from_code(code) {
        None => Ok(()),
        Some(code) if code.is_retriable() => Err(Failure::Retriable),
        Some(code) => Err(Failure::Denied(code.to_string())),
    }
}

impl Connection {
    pub async fn open(node: usize) -> Option<Self> {
        kafka::Connection::open(node + 1).await.map(Self)
    }

    pub async fn ask(&mut self, request: &Request) -> Outcome {
        match request {
            Request::Metadata { topic } => self.metadata(*topic).await,
            Request::Produce { partition, value } => self.produce(*partition, value).await,
            Request::Fetch { partition, offset } => self.fetch(*partition, *offset).await,
            Request::End { partition } => self.end(*partition).await,
            Request::Coordinator { group } => {
                let request = FindCoordinatorRequest::default().with_key(group.clone().into());
                let found = self.exchange(2, request).await?;
                success(found.error_code)?;
                Ok(Answer::Node(node_at(&found.host)))
            }
            Request::Join { group } => self.join(group).await,
            Request::Commit { group, position } => self.commit(group, *position).await,
            Request::Position { group } => self.position(group).await,
            Request::ListGroups => {
                let listed = self.exchange(2, ListGroupsRequest::default()).await?;
                success(listed.error_code)?;
                Ok(Answer::Names(listed.groups.iter().map(|it| it.group_id.to_string()).collect()))
            }
            other => panic!("{other:?} is not for the Kafka port"),
        }
    }

    async fn exchange<Q: protocol::Request>(
        &mut self,
        version: i16,
        request: Q,
    ) -> Result<Q::Response, Failure> {
        Ok(response_in::<Q>(version, self.0.exchange(&frame_of(version, &request)).await?))
    }

    async fn metadata(&mut self, topic: Option<&'static str>) -> Outcome {
        let named =
            |topic| vec![MetadataRequestTopic::default().with_name(Some(topic_name(topic)))];
        let request = MetadataRequest::default().with_topics(topic.map(named));
        let answer = self.exchange(7, request.with_allow_auto_topic_creation(false)).await?;
        // Clients ignore such an answer.
        if answer.brokers.is_empty() {
            return Err(Failure::Retriable);
        }
        let brokers = answer.brokers.iter();
        let brokers: BTreeMap<i32, usize> =
            brokers.map(|it| (it.node_id.0, node_at(&it.host))).collect();
        let mut leaders = BTreeMap::new();
        // In this answer, clients take "unknown topic" to mean that there is none.
        let unknown = Code::UnknownTopicOrPartition.code();
        for topic in answer.topics.iter().filter(|topic| topic.error_code != unknown) {
            if let Err(denied @ Failure::Denied(_)) = success(topic.error_code) {
                return Err(denied);
            }
            let partitions = topic.partitions.iter();
            let led = partitions
                .filter_map(|it| Some((it.partition_index, *brokers.get(&it.leader_id.0)?)));
            leaders.insert(topic.name.as_ref().unwrap().to_string(), led.collect());
        }
        Ok(Answer::Metadata { brokers: brokers.into_values().collect(), leaders })
    }

    async fn produce(&mut self, (topic, index): Partition, value: &str) -> Outcome {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
        let mut builder = BatchBuilder::new();
        builder.push(&Record::of_value(value.as_bytes().to_vec(), Timestamp(now))).unwrap();
        let records = builder.finish().map(|batch| batch.into_bytes());
        let partition = PartitionProduceData::default().with_index(index).with_records(records);
        let topic = TopicProduceData::default().with_name(topic_name(topic));
        let request = ProduceRequest::default().with_acks(-1).with_timeout_ms(30_000);
        let request = request.with_topic_data(vec![topic.with_partition_data(vec![partition])]);
        let answer = self.exchange(7, request).await?;
        let stored = &answer.responses[0].partition_responses[0];
        success(stored.error_code).map(|()| Answer::Offset(stored.base_offset))
    }

    /// Names no leader epoch, like older clients: the node must find out by itself that it was replaced.
    async fn fetch(&mut self, (topic, index): Partition, offset: i64) -> Outcome {
        let partition = FetchPartition::default().with_partition(index).with_fetch_offset(offset);
        let partitions = vec![partition.with_partition_max_bytes(FETCH_BYTES_MAX)];
        let topic = FetchTopic::default().with_topic(topic_name(topic)).with_partitions(partitions);
        let request = FetchRequest::default().with_max_bytes(FETCH_BYTES_MAX);
        let answer = self.exchange(11, request.with_topics(vec![topic])).await?;
        success(answer.error_code)?;
        let found = &answer.responses[0].partitions[0];
        if found.error_code == Code::OffsetOutOfRange.code() {
            return Ok(Answer::OutOfRange);
        }
        success(found.error_code)?;
        let records =
            batch::records(found.records.clone().unwrap_or_default(), BatchLimits::default());
        let records = records.map(|item| {
            let (at, record) = item.expect("stored batches can be read");
            (at.0 as i64, String::from_utf8_lossy(&record.value.unwrap()).into_owned())
        });
        Ok(Answer::Records(records.filter(|(at, _)| *at >= offset).collect()))
    }

    async fn end(&mut self, (topic, index): Partition) -> Outcome {
        let partition =
            ListOffsetsPartition::default().with_partition_index(index).with_timestamp(LATEST);
        let topic = ListOffsetsTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = ListOffsetsRequest::default().with_replica_id((-1).into());
        let answer = self.exchange(4, request.with_topics(vec![topic])).await?;
        let found = &answer.topics[0].partitions[0];
        success(found.error_code).map(|()| Answer::Offset(found.offset))
    }

    async fn join(&mut self, group: &str) -> Outcome {
        let protocol = JoinGroupRequestProtocol::default().with_name("range".into());
        let request = JoinGroupRequest::default()
            .with_group_id(group_id(group))
            .with_session_timeout_ms(SESSION_MS)
            .with_rebalance_timeout_ms(SESSION_MS)
            .with_protocol_type("consumer".into())
            .with_protocols(vec![protocol.with_metadata(subscription(RECORDS))]);
        let joined = self.exchange(2, request).await?;
        success(joined.error_code)?;
        let generation = joined.generation_id;
        let member = joined.member_id;
        let assignment = SyncGroupRequestAssignment::default().with_member_id(member.clone());
        let request = SyncGroupRequest::default()
            .with_group_id(group_id(group))
            .with_generation_id(generation)
            .with_member_id(member.clone())
            .with_assignments(vec![assignment]);
        success(self.exchange(2, request).await?.error_code)?;
        Ok(Answer::Joined { generation, member: member.to_string() })
    }

    async fn commit(&mut self, group: &Group, position: i64) -> Outcome {
        let (generation, member) = group.member.clone().unwrap_or((-1, String::new()));
        let partitions =
            vec![OffsetCommitRequestPartition::default().with_committed_offset(position)];
        let topic = OffsetCommitRequestTopic::default().with_name(topic_name(RECORDS));
        let request = OffsetCommitRequest::default()
            .with_group_id(group_id(&group.name))
            .with_generation_id_or_member_epoch(generation)
            .with_member_id(member.into())
            .with_topics(vec![topic.with_partitions(partitions)]);
        let answer = self.exchange(7, request).await?;
        success(answer.topics[0].partitions[0].error_code).map(|()| Answer::Done)
    }

    async fn position(&mut self, group: &str) -> Outcome {
        let topic = OffsetFetchRequestTopic::default().with_name(topic_name(RECORDS));
        let request = OffsetFetchRequest::default()
            .with_group_id(group_id(group))
            .with_topics(Some(vec![topic.with_partition_indexes(vec![0])]));
        let answer = self.exchange(5, request).await?;
        success(answer.error_code)?;
        let found = &answer.topics[0].partitions[0];
        success(found.error_code).map(|()| Answer::Offset(found.committed_offset))
    }
}
