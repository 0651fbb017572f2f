//! Kafka's producers in front of a real partition.

use super::kafka::Client;
use bytes::Bytes;
use duramen::log::batch::BatchBuilder;
use duramen::testing::{TestNode, block_on};
use duramen_api::partition::PartitionApi;
use duramen_model::{Record, Timestamp};
use duramen_ops::settings::ByteSize;
use kafka_protocol::error::ResponseError as Code;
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

/// A request with one record of the producer 5, whose value is its sequence.
fn numbered(sequence: u8) -> ProduceRequest {
    produce(vec![batch(BatchBuilder::new().with_producer(5, 0, sequence.into()), vec![sequence])])
}

/// Sends all requests before it reads the first answer.
async fn pipeline(client: &mut Client, requests: &[ProduceRequest]) -> Vec<i16> {
    for request in requests {
        client.send(9, 0, request).await;
    }
    let mut all = Vec::new();
    for _ in requests {
        all.extend(codes(&client.answer::<ProduceRequest>(9, 0).await));
    }
    all
}

#[test]
fn an_unknown_producer_goes_on_at_its_sequence_and_is_known_from_then_on() {
    let node = TestNode::start();
    let codes = block_on(async {
        let mut client = Client::connect(node.kafka_addr()).await;
        pipeline(&mut client, &[40, 41, 40, 42, 50].map(numbered)).await
    });
    assert_eq!(codes, [0, 0, 0, 0, Code::OutOfOrderSequenceNumber.code()]);
    let node = node.crash().start();
    node.ready();
    let again = block_on(async {
        pipeline(&mut Client::connect(node.kafka_addr()).await, &[42, 43].map(numbered)).await
    });
    assert_eq!(again, [0, 0]);
    assert_eq!(node.values().unwrap(), [[40], [41], [42], [43]]);
}

#[test]
fn no_batch_of_an_unknown_producer_overtakes_one_that_was_rejected() {
    let node =
        TestNode::builder().settings(|all| all.log.record_bytes_max = ByteSize(1000)).start();
    let too_large =
        produce(vec![batch(BatchBuilder::new().with_producer(5, 0, 40), vec![0; 2000])]);
    let out_of_order = Code::OutOfOrderSequenceNumber.code();
    block_on(async {
        let mut client = Client::connect(node.kafka_addr()).await;
        let first = pipeline(&mut client, &[too_large, numbered(41)]).await;
        assert_eq!(first, [Code::MessageTooLarge.code(), out_of_order]);
        assert_eq!(pipeline(&mut client, &[numbered(42)]).await, [out_of_order]);
        assert_eq!(pipeline(&mut client, &[40, 41, 42].map(numbered)).await, [0; 3]);
    });
    assert_eq!(node.values().unwrap(), [[40], [41], [42]]);
}
