//! Reads by key in any topic, and the conditional writes of tables.

mod cluster;
mod ports;
mod search;
mod table;

use bytes::Bytes;
use duramen::log::batch::BatchBuilder;
use duramen::testing::{PATIENCE, TestNode, block_on};
use duramen_actors::handle::PartitionHandle;
use duramen_api::partition::PartitionApi;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{
    Client, ClientError, ClientOptions, ClusterClient, ClusterOptions, Condition, TopicKeys,
    Written,
};
use duramen_model::{Record, Timestamp};

const TOPIC: &str = "t";
pub const TABLE: &str = "cleanup=compact key_index=true delete.retention.ms=0";

fn client(node: &TestNode) -> Client {
    block_on(Client::connect(&node.rpc_addr().to_string(), ClientOptions::default())).unwrap()
}

fn keys(node: &TestNode) -> TopicKeys {
    let addresses = [node.rpc_addr().to_string()];
    block_on(ClusterClient::connect(&addresses, ClusterOptions::default(), None))
        .unwrap()
        .keys(TOPIC, PATIENCE)
}

/// With so many partitions and replicas.
pub fn create(
    client: &Client,
    (partitions, replication_factor): (u32, u32),
    settings: &str,
) -> Result<(), String> {
    let name = TOPIC.into();
    let settings = crate::compaction::settings(settings);
    let request = pb::CreateTopicRequest { name, partitions, replication_factor, settings };
    block_on(client.admin().create_led_topic(request, PATIENCE))
        .map(drop)
        .map_err(|error| error.to_string())
}

fn node_with(partitions: u32, settings: &str) -> TestNode {
    let node = TestNode::start();
    create(&client(&node), (partitions, 1), settings).unwrap();
    node
}

fn record(key: &str, value: Option<&str>, time: i64) -> Record {
    Record { timestamp: Timestamp(time), ..crate::compaction::keyed(key, value) }
}

fn append(partition: &PartitionHandle, records: Vec<Record>) {
    block_on(partition.propose_records(records).unwrap()).unwrap();
}

/// Opens a transaction with one record.
fn begin(partition: &PartitionHandle, producer: i64, key: &str, value: Option<&str>) {
    let mut batch = BatchBuilder::new().with_producer(producer, 0, 0).transactional();
    batch.push(&record(key, value, 1)).unwrap();
    let batch = batch.finish().unwrap().into_bytes();
    block_on(partition.propose_transactional(batch, Some(1), false).unwrap()).unwrap();
}

fn get(keys: &TopicKeys, key: &str) -> Option<String> {
    let entry = block_on(keys.get(key.to_owned())).unwrap()?;
    Some(String::from_utf8(entry.value().to_vec()).unwrap())
}

/// The new version, or that of the conflict.
fn put(
    keys: &TopicKeys,
    key: &str,
    value: &str,
    condition: Condition,
) -> Result<String, Option<String>> {
    match block_on(keys.put(key.to_owned(), value.to_owned(), condition)).unwrap() {
        Written::Stored { version, .. } => Ok(version.unwrap()),
        Written::Conflict { current } => Err(current),
    }
}

/// One attempt at one node.
fn read_once(client: &Client, key: &str, stale: bool) -> Result<pb::KeyState, ClientError> {
    let keys = vec![Bytes::from(key.to_owned())];
    let request = pb::GetKeysRequest { topic: TOPIC.into(), keys, partition: None, stale };
    Ok(block_on(client.keys().get_keys(request))?.keys.remove(0))
}
