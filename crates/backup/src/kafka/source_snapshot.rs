//! Reads the state of the source cluster: first its topics, then the groups' committed offsets, and then the
//! partitions' offsets.

use super::brokers::{SourceKafkaClient, SourceTopic, SourceTopicListing, kafka_name};
use super::earlier_copies::EarlierKafkaBackupContents;
use super::error::check;
use super::groups::SourceGroupOffsets;
use super::{KafkaError, KafkaFault};
use duramen_api::groups::{CommittedOffset, TopicPartition};
use duramen_model::escape::one_line;
use duramen_model::{Offset, TopicName};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{BrokerId, ListOffsetsRequest};
use std::collections::{BTreeMap, BTreeSet};

/// The special `ListOffsets` timestamp that requests the log start offset.
const EARLIEST: i64 = -2;
/// The special `ListOffsets` timestamp that requests the log end offset.
const LATEST: i64 = -1;
/// The topic in which Confluent's Schema Registry stores its schemas.
pub const SCHEMAS_TOPIC: &str = "_schemas";

pub(super) struct SourceMetadataSnapshot {
    pub topics: BTreeMap<TopicName, SourceTopic>,
    pub committed_offsets: BTreeMap<(String, TopicPartition), CommittedOffset>,
    pub ends: BTreeMap<TopicName, Vec<SourceOffsetBounds>>,
    pub active_groups: BTreeSet<String>,
    pub not_copied: Vec<String>,
    pub unmatched_exclusions: Vec<String>,
}

/// The start offset, last stable offset and end offset of a partition in the source cluster.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SourceOffsetBounds {
    pub start: Offset,
    /// The first offset of the oldest open transaction, or `end` if there is none.
    pub stable: Offset,
    pub end: Offset,
}

fn fail_as_changed(what: String) -> Result<(), KafkaError> {
    Err(KafkaFault::Changed.with_reason(what))
}

impl SourceMetadataSnapshot {
    /// Reads the state of the source cluster. Fails if a topic or group of the `earlier` backups is missing although it
    /// is not known to have been deleted.
    pub async fn take(
        brokers: &SourceKafkaClient<'_>,
        earlier: &EarlierKafkaBackupContents,
    ) -> Result<Self, KafkaError> {
        let attempt = async || {
            let listing = brokers.listing().await?;
            check_complete(brokers, &listing, earlier).await?;
            let groups = SourceGroupOffsets::read(brokers, &listing, earlier).await?;
            let ends = fetch_offset_bounds(brokers, &listing.topics).await?;
            let SourceTopicListing { topics, mut not_copied, unmatched_exclusions, .. } = listing;
            not_copied.extend(groups.not_copied);
            if topics.contains_key(SCHEMAS_TOPIC) {
                not_copied.push(format!(
                    "schemas, other than as the records of {SCHEMAS_TOPIC}: \
                     `duramen schema import` imports them"
                ));
            }
            Ok(Self {
                topics,
                committed_offsets: groups.committed_offsets,
                ends,
                active_groups: groups.active_groups,
                not_copied,
                unmatched_exclusions,
            })
        };
        Box::pin(brokers.with_retries(attempt)).await
    }

    /// Returns the number of offsets to copy, summed over all partitions from their start to their last stable offset.
    pub fn offset_count(&self) -> u64 {
        self.ends.values().flatten().map(|it| it.stable.0 - it.start.0).sum()
    }

    fn partitions(&self) -> impl Iterator<Item = (&TopicName, usize, &SourceOffsetBounds)> {
        self.ends.iter().flat_map(|(name, all)| {
            all.iter().enumerate().map(move |(number, it)| (name, number, it))
        })
    }

    pub fn check_no_transaction(&self) -> Result<(), KafkaError> {
        match self.partitions().find(|(.., it)| it.stable < it.end) {
            Some((name, number, it)) => fail_as_changed(format!(
                "{name}/{number} has an open transaction or a running producer, from offset {} on",
                it.stable
            )),
            None => Ok(()),
        }
    }

    /// Fails if a topic was deleted and recreated since this snapshot was taken, because the backup may then contain
    /// records of the new topic.
    pub fn check_same_topics(&self, now: &SourceTopicListing) -> Result<(), KafkaError> {
        let is_other =
            |name, was: &SourceTopic| now.topics.get(name).is_some_and(|it| it.uuid != was.uuid);
        match self.topics.iter().find(|(name, was)| is_other(*name, was)) {
            Some((name, _)) => Err(KafkaFault::Replaced
                .with_reason(format!("the topic {name} was deleted and created again"))),
            None => Ok(()),
        }
    }

    /// Checks that Kafka has not changed between this snapshot and `after`. Start offsets are ignored, because
    /// retention advances them even in an idle cluster.
    pub fn check_same(&self, after: &Self) -> Result<(), KafkaError> {
        let shape = |of: &Self, name| {
            of.topics.get(name).map(|it: &SourceTopic| (it.uuid, it.leaders.len()))
        };
        let mut names = self.topics.keys().chain(after.topics.keys());
        if let Some(name) = names.find(|name| shape(self, *name) != shape(after, *name)) {
            return fail_as_changed(format!("the topic {name} was created, deleted or enlarged"));
        }
        let mut pairs = self.partitions().zip(after.partitions());
        if let Some(((name, number, was), (.., now))) =
            pairs.find(|(was, now)| was.2.end != now.2.end)
        {
            return fail_as_changed(format!(
                "the end of {name}/{number} has moved from {} to {}",
                was.end, now.end
            ));
        }
        let offset =
            |of: &Self, key| of.committed_offsets.get(key).map(|it: &CommittedOffset| it.offset);
        let mut keys = self.committed_offsets.keys().chain(after.committed_offsets.keys());
        match keys.find(|key| offset(self, *key) != offset(after, *key)) {
            Some((group, at)) => fail_as_changed(format!(
                "the committed offset of the group {} in {}/{} has moved",
                one_line(group),
                at.topic,
                at.partition
            )),
            None => Ok(()),
        }
    }
}

/// Checks for signs that Kafka has left topics out of the listing.
async fn check_complete(
    brokers: &SourceKafkaClient<'_>,
    listing: &SourceTopicListing,
    earlier: &EarlierKafkaBackupContents,
) -> Result<(), KafkaError> {
    if let Some(pattern) = listing.unmatched_inclusions.first() {
        return Err(KafkaFault::UnknownTopic
            .with_reason(format!("Kafka shows this client no topic {pattern}")));
    }
    let missing = earlier.topics.iter().filter(|name| !listing.topics.contains_key(*name));
    let missing: Vec<&str> = missing.map(TopicName::as_str).collect();
    brokers.confirm_deleted(&listing.brokers, &missing).await?;
    if listing.topics.is_empty() {
        return Err(
            KafkaFault::UnknownTopic.with_reason("Kafka shows this client no topic to copy")
        );
    }
    Ok(())
}

async fn fetch_offset_bounds(
    brokers: &SourceKafkaClient<'_>,
    topics: &BTreeMap<TopicName, SourceTopic>,
) -> Result<BTreeMap<TopicName, Vec<SourceOffsetBounds>>, KafkaError> {
    let mut led = BTreeMap::<&str, Vec<(&TopicName, usize)>>::new();
    for (name, topic) in topics {
        for (number, leader) in topic.leaders.iter().enumerate() {
            led.entry(&leader.address).or_default().push((name, number));
        }
    }
    let mut found = BTreeMap::new();
    for (address, partitions) in led {
        let starts = list_offsets(brokers, address, &partitions, EARLIEST, false).await?;
        let stables = list_offsets(brokers, address, &partitions, LATEST, true).await?;
        let ends = list_offsets(brokers, address, &partitions, LATEST, false).await?;
        for (at, partition) in partitions.into_iter().enumerate() {
            found.insert(
                partition,
                SourceOffsetBounds {
                    start: starts[at],
                    stable: stables[at].max(starts[at]),
                    end: ends[at],
                },
            );
        }
    }
    let of_topic = |name, count| (0..count).map(|number| found[&(name, number)]).collect();
    Ok(topics
        .iter()
        .map(|(name, topic)| (name.clone(), of_topic(name, topic.leaders.len())))
        .collect())
}

/// Returns the current start offset of a partition.
pub(super) async fn start_of(
    brokers: &SourceKafkaClient<'_>,
    leader: &str,
    partition: (&TopicName, usize),
) -> Result<Offset, KafkaError> {
    Ok(list_offsets(brokers, leader, &[partition], EARLIEST, false).await?[0])
}

/// Returns the current last stable offset of a partition.
pub(super) async fn stable_end_of(
    brokers: &SourceKafkaClient<'_>,
    leader: &str,
    partition: (&TopicName, usize),
) -> Result<Offset, KafkaError> {
    Ok(list_offsets(brokers, leader, &[partition], LATEST, true).await?[0])
}

/// Sends a `ListOffsets` request for `timestamp`, and returns the resulting offset of each partition. `partitions` must
/// be sorted by topic.
async fn list_offsets(
    brokers: &SourceKafkaClient<'_>,
    address: &str,
    partitions: &[(&TopicName, usize)],
    timestamp: i64,
    is_committed: bool,
) -> Result<Vec<Offset>, KafkaError> {
    let partition_request = |(_, number): &(_, usize)| {
        ListOffsetsPartition::default()
            .with_partition_index(*number as i32)
            .with_timestamp(timestamp)
    };
    let topics = partitions
        .chunk_by(|partition_response, next| partition_response.0 == next.0)
        .map(|some| {
            ListOffsetsTopic::default()
                .with_name(kafka_name(some[0].0.as_str()))
                .with_partitions(some.iter().map(partition_request).collect())
        });
    let request = ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_isolation_level(is_committed.into());
    let response =
        brokers.send_request(address, 2..=7, &request.with_topics(topics.collect())).await?;
    let mut found = BTreeMap::new();
    for topic in &response.topics {
        for partition_response in &topic.partitions {
            check(partition_response.error_code, || {
                format!("the offsets of {}/{}", &*topic.name.0, partition_response.partition_index)
            })?;
            found.insert(
                (&*topic.name.0, partition_response.partition_index),
                partition_response.offset,
            );
        }
    }
    let offsets = partitions.iter().map(|(name, number)| {
        let offset =
            found.get(&(name.as_str(), *number as i32)).and_then(|it| u64::try_from(*it).ok());
        offset.map(Offset).ok_or_else(|| {
            KafkaFault::Unavailable
                .with_reason(format!("the broker at {address} has no offsets of {name}/{number}"))
        })
    });
    offsets.collect()
}
