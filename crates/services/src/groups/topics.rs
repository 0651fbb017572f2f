//! Ties committed offsets to their topic. A topic that is recreated under the same name has a new id, so each offset
//! stores the topic id, and is removed once the catalogue shows that its topic is gone.

use super::ClusterTopicsSnapshot;
use super::group::ConsumerGroupWithOffsets;
use super::step::GroupEventInputsAndEffects;
use super::stored;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::{Feature, TopicId, TopicName};
use std::fmt;
use std::sync::Arc;

/// Looks up the cluster's topics in this node's copy of the catalogue, which may be stale.
pub trait TopicLookup: Send + Sync + fmt::Debug {
    /// Looks a name up in one version of the catalogue.
    fn find(&self, name: &TopicName) -> TopicIds;

    /// Returns the id of the topic with this name.
    fn id_of(&self, name: &TopicName) -> Option<TopicId> {
        self.find(name).current
    }

    /// Returns the catalogue's version, which changes with every catalogue update that affects committed offsets.
    fn version(&self) -> TopicMetadataVersion;

    /// Returns a new snapshot of the cluster's topics, or `None` if the snapshot `known` is still current.
    fn list(&self, known: &ClusterTopicsSnapshot) -> Option<ClusterTopicsSnapshot>;

    /// Returns whether all nodes can read the records of a feature.
    fn supports(&self, feature: Feature) -> bool;
}

/// The result of [`TopicLookup::find`].
#[derive(Debug, Clone, Copy)]
pub struct TopicIds {
    /// The id of the topic that has the name.
    pub current: Option<TopicId>,
    /// The id of the newest topic of any name, even if it has been deleted.
    pub newest: TopicId,
}

/// A version of the catalogue, for detecting changes to its topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicMetadataVersion {
    /// The id of the newest topic, even if it has been deleted.
    pub newest: TopicId,
    /// The number of deleted topics.
    pub deleted: usize,
}

impl ConsumerGroupWithOffsets {
    /// Removes the committed offsets of deleted topics.
    ///
    /// An offset that was stored without a topic id is attributed to the current topic of that name. This waits until
    /// the catalogue is confirmed as current, because a stale catalogue may lack that topic.
    pub fn reconcile(&mut self, step: &mut GroupEventInputsAndEffects) {
        self.update_topic_list(step);
        let topics = Arc::clone(&step.topics);
        let version = topics.version();
        let is_confirmed = step.are_topics_confirmed;
        if self.reconciled.replace((version, is_confirmed)) == Some((version, is_confirmed)) {
            return;
        }
        self.remove_offsets(
            // Keep offsets whose topic id is newer than this node's catalogue. An earlier coordinator may have known
            // topics that this node has not learned of yet.
            |at, committed| {
                let TopicIds { current, newest } = topics.find(&at.topic);
                match (committed.topic, current) {
                    (Some(own), Some(now)) => {
                        own < now && !is_injected(InjectedBug::PositionsByName)
                    }
                    (Some(own), None) => own <= newest,
                    (None, now) => is_confirmed && now.is_none(),
                }
            },
            step,
        );
        if is_confirmed {
            for (at, committed) in &mut self.offsets {
                committed.topic = committed.topic.or_else(|| topics.id_of(&at.topic));
            }
        }
    }

    /// Rewrites up to `count` old offset records to include their topic id. Returns `true` if none remain to rewrite.
    pub fn store_topic_ids(&mut self, count: usize, step: &mut GroupEventInputsAndEffects) -> bool {
        let all = self.offsets.iter_mut();
        let mut left = all.filter(|(_, known)| !known.stores_topic && known.topic.is_some());
        for (at, committed) in left.by_ref().take(count) {
            committed.stores_topic = true;
            // Refresh the timestamp if the group has members, so that the offset does not expire early. Older releases
            // did not refresh it when members committed the same offset again.
            if !self.members.is_empty() {
                committed.committed_at = step.now.wall;
            }
            step.change(stored::offset_key(&self.id, at), Some(stored::encode_offset(committed)));
        }
        left.next().is_none()
    }
}
