//! A snapshot of the cluster's topics, by name and by id. All groups of a coordinator share one list.

use duramen_api::queue;
use duramen_metadata::cluster::Catalogue;
use duramen_model::{TopicId, TopicName};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Weak};

/// A fingerprint of a topic list, which changes when a topic is created, deleted, undeleted or given more partitions.
pub(super) type TopicListFingerprint = (u32, usize, u64, u64);

/// A topic in a [`ClusterTopicsSnapshot`].
#[derive(Debug)]
pub struct AssignableTopic {
    pub id: TopicId,
    pub name: TopicName,
    pub partitions: u32,
    /// Whether the topic is a namespace of the work queue. Kafka clients do not see such topics when they list all
    /// topics, so no pattern matches them.
    pub is_namespace: bool,
}

/// The cluster's topics as of one version of the catalogue, indexed by id and by name.
#[derive(Debug, Default)]
pub struct ClusterTopicsSnapshot {
    source: Weak<Catalogue>,
    pub(super) fingerprint: TopicListFingerprint,
    by_id: BTreeMap<TopicId, AssignableTopic>,
    by_name: BTreeMap<TopicName, TopicId>,
}

impl ClusterTopicsSnapshot {
    /// Builds a new snapshot of the topics in `catalogue`. Returns `None` if this snapshot was already built from it.
    #[must_use]
    pub fn rebuild_if_changed(&self, catalogue: &Arc<Catalogue>) -> Option<Self> {
        if self.source.as_ptr() == Arc::as_ptr(catalogue) {
            return None;
        }
        let live = catalogue.topics.iter().filter(|(_, topic)| topic.deletion.is_none());
        let topics = live.map(|(name, topic)| AssignableTopic {
            id: topic.id,
            name: name.clone(),
            // List a topic that is being restored right away, but without partitions. Subscriptions examine only topic
            // ids above the highest that they have seen, so they could miss the topic if it appeared later.
            partitions: topic.settings.restoring().map_or(topic.partitions.len() as u32, |_| 0),
            is_namespace: topic.internal() == Some(queue::SERVICE),
        });
        let list = Self::new(catalogue.last_topic, catalogue.deletions.renames, topics.collect());
        Some(Self { source: Arc::downgrade(catalogue), ..list })
    }

    /// Creates a snapshot of `topics`. `newest` is the id of the most recently created topic, which may have been
    /// deleted since. `renames` grows when a topic is undeleted.
    #[must_use]
    pub fn new(newest: u32, renames: u64, topics: Vec<AssignableTopic>) -> Self {
        let mut list = Self { fingerprint: (newest, topics.len(), 0, renames), ..Self::default() };
        for topic in topics {
            list.fingerprint.2 += u64::from(topic.partitions);
            list.by_name.insert(topic.name.clone(), topic.id);
            list.by_id.insert(topic.id, topic);
        }
        list
    }

    pub(super) fn newest(&self) -> u32 {
        self.fingerprint.0
    }

    pub(super) fn renames(&self) -> u64 {
        self.fingerprint.3
    }

    pub(crate) fn get(&self, id: TopicId) -> Option<&AssignableTopic> {
        self.by_id.get(&id)
    }

    pub(crate) fn id_of(&self, name: &TopicName) -> Option<TopicId> {
        self.by_name.get(name).copied()
    }

    /// Returns a topic's partition count, or 0 if it is not listed.
    pub(crate) fn partitions(&self, id: TopicId) -> u32 {
        self.get(id).map_or(0, |topic| topic.partitions)
    }

    /// Returns the topics that were created after the topic with the id `number`.
    pub(super) fn after(&self, number: u32) -> impl Iterator<Item = &AssignableTopic> {
        let later = self.by_id.range((Bound::Excluded(TopicId(number)), Bound::Unbounded));
        later.map(|(_, topic)| topic)
    }
}
