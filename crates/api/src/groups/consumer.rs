//! The encoding of subscriptions and assignments that Kafka consumers use (`ConsumerProtocol`).

use super::TopicPartition;
use bytes::{Buf, BufMut, Bytes};
use duramen_model::{Payload, TopicName};

/// The protocol type of groups of Kafka consumers.
pub const PROTOCOL_TYPE: &str = "consumer";
/// The version that this module writes. Later versions only append fields that other assignors need.
const VERSION: i16 = 0;
/// The length that encodes absent user data.
const NONE: i32 = -1;

/// Encodes a member's subscription to `topics`, which is sent to the group leader.
pub fn subscription(topics: &[TopicName]) -> Payload {
    let mut bytes = Vec::new();
    bytes.put_i16(VERSION);
    put_len(&mut bytes, topics.len());
    topics.iter().for_each(|topic| put_text(&mut bytes, topic.as_str()));
    bytes.put_i32(NONE);
    Payload(bytes.into())
}

/// Decodes the topics of a subscription. If the data is malformed, returns the topics decoded before the error.
pub fn topics(subscription: &Payload) -> Vec<TopicName> {
    let mut topics = Vec::new();
    read_topics(subscription, &mut topics);
    topics
}

/// Appends the topics of a subscription to `topics`. Returns whether the whole list could be decoded.
pub fn read_topics(subscription: &Payload, topics: &mut Vec<TopicName>) -> bool {
    let mut rest = subscription.0.clone();
    let Ok(count) = rest.try_get_i16().and_then(|_| rest.try_get_i32()) else { return false };
    for _ in 0..count {
        let Some(topic) = text(&mut rest) else { return false };
        topics.extend(TopicName::new(&topic));
    }
    count >= 0
}

/// Encodes a member's assignment: the partitions that it reads, grouped by topic.
pub fn assignment(topics: &[(TopicName, Vec<u32>)]) -> Payload {
    let mut bytes = Vec::new();
    bytes.put_i16(VERSION);
    put_len(&mut bytes, topics.len());
    for (topic, partitions) in topics {
        put_text(&mut bytes, topic.as_str());
        put_len(&mut bytes, partitions.len());
        partitions.iter().for_each(|partition| bytes.put_u32(*partition));
    }
    bytes.put_i32(NONE);
    Payload(bytes.into())
}

/// Decodes the partitions of an assignment. If the data is malformed, returns the partitions that could be decoded.
pub fn partitions(assignment: &Payload) -> Vec<TopicPartition> {
    let mut rest = assignment.0.clone();
    let mut found = Vec::new();
    let topics = rest.try_get_i16().and_then(|_| rest.try_get_i32()).unwrap_or(0);
    for _ in 0..topics {
        let Some(topic) = text(&mut rest) else { break };
        for _ in 0..rest.try_get_i32().unwrap_or(0) {
            let Ok(partition) = rest.try_get_u32() else { break };
            found.extend(TopicName::new(&topic).map(|topic| TopicPartition { topic, partition }));
        }
    }
    found
}

fn put_len(bytes: &mut Vec<u8>, length: usize) {
    bytes.put_i32(i32::try_from(length).unwrap_or(i32::MAX));
}

fn put_text(bytes: &mut Vec<u8>, text: &str) {
    bytes.put_i16(i16::try_from(text.len()).unwrap_or(i16::MAX));
    bytes.put_slice(text.as_bytes());
}

fn text(rest: &mut Bytes) -> Option<String> {
    let length = usize::try_from(rest.try_get_i16().ok()?).ok()?;
    if length > rest.len() {
        return None;
    }
    String::from_utf8(rest.split_to(length).into()).ok()
}
