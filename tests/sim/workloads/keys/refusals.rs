//! Requests that would break a table's lookups, and which the table must therefore refuse.

use super::{PARTITIONS, TOPIC, key_bytes};
use crate::cluster::Cluster;
use crate::kafka::{Client, Target, topic_name};
use crate::workloads::{ensure, report};
use duramen::log::batch::BatchBuilder;
use duramen_model::{Clock, Record, SystemClock, partition_of_key};
use kafka_protocol::messages::*;
use std::rc::Rc;

const REFUSED: &str = "a table refuses what would hide its keys";

pub async fn check(cluster: &Rc<Cluster>) {
    let mut client = Client::new(cluster);
    let leader = Target::Partition(TOPIC, 0);

    let key = key_bytes(0);
    let wrong_partition = (partition_of_key(&key, PARTITIONS) + 1) % PARTITIONS;
    let record = Record::of_value("misplaced", SystemClock::new().wall());
    let mut batch = BatchBuilder::new();
    batch.push(&Record { key: Some(key.into()), ..record }).unwrap();
    let outcome = client.produce(9, (TOPIC, wrong_partition as usize), batch, None).await;
    report(ensure(outcome.is_err(), REFUSED, || "a key is in the wrong partition".into()));

    let everything = delete_records_request::DeleteRecordsPartition::default().with_offset(-1);
    let topic = delete_records_request::DeleteRecordsTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(vec![everything]);
    let request = DeleteRecordsRequest::default().with_topics(vec![topic]);
    let outcome =
        client.ask(&leader, (2, request), |it| it.topics[0].partitions[0].error_code).await;
    report(ensure(outcome.is_err(), REFUSED, || "its records were deleted".into()));

    let topic = create_partitions_request::CreatePartitionsTopic::default()
        .with_name(topic_name(TOPIC))
        .with_assignments(None)
        .with_count(PARTITIONS as i32 + 1);
    let request = CreatePartitionsRequest::default().with_topics(vec![topic]);
    let outcome = client.ask(&leader, (2, request), |it| it.results[0].error_code).await;
    report(ensure(outcome.is_err(), REFUSED, || "a partition was added".into()));
}
