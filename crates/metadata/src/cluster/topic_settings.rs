//! The topic settings that have no counterpart in a node's configuration: `cleanup`, and the settings stored under
//! their Kafka names. The values are stored exactly as clients sent them, and this module interprets them.

use super::catalogue::TopicSettings;
use super::check::{TopicSettingValueType, UNLIMITED};
use super::compaction::{MAY_COMPACT, RECORD_BYTES};
use super::hidden_settings;
use super::insync::COPIES_MIN;
use super::restoring::RESTORING;
use super::tables::KEY_INDEX;
use super::tiering::{LOCAL_RETENTION, LOCAL_RETENTION_BYTES};
use duramen_model::Feature;

/// The setting that decides how old records are removed. It corresponds to Kafka's `cleanup.policy`.
pub const CLEANUP: &str = "cleanup";
/// The value of [`CLEANUP`] that corresponds to an empty `cleanup.policy` in Kafka.
pub const CLEANUP_NONE: &str = "none";
/// The value of [`CLEANUP`] for a topic that Kafka clients see as `compact`, but that is not compacted. A topic gets
/// this value in two cases: its retention was changed while it [looked compacted](TopicSettings::looks_compacted), or
/// it was set to `compact` before cluster protocol 8 introduced compaction.
pub const CLEANUP_KEEP: &str = "keep";
pub(super) const CLEANUP_DELETE: &str = "delete";
const CLEANUPS: &[&str] = &[
    CLEANUP_DELETE,
    "compact",
    "compact,delete",
    "delete,compact",
    CLEANUP_NONE,
    CLEANUP_KEEP,
    "keep,delete",
    "delete,keep",
];
/// The number of leading entries of `CLEANUPS` that are accepted before [`Feature::ColdFiles`].
const FIRST_CLEANUPS: usize = 6;

/// Pairs of a Kafka setting and the equivalent setting in duramen's `log` section. Only duramen's setting has an
/// effect. If it cannot represent a client's value exactly, the value is also stored under the Kafka name, so that the
/// client reads back what it set.
pub const RENAMED: [(&str, &str); 4] = [
    ("retention.ms", "retention_age"),
    ("retention.bytes", "retention_bytes"),
    ("segment.ms", "segment_age_max"),
    ("segment.bytes", "segment_bytes_max"),
];

/// The setting that limits the size of a produced batch.
pub const MESSAGE_BYTES_MAX: &str = "max.message.bytes";
const TIMESTAMP_TYPE: &str = "message.timestamp.type";
const APPEND_TIME: &str = "LogAppendTime";
const BEFORE_MAX: &str = "message.timestamp.before.max.ms";
const AFTER_MAX: &str = "message.timestamp.after.max.ms";
/// The setting that provided the default for `BEFORE_MAX` and `AFTER_MAX` before Kafka 4.
const DIFFERENCE_MAX: &str = "message.timestamp.difference.max.ms";
/// The settings from which [`RecordRules`] are derived.
pub(super) const RECORD_RULE_SETTINGS: [&str; 5] =
    [MESSAGE_BYTES_MAX, TIMESTAMP_TYPE, BEFORE_MAX, AFTER_MAX, DIFFERENCE_MAX];

const LONG_MAX: Option<&str> = Some("9223372036854775807");
const FALSE: Option<&str> = Some("false");
const FLAG: TopicSettingValueType = TopicSettingValueType::OneOf(&["true", "false"]);
const CODECS: TopicSettingValueType =
    TopicSettingValueType::OneOf(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]);

/// The name, type and default of each topic setting that is stored only under its Kafka name. The list covers Kafka
/// 4.3, plus three settings of earlier versions. The default is `None` if it depends on the node, or if the setting is
/// shown only for topics that set it.
const KAFKA: [(&str, TopicSettingValueType, Option<&str>); 33] = [
    ("compression.gzip.level", TopicSettingValueType::Integer, Some("-1")),
    ("compression.lz4.level", TopicSettingValueType::Integer, Some("9")),
    ("compression.type", CODECS, Some("producer")),
    ("compression.zstd.level", TopicSettingValueType::Integer, Some("3")),
    ("delete.retention.ms", TopicSettingValueType::Integer, Some("86400000")),
    ("file.delete.delay.ms", TopicSettingValueType::Integer, Some("60000")),
    ("flush.messages", TopicSettingValueType::Integer, LONG_MAX),
    ("flush.ms", TopicSettingValueType::Integer, LONG_MAX),
    ("follower.replication.throttled.replicas", TopicSettingValueType::Replicas, Some("")),
    ("index.interval.bytes", TopicSettingValueType::Integer, Some("4096")),
    ("internal.segment.bytes", TopicSettingValueType::Integer, None),
    ("leader.replication.throttled.replicas", TopicSettingValueType::Replicas, Some("")),
    ("local.retention.bytes", TopicSettingValueType::Integer, Some("-2")),
    ("local.retention.ms", TopicSettingValueType::Integer, Some("-2")),
    ("max.compaction.lag.ms", TopicSettingValueType::Integer, LONG_MAX),
    ("max.decompressed.message.bytes", TopicSettingValueType::Integer, Some("2147483639")),
    (MESSAGE_BYTES_MAX, TopicSettingValueType::Count, None),
    ("message.downconversion.enable", FLAG, None),
    ("message.format.version", TopicSettingValueType::Version, None),
    (AFTER_MAX, TopicSettingValueType::Count, LONG_MAX),
    (BEFORE_MAX, TopicSettingValueType::Count, LONG_MAX),
    (DIFFERENCE_MAX, TopicSettingValueType::Count, None),
    (
        TIMESTAMP_TYPE,
        TopicSettingValueType::OneOf(&["CreateTime", APPEND_TIME]),
        Some("CreateTime"),
    ),
    ("min.cleanable.dirty.ratio", TopicSettingValueType::Ratio, Some("0.5")),
    ("min.compaction.lag.ms", TopicSettingValueType::Integer, Some("0")),
    ("min.insync.replicas", TopicSettingValueType::Integer, None),
    ("preallocate", FLAG, FALSE),
    ("remote.log.copy.disable", FLAG, FALSE),
    ("remote.log.delete.on.disable", FLAG, FALSE),
    ("remote.storage.enable", FLAG, FALSE),
    ("segment.index.bytes", TopicSettingValueType::Integer, Some("10485760")),
    ("segment.jitter.ms", TopicSettingValueType::Integer, Some("0")),
    ("unclean.leader.election.enable", FLAG, FALSE),
];

/// The constraints that a topic imposes on new records, in addition to the node's limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RecordRules {
    /// The maximum size of a batch.
    pub bytes_max: Option<u64>,
    /// Whether the leader's clock replaces the producer's timestamps. If so, the two timestamp limits do not apply.
    pub is_append_time: bool,
    /// The maximum time by which a timestamp may precede the leader's clock.
    pub before_ms_max: Option<u64>,
    /// The maximum time by which a timestamp may be ahead of the leader's clock.
    pub after_ms_max: Option<u64>,
    /// Whether every record needs a key.
    pub needs_key: bool,
    /// The fixed length of every value, if the topic has one. Fixed-length records have neither key nor headers.
    pub value_bytes: Option<u32>,
    /// The number of replicas that must have a record before it is acknowledged, if the topic asks for several.
    pub copies_min: Option<u64>,
}

/// Returns the settings that are stored only under Kafka's names, each with its default.
pub fn kafka_settings() -> impl Iterator<Item = (&'static str, Option<&'static str>)> {
    KAFKA.iter().map(|(name, _, default)| (*name, *default))
}

/// Returns duramen's name for the Kafka setting `name`, if it corresponds to a node setting in the `log` section.
pub fn native_setting_name(name: &str) -> Option<&'static str> {
    RENAMED.iter().find(|(kafka, _)| *kafka == name).map(|(_, ours)| *ours)
}

/// Returns whether `name` is a Kafka setting that a replica of an ordinary topic does not read. Some of these take
/// effect on compacted topics, and `min.insync.replicas` through a derived setting.
pub fn has_no_effect(name: &str) -> bool {
    kafka_settings().any(|(known, _)| known == name) && !RECORD_RULE_SETTINGS.contains(&name)
}

/// Returns whether `name` is a topic setting that has no counterpart among the node's settings.
pub fn is_topic_only(name: &str) -> bool {
    kind_of(name, Feature::ColdFiles.since()).is_some()
        || [MAY_COMPACT, RESTORING, COPIES_MIN].contains(&name)
}

/// Returns the type of a setting under the protocol version `protocol`, and the first version that accepts the setting.
pub(super) fn kind_of(name: &str, protocol: u32) -> Option<(TopicSettingValueType, u32)> {
    let kind = match name {
        RECORD_BYTES => return Some((TopicSettingValueType::Length, Feature::ColdFiles.since())),
        KEY_INDEX => return Some((FLAG, Feature::Tables.since())),
        LOCAL_RETENTION => return Some((TopicSettingValueType::Age, Feature::Tiering.since())),
        LOCAL_RETENTION_BYTES => {
            return Some((TopicSettingValueType::Size, Feature::Tiering.since()));
        }
        CLEANUP if !Feature::ColdFiles.is_in(protocol) => {
            TopicSettingValueType::OneOf(&CLEANUPS[..FIRST_CLEANUPS])
        }
        CLEANUP => TopicSettingValueType::OneOf(CLEANUPS),
        _ if hidden_settings::is_hidden_setting(name) => return hidden_settings::kind_of(name),
        _ if native_setting_name(name).is_some() => TopicSettingValueType::Integer,
        _ => KAFKA.iter().find(|(known, ..)| *known == name)?.1,
    };
    Some((kind, Feature::KafkaSettings.since()))
}

impl TopicSettings {
    /// Whether retention removes records of this topic.
    pub fn has_retention(&self) -> bool {
        self.0.get(CLEANUP).is_none_or(|cleanup| cleanup.contains(CLEANUP_DELETE))
    }

    /// Turns retention off by removing `delete` from [`CLEANUP`]. The retention limits stay in the settings, and apply
    /// again if `delete` is added back.
    pub fn end_retention(&mut self) {
        if self.has_retention() && !self.looks_compacted() {
            let mut parts = self.0.get(CLEANUP).into_iter().flat_map(|cleanup| cleanup.split(','));
            let rest =
                parts.find(|part| *part != CLEANUP_DELETE).unwrap_or(CLEANUP_NONE).to_owned();
            self.0.insert(CLEANUP.into(), rest);
        }
    }

    /// Returns whether the topic has no `cleanup` setting and unlimited retention, which is how Kafka's `compact`
    /// policy was stored before cluster protocol 7. Such a topic must never be compacted, because its owner may have
    /// wanted only unlimited retention.
    pub fn looks_compacted(&self) -> bool {
        let is_set = |(key, value): &(&str, &str)| self.0.get(*key).is_some_and(|own| own == value);
        !self.0.contains_key(CLEANUP) && UNLIMITED.iter().all(is_set)
    }

    /// Returns whether Kafka clients read `compact` for this topic, although nobody is known to have requested
    /// compaction.
    pub fn only_reports_compact(&self) -> bool {
        self.looks_compacted() || self.0.get(CLEANUP).is_some_and(|own| own.contains(CLEANUP_KEEP))
    }

    /// Returns the constraints that the topic imposes on new records.
    pub fn record_rules(&self) -> RecordRules {
        let number = |name: &str| self.0.get(name)?.parse::<u64>().ok();
        let limit = |name: &str| {
            number(name).or(number(DIFFERENCE_MAX)).filter(|ms| *ms < i64::MAX.cast_unsigned())
        };
        RecordRules {
            bytes_max: number(MESSAGE_BYTES_MAX),
            is_append_time: self.0.get(TIMESTAMP_TYPE).is_some_and(|own| own == APPEND_TIME),
            before_ms_max: limit(BEFORE_MAX),
            after_ms_max: limit(AFTER_MAX),
            needs_key: self.compaction().is_some(),
            value_bytes: self.record_bytes(),
            copies_min: number(COPIES_MIN),
        }
    }

    /// Returns these settings with `changes` applied, where an empty value removes a key. From cluster protocol 7 on,
    /// making retention unlimited no longer causes Kafka clients to see the topic as `compact`; see `looks_compacted`.
    pub fn changed(&self, changes: &Self, protocol: u32) -> Self {
        let mut after = self.clone();
        after.0.extend(changes.0.clone());
        after.0.retain(|_, value| !value.is_empty());
        if Feature::KafkaSettings.is_in(protocol)
            && after.looks_compacted()
            && !self.looks_compacted()
        {
            after.0.insert(CLEANUP.into(), CLEANUP_DELETE.into());
        }
        after.update_hidden(changes, protocol);
        after
    }
}
