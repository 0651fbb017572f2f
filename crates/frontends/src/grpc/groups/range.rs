//! An implementation of Kafka's `range` partition assignor. Because gRPC clients and Kafka clients both support it,
//! they can share a consumer group, with either kind as the leader.

use duramen_api::groups::JoinedMember;
use duramen_api::groups::consumer::{assignment, topics};
use duramen_model::{Payload, TopicName};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The assignor's name.
pub const NAME: &str = "range";

/// Divides each subscribed topic's partitions among its subscribers. `count` returns a topic's partition count.
pub fn assign(
    members: &[JoinedMember],
    count: impl Fn(&TopicName) -> u32,
) -> Vec<(String, Payload)> {
    let mut readers: BTreeMap<TopicName, Vec<&JoinedMember>> = BTreeMap::new();
    for member in members {
        for topic in topics(&member.metadata) {
            readers.entry(topic).or_default().push(member);
        }
    }
    let mut assigned: BTreeMap<&str, Vec<(TopicName, Vec<u32>)>> = BTreeMap::new();
    for (topic, mut readers) in readers {
        // Sort as Kafka does, with members that have an instance id first.
        readers.sort_by_key(|member| {
            (Reverse(member.instance.is_some()), &member.instance, &member.member)
        });
        readers.dedup_by_key(|member| &member.member);
        let mut next = 0;
        let readers_count = readers.len() as u32;
        let each = count(&topic) / readers_count;
        let more = count(&topic) % readers_count;
        for (position, member) in (0..).zip(readers) {
            let end = next + each + u32::from(position < more);
            if end > next {
                let assigned = assigned.entry(&member.member).or_default();
                assigned.push((topic.clone(), (next..end).collect()));
            }
            next = end;
        }
    }
    let of = |member: &JoinedMember| {
        let topics = assigned.get(&*member.member).map(Vec::as_slice).unwrap_or_default();
        (member.member.clone(), assignment(topics))
    };
    members.iter().map(of).collect()
}

/// Returns all topics that the members subscribe to.
pub fn all_topics(members: &[JoinedMember]) -> Vec<TopicName> {
    let mut all: Vec<_> = members.iter().flat_map(|member| topics(&member.metadata)).collect();
    all.sort_unstable();
    all.dedup();
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::{Buf, Bytes};
    use duramen_api::groups::consumer::{partitions, subscription};
    use kafka_protocol::messages::{ConsumerProtocolAssignment, ConsumerProtocolSubscription};
    use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
    use proptest::prelude::*;

    fn named(topics: &[&str]) -> Vec<TopicName> {
        topics.iter().map(|topic| TopicName::new(topic).unwrap()).collect()
    }

    fn member(id: &str, instance: Option<&str>, topics: &[&str]) -> JoinedMember {
        let metadata = subscription(&named(topics));
        JoinedMember { member: id.into(), instance: instance.map(Into::into), metadata }
    }

    /// Returns each member's assignment, formatted like `a/0 a/1`.
    fn assigned(members: &[JoinedMember], count: u32) -> Vec<(String, String)> {
        let shown = |payload: &Payload| {
            let partitions = partitions(payload);
            let shown = partitions.iter().map(|at| format!("{}/{}", at.topic, at.partition));
            shown.collect::<Vec<_>>().join(" ")
        };
        let assigned = assign(members, |_| count);
        assigned.iter().map(|(member, payload)| (member.clone(), shown(payload))).collect()
    }

    #[test]
    fn each_topic_is_shared_in_ranges_and_the_first_members_get_the_rest() {
        let members = [
            member("m2", None, &["a", "b"]),
            member("m3", None, &["b"]),
            member("m1", None, &["a"]),
        ];
        let expected = [("m2", "a/2 b/0 b/1"), ("m3", "b/2"), ("m1", "a/0 a/1")];
        let expected = expected.map(|(member, all)| (member.to_owned(), all.to_owned()));
        assert_eq!(assigned(&members, 3), expected);
        let fixed = [member("m1", None, &["a"]), member("m9", Some("i"), &["a"])];
        assert_eq!(assigned(&fixed, 1)[1].1, "a/0", "an instance id comes first");
        assert_eq!(assigned(&fixed, 1)[0].1, "", "more members than partitions");
    }

    #[test]
    fn kafkas_own_code_reads_what_is_written_here_and_writes_what_is_read_here() {
        let mut written = subscription(&named(&["a", "orders"])).0;
        let version = written.get_i16();
        let read = ConsumerProtocolSubscription::decode(&mut written, version).unwrap();
        assert_eq!((read.topics.len(), &*read.topics[1], written.len()), (2, "orders", 0));
        let of_kafka = ConsumerProtocolSubscription::default()
            .with_topics(vec![StrBytes::from_static_str("orders")])
            .with_user_data(Some(Bytes::from_static(b"x")));
        let mut bytes = vec![0, 3];
        of_kafka.encode(&mut bytes, 3).unwrap();
        assert_eq!(topics(&Payload(bytes.into())), named(&["orders"]));
        let mut written = assign(&[member("m", None, &["a"])], |_| 3).remove(0).1.0;
        let version = written.get_i16();
        let read = ConsumerProtocolAssignment::decode(&mut written, version).unwrap();
        assert_eq!(read.assigned_partitions[0].partitions, [0, 1, 2]);
        assert!(written.is_empty());
    }

    proptest! {
        #[test]
        fn whatever_members_send_is_read_without_harm(
            bytes in proptest::collection::vec(any::<u8>(), 0..80),
        ) {
            let payload = Payload(bytes.into());
            prop_assert!(topics(&payload).len() <= 80 && partitions(&payload).len() <= 80);
        }

        #[test]
        fn every_partition_has_one_member(members in 1_usize..9, count in 0_u32..40) {
            let members: Vec<_> =
                (0..members).map(|id| member(&id.to_string(), None, &["a"])).collect();
            let all = assign(&members, |_| count);
            let mut all: Vec<u32> =
                all.iter().flat_map(|(_, to)| partitions(to)).map(|at| at.partition).collect();
            all.sort_unstable();
            prop_assert_eq!(all, (0..count).collect::<Vec<_>>());
        }
    }
}
