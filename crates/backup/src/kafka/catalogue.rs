//! Builds the cluster metadata for a backup of Kafka. The catalogue is built by applying ordinary catalogue commands,
//! and Kafka's committed offsets are written as records of the internal topic for consumer groups.

use super::brokers::{SourceKafkaClient, SourceTopic};
use super::error::check;
use super::source_snapshot::SourceMetadataSnapshot;
use super::{KafkaError, KafkaFault};
use crate::error::failed;
use crate::lease::now_ms;
use crate::run::BackupDestination;
use crate::unfinished::StoredPartitions;
use crate::writer::PartitionFileWriter;
use crate::{BackupError, Manifest, Partition};
use bytes::Bytes;
use duramen_admin::kafka::imported_settings;
use duramen_log::batch::BatchBuilder;
use duramen_metadata::cluster::{
    Catalogue, CatalogueRecord, Command, INTERNAL, NodeReport, PROTOCOL, PROTOCOL_MIN,
    REPLICATION_MAX, TopicSettings,
};
use duramen_model::{FIRST_TOPIC, Offset, Term, Timestamp, TopicId, TopicName};
use duramen_services::groups::{self, StoredGroupOffset, partition_of_group};
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeMap;
use std::time::Duration;

/// The id of the default topic `log`, which every cluster has.
const DEFAULT_TOPIC_ID: TopicId = TopicId(1);
/// The id of the internal topic for consumer groups.
const GROUPS_TOPIC_ID: TopicId = TopicId(2);
const GROUPS_REPLICAS: u32 = 3;
/// The maximum number of topics whose settings are fetched from Kafka in one request.
const TOPICS_MAX: usize = 200;
/// The maximum number of committed offsets in one record batch.
const OFFSETS_PER_BATCH_MAX: usize = 200;
/// Kafka's resource type for topics.
const TOPIC_RESOURCE_TYPE: i8 = 2;
/// The default of `delete.retention.ms` in Kafka.
const DEFAULT_DELETE_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

/// The name and id of the catalogue's only node, which represents Kafka. A restore never keeps this node.
const NODE: &str = "kafka";
/// The label that marks a backup as final, meaning that Kafka did not change while it was copied. The label is set on
/// the catalogue's placeholder node.
const FINAL_LABEL: &str = "final";

/// Whether a backup of a Kafka cluster is final, meaning that the cluster did not change while it was being copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KafkaBackupKind {
    /// Kafka was verified not to change during the copy.
    Final,
    /// Kafka's clients may have been running, or the backup is from an older version that did not record its kind.
    Preliminary,
}

impl KafkaBackupKind {
    /// Returns the kind of a backup of Kafka, or `None` for a backup of a duramen cluster.
    pub fn of(manifest: &Manifest) -> Option<Self> {
        let catalogue = manifest.snapshot().ok()?;
        let node = catalogue.nodes.values().find(|node| node.uuid == NODE)?;
        Some(if node.labels.contains_key(FINAL_LABEL) { Self::Final } else { Self::Preliminary })
    }
}

pub(super) struct KafkaBackupCatalogue<'s> {
    catalogue: Catalogue,
    pub topics: Vec<TopicToBackUp<'s>>,
}

pub(super) struct TopicToBackUp<'s> {
    pub name: &'s TopicName,
    pub source: &'s SourceTopic,
    /// The topic's id in the backup. It stays the same across backups, because a backup can reuse earlier files only if
    /// the topic id matches.
    pub id: TopicId,
    /// A fingerprint by which a later backup recognises this topic. It is a hash of the name, the id in Kafka, and
    /// whether the topic is compacted. The manifest stores it in the `cut_id` of each partition.
    pub identity: u64,
    /// The time for which Kafka retains a tombstone, if the topic is compacted.
    pub delete_retention: Option<Duration>,
    settings: TopicSettings,
}

fn identity(name: &TopicName, source: &SourceTopic, is_compacted: bool) -> u64 {
    let text = format!("{name} {:x} {is_compacted}", source.uuid);
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    digest.as_ref()[..8].iter().fold(0, |all, byte| all << 8 | u64::from(*byte))
}

impl<'s> KafkaBackupCatalogue<'s> {
    /// Assigns ids to the topics and builds the catalogue. `stored` holds the partitions of earlier backups of this
    /// Kafka cluster.
    pub async fn of(
        brokers: &SourceKafkaClient<'_>,
        survey: &'s SourceMetadataSnapshot,
        stored: &StoredPartitions,
        not_copied: &mut Vec<String>,
    ) -> Result<Self, KafkaError> {
        let known: BTreeMap<_, _> = stored
            .values()
            .filter(|it| it.topic > GROUPS_TOPIC_ID)
            .map(|it| (it.topic, it.cut_id))
            .collect();
        let mut last = known.last_key_value().map_or(GROUPS_TOPIC_ID, |(id, _)| *id);
        let known: BTreeMap<_, _> =
            known.into_iter().map(|(id, identity)| (identity, id)).collect();
        let all = Vec::from_iter(&survey.topics);
        let mut topics = Vec::new();
        let mut left_out = BTreeMap::<String, Vec<&str>>::new();
        for chunk in all.chunks(TOPICS_MAX) {
            let described = brokers.with_retries(async || settings(brokers, chunk).await).await?;
            for (&(name, source), (settings, others)) in chunk.iter().zip(described) {
                others
                    .into_iter()
                    .for_each(|setting| left_out.entry(setting).or_default().push(name.as_str()));
                let delete_retention = settings
                    .for_replica(1, PROTOCOL)
                    .compaction()
                    .map(|it| it.tombstone_retention.unwrap_or(DEFAULT_DELETE_RETENTION));
                let identity = identity(name, source, delete_retention.is_some());
                let id = (name.as_str() == FIRST_TOPIC)
                    .then_some(DEFAULT_TOPIC_ID)
                    .or(known.get(&identity).copied());
                let id = id.unwrap_or_else(|| {
                    last = TopicId(last.0.saturating_add(1));
                    last
                });
                topics.push(TopicToBackUp {
                    name,
                    source,
                    id,
                    identity,
                    delete_retention,
                    settings,
                });
            }
        }
        not_copied.extend(left_out.iter().map(|(setting, topics)| match topics.len() {
            1 => format!("the setting {setting} of {}", topics[0]),
            count => {
                format!("the setting {setting} of {} and {} more topics", topics[0], count - 1)
            }
        }));
        topics.sort_unstable_by_key(|topic| topic.id);
        let catalogue = catalogue(&brokers.cluster_id, brokers.source.is_final, &topics)
            .map_err(|reason| KafkaFault::Unsupported.with_reason(reason))?;
        Ok(Self { catalogue, topics })
    }

    pub fn encode(self) -> Bytes {
        CatalogueRecord::Snapshot { catalogue: self.catalogue, at: Offset(0) }.encode()
    }

    /// Writes the partitions that have no counterpart in Kafka. They belong to the internal topic for consumer groups,
    /// and to the empty default topic `log`.
    pub async fn write_other_partitions(
        &self,
        to: BackupDestination<'_>,
        survey: &SourceMetadataSnapshot,
    ) -> Result<Vec<Partition>, BackupError> {
        let empty = |topic, partition| {
            let (start, end, stable, files) = Default::default();
            Partition { topic, partition, start, end, stable, cut_id: 0, files }
        };
        let now = Timestamp(now_ms());
        let mut records = vec![Vec::new(); groups::PARTITIONS as usize];
        for ((group, at), position) in &survey.committed_offsets {
            let topic = self.catalogue.topics.get(&at.topic).map(|topic| topic.id);
            let stored = StoredGroupOffset {
                group: group.clone(),
                is_share: false,
                topic_partition: at.clone(),
                topic,
                committed: position.clone(),
            };
            records[partition_of_group(group, groups::PARTITIONS) as usize]
                .push(stored.into_change(now).record(now));
        }
        let mut partitions = Vec::new();
        for (number, records) in (0..).zip(records) {
            let mut writer = PartitionFileWriter::new(to, empty(GROUPS_TOPIC_ID, number));
            let mut builder = BatchBuilder::new();
            writer.extend_to(Offset(records.len() as u64));
            for (first, chunk) in
                (0..).step_by(OFFSETS_PER_BATCH_MAX).zip(records.chunks(OFFSETS_PER_BATCH_MAX))
            {
                chunk.iter().try_for_each(|record| builder.push(record)).map_err(failed)?;
                let Some(batch) = builder.finish() else { continue };
                writer.push(batch.stamped(Offset(first), 0).into_bytes()).await?;
            }
            partitions.push(writer.finish().await?);
        }
        partitions
            .extend((!survey.topics.contains_key(FIRST_TOPIC)).then(|| empty(DEFAULT_TOPIC_ID, 0)));
        Ok(partitions)
    }
}

/// Returns each topic's settings, and the names of the settings that are not copied.
async fn settings(
    brokers: &SourceKafkaClient<'_>,
    topics: &[(&TopicName, &SourceTopic)],
) -> Result<Vec<(TopicSettings, Vec<String>)>, KafkaError> {
    let resources = topics.iter().map(|(name, _)| {
        let name = StrBytes::from_string(name.to_string());
        DescribeConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE_TYPE)
            .with_resource_name(name)
            .with_configuration_keys(None)
    });
    let request = DescribeConfigsRequest::default().with_resources(resources.collect());
    // Look up a current leader to send the request to, because the brokers found earlier may have stopped since.
    let leader = brokers.topic(topics[0].0.as_str(), topics[0].1).await?.leaders.swap_remove(0);
    let response = brokers.send_request(&leader.address, 1..=4, &request).await?;
    for (name, source) in topics {
        let result = response.results.iter().find(|it| &*it.resource_name == name.as_str());
        if result.is_some_and(|it| it.error_code == Code::UnknownTopicOrPartition.code()) {
            // Distinguish a deleted topic from stale metadata on this broker. The lookup fails for a deleted topic.
            brokers.topic(name.as_str(), source).await?;
        }
    }
    let of_topic = |(name, _): &(&TopicName, _)| {
        let found = response.results.iter().find(|it| &*it.resource_name == name.as_str());
        let found = found.ok_or_else(|| {
            KafkaFault::Unavailable.with_reason(format!("a broker omits the settings of {name}"))
        })?;
        check(found.error_code, || format!("the settings of {name} (DescribeConfigs)"))?;
        let values = found
            .configs
            .iter()
            .filter_map(|it| Some((&*it.name, it.value.as_deref()?, it.config_source)));
        imported_settings(&values.collect::<Vec<_>>(), brokers.source.limits.batch_bytes_max as u64)
            .map_err(|reason| {
                KafkaFault::Unsupported
                    .with_reason(format!("the settings of {name} cannot be copied: {reason}"))
            })
    };
    topics.iter().map(of_topic).collect()
}

/// Builds the catalogue (the cluster metadata) that describes the Kafka topics in the backup. `topics` must be sorted
/// by id.
fn catalogue(
    cluster_id: &str,
    is_final: bool,
    topics: &[TopicToBackUp<'_>],
) -> Result<Catalogue, String> {
    let node = NodeReport {
        uuid: NODE.into(),
        name: NODE.into(),
        rpc_addr: NODE.into(),
        gossip_addr: String::new(),
        version: String::new(),
        protocol_min: PROTOCOL_MIN,
        protocol_max: PROTOCOL,
        labels: is_final.then(|| (FINAL_LABEL.into(), "true".into())).into_iter().collect(),
    };
    let mut names = groups::NAMES.iter().filter_map(|name| TopicName::new(name).ok());
    let name = names
        .find(|name| topics.iter().all(|topic| topic.name != name))
        .ok_or("all names for the groups topic are taken")?;
    let settings = TopicSettings([(INTERNAL.into(), groups::SERVICE.into())].into());
    let mut catalogue = Catalogue::default();
    for command in [
        Command::Found { cluster_id: cluster_id.into(), node },
        Command::CreateTopic {
            name,
            partitions: groups::PARTITIONS,
            replication_factor: GROUPS_REPLICAS,
            settings,
        },
    ] {
        catalogue.apply(&command).map_err(|error| error.message)?;
    }
    for topic in topics {
        let name = topic.name.clone();
        let settings = topic.settings.clone();
        let partitions = topic.source.leaders.len() as u32;
        let replication_factor = (topic.source.replicas as u32).clamp(1, REPLICATION_MAX);
        let command = if topic.id == DEFAULT_TOPIC_ID {
            Command::AlterTopic {
                name,
                partitions: Some(partitions),
                replication_factor: Some(replication_factor),
                settings,
            }
        } else {
            catalogue.last_topic = topic.id.0 - 1;
            Command::CreateTopic { name, partitions, replication_factor, settings }
        };
        catalogue
            .apply(&command)
            .map_err(|error| format!("the topic {} cannot be copied: {error}", topic.name))?;
        // Store Kafka's leader epochs as Raft terms. A restored cluster starts at higher terms, so its leader epochs
        // exceed those in the copied batches.
        let Some(mut created) = catalogue.topics.get_mut(topic.name) else { continue };
        for (placement, leader) in created.partitions.iter_mut().zip(&topic.source.leaders) {
            placement.term = Term(u64::try_from(leader.epoch).unwrap_or(0));
        }
    }
    Ok(catalogue)
}
