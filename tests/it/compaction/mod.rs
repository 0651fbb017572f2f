//! Compacted and fixed-length topics: the newest record of each key stays, on every replica and across restarts.

mod actor;
mod alone;
mod replicas;

use duramen::testing::{TestNode, block_on};
use duramen_api::partition::PartitionApi;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, Client, ClientOptions};
use duramen_model::{Offset, Record, Timestamp};
use std::collections::BTreeMap;

const TOPIC: &str = "t";

fn admin(node: &TestNode) -> Admin {
    let address = node.rpc_addr().to_string();
    block_on(Client::connect(&address, ClientOptions::default())).unwrap().admin()
}

/// From `a=1 b=2`.
pub fn settings(text: &str) -> Option<pb::TopicSettings> {
    let pairs = text.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    Some(pb::TopicSettings {
        values: pairs.map(|(key, value)| (key.into(), value.into())).collect(),
    })
}

/// Returns the error's text.
fn try_create(node: &TestNode, replication_factor: u32, text: &str) -> Result<(), String> {
    let name = TOPIC.into();
    let settings = settings(text);
    let request = pb::CreateTopicRequest { name, partitions: 1, replication_factor, settings };
    block_on(admin(node).create_topic(request)).map(drop).map_err(|error| error.to_string())
}

pub fn alter(node: &TestNode, text: &str) -> Result<(), String> {
    let name = TOPIC.into();
    let settings = settings(text);
    let request = pb::AlterTopicRequest { name, settings, force: true, ..Default::default() };
    block_on(admin(node).alter_topic(request)).map(drop).map_err(|error| error.to_string())
}

/// A tombstone without a value.
pub fn keyed(key: &str, value: Option<&str>) -> Record {
    let bytes = |text: &str| text.as_bytes().to_vec().into();
    Record { key: Some(bytes(key)), value: value.map(bytes), ..Record::of_value("", Timestamp(0)) }
}

/// Appends one batch at the leader, once the partition serves.
fn append(node: &TestNode, records: &[Record]) {
    node.until("the records are stored", |node| {
        let Some(partition) = node.partitions().get(TOPIC, 0) else { return false };
        partition.propose_records(records.to_vec()).and_then(block_on).is_ok()
    });
}

/// Sets the keys `0..keys` to this value.
fn write_keys(node: &TestNode, keys: usize, value: &str) {
    let records: Vec<_> = (0..keys).map(|key| keyed(&key.to_string(), Some(value))).collect();
    append(node, &records);
}

/// Runs a pass on the replicas of all nodes that run. Returns their state afterwards.
pub fn compact(node: &TestNode) -> Vec<pb::Compaction> {
    let mut admin = admin(node);
    let is_down = |one: &pb::ReplicaCompaction| one.error.starts_with("the node at");
    node.until("every replica has the request", |_| {
        let asked = block_on(admin.compact_topic(pb::CompactTopicRequest { name: TOPIC.into() }));
        asked.is_ok_and(|all| all.replicas.iter().all(|one| one.error.is_empty() || is_down(one)))
    });
    node.until_some("the passes have ended", |_| {
        let request = pb::DescribeCompactionRequest { name: TOPIC.into() };
        let replicas = block_on(admin.describe_compaction(request)).unwrap().replicas;
        let all: Vec<_> = replicas.into_iter().filter_map(|one| one.compaction).collect();
        all.iter().all(|one| !one.requested).then_some(all)
    })
}

/// All records of the node's replica.
fn records(node: &TestNode) -> Vec<(Offset, Record)> {
    node.until("the replica can be read", |node| {
        node.partitions().get(TOPIC, 0).is_some_and(|partition| partition.readable().is_ok())
    });
    let partition = node.partition(TOPIC, 0);
    let mut all = Vec::new();
    let mut from = partition.start_offset();
    while from < partition.high_watermark() {
        let page = block_on(partition.read_page(from, 1000, 1 << 20)).unwrap();
        all.extend(page.records);
        from = page.next;
    }
    all
}

fn offsets(node: &TestNode) -> Vec<u64> {
    records(node).iter().map(|(offset, _)| offset.0).collect()
}

/// What a consumer knows after it has read the node's replica from the start.
fn folded(node: &TestNode) -> BTreeMap<String, String> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let mut map = BTreeMap::new();
    for (_, record) in records(node) {
        let key = text(&record.key.unwrap());
        match record.value {
            Some(value) => map.insert(key, text(&value)),
            None => map.remove(&key),
        };
    }
    map
}
