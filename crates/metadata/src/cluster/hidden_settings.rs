//! Hidden topic settings, which the nodes keep for their own use. Clients can neither see nor set these keys.
//!
//! Stored catalogues hold them as settings, so they cannot become fields without a migration.

use super::catalogue::{Catalogue, TopicSettings};
use super::check::TopicSettingValueType;
use super::command::Command;
use super::recovery::Recoveries;
use super::tables::TABLE_PARTITIONS;
use duramen_model::{FIRST_TOPIC, Feature, GroupId, TERM_STEP, TopicId, TopicName};

/// The key for the id of the marker object that identifies the cluster's object store. It is set on the topic `log`,
/// because that topic is never deleted.
const STORE_MARKER: &str = "store_marker";
/// The key that makes segments roll at a fraction of the topic's `retention_bytes`. It is present only if that limit
/// was set under a protocol with [`Feature::EarlyRoll`]. Older limits are exempt, because smaller segments would let
/// retention remove records that it has kept so far, and an upgrade must not delete anything.
const EARLY_ROLL: &str = "early_roll";
/// The key for the highest id of a topic that existed before protocol 17. It is set on the topic `log` by the upgrade.
const LAST_UPGRADED_TOPIC: &str = "last_upgraded_topic";
const RETENTION_BYTES: &str = "retention_bytes";

/// Returns whether `name` is a hidden setting.
pub fn is_hidden_setting(name: &str) -> bool {
    kind_of(name).is_some()
}

/// Returns whether the hidden setting `name` describes the cluster, rather than the topic that holds it.
pub(super) fn describes_cluster(name: &str) -> bool {
    [STORE_MARKER, LAST_UPGRADED_TOPIC].contains(&name)
}

/// Returns the type of the hidden setting `name`, and the first protocol version that accepts it.
pub(super) fn kind_of(name: &str) -> Option<(TopicSettingValueType, u32)> {
    match name {
        STORE_MARKER => Some((TopicSettingValueType::Service, Feature::StoreMarker.since())),
        EARLY_ROLL => Some((TopicSettingValueType::OneOf(&["true"]), Feature::EarlyRoll.since())),
        LAST_UPGRADED_TOPIC => {
            Some((TopicSettingValueType::Count, Feature::UpgradedTopics.since()))
        }
        TABLE_PARTITIONS => Some((TopicSettingValueType::Count, Feature::Tables.since())),
        _ => None,
    }
}

impl TopicSettings {
    /// Returns whether new segments roll at a fraction of the topic's `retention_bytes`.
    pub fn rolls_early(&self) -> bool {
        self.0.contains_key(EARLY_ROLL)
    }

    /// Updates the hidden keys after a change of settings. `self` must be the result of applying `changes` to `before`.
    pub(super) fn update_hidden(&mut self, before: &Self, changes: &Self, protocol: u32) {
        // Several nodes may write a marker object concurrently. The first id to be recorded wins.
        if let Some(id) = before.0.get(STORE_MARKER) {
            self.0.insert(STORE_MARKER.into(), id.clone());
        }
        if !self.is_table() {
            self.0.remove(TABLE_PARTITIONS);
        }
        if !self.0.contains_key(RETENTION_BYTES) {
            self.0.remove(EARLY_ROLL);
        } else if Feature::EarlyRoll.is_in(protocol) && changes.0.contains_key(RETENTION_BYTES) {
            self.0.insert(EARLY_ROLL.into(), "true".into());
        }
    }
}

impl Catalogue {
    /// Returns whether a topic may hold records from before protocol 17, because it existed at the upgrade or comes from a
    /// backup. Returns `None` before that upgrade, and for an unknown topic.
    pub fn is_upgraded_topic(&self, topic: TopicId, recoveries: &Recoveries) -> Option<bool> {
        if !self.supports(Feature::UpgradedTopics) {
            return None;
        }
        let last = self.topics.get(FIRST_TOPIC)?.settings.0.get(LAST_UPGRADED_TOPIC);
        let last = last.and_then(|id| id.parse::<u32>().ok());
        let first = GroupId::partition_of(topic, 0);
        let term = self.placement(first)?.term;
        // A recovery raises the term just as a restore does.
        let recovered = recoveries.partitions.get(&first.raw());
        let is_restored = recovered.map_or(term, |it| it.original_term).0 >= TERM_STEP;
        Some(is_restored || last.is_some_and(|last| topic.0 <= last))
    }

    pub(super) fn mark_topics_as_upgraded(&mut self) {
        if let Some(first) = self.topics.get_mut(FIRST_TOPIC) {
            first.settings.0.insert(LAST_UPGRADED_TOPIC.into(), self.last_topic.to_string());
        }
    }

    /// Returns the id of the marker object that identifies the cluster's object store, or `None` until a node has
    /// stored a marker.
    pub fn store_marker(&self) -> Option<&str> {
        self.topics.get(FIRST_TOPIC)?.settings.0.get(STORE_MARKER).map(String::as_str)
    }

    /// Removes the id of the object store's marker, so that a new cluster built from this catalogue does not inherit
    /// it.
    pub fn forget_store_marker(&mut self) {
        if let Some(first) = self.topics.get_mut(FIRST_TOPIC) {
            first.settings.0.remove(STORE_MARKER);
        }
    }
}

impl Command {
    /// Returns a command that records the id of the object store's marker. The command has no effect if the catalogue
    /// already has an id.
    pub fn keep_store_marker(id: &str) -> Self {
        Self::AlterTopic {
            name: TopicName::new(FIRST_TOPIC).expect("a valid name"),
            partitions: None,
            replication_factor: None,
            settings: TopicSettings([(STORE_MARKER.into(), id.into())].into()),
        }
    }
}
