//! Lists the value type of each Kafka topic setting, and the broker setting that supplies its default.

use ConfigValueType::{Boolean, Double, Int, List, Long, Text};

/// The type of a setting's value. The discriminant is the type's code in the Kafka protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigValueType {
    Boolean = 1,
    Text = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

const SETTINGS: [(&str, ConfigValueType, Option<&str>); 39] = [
    ("cleanup.policy", List, Some("log.cleanup.policy")),
    ("compression.gzip.level", Int, Some("compression.gzip.level")),
    ("compression.lz4.level", Int, Some("compression.lz4.level")),
    ("compression.type", Text, Some("compression.type")),
    ("compression.zstd.level", Int, Some("compression.zstd.level")),
    ("delete.retention.ms", Long, Some("log.cleaner.delete.retention.ms")),
    ("durability", Text, Some("log.durability")),
    ("file.delete.delay.ms", Long, Some("log.segment.delete.delay.ms")),
    ("flush.messages", Long, Some("log.flush.interval.messages")),
    ("flush.ms", Long, None),
    ("follower.replication.throttled.replicas", List, None),
    ("index.interval.bytes", Int, Some("log.index.interval.bytes")),
    ("internal.segment.bytes", Int, None),
    ("leader.replication.throttled.replicas", List, None),
    ("local.retention.bytes", Long, Some("log.local.retention.bytes")),
    ("local.retention.ms", Long, Some("log.local.retention.ms")),
    ("max.compaction.lag.ms", Long, Some("log.cleaner.max.compaction.lag.ms")),
    ("max.decompressed.message.bytes", Int, None),
    ("max.message.bytes", Int, Some("message.max.bytes")),
    ("message.downconversion.enable", Boolean, None),
    ("message.format.version", Text, None),
    ("message.timestamp.after.max.ms", Long, Some("log.message.timestamp.after.max.ms")),
    ("message.timestamp.before.max.ms", Long, Some("log.message.timestamp.before.max.ms")),
    ("message.timestamp.difference.max.ms", Long, None),
    ("message.timestamp.type", Text, Some("log.message.timestamp.type")),
    ("min.cleanable.dirty.ratio", Double, Some("log.cleaner.min.cleanable.ratio")),
    ("min.compaction.lag.ms", Long, Some("log.cleaner.min.compaction.lag.ms")),
    ("min.insync.replicas", Int, Some("min.insync.replicas")),
    ("preallocate", Boolean, Some("log.preallocate")),
    ("remote.log.copy.disable", Boolean, None),
    ("remote.log.delete.on.disable", Boolean, None),
    ("remote.storage.enable", Boolean, None),
    ("retention.bytes", Long, Some("log.retention.bytes")),
    ("retention.ms", Long, Some("log.retention.ms")),
    ("segment.bytes", Int, Some("log.segment.bytes")),
    ("segment.index.bytes", Int, Some("log.index.size.max.bytes")),
    ("segment.jitter.ms", Long, None),
    ("segment.ms", Long, Some("log.roll.ms")),
    ("unclean.leader.election.enable", Boolean, Some("unclean.leader.election.enable")),
];

/// Returns the type of a topic setting, and the name of the broker setting that supplies its default.
pub fn type_and_default(name: &str) -> (ConfigValueType, Option<&'static str>) {
    let found = SETTINGS.iter().find(|(known, ..)| *known == name);
    found.map_or((Text, None), |(_, kind, default)| (*kind, *default))
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_setting_has_a_type() {
        let mut names: Vec<_> = super::super::names().collect();
        names.sort_unstable();
        assert_eq!(names, super::SETTINGS.map(|(name, ..)| name));
    }
}
