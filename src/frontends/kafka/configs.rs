//! Kafka's names for the settings of a topic, and ours. A setting that has no counterpart here is accepted if Kafka has
//! it, so that programs that set it can create their topics; `docs/kafka.md` lists what each of them does.

use crate::cluster::{TopicSettings, UNLIMITED};
use std::collections::BTreeMap;
use std::time::Duration;

/// What holds for topics that do not set it.
#[derive(Debug, Clone, Default)]
pub struct TopicDefaults {
    /// How long records are kept; `None`: for ever.
    pub retention_age: Option<Duration>,
    /// How much a partition may hold; `None`: any amount.
    pub retention_bytes: Option<u64>,
    /// When a segment is closed.
    pub segment_bytes: u64,
    /// The same by its age; `None`: at any age.
    pub segment_age: Option<Duration>,
    /// The largest batch.
    pub batch_bytes_max: u64,
    /// How safe a record is when it is acknowledged.
    pub durability: String,
}

/// One setting as clients see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    pub name: &'static str,
    pub value: String,
    /// Set for this topic.
    pub is_own: bool,
    /// Cannot be changed for a topic.
    pub is_fixed: bool,
}

impl Config {
    /// Kafka's code for where the value comes from: the topic, or a default.
    pub fn source(&self) -> i8 {
        if self.is_own { 1 } else { 5 }
    }
}

const CLEANUP_POLICY: &str = "cleanup.policy";
const COMPACT: &str = "compact";
/// Units, the largest first, and how many milliseconds or bytes each has.
type Units = [(&'static str, u64); 5];
/// Kafka's names, ours, and the units that ours may have.
const MAPPED: [(&str, &str, &Units); 4] = [
    ("retention.ms", "retention_age", &AGES),
    ("retention.bytes", "retention_bytes", &SIZES),
    ("segment.ms", "segment_age_max", &AGES),
    ("segment.bytes", "segment_bytes_max", &SIZES),
];
const AGES: Units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];
const SIZES: Units =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];
/// Settings of Kafka that have no effect here.
const WITHOUT_EFFECT: [&str; 26] = [
    "compression.type",
    "compression.gzip.level",
    "compression.lz4.level",
    "compression.zstd.level",
    "delete.retention.ms",
    "file.delete.delay.ms",
    "flush.messages",
    "flush.ms",
    "follower.replication.throttled.replicas",
    "index.interval.bytes",
    "leader.replication.throttled.replicas",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.downconversion.enable",
    "message.format.version",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.difference.max.ms",
    "message.timestamp.type",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "min.insync.replicas",
    "preallocate",
    "segment.index.bytes",
    "segment.jitter.ms",
    "unclean.leader.election.enable",
];

/// Changes ours for one of Kafka's. Without a value it goes back to the default, for which ours is empty.
///
/// # Errors
/// There is no such setting, or the value is none; the text says which would be.
pub fn set(
    settings: &mut TopicSettings,
    name: &str,
    value: Option<&str>,
    defaults: &TopicDefaults,
) -> Result<(), String> {
    let settings = &mut settings.0;
    if let Some((_, ours, units)) = MAPPED.iter().find(|(theirs, ..)| *theirs == name) {
        let value = value.map(|value| {
            let number: i64 = value.trim().parse().map_err(|_| format!("{name} is a number"))?;
            Ok::<_, String>(match u64::try_from(number) {
                Ok(number) if name == "segment.bytes" => {
                    quantity(number.max(defaults.segment_bytes_min()), units)
                }
                Ok(number) => quantity(number, units),
                Err(_) => {
                    let unlimited = UNLIMITED.iter().find(|(of, _)| of == ours);
                    unlimited.map_or_else(String::new, |(_, value)| (*value).to_owned())
                }
            })
        });
        settings.insert((*ours).to_owned(), value.transpose()?.unwrap_or_default());
        return Ok(());
    }
    match (name, value) {
        // A topic that keeps everything also keeps the last record of each key.
        (CLEANUP_POLICY, Some(policy)) if policy.contains(COMPACT) => {
            settings.extend(UNLIMITED.map(|(key, value)| (key.to_owned(), value.to_owned())));
        }
        (CLEANUP_POLICY, None | Some("delete")) if is_compacted(settings) => {
            settings.extend(UNLIMITED.map(|(key, _)| (key.to_owned(), String::new())));
        }
        (CLEANUP_POLICY, None | Some("delete")) => {}
        ("durability", value) => {
            settings.insert(name.to_owned(), value.unwrap_or_default().to_owned());
        }
        (name, _) if WITHOUT_EFFECT.contains(&name) => {}
        _ => {
            let mapped = MAPPED.map(|(name, ..)| name).join(", ");
            return Err(format!(
                "a topic has no setting {name:?} with this value; there are {mapped}, {CLEANUP_POLICY} \
                 (delete or compact) and durability"
            ));
        }
    }
    Ok(())
}

/// Returns the settings that Kafka's clients see to their defaults. Others, such as plugins, stay.
pub fn reset(settings: &mut TopicSettings) {
    for ours in MAPPED.map(|(_, ours, _)| ours).into_iter().chain(["durability"]) {
        settings.0.entry(ours.to_owned()).and_modify(String::clear);
    }
}

fn is_compacted(settings: &BTreeMap<String, String>) -> bool {
    UNLIMITED.iter().all(|(key, value)| settings.get(*key).is_some_and(|own| own == value))
}

/// All settings of a topic whose partitions have so many replicas.
pub fn describe(topic: &TopicSettings, replicas: usize, defaults: &TopicDefaults) -> Vec<Config> {
    let settings = &topic.0;
    let millis = |age: Option<Duration>| age.map(|age| age.as_millis() as u64);
    let inherited = [
        millis(defaults.retention_age),
        defaults.retention_bytes,
        millis(defaults.segment_age),
        Some(defaults.segment_bytes),
    ];
    let mapped = MAPPED.iter().zip(inherited).map(|((name, ours, _), inherited)| {
        let own = settings.get(*ours);
        let is_unlimited = own.is_some_and(|own| UNLIMITED.contains(&(ours, own)));
        let value = topic.bytes(ours).or(millis(topic.duration(ours)));
        let value = value.or(inherited).filter(|_| !is_unlimited);
        let value = value.map_or_else(|| "-1".to_owned(), |value| value.to_string());
        Config { name, value, is_own: own.is_some(), is_fixed: false }
    });
    let is_kept = is_compacted(settings);
    let durability = settings.get("durability");
    let fixed = |name, value: String| Config { name, value, is_own: false, is_fixed: true };
    mapped
        .chain([
            Config {
                name: CLEANUP_POLICY,
                value: if is_kept { COMPACT } else { "delete" }.into(),
                is_own: is_kept,
                is_fixed: false,
            },
            Config {
                name: "durability",
                value: durability.unwrap_or(&defaults.durability).clone(),
                is_own: durability.is_some(),
                is_fixed: false,
            },
            fixed("compression.type", "producer".into()),
            fixed("max.message.bytes", defaults.batch_bytes_max.to_string()),
            fixed("message.timestamp.type", "CreateTime".into()),
            // A record is stored once a majority has it. Kafka's tools compare this with the replicas that are there.
            fixed("min.insync.replicas", (replicas / 2 + 1).to_string()),
        ])
        .collect()
}

impl TopicDefaults {
    /// A segment must hold the largest batch, and a little more.
    fn segment_bytes_min(&self) -> u64 {
        self.batch_bytes_max + (64 << 10)
    }
}

/// A number with the largest unit that keeps it whole and small enough for the catalogue; rounded up if none does.
fn quantity(number: u64, units: &Units) -> String {
    let fits = |unit: u64| number.div_ceil(unit) <= u64::from(u32::MAX);
    let whole = units.iter().find(|(_, unit)| number.is_multiple_of(*unit) && fits(*unit));
    let (name, unit) =
        whole.or_else(|| units.iter().rev().find(|(_, unit)| fits(*unit))).unwrap_or(&units[0]);
    format!("{}{name}", number.div_ceil(*unit).min(u64::from(u32::MAX)))
}

/// What Kafka's tools ask of a whole node.
pub fn of_node(defaults: &TopicDefaults, creates_topics: bool) -> Vec<Config> {
    let fixed = |name, value| Config { name, value, is_own: false, is_fixed: true };
    vec![
        fixed("auto.create.topics.enable", creates_topics.to_string()),
        fixed("message.max.bytes", defaults.batch_bytes_max.to_string()),
        fixed("num.partitions", "1".into()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defaults() -> TopicDefaults {
        let (segment_bytes, batch_bytes_max) = (256 << 20, 16 << 20);
        TopicDefaults { segment_bytes, batch_bytes_max, ..TopicDefaults::default() }
    }

    fn stored(name: &str, value: &str) -> BTreeMap<String, String> {
        let mut settings = TopicSettings::default();
        set(&mut settings, name, Some(value), &defaults()).unwrap();
        settings.0
    }

    fn shown(settings: BTreeMap<String, String>, name: &str) -> (String, bool) {
        let all = describe(&TopicSettings(settings), 3, &defaults());
        let found = all.into_iter().find(|config| config.name == name).unwrap();
        (found.value, found.is_own)
    }

    #[test]
    fn a_reset_keeps_the_settings_that_clients_do_not_see() {
        let all = [("durability", "os"), ("plugins", "schema"), ("retention_age", "1d")];
        let mut settings = TopicSettings(all.map(|(key, value)| (key.into(), value.into())).into());
        reset(&mut settings);
        assert_eq!(settings.0.into_values().collect::<Vec<_>>(), ["", "schema", ""]);
    }

    #[test]
    fn what_a_client_sets_it_reads_back() {
        for (name, value, ours) in [
            ("retention.ms", "604800000", "7d"),
            ("retention.ms", "1500", "1500ms"),
            ("retention.ms", "7776000000", "90d"),
            ("retention.ms", "-1", "36500d"),
            ("retention.bytes", "1073741824", "1GiB"),
            ("retention.bytes", "5000000000", "4882813KiB"),
            ("retention.bytes", "-1", "1048576TiB"),
            ("segment.bytes", "1073741824", "1GiB"),
        ] {
            let settings = stored(name, value);
            assert_eq!(settings.values().next().unwrap(), ours, "{name}={value}");
            if value != "5000000000" {
                assert_eq!(shown(settings, name), (value.into(), true));
            }
        }
        assert_eq!(stored("segment.bytes", "1024")["segment_bytes_max"], "16448KiB");
        assert_eq!(shown(BTreeMap::new(), "retention.ms"), ("-1".into(), false));
        assert_eq!(shown(BTreeMap::new(), "segment.bytes"), ("268435456".into(), false));
        assert_eq!(shown(BTreeMap::new(), "min.insync.replicas"), ("2".into(), false));
    }

    #[test]
    fn a_value_in_any_unit_of_the_catalogue_is_shown_as_its_number() {
        let own = |name: &str, value: &str| BTreeMap::from([(name.into(), value.into())]);
        assert_eq!(shown(own("retention_bytes", "10GB"), "retention.bytes").0, "10000000000");
        assert_eq!(shown(own("retention_age", "1.5h"), "retention.ms").0, "5400000");
    }

    #[test]
    fn a_compacted_topic_keeps_everything_and_says_that_it_is_compacted() {
        let settings = stored(CLEANUP_POLICY, "compact");
        assert_eq!(shown(settings.clone(), "retention.ms").0, "-1");
        assert_eq!(shown(settings.clone(), CLEANUP_POLICY), ("compact".into(), true));
        let mut settings = TopicSettings(settings);
        set(&mut settings, CLEANUP_POLICY, Some("delete"), &defaults()).unwrap();
        assert!(settings.0.values().all(String::is_empty), "{settings:?}");
        assert_eq!(shown(BTreeMap::new(), CLEANUP_POLICY), ("delete".into(), false));
    }

    #[test]
    fn settings_without_a_counterpart_are_taken_and_unknown_ones_are_not() {
        assert!(stored("min.insync.replicas", "2").is_empty());
        let mut settings = TopicSettings::default();
        let refused = set(&mut settings, "retention.hours", Some("1"), &defaults()).unwrap_err();
        assert!(refused.contains("retention.ms"), "{refused}");
        assert!(set(&mut settings, "retention.ms", Some("soon"), &defaults()).is_err());
    }
}
