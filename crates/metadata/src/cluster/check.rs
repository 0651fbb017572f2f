//! Validates the values in commands: names, addresses, settings and counts. Every node keeps the catalogue forever, so
//! all values in it are bounded and have a known form.

use super::catalogue::{INTERNAL, TopicSettings};
use super::command::{NodeReport, Rejection, RejectionKind};
use super::compaction::{COMPACTION_SETTINGS, RECORD_BYTES, RECORD_BYTES_MAX};
use super::record::{PROTOCOL, PROTOCOL_MIN};
use super::tables::KEY_INDEX;
use super::tiering::{LOCAL_RETENTION, LOCAL_RETENTION_BYTES};
use super::topic_settings::{CLEANUP, RECORD_RULE_SETTINGS, kind_of};
use duramen_model::{Durability, Feature};
use std::time::Duration;

/// The maximum total number of partitions across all topics.
pub const PARTITIONS_MAX: u32 = 10_000;
/// The number of partitions beyond [`PARTITIONS_MAX`] for the topics that nodes create at their first use.
pub(super) const INTERNAL_PARTITIONS_MAX: u32 = 32;
/// The maximum replication factor.
pub const REPLICATION_MAX: u32 = 7;
/// The maximum number of replicas of one partition, including joining and leaving replicas.
pub const REPLICAS_MAX: usize = 16;
/// The maximum number of nodes over a cluster's lifetime, including removed nodes.
pub const NODES_MAX: usize = 10_000;
/// The maximum number of labels on one node.
pub const LABELS_MAX: usize = 16;
const TEXT_BYTES_MAX: usize = 255;
const REPLICA_LIST_BYTES_MAX: usize = 4096;

/// The type of a topic's setting.
#[derive(Clone, Copy)]
pub(super) enum TopicSettingValueType {
    Size,
    Age,
    Durability,
    Service,
    Plugins,
    OneOf(&'static [&'static str]),
    Integer,
    /// An integer that is not negative.
    Count,
    /// The length of a record's value, in bytes.
    Length,
    Ratio,
    /// A version of Kafka.
    Version,
    /// A list of replicas in Kafka's notation, as pairs of a partition index and a broker id.
    Replicas,
}

/// The settings in a node's `log` section that a topic may override, each with the first protocol version that accepts
/// it. The other topic settings are in [`super::topic_settings`].
///
/// Adding a setting requires a new protocol version. Rejected commands stay in the controller's log, and are validated
/// again whenever a node starts. If a newer release accepted a topic creation that was once rejected, all later topics
/// would get different ids.
const SETTINGS: [(&str, TopicSettingValueType, u32); 9] = [
    ("retention_bytes", TopicSettingValueType::Size, PROTOCOL_MIN),
    ("retention_age", TopicSettingValueType::Age, PROTOCOL_MIN),
    ("segment_bytes_max", TopicSettingValueType::Size, PROTOCOL_MIN),
    ("durability", TopicSettingValueType::Durability, PROTOCOL_MIN),
    ("segment_age_max", TopicSettingValueType::Age, Feature::SegmentAge.since()),
    (INTERNAL, TopicSettingValueType::Service, Feature::InternalTopics.since()),
    ("plugins", TopicSettingValueType::Plugins, Feature::Plugins.since()),
    ("plugin_deadline", TopicSettingValueType::Age, Feature::Plugins.since()),
    (
        "plugin_unavailable",
        TopicSettingValueType::OneOf(&["reject", "skip"]),
        Feature::Plugins.since(),
    ),
];

/// The value that means "unlimited" for each retention setting. It is the largest value that a node accepts.
pub const UNLIMITED: [(&str, &str); 2] =
    [("retention_age", "36500d"), ("retention_bytes", "1048576TiB")];

/// Returns whether `value` is the [`UNLIMITED`] value of the setting `key`, in any unit.
pub fn is_unlimited(key: &str, value: &str) -> bool {
    let units: &[(&str, u64)] = if key == "retention_age" { &AGE_UNITS } else { &SIZE_UNITS };
    UNLIMITED.iter().any(|&(name, limit)| {
        name == key && parse_quantity(value, units) == parse_quantity(limit, units)
    })
}

const SIZE_UNITS: [(&str, u64); 9] = [
    ("B", 1),
    ("kB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
];
/// The units of durations, in nanoseconds.
const AGE_UNITS: [(&str, u64); 7] = [
    ("ns", 1),
    ("us", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
    ("d", 86_400_000_000_000),
];

impl Rejection {
    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new(RejectionKind::Invalid, message)
    }
}

/// Returns whether `text` is safe to store and display, meaning that it is short and has no control characters.
fn is_text(text: &str) -> bool {
    text.len() <= TEXT_BYTES_MAX && !text.chars().any(char::is_control)
}

fn is_name(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    let is_path = matches!(name, "." | "..");
    (1..=TEXT_BYTES_MAX).contains(&name.len()) && name.bytes().all(allowed) && !is_path
}

/// Checks what a node reports about itself.
pub fn check_node_report(node: &NodeReport) -> Result<(), Rejection> {
    if !is_name(&node.name) {
        return Err(Rejection::invalid(
            "the node's name is not valid: 1 to 255 of the characters A-Z a-z 0-9 . _ - (and \
             neither . nor ..); give another one with --node-name",
        ));
    }
    if !is_name(&node.uuid) {
        return Err(Rejection::invalid("the UUID of the node's data directory is not valid"));
    }
    let addresses = [("RPC", &node.rpc_addr), ("gossip", &node.gossip_addr)];
    for (what, addr) in addresses {
        if !is_text(addr) || what == "RPC" && addr.is_empty() {
            return Err(Rejection::invalid(format!("the node's {what} address is not valid")));
        }
    }
    let label_fits = |(key, value): (&String, &String)| is_name(key) && is_text(value);
    if node.labels.len() > LABELS_MAX || !node.labels.iter().all(label_fits) {
        return Err(Rejection::invalid(format!(
            "the node's labels are not valid: at most {LABELS_MAX}, keys of A-Z a-z 0-9 . _ -, \
             values of at most {TEXT_BYTES_MAX} bytes"
        )));
    }
    if !is_text(&node.version) || node.protocol_min > node.protocol_max {
        return Err(Rejection::invalid("the node's version and protocols are not valid"));
    }
    Ok(())
}

/// Checks that the range of protocol versions that a node supports includes the cluster's version, `cluster`.
pub fn check_node_protocol(node: &NodeReport, cluster: u32) -> Result<(), Rejection> {
    let NodeReport { name, protocol_min: min, protocol_max: max, version, .. } = node;
    if (*min..=*max).contains(&cluster) {
        return Ok(());
    }
    let advice = if *max < cluster { "upgrade it" } else { "upgrade the cluster's nodes first" };
    Err(Rejection::new(
        RejectionKind::Foreign,
        format!(
            "the node {name} (version {version}) speaks protocols {min} to {max}, the cluster \
             {cluster}: {advice}"
        ),
    ))
}

/// Checks a replication factor.
///
/// # Errors
/// Fails if the factor is 0 or too large.
pub fn check_replication_factor(factor: u32) -> Result<(), Rejection> {
    if (1..=REPLICATION_MAX).contains(&factor) {
        return Ok(());
    }
    Err(Rejection::invalid(format!(
        "a replication factor of {factor} is not possible: give 1 to {REPLICATION_MAX}"
    )))
}

/// Returns the names of the settings in a node's `log` section that users may override for a topic.
pub fn topic_setting_names() -> Vec<&'static str> {
    SETTINGS.iter().map(|(name, ..)| *name).filter(|name| *name != INTERNAL).collect()
}

/// Returns [`topic_setting_names`], followed by the names of the settings that only topics have.
pub fn all_topic_setting_names() -> Vec<&'static str> {
    let ours = [CLEANUP, KEY_INDEX, RECORD_BYTES, LOCAL_RETENTION, LOCAL_RETENTION_BYTES];
    let own = [&ours[..], &COMPACTION_SETTINGS, &RECORD_RULE_SETTINGS].concat();
    [topic_setting_names(), own].concat()
}

/// Returns whether a cluster with the newest protocol version accepts `value` for the topic setting `name`.
pub fn is_storable(name: &str, value: &str) -> bool {
    check_topic_settings(&TopicSettings([(name.into(), value.into())].into()), false, PROTOCOL)
        .is_ok()
}

impl TopicSettings {
    /// Parses the setting `name` as a size in bytes.
    pub fn bytes(&self, name: &str) -> Option<u64> {
        parse_quantity(self.0.get(name)?, &SIZE_UNITS)
    }

    /// Parses the setting `name` as a duration.
    pub fn duration(&self, name: &str) -> Option<Duration> {
        parse_quantity(self.0.get(name)?, &AGE_UNITS).map(Duration::from_nanos)
    }
}

/// Validates a topic's settings for a cluster whose protocol version is `protocol`. If `may_remove` is set, an empty
/// value is accepted as a request to remove the key.
///
/// # Errors
/// Rejects the first setting that is unknown, invalid, or too new for `protocol`.
pub fn check_topic_settings(
    settings: &TopicSettings,
    may_remove: bool,
    protocol: u32,
) -> Result<(), Rejection> {
    for (key, value) in &settings.0 {
        let of_log = SETTINGS.iter().find(|(known, ..)| known == key);
        let of_log = of_log.map(|(_, kind, since)| (*kind, *since));
        let Some((kind, since)) = of_log.or_else(|| kind_of(key, protocol)) else {
            let known = all_topic_setting_names().join(", ");
            let shown: String = key.chars().filter(|c| !c.is_control()).take(40).collect();
            return Err(Rejection::invalid(format!(
                "a topic has no setting {shown:?}; there are {known}"
            )));
        };
        if protocol < since {
            return Err(Rejection::invalid(format!(
                "the setting {key} needs protocol {since}, and the cluster speaks {protocol}: \
                 upgrade all nodes, then run `duramen cluster finish-upgrade`"
            )));
        }
        if value.is_empty() && may_remove {
            continue;
        }
        if let Some(expected) = expected_instead(kind, value) {
            return Err(Rejection::invalid(format!(
                "the value of {key} is not valid: give {expected}"
            )));
        }
    }
    Ok(())
}

/// Returns a description of the expected values if `value` is not valid for `kind`.
fn expected_instead(kind: TopicSettingValueType, value: &str) -> Option<String> {
    let integer = if is_text(value) { value.parse::<i64>().ok() } else { None };
    let (is_sound, expected) = match kind {
        TopicSettingValueType::Size => {
            (parse_quantity(value, &SIZE_UNITS).is_some(), "a size, such as 64MiB")
        }
        TopicSettingValueType::Age => {
            (parse_quantity(value, &AGE_UNITS).is_some(), "a duration, such as 7d or 12h")
        }
        TopicSettingValueType::Durability => {
            let levels = [Durability::Fsync, Durability::Interval, Durability::Os];
            (levels.iter().any(|level| level.name() == value), "fsync, interval or os")
        }
        TopicSettingValueType::Service => (is_name(value), "the name of a service"),
        TopicSettingValueType::Plugins => {
            let are_names = value.split(',').all(|name| is_name(name.trim()));
            (is_text(value) && are_names, "names of plugins, such as schema,redact")
        }
        TopicSettingValueType::OneOf(choices) => {
            return (!choices.contains(&value)).then(|| choices.join(" or "));
        }
        TopicSettingValueType::Integer => (integer.is_some(), "a whole number"),
        TopicSettingValueType::Count => {
            (integer.is_some() && !value.starts_with('-'), "a whole number from 0")
        }
        TopicSettingValueType::Length => {
            let fits = integer.is_some_and(|n| (1..=i64::from(RECORD_BYTES_MAX)).contains(&n));
            (fits, "a number of bytes from 1 to 1048576, without a unit")
        }
        TopicSettingValueType::Ratio => {
            let is_ratio = value.parse::<f64>().is_ok_and(|ratio| (0.0..=1.0).contains(&ratio));
            (is_text(value) && is_ratio, "a number from 0 to 1")
        }
        TopicSettingValueType::Version => (is_name(value), "a version, such as 3.0-IV1"),
        TopicSettingValueType::Replicas => {
            let is_list =
                value.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b':' | b',' | b'*'));
            let fits = (1..=REPLICA_LIST_BYTES_MAX).contains(&value.len());
            (is_list && fits, "*, or up to 4096 bytes of PARTITION:BROKER separated by commas")
        }
    };
    (!is_sound).then(|| expected.into())
}

/// Parses a decimal number followed by a unit. Returns `None` for malformed text, for fractions of the smallest unit,
/// and for values that are too large.
fn parse_quantity(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let each = units.iter().find(|(name, _)| *name == unit).map(|(_, each)| u128::from(*each));
    let (Ok(whole), Ok(parts), Some(each), 1..=9) =
        (whole.parse::<u32>(), fraction.parse::<u32>(), each, fraction.len())
    else {
        return None;
    };
    let denominator = 10_u128.pow(fraction.len() as u32);
    let total = (u128::from(whole) * denominator + u128::from(parts)) * each;
    if !total.is_multiple_of(denominator) {
        return None;
    }
    u64::try_from(total / denominator).ok()
}
