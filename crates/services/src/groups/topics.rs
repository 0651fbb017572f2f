//! Ties committed offsets to their topic. A topic that is recreated under the same name has a new id, so each offset
//! stores the topic id. While its topic is deleted, an offset is *parked*: no request sees it, and it does not expire.
//! It is removed once the catalogue shows that its topic is purged.

use super::ClusterTopicsSnapshot;
use super::committed_offsets::CommittedOffsetEntry;
use super::group::ConsumerGroupWithOffsets;
use super::step::GroupEventInputsAndEffects;
use super::stored::{self, ParkedOffsetKey};
use duramen_api::groups::TopicPartition;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::{Feature, TopicId, TopicName};
use std::collections::btree_map::Entry;
use std::fmt;

/// Looks up the cluster's topics in this node's copy of the catalogue, which may be stale.
pub trait TopicLookup: Send + Sync + fmt::Debug {
    /// Returns the id of the topic with this name.
    fn id_of(&self, name: &TopicName) -> Option<TopicId>;

    fn status(&self, topic: TopicId) -> TopicStatus;

    /// Returns the catalogue's version, which changes with every catalogue update that affects committed offsets.
    fn version(&self) -> TopicMetadataVersion;

    /// Returns a new snapshot of the cluster's topics, or `None` if the snapshot `known` is still current.
    fn list(&self, known: &ClusterTopicsSnapshot) -> Option<ClusterTopicsSnapshot>;

    /// Returns whether all nodes can read the records of a feature.
    fn supports(&self, feature: Feature) -> bool;
}

/// A version of the catalogue, for detecting changes to its topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicMetadataVersion {
    /// The id of the newest topic, even if it has been deleted.
    pub newest: TopicId,
    /// Grows whenever a topic is deleted, undeleted or purged.
    pub deletions: u64,
}

/// What has become of the topic with some id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicStatus {
    /// The topic is newer than this node's catalogue.
    NotKnownYet,
    Named(TopicName),
    /// The topic can still be undeleted.
    Deleted,
    Purged,
}

/// What to do with state that a group has for a topic's id under a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disposal {
    Use,
    /// Keep it, but hide it.
    Park,
    Remove,
    /// Change nothing, because an earlier coordinator knew more.
    Leave,
}

impl GroupEventInputsAndEffects {
    pub fn disposal_of(&self, topic: TopicId, name: &TopicName) -> Disposal {
        match self.topics.status(topic) {
            TopicStatus::NotKnownYet => Disposal::Leave,
            TopicStatus::Named(current) if current == *name => Disposal::Use,
            // The topic was undeleted under another name. In a stale catalogue, that may be its former name.
            TopicStatus::Named(_) if self.are_topics_confirmed => Disposal::Remove,
            TopicStatus::Deleted if is_injected(InjectedBug::ForgetOffsetsOfDeleted) => {
                Disposal::Remove
            }
            TopicStatus::Named(_) | TopicStatus::Deleted => Disposal::Park,
            TopicStatus::Purged => Disposal::Remove,
        }
    }
}

impl ConsumerGroupWithOffsets {
    /// Parks the committed offsets of deleted topics, brings back those of undeleted topics, and removes those of purged
    /// topics. Returns `false` if that needs another step.
    ///
    /// An offset that was stored without a topic id is attributed to the current topic of that name. This waits until
    /// the catalogue is confirmed as current, because a stale catalogue may lack that topic.
    pub fn reconcile(&mut self, step: &mut GroupEventInputsAndEffects) -> bool {
        self.update_topic_list(step);
        let is_confirmed = step.are_topics_confirmed;
        let version = Some((step.topics.version(), is_confirmed));
        if self.reconciled == version {
            return true;
        }
        let mut disposals = Vec::new();
        for (at, committed) in &mut self.offsets {
            let current = step.topics.id_of(&at.topic);
            committed.topic = committed.topic.or(current.filter(|_| is_confirmed));
            let disposal = match committed.topic {
                _ if current.is_some() && is_injected(InjectedBug::PositionsByName) => continue,
                Some(own) if Some(own) == current => continue,
                Some(own) => step.disposal_of(own, &at.topic),
                None if is_confirmed => Disposal::Remove,
                None => continue,
            };
            disposals.push((at.clone(), disposal));
        }
        for (at, disposal) in disposals {
            if matches!(disposal, Disposal::Park | Disposal::Remove)
                && !step.is_full()
                && let Some(committed) = self.offsets.remove(&at)
            {
                step.change(stored::offset_key(&self.id, &at), None);
                if disposal == Disposal::Park {
                    self.park(at, committed, step);
                }
            }
        }
        for key in self.parked_offsets.keys().cloned().collect::<Vec<_>>() {
            if !step.is_full() {
                self.reconcile_parked(key, step);
            }
        }
        self.reconciled = version.filter(|_| !step.is_full());
        self.reconciled.is_some()
    }

    fn reconcile_parked(&mut self, key: ParkedOffsetKey, step: &mut GroupEventInputsAndEffects) {
        let (topic, at) = &key;
        let current = self.offsets.get(at).map(|known| known.topic);
        let comes_back = match (step.disposal_of(*topic, &at.topic), current) {
            (Disposal::Use, None) => true,
            // A later commit has replaced it.
            (Disposal::Use, Some(own)) if own == Some(*topic) => false,
            (Disposal::Remove, _) => false,
            _ => return,
        };
        step.change(stored::parked_key(&self.id, &key), None);
        if let Some(parked) = self.parked_offsets.remove(&key).filter(|_| comes_back) {
            // The time for which the topic was deleted must not make the offset expire.
            let committed = CommittedOffsetEntry { committed_at: step.now.wall, ..parked };
            self.store_offset(key.1, committed, step);
        }
    }

    /// Stores a committed offset. One of another topic with the same name is parked, in case that topic comes back.
    pub fn store_offset(
        &mut self,
        at: TopicPartition,
        committed: CommittedOffsetEntry,
        step: &mut GroupEventInputsAndEffects,
    ) {
        let topic = committed.topic;
        step.change(stored::offset_key(&self.id, &at), Some(stored::encode_offset(&committed)));
        match self.offsets.entry(at) {
            Entry::Vacant(entry) => _ = entry.insert(committed),
            Entry::Occupied(mut entry) => {
                let replaced = entry.insert(committed);
                if replaced.topic != topic && step.topics.supports(Feature::Undelete) {
                    let at = entry.key().clone();
                    self.park(at, replaced, step);
                    self.reconciled = None;
                }
            }
        }
    }

    fn park(
        &mut self,
        at: TopicPartition,
        committed: CommittedOffsetEntry,
        step: &mut GroupEventInputsAndEffects,
    ) {
        let Some(topic) = committed.topic else { return };
        let key = (topic, at);
        let parked = CommittedOffsetEntry { stores_topic: true, ..committed };
        step.change(stored::parked_key(&self.id, &key), Some(stored::encode_offset(&parked)));
        self.parked_offsets.insert(key, parked);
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
