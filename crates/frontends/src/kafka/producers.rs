//! `DescribeProducers`: the producers that a partition remembers, and where their open transactions begin.

use super::errors::{Code, read_error_code};
use super::leader::NO_EPOCH;
use super::session::KafkaSession;
use duramen_api::partition::PartitionApi;
use duramen_api::producers::ProducerState;
use kafka_protocol::messages::describe_producers_response::{
    self as response, PartitionResponse, TopicResponse,
};
use kafka_protocol::messages::{DescribeProducersRequest, DescribeProducersResponse, ProducerId};

/// Once a response has this many producers, further partitions get an error. The limit is needed because a request
/// could inflate its response by listing the same partition many times.
const PRODUCERS_MAX: usize = 200_000;

pub async fn describe(
    session: &mut KafkaSession,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let named = request.topics.iter().flat_map(|topic| {
        topic.partition_indexes.iter().map(|index| (topic.name.as_str(), *index, NO_EPOCH))
    });
    let named = named.collect();
    let mut leaders = session.confirmed_leaders(named).await.into_iter();
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut listed = 0;
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
        for (index, leader) in topic.partition_indexes.into_iter().zip(&mut leaders) {
            let found = match leader {
                Ok(leader) if listed < PRODUCERS_MAX => {
                    leader.replica.producers().await.map_err(|error| read_error_code(&error))
                }
                // If the response is full, a retriable error makes the client request this partition again.
                Ok(_) | Err(Code::OffsetNotAvailable) => Err(Code::NotLeaderOrFollower),
                Err(code) => Err(code),
            };
            let response = PartitionResponse::default().with_partition_index(index);
            partitions.push(match found {
                Ok(all) => {
                    listed += all.len();
                    response.with_active_producers(all.into_iter().map(to_kafka).collect())
                }
                Err(code) => response
                    .with_error_code(code.code())
                    .with_error_message(Some(code.to_string().into())),
            });
        }
        topics.push(TopicResponse::default().with_name(topic.name).with_partitions(partitions));
    }
    DescribeProducersResponse::default().with_topics(topics)
}

fn to_kafka(producer: ProducerState) -> response::ProducerState {
    // A transaction marker stores the transaction's number in the field where Kafka stores the coordinator epoch, so
    // report that number.
    let last_marker =
        if producer.last_marker == 0 { -1 } else { producer.last_marker.cast_signed() };
    response::ProducerState::default()
        .with_producer_id(ProducerId(producer.producer_id))
        .with_producer_epoch(i32::from(producer.epoch))
        .with_last_sequence(producer.last_sequence)
        .with_last_timestamp(producer.last_timestamp.0)
        .with_coordinator_epoch(last_marker)
        .with_current_txn_start_offset(producer.open_from.map_or(-1, |offset| offset.0 as i64))
}
