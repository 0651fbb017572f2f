//! The encoding of subscriptions and assignments that Kafka consumers use (`ConsumerProtocol`).

use super::TopicPartition;
use bytes::{Buf, BufMut, Bytes};
use duramen_model::{Payload, TopicName};

/// The protocol type of groups of Kafka consumers.
pub const PROTOCOL_TYPE: &str = "consumer";
/// The version that this module writes. Later versions only append fields that other assignors need.
const VERSION: i16 = 0;
/// The first version of a subscription that lists the partitions which its member still reads.
const OWNED_SINCE: i16 = 1;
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

/// Encodes the subscription of a member that still reads the partitions in `owned`.
pub fn subscription_with_owned(topics: &[TopicName], owned: &[(TopicName, Vec<u32>)]) -> Payload {
    let mut bytes = OWNED_SINCE.to_be_bytes().to_vec();
    bytes.put(after_version(&subscription(topics)));
    put_partitions(&mut bytes, owned);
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
    take_topics(&mut subscription.0.clone(), topics).is_some()
}

/// Reads a subscription up to the end of its topics, and returns its version.
fn take_topics(rest: &mut Bytes, topics: &mut Vec<TopicName>) -> Option<i16> {
    let version = rest.try_get_i16().ok()?;
    for _ in 0..u32::try_from(rest.try_get_i32().ok()?).ok()? {
        topics.extend(TopicName::new(&text(rest)?));
    }
    Some(version)
}

/// Decodes the partitions that a subscription reports as still being read.
pub fn owned_partitions(subscription: &Payload) -> Vec<TopicPartition> {
    let mut rest = subscription.0.clone();
    let has_them =
        take_topics(&mut rest, &mut Vec::new()).is_some_and(|version| version >= OWNED_SINCE);
    if has_them && take_user_data(&mut rest).is_some() {
        take_partitions(&mut rest)
    } else {
        Vec::new()
    }
}

/// Encodes a member's assignment: the partitions that it reads, grouped by topic.
pub fn assignment(topics: &[(TopicName, Vec<u32>)]) -> Payload {
    let mut bytes = Vec::new();
    bytes.put_i16(VERSION);
    put_partitions(&mut bytes, topics);
    bytes.put_i32(NONE);
    Payload(bytes.into())
}

fn put_partitions(bytes: &mut Vec<u8>, topics: &[(TopicName, Vec<u32>)]) {
    put_len(bytes, topics.len());
    for (topic, partitions) in topics {
        put_text(bytes, topic.as_str());
        put_len(bytes, partitions.len());
        partitions.iter().for_each(|partition| bytes.put_u32(*partition));
    }
}

/// Decodes the partitions of an assignment. If the data is malformed, returns the partitions that could be decoded.
pub fn partitions(assignment: &Payload) -> Vec<TopicPartition> {
    take_partitions(&mut after_version(assignment))
}

/// Returns whether an assignment carries data for its assignor.
pub fn has_user_data(assignment: &Payload) -> bool {
    let mut rest = after_version(assignment);
    take_partitions(&mut rest);
    take_user_data(&mut rest).is_some_and(|data| !data.is_empty())
}

fn after_version(encoded: &Payload) -> Bytes {
    encoded.0.slice(encoded.len().min(size_of_val(&VERSION))..)
}

fn take_user_data(rest: &mut Bytes) -> Option<Bytes> {
    let length = usize::try_from(rest.try_get_i32().ok()?).unwrap_or(0);
    (length <= rest.len()).then(|| rest.split_to(length))
}

fn take_partitions(rest: &mut Bytes) -> Vec<TopicPartition> {
    let mut found = Vec::new();
    let topics = rest.try_get_i32().unwrap_or(0);
    for _ in 0..topics {
        let Some(topic) = text(rest) else { break };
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
