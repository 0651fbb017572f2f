// A change of a topic's settings reaches the running replicas: it takes effect, and no replica restarts or is elected.

use crate::compaction::{alter, compact, keyed};
use crate::frontends::kafka_settings::{Admin, SET};
use duramen::testing::{Cluster, block_on, until};
use duramen_actors::handle::PartitionHandle;
use duramen_api::partition::{PartitionApi, ProduceError};
use duramen_metadata::cluster::kafka_settings;
use duramen_model::{Durability, Offset, Record, Term, Timestamp};
use duramen_ops::settings::{ByteSize, Value};
use duramen_sim::simulate;
use duramen_store::Store;
use kafka_protocol::error::ResponseError as Code;
use std::cell::RefCell;
use std::collections::BTreeSet;

const TOPIC: &str = "t";
const RECORD_BYTES: usize = 20_000;

/// A topic with one partition and three replicas, as they were before the first change.
struct Watched {
    cluster: Cluster,
    leader: usize,
    term: Term,
    /// These stop working if a replica is replaced.
    replicas: Vec<PartitionHandle>,
    /// The settings that were changed so far.
    changed: RefCell<BTreeSet<String>>,
}

impl Watched {
    fn new(cluster: Cluster) -> Self {
        cluster.create_topic(TOPIC, 1, 3);
        cluster.until_healthy();
        let leader = cluster.leader_of(TOPIC, 0);
        let replicas: Vec<_> = cluster.nodes().map(|(_, node)| node.partition(TOPIC, 0)).collect();
        let term = replicas[leader - 1].published().term();
        Self { cluster, leader, term, replicas, changed: RefCell::default() }
    }

    fn leader(&self) -> &PartitionHandle {
        &self.replicas[self.leader - 1]
    }

    fn kafka(&self) -> Admin {
        Admin(self.cluster.node(self.leader).kafka_addr())
    }

    /// Changes settings over the Kafka port.
    fn set(&self, settings: &str) {
        self.kafka()
            .alter(TOPIC, SET, settings)
            .unwrap_or_else(|code| panic!("{settings}: {code}"));
        let names = settings.split_whitespace().map(|pair| pair.split_once('=').unwrap().0);
        self.changed.borrow_mut().extend(names.map(String::from));
    }

    /// Appends without a retry.
    fn try_append(&self, record: Record) -> Result<Durability, ProduceError> {
        self.leader().propose_records(vec![record]).and_then(block_on).map(|ack| ack.durability)
    }

    fn append(&self, count: usize) {
        for _ in 0..count {
            self.try_append(keyed("key", Some(&"x".repeat(RECORD_BYTES)))).unwrap();
        }
    }

    fn until_each(&self, what: &str, holds: impl Fn(&PartitionHandle) -> bool) {
        until(what, || self.replicas.iter().all(&holds));
        self.assert_undisturbed();
    }

    fn assert_undisturbed(&self) {
        self.append(1);
        for replica in &self.replicas {
            assert_eq!((replica.published().term(), replica.restarts()), (self.term, 0));
        }
    }
}

fn segments(replica: &PartitionHandle) -> usize {
    replica.published().view().unwrap().segments()
}

fn change_rules_for_records(topic: &Watched) {
    let outcome = |bytes: usize, at: i64| topic.kafka().produce(TOPIC, &vec![0; bytes], &[at]);
    let far_future = i64::MAX / 2;
    topic.set("max.message.bytes=30000");
    until("large batches are rejected", || outcome(40_000, 1) == Err(Code::MessageTooLarge));
    topic.set("max.message.bytes=1000000");
    until("they are accepted again", || outcome(40_000, 1).is_ok());
    for (name, at) in [
        ("message.timestamp.difference.max.ms", 1),
        ("message.timestamp.before.max.ms", 1),
        ("message.timestamp.after.max.ms", far_future),
    ] {
        topic.set(&format!("{name}=3600000"));
        until(name, || outcome(1, at) == Err(Code::InvalidTimestamp));
        topic.set(&format!("{name}={}", i64::MAX));
        until(name, || outcome(1, 1).is_ok());
    }
    topic.set("message.timestamp.type=LogAppendTime");
    until("records get the leader's time", || outcome(1, 1).unwrap() > 1);
    topic.assert_undisturbed();
}

fn change_durability(topic: &Watched) {
    for level in [Durability::Os, Durability::Interval, Durability::Fsync] {
        topic.set(&format!("durability={}", level.name()));
        until(level.name(), || topic.try_append(keyed("key", Some("x"))).unwrap() == level);
        topic.until_each("each replica reports it", |it| it.describe().durability == level);
    }
}

fn change_segments_and_retention(topic: &Watched) {
    let large = || topic.try_append(keyed("key", Some(&"x".repeat(100_000))));
    topic.set("segment.bytes=10000000");
    until("a large batch is accepted", || large().is_ok());
    topic.set("segment.bytes=65536");
    until("what exceeds a segment is rejected", || {
        matches!(large(), Err(ProduceError::TooLarge { .. }))
    });
    let before = segments(topic.leader());
    topic.append(12);
    topic.until_each("segments are small", |it| segments(it) > before + 2);
    topic.set("retention.bytes=100000");
    topic.until_each("retention by size runs", |it| it.start_offset() > Offset(0));
    topic.set("retention.bytes=-1 segment.bytes=10000000");
    until("it is accepted again", || large().is_ok());
    let before = segments(topic.leader());
    topic.set("segment.ms=1");
    until("segments are closed by age", || {
        topic.append(1);
        segments(topic.leader()) > before + 2
    });
    let end = topic.leader().high_watermark();
    topic.set("retention.ms=1");
    topic.until_each("retention by age runs", |it| it.start_offset() >= end);
    topic.set("retention.ms=86400000 segment.ms=86400000");
}

fn change_compaction(topic: &Watched) {
    let keyless = || topic.try_append(Record::of_value("x", Timestamp(0)));
    let reclaimed = |it: &PartitionHandle| it.compaction().map_or(0, |it| it.reclaimed_records);
    topic.set("cleanup.policy=compact min.compaction.lag.ms=3600000 min.cleanable.dirty.ratio=0");
    until("records need a key", || matches!(keyless(), Err(ProduceError::Invalid { .. })));
    topic.append(3);
    assert!(topic.replicas.iter().all(|it| reclaimed(it) == 0));
    topic.set("min.compaction.lag.ms=0 max.compaction.lag.ms=1 delete.retention.ms=1");
    topic.until_each("old values are removed", |it| reclaimed(it) > 0);
    topic.set("cleanup.policy=delete");
    until("records need no key", || keyless().is_ok());
    topic.assert_undisturbed();
}

fn change_tiering(topic: &Watched) {
    let local_start = |it: &PartitionHandle| it.tiering().map(|it| it.local_start);
    let start = topic.leader().start_offset();
    topic.set("segment.bytes=65536 remote.storage.enable=true");
    topic.append(12);
    let end = topic.leader().high_watermark();
    topic.set("local.retention.bytes=65536");
    topic.until_each("records leave by size", |it| local_start(it) > Some(Offset(end.0 - 12)));
    topic.set("segment.ms=1 local.retention.ms=1");
    topic.until_each("records leave by age", |it| local_start(it) >= Some(end));
    assert_eq!(topic.leader().known_start(), Ok(start));
    topic.set("retention.ms=1");
    until("retention reaches the store", || topic.leader().start_offset() >= end);
    topic.assert_undisturbed();
}

/// Gives each remaining setting another value than its default. They are only stored.
fn change_the_rest(topic: &Watched) {
    for (name, default) in kafka_settings() {
        if topic.changed.borrow().contains(name) {
            continue;
        }
        let value = match (name, default) {
            ("compression.type", _) => "lz4",
            ("message.format.version", _) => "3.0-IV1",
            // A tiered topic cannot have the other value.
            ("remote.log.copy.disable", _) => "false",
            ("message.downconversion.enable", _) | (_, Some("false")) => "true",
            (_, Some("")) => "*",
            _ => "2",
        };
        let setting = format!("{name}={value}");
        topic.set(&setting);
        assert!(topic.kafka().read(TOPIC, false).split(' ').any(|it| it == setting), "{setting}");
        topic.assert_undisturbed();
    }
}

#[test]
fn every_setting_of_kafka_takes_effect_without_an_election() {
    simulate(|| {
        let (_store, faults) = Store::in_memory();
        let url = faults.url();
        let topic = Watched::new(Cluster::start_with(3, move |all| {
            all.store.url = Some(url.parse().unwrap());
            // Kafka's clients cannot make a segment smaller than both this and the largest batch.
            all.log.segment_bytes_max = ByteSize(64 << 10);
        }));
        change_rules_for_records(&topic);
        change_durability(&topic);
        change_segments_and_retention(&topic);
        change_compaction(&topic);
        change_tiering(&topic);
        change_the_rest(&topic);
        for setting in topic.kafka().read(TOPIC, true).split(' ') {
            let name = setting.split_once('=').unwrap().0;
            assert!(topic.changed.borrow().contains(name), "{name} was not changed");
        }
    });
}

#[test]
fn plugins_and_the_index_of_keys_come_and_go_without_an_election() {
    simulate(|| {
        let topic = Watched::new(Cluster::start_with(3, |settings| {
            settings.plugins.servers = Value::read("missing=127.0.0.1:1").unwrap();
        }));
        let node = topic.cluster.node(topic.leader);
        let small = || topic.try_append(keyed("key", Some("x")));
        let has_actor = |name: &str| node.actors().iter().any(|it| it.to_string().ends_with(name));
        alter(node, "plugins=missing plugin_unavailable=skip").unwrap();
        until("records pass the plugin", || {
            small().unwrap();
            topic.leader().facts().plugins.is_some()
        });
        alter(node, "plugin_unavailable=reject").unwrap();
        until("records need the plugin", || small().is_err());
        alter(node, "plugins=").unwrap();
        until("they no longer do", || small().is_ok());

        for _ in 0..2 {
            alter(node, "cleanup=compact key_index=true").unwrap();
            let keys = |it: &PartitionHandle| it.published().table().map(|it| it.status().keys);
            topic.until_each("the key is indexed", |it| keys(it) == Some(1));
            compact(node);
            alter(node, "key_index=false").unwrap();
            topic.until_each("the index is gone", |it| keys(it).is_none());
            assert!(!has_actor("t/0/index"));
        }
    });
}
