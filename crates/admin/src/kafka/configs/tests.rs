//! Tests the translation between Kafka's topic configs and a topic's stored settings.

use super::*;
use duramen_metadata::cluster::{Catalogue, Command, NodeReport, PROTOCOL_MIN, UNLIMITED};
use duramen_model::{Chance, Feature, TopicName};
use std::time::Duration;

const LONG_MAX: &str = "9223372036854775807";

/// A test fixture that holds the topic under test in a real catalogue.
struct TopicConfigFixture {
    catalogue: Catalogue,
    defaults: TopicDefaults,
}

fn name() -> TopicName {
    TopicName::new("t").unwrap()
}

/// Parses a compact list of edits: `a=1 b+x c-y d` sets a, appends to b, subtracts from c, and resets d.
fn edits(text: &str) -> Vec<(&str, ConfigEdit<'_>)> {
    let edits = text.split_whitespace().map(|word| match word.find(['=', '+', '-']) {
        Some(at) => match (&word[..at], &word[at..=at], &word[at + 1..]) {
            (name, "=", value) => (name, ConfigEdit::Set(Some(value))),
            (name, "+", value) => (name, ConfigEdit::Append(value)),
            (name, _, value) => (name, ConfigEdit::Subtract(value)),
        },
        None => (word, ConfigEdit::Set(None)),
    });
    edits.collect()
}

impl TopicConfigFixture {
    fn create(protocol: u32, text: &str) -> Result<Self, Code> {
        let node = NodeReport {
            uuid: "u".into(),
            name: "n".into(),
            rpc_addr: "n:1".into(),
            gossip_addr: String::new(),
            version: "1".into(),
            protocol_min: PROTOCOL_MIN,
            protocol_max: protocol,
            labels: BTreeMap::new(),
        };
        let mut catalogue = Catalogue::default();
        catalogue.apply(&Command::Found { cluster_id: "c".into(), node }).unwrap();
        let defaults = TopicDefaults {
            retention_age: Some(Duration::from_secs(60)),
            segment_bytes: 256 << 20,
            batch_bytes_max: 16 << 20,
            durability: "fsync".into(),
            has_store: true,
            ..TopicDefaults::default()
        };
        let stored = &TopicSettings::default();
        let new = TopicSettingsWithDefaults { stored, replicas: 3, defaults: &defaults, protocol };
        let settings = new.create(&edits(text)).map_err(|(code, _)| code)?;
        let partitions = 1;
        let replication_factor = 1;
        let create =
            Command::CreateTopic { name: name(), partitions, replication_factor, settings };
        catalogue.apply(&create).unwrap();
        Ok(Self { catalogue, defaults })
    }

    fn new(text: &str) -> Self {
        Self::create(Feature::KafkaSettings.since(), text).unwrap()
    }

    /// Creates a compacted topic as protocol 6 stored it.
    fn compacted_before_protocol_7() -> Self {
        let mut topic = Self::new("");
        topic.catalogue.protocol = 6;
        topic.set_natively(&UNLIMITED);
        topic.catalogue.protocol = Feature::KafkaSettings.since();
        topic
    }

    fn stored(&self) -> &TopicSettings {
        &self.catalogue.topics[&name()].settings
    }

    fn configs(&self) -> TopicSettingsWithDefaults<'_> {
        let stored = self.stored();
        let protocol = self.catalogue.protocol;
        TopicSettingsWithDefaults { stored, replicas: 3, defaults: &self.defaults, protocol }
    }

    fn apply(&mut self, settings: TopicSettings) {
        let partitions = None;
        let replication_factor = None;
        let alter = Command::AlterTopic { name: name(), partitions, replication_factor, settings };
        self.catalogue.apply(&alter).unwrap();
    }

    /// Changes the topic's settings by their duramen names instead of Kafka's, as `duramen topic alter` does.
    fn set_natively(&mut self, pairs: &[(&str, &str)]) {
        let pairs = pairs.iter().map(|(key, value)| ((*key).into(), (*value).into()));
        self.apply(TopicSettings(pairs.collect()));
    }

    fn alter(&mut self, text: &str, is_whole: bool) -> Result<(), Code> {
        let changes = self.configs().alter(&edits(text), is_whole).map_err(|(code, _)| code)?;
        self.apply(changes);
        Ok(())
    }

    fn all(&self) -> String {
        let all = self.configs().describe().into_iter();
        all.map(|config| format!("{}={}", config.name, config.value)).collect::<Vec<_>>().join(" ")
    }

    fn own(&self) -> String {
        let own = self.configs().topic_overrides().into_iter();
        own.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
    }

    fn expires(&self) -> bool {
        let age = self.stored().0.get("retention_age");
        self.stored().has_retention() && age.is_none_or(|age| age != "36500d")
    }
}

#[test]
fn numbers_read_back_as_given_and_have_the_nearest_effect() {
    for (name, value, effect) in [
        ("retention.ms", "604800000", "7d"),
        ("retention.ms", "1500", "1500ms"),
        ("retention.ms", "-1", "36500d"),
        ("retention.ms", LONG_MAX, "36500d"),
        ("retention.bytes", "5000000000", "4882813KiB"),
        ("retention.bytes", LONG_MAX, "1048576TiB"),
        ("segment.ms", LONG_MAX, "36500d"),
        ("segment.bytes", "1024", "16448KiB"),
        ("segment.bytes", LONG_MAX, "64GiB"),
    ] {
        let given = format!("{name}={value}");
        let topic = TopicConfigFixture::new(&given);
        assert_eq!((topic.own(), &*topic.stored().0[key_of(name)]), (given, effect));
    }
}

#[test]
fn ranges_can_be_enforced_for_new_values_while_stored_ones_stay() {
    let mut topic = TopicConfigFixture::new("flush.messages=0");
    topic.defaults.enforces_ranges = true;
    for wrong in [
        "segment.index.bytes=3",
        "retention.ms=-2",
        "compression.gzip.level=0",
        "max.message.bytes=2147483648",
        "flush.messages=-1",
    ] {
        assert_eq!(topic.alter(wrong, false), Err(Code::InvalidConfig), "{wrong}");
    }
    topic.alter("segment.index.bytes=4", false).unwrap();
    let described = topic.all();
    topic.alter(&described, true).unwrap();
}

#[test]
fn a_change_under_our_name_replaces_the_clients_number() {
    let mut topic =
        TopicConfigFixture::new(&format!("retention.ms={LONG_MAX} retention.bytes=5000000001"));
    topic.set_natively(&[("retention_age", "1.5h"), ("retention_bytes", "")]);
    assert_eq!(topic.own(), "retention.ms=5400000");
    topic.set_natively(&UNLIMITED);
    assert!(topic.own().starts_with("cleanup.policy=delete "), "{}", topic.own());
}

#[test]
fn after_any_changes_clients_read_what_they_set_and_only_delete_expires() {
    let choices: [(&str, &[&str]); 5] = [
        (CLEANUP_POLICY, &[COMPACT, DELETE, "compact,delete", "delete,compact", ""]),
        ("flush.ms", &["5"]),
        ("retention.bytes", &["-1", "5000000001", LONG_MAX]),
        ("retention.ms", &["-1", "1000", LONG_MAX]),
        ("segment.ms", &["-1", "1000"]),
    ];
    for seed in 0..100 {
        let mut chance = Chance::new(seed);
        let mut topic = if seed % 2 == 0 {
            TopicConfigFixture::new("")
        } else {
            TopicConfigFixture::compacted_before_protocol_7()
        };
        let mut model = topic.configs().topic_overrides();
        for _ in 0..20 {
            let (name, values) = choices[chance.below(5) as usize];
            let value = values.get(chance.below(values.len() as u64 + 1) as usize);
            let is_whole = chance.below(8) == 0;
            model.retain(|known, _| !is_whole && *known != name);
            model.extend(value.map(|value| (name, (*value).to_owned())));
            let edit = value.map_or(name.into(), |value| format!("{name}={value}"));
            topic.alter(&edit, is_whole).unwrap();
            assert_eq!(topic.configs().topic_overrides(), model, "seed {seed}");
            let deletes = model.get(CLEANUP_POLICY).is_none_or(|policy| policy.contains(DELETE));
            let has_limit = model.get("retention.ms").is_none_or(|ms| ms == "1000");
            assert_eq!(topic.expires(), deletes && has_limit, "seed {seed}");
        }
    }
}

#[test]
fn only_remote_storage_enable_gives_the_local_limits_an_effect_and_it_stays_on() {
    const ON: &str = "remote.storage.enable=true";
    let protocol = Feature::Tiering.since();
    assert_eq!(TopicConfigFixture::create(protocol - 1, ON).err(), Some(Code::PolicyViolation));
    let mut topic = TopicConfigFixture::create(protocol, "local.retention.ms=5000").unwrap();
    assert!(!topic.stored().is_tiered());
    topic.defaults.has_store = false;
    assert_eq!(topic.alter(ON, false), Err(Code::InvalidConfig));
    topic.defaults.has_store = true;
    topic.alter(ON, false).unwrap();
    assert_eq!(topic.stored().0["local_retention"], "5s");
    for wrong in [
        "remote.storage.enable=false",
        "remote.storage.enable",
        "remote.log.copy.disable=true",
        "cleanup.policy=compact",
        "local.retention.ms=60001",
        "local.retention.ms=-1",
        "local.retention.bytes=-3",
        "retention.ms=4999",
    ] {
        assert_eq!(topic.alter(wrong, false), Err(Code::InvalidConfig), "{wrong}");
    }
    topic.alter("local.retention.ms=-2", false).unwrap();
    assert_eq!(topic.own(), format!("local.retention.ms=-2 {ON}"));
    assert_eq!(topic.stored().0["local_retention"], "36500d");
    topic.set_natively(&[("local_retention", "2s"), ("local_retention_bytes", "1KiB")]);
    topic.alter("flush.ms=1", false).unwrap();
    assert_eq!(
        topic.own(),
        format!("flush.ms=1 local.retention.bytes=1024 local.retention.ms=2000 {ON}")
    );
}

#[test]
fn lists_are_appended_to_and_subtracted_from() {
    let mut topic = TopicConfigFixture::new("");
    for (edit, policy, expires) in [
        ("cleanup.policy+compact", "delete,compact", true),
        ("cleanup.policy+compact", "delete,compact", true),
        ("cleanup.policy-delete", COMPACT, false),
        ("cleanup.policy-compact", "", false),
    ] {
        topic.alter(edit, false).unwrap();
        assert_eq!((topic.own(), topic.expires()), (format!("cleanup.policy={policy}"), expires));
    }
}

#[test]
fn what_kafka_rejects_is_rejected() {
    for wrong in [
        "retention.hours=1",
        "retention.ms=soon",
        "retention.ms=",
        "retention.ms+1",
        "cleanup.policy=keep",
        "max.message.bytes=-1",
        "message.timestamp.type=Now",
        "min.cleanable.dirty.ratio=2",
        "durability=maybe",
    ] {
        assert_eq!(
            TopicConfigFixture::new("").alter(wrong, false),
            Err(Code::InvalidConfig),
            "{wrong}"
        );
    }
}

#[test]
fn replacing_all_settings_keeps_those_that_clients_do_not_see() {
    let mut topic = TopicConfigFixture::new("durability=os retention.ms=1000 preallocate=TRUE");
    topic.set_natively(&[("plugins", "schema")]);
    topic.alter("", true).unwrap();
    assert_eq!(topic.stored().0.keys().collect::<Vec<_>>(), ["plugins"]);
}

#[test]
fn a_topic_that_was_compact_before_the_upgrade_never_gets_that_cleanup_unasked() {
    let mut topic = TopicConfigFixture::compacted_before_protocol_7();
    topic.alter(&topic.all(), true).unwrap();
    assert!(topic.stored().looks_compacted());
    topic.alter("cleanup.policy=compact retention.ms=1000", false).unwrap();
    assert!(topic.stored().only_reports_compact() && !topic.expires());
}

#[test]
fn a_compact_that_was_stored_without_effect_gets_none_by_the_upgrade_or_by_writing_it_back() {
    for policy in [COMPACT, "compact,delete", "delete,compact"] {
        let mut topic = TopicConfigFixture::new(&format!("cleanup.policy={policy}"));
        let compacts = |topic: &TopicConfigFixture| {
            topic.stored().for_replica(1, topic.catalogue.protocol).compaction().is_some()
        };
        let before = (topic.all(), topic.expires());
        let protocol = Feature::ColdFiles.since();
        assert!(!compacts(&topic));
        topic.catalogue.nodes.values_mut().for_each(|node| node.protocol_max = protocol);
        topic.catalogue.apply(&Command::RaiseProtocol { protocol }).unwrap();
        topic.alter(&topic.all(), true).unwrap();
        assert_eq!((topic.all(), topic.expires()), before);
        assert!(!compacts(&topic) && topic.stored().only_reports_compact(), "{policy}");
        topic.set_natively(&[(CLEANUP, topic.stored().compacting_cleanup())]);
        assert!(compacts(&topic) && topic.expires() == before.1, "{policy}");
        for wrong in ["delete.retention.ms=-1", "min.compaction.lag.ms=2 max.compaction.lag.ms=1"] {
            assert_eq!(topic.alter(wrong, false), Err(Code::InvalidConfig), "{wrong}");
        }
    }
}

#[test]
fn the_throttled_replicas_of_a_large_reassignment_are_accepted() {
    let setting = "leader.replication.throttled.replicas";
    let replicas: Vec<_> = (0..1_000).map(|partition| format!("{partition}:1")).collect();
    let edit = format!("{setting}={}", replicas.join(","));
    let topic = TopicConfigFixture::new(&edit);
    assert_eq!(topic.catalogue.topics[&name()].settings.0[setting], "*");
    assert!(
        TopicConfigFixture::create(Feature::KafkaSettings.since(), &format!("{edit},x")).is_err()
    );
}
