//! The settings of a topic that is copied from Apache Kafka.

use super::{
    CLEANUP_POLICY, ConfigEdit, DURABILITY, SOURCE_TOPIC, TopicDefaults, TopicSettingsWithDefaults,
    names, tiering,
};
use duramen_metadata::cluster::{PROTOCOL, TopicSettings, has_no_effect, kafka_settings};

/// Settings that describe Kafka's own replicas and files, and are therefore not imported.
const BROKER_SPECIFIC_SETTINGS: [&str; 6] = [
    "follower.replication.throttled.replicas",
    "leader.replication.throttled.replicas",
    "min.insync.replicas",
    "unclean.leader.election.enable",
    "message.downconversion.enable",
    "message.format.version",
];

const TOMBSTONE_RETENTION: &str = "delete.retention.ms";
/// The value that stands for "forever": 100 years, the longest duration that a node accepts in other settings.
const FOREVER_MS: &str = "3153600000000";

/// A setting as `DescribeConfigs` reports it: name, value, and the code of its source.
pub type DescribedConfig<'c> = (&'c str, &'c str, i8);

/// Returns the settings that make an imported topic behave as it does in Kafka. They reflect the values in effect in
/// Kafka, including those that the topic inherits from the broker or from Kafka's defaults.
///
/// Also returns a list of the settings that were left out. A topic-level setting that does not apply to duramen is
/// listed by name. A setting whose value a node would reject is listed as `NAME=VALUE`. Such values occur because
/// Kafka-compatible brokers can report values outside Kafka's ranges.
///
/// # Errors
/// Fails if the `cleanup.policy` is unknown, because falling back to the default could delete records.
pub fn imported_settings(
    described: &[DescribedConfig<'_>],
    batch_bytes_max: u64,
) -> Result<(TopicSettings, Vec<String>), String> {
    let defaults =
        TopicDefaults { batch_bytes_max, segment_bytes: u64::MAX, ..TopicDefaults::default() };
    let none = TopicSettings::default();
    let configs = TopicSettingsWithDefaults {
        stored: &none,
        replicas: 1,
        defaults: &defaults,
        protocol: PROTOCOL,
    };
    let is_compacted = described
        .iter()
        .any(|(name, value, _)| *name == CLEANUP_POLICY && value.contains("compact"));
    let mut carried = Vec::new();
    let mut left_out = Vec::new();
    for &(name, value, source) in described {
        // Redpanda reports -1 for tombstones that never expire.
        let value = if name == TOMBSTONE_RETENTION && value == "-1" { FOREVER_MS } else { value };
        let is_own = source == SOURCE_TOPIC;
        let is_default = kafka_settings().any(|known| known == (name, Some(value)));
        let of_compaction = name.contains("compaction")
            || name.contains("cleanable")
            || name == TOMBSTONE_RETENTION;
        let matters = name != DURABILITY && (!has_no_effect(name) || is_compacted && of_compaction);
        let is_carried = names().any(|known| known == name)
            && !BROKER_SPECIFIC_SETTINGS.contains(&name)
            && !tiering::is_setting(name)
            && !name.starts_with("remote.");
        if is_carried && (is_own || matters && !is_default) {
            carried.push((name, value));
        } else if is_own && !is_default {
            left_out.push(name.to_owned());
        }
    }
    // Apply `cleanup.policy` first, because it decides which values of other settings are valid.
    carried.sort_by_key(|(name, _)| *name != CLEANUP_POLICY);
    let mut edits = Vec::new();
    let mut settings = TopicSettings::default();
    for (name, value) in carried {
        edits.push((name, ConfigEdit::Set(Some(value))));
        match configs.create(&edits) {
            Ok(accepted) => settings = accepted,
            Err((_, reason)) if name == CLEANUP_POLICY => return Err(reason),
            Err(_) => {
                edits.pop();
                left_out.push(format!("{name}={value}"));
            }
        }
    }
    Ok((settings, left_out))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_with_an_effect_are_kept_whatever_their_source() {
        let described = [
            ("retention.ms", "604800000", 5),
            ("retention.bytes", "-1", 5),
            ("cleanup.policy", "compact,delete", 1),
            ("delete.retention.ms", "1000", 4),
            ("min.compaction.lag.ms", "0", 5),
            ("flush.ms", "5", 4),
            ("min.insync.replicas", "2", 1),
            ("remote.storage.enable", "true", 1),
            ("vendor.tier", "on", 1),
            ("vendor.other", "off", 5),
        ];
        let (settings, left_out) = imported_settings(&described, 16 << 20).unwrap();
        let stored: Vec<_> =
            settings.0.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let expected = [
            "cleanup=compact,delete",
            "delete.retention.ms=1000",
            "retention_age=7d",
            "retention_bytes=1048576TiB",
        ];
        assert_eq!(stored, expected);
        assert_eq!(left_out, ["min.insync.replicas", "remote.storage.enable", "vendor.tier"]);
    }
}
