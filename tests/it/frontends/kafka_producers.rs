//! Kafka's producers in front of a real partition.

use super::kafka::Client;
use bytes::Bytes;
use duramen::api::partition::PartitionApi;
use duramen::log::batch::BatchBuilder;
use duramen::model::{Record, Timestamp};
use duramen::ops::settings::ByteSize;
use duramen::testing::{TestNode, block_on};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{ProduceRequest, ProduceResponse, TopicName};

fn batch(mut builder: BatchBuilder, value: Vec<u8>) -> Bytes {
    builder.push(&Record::of_value(value, Timestamp(7))).unwrap();
    builder.finish().unwrap().into_bytes()
}

fn produce(batches: Vec<Bytes>) -> ProduceRequest {
    let part = |batch| PartitionProduceData::default().with_records(Some(batch));
    let topic = TopicProduceData::default()
        .with_name(TopicName("log".into()))
        .with_partition_data(batches.into_iter().map(part).collect());
    ProduceRequest::default().with_acks(-1).with_timeout_ms(30_000).with_topic_data(vec![topic])
}

fn codes(answer: &ProduceResponse) -> Vec<i16> {
    answer.responses[0].partition_responses.iter().map(|part| part.error_code).collect()
}

#[test]
fn a_request_above_the_limits_of_the_other_ports_and_of_its_partition_is_stored_whole() {
    let node = TestNode::builder().settings(|all| all.admission.bytes_max = ByteSize(16 << 20));
    let node = node.start();
    let request = produce(vec![batch(BatchBuilder::new(), vec![7; 1 << 20]); 24]);
    let answer =
        block_on(async { Client::connect(node.kafka_addr()).await.ask(9, &request).await });
    assert_eq!(codes(&answer), [0; 24]);
    assert_eq!(node.log().high_watermark().0, 24);
}
