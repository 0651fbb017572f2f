//! Tiered topics: old records leave the disk only when the store has them, and no reader takes a store that is away
//! or damaged for records that are gone.

mod actor;
mod alone;
mod limits;
mod marker;
mod replicas;
mod shares;

use crate::frontends::kafka::{Client as Kafka, fetch, fetched};
use crate::frontends::kafka_groups::topic;
use duramen::testing::{TestNode, block_on};
use duramen_actors::handle::PartitionHandle;
use duramen_api::partition::{PartitionApi, ReadError};
use duramen_api::tiering::{TieringState, TieringStatus};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Client, ClientOptions};
use duramen_history::objects::TieredObject;
use duramen_model::{Offset, Record, Timestamp};
use duramen_ops::settings::Settings;
use duramen_store::{Faults, Store};
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::ListOffsetsRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use std::ops::Range;

const TOPIC: &str = "t";
/// Three records fill a segment, and two segments stay local.
const TIERED: &str = "segment_bytes_max=64KiB local_retention_bytes=128KiB";
const RECORD_BYTES: u64 = 20_000;
const EARLIEST: i64 = -2;

fn with_store(faults: &Faults) -> impl Fn(&mut Settings) + 'static {
    let url = faults.url();
    move |settings| settings.store.url = Some(url.parse().unwrap())
}

/// Creates the topic, or alters it, with settings such as `a=1 b=2`. Returns the error's text.
fn set(node: &TestNode, text: &str) -> Result<(), String> {
    let pairs = text.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    let values = pairs.map(|(key, value)| (key.into(), value.into())).collect();
    let name = TOPIC.to_owned();
    let settings = Some(pb::TopicSettings { values });
    let address = node.rpc_addr().to_string();
    let mut admin = block_on(Client::connect(&address, ClientOptions::default())).unwrap().admin();
    let outcome = if node.cluster().control.catalogue().topics.contains_key(TOPIC) {
        block_on(admin.alter_topic(pb::AlterTopicRequest {
            name,
            settings,
            force: true,
            ..Default::default()
        }))
    } else {
        let request =
            pb::CreateTopicRequest { name, partitions: 1, replication_factor: 3, settings };
        block_on(admin.create_topic(request))
    };
    outcome.map(drop).map_err(|error| error.to_string())
}

fn record(number: u64) -> Record {
    Record::of_value(vec![number as u8; RECORD_BYTES as usize], Timestamp(1000 + number as i64))
}

fn replica(node: &TestNode) -> PartitionHandle {
    node.until_some("the replica can be read", |node| {
        node.partitions().get(TOPIC, 0).filter(|replica| replica.readable().is_ok())
    })
}

fn append(node: &TestNode, numbers: Range<u64>) {
    for number in numbers {
        node.until("the record is stored", |node| {
            replica(node).propose_records(vec![record(number)]).and_then(block_on).is_ok()
        });
    }
}

fn status(node: &TestNode) -> TieringStatus {
    node.until_some("the replica is tiered", |node| replica(node).tiering())
}

fn until_local_from(node: &TestNode, offset: u64) {
    node.until("old records have left the disk", |node| status(node).local_start.0 >= offset);
}

/// The numbers of all committed records from the start on, read as by a client that retries.
fn numbers(node: &TestNode) -> Vec<u64> {
    fn retried<T>(outcome: Result<T, ReadError>) -> Option<T> {
        Some(outcome)
            .filter(|it| !matches!(it, Err(ReadError::Unavailable { .. })))
            .map(Result::unwrap)
    }
    let here = replica(node);
    let mut all = Vec::new();
    let mut from = node.until_some("the start is known", |_| retried(here.known_start()));
    while from < here.stable_offset() {
        let page =
            node.until_some("a read", |_| retried(block_on(here.read_page(from, 99, 1 << 20))));
        for (_, found) in page.records {
            all.push((found.timestamp.0 - 1000) as u64);
            assert_eq!(found, record(all[all.len() - 1]));
        }
        from = page.next;
    }
    all
}

/// The cold files in the store, with their keys.
fn objects(store: &Store) -> Vec<(String, TieredObject)> {
    let all = block_on(store.list("")).unwrap().into_iter();
    let parsed = all.filter_map(|it| {
        let object = TieredObject::parse(it.key.rsplit('/').next()?, it.bytes)?;
        Some((it.key, object))
    });
    parsed.collect()
}

fn kafka(node: &TestNode) -> Kafka {
    block_on(Kafka::connect(node.kafka_addr()))
}

/// The code of a fetch, and whether it has records.
fn kafka_fetch(node: &TestNode, offset: i64) -> (i16, bool) {
    let mut request = fetch(offset, 20_000);
    request.topics[0].topic = topic(TOPIC);
    let (code, _, bytes) = fetched(&block_on(kafka(node).ask(12, &request)));
    (code, bytes > 0)
}

/// The code and the offset.
fn kafka_offset(node: &TestNode, time: i64) -> (i16, i64) {
    let part = ListOffsetsPartition::default().with_timestamp(time);
    let of = ListOffsetsTopic::default().with_name(topic(TOPIC)).with_partitions(vec![part]);
    let answer = block_on(kafka(node).ask(7, &ListOffsetsRequest::default().with_topics(vec![of])));
    (answer.topics[0].partitions[0].error_code, answer.topics[0].partitions[0].offset)
}
