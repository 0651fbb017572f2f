//! Hidden topic settings, which the nodes keep for their own use. Clients can neither see nor set these keys.

use super::catalogue::TopicSettings;
use super::check::TopicSettingValueType;
use super::stored::{LAST_UPGRADED_TOPIC, STORE_MARKER};
use super::tables::TABLE_PARTITIONS;
use duramen_model::Feature;

/// The key that makes segments roll at a fraction of the topic's `retention_bytes`. It is present only if that limit
/// was set under a protocol with [`Feature::EarlyRoll`]. Older limits are exempt, because smaller segments would let
/// retention remove records that it has kept so far, and an upgrade must not delete anything.
const EARLY_ROLL: &str = "early_roll";
const RETENTION_BYTES: &str = "retention_bytes";

/// Returns whether `name` is a hidden setting.
pub fn is_hidden_setting(name: &str) -> bool {
    kind_of(name).is_some()
}

/// Returns whether `name` is the stored form of a fact of the cluster.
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

    /// Updates the hidden keys after a change of settings. `self` must be the result of `changes`.
    pub(super) fn update_hidden(&mut self, changes: &Self, protocol: u32) {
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
