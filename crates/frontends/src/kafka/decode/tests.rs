//! Checks that the limits hold exactly, with the version of `kafka-protocol` in use.

use super::*;
use crate::kafka::table::KafkaApiSpec;
use bytes::BytesMut;
use kafka_protocol::messages::{
    AlterClientQuotasRequest, ConsumerGroupHeartbeatRequest, CreateAclsRequest, HeartbeatRequest,
    ListOffsetsRequest, OffsetCommitRequest, SyncGroupRequest, alter_client_quotas_request,
    consumer_group_heartbeat_request, create_acls_request, offset_commit_request,
    sync_group_request,
};
use kafka_protocol::protocol::{Encodable, Request, StrBytes};
use proptest::prelude::*;

fn key_of<Q: Request>() -> ApiKey {
    ApiKey::try_from(Q::KEY).unwrap()
}

fn encode(request: &impl Encodable, version: i16) -> Bytes {
    let mut bytes = BytesMut::new();
    request.encode(&mut bytes, version).unwrap();
    bytes.freeze()
}

fn rejection<Q: Request>(version: i16, body: impl Into<Bytes>) -> String {
    decode::<Q>(key_of::<Q>(), version, body.into()).map(drop).unwrap_err().to_string()
}

/// Checks in every supported version that a request may have `ITEMS_MAX` array items, and no more.
fn assert_item_limit<Q: Request + PartialEq>(with_items: impl Fn(usize) -> Q) {
    let (_, api) = KafkaApiSpec::find(Q::KEY).unwrap();
    let largest = with_items(ITEMS_MAX);
    let too_large = with_items(ITEMS_MAX + 1);
    for version in api.versions.0..=api.versions.1 {
        let decoded = decode::<Q>(api.key, version, encode(&largest, version));
        assert!(decoded.unwrap() == largest, "{:?}, version {version}", api.key);
        let reason = rejection::<Q>(version, encode(&too_large, version));
        assert!(reason.contains("fewer at once"), "version {version}: {reason}");
    }
}

fn commit(partitions_of_topics: &[usize]) -> OffsetCommitRequest {
    let partition = offset_commit_request::OffsetCommitRequestPartition::default()
        .with_partition_index(i32::MAX)
        .with_committed_offset(i64::MAX);
    let topics =
        partitions_of_topics.iter().map(|count| {
            offset_commit_request::OffsetCommitRequestTopic::default()
                .with_partitions(vec![partition.clone(); *count])
        });
    OffsetCommitRequest::default().with_topics(topics.collect())
}

#[test]
fn the_items_of_nested_arrays_count_together() {
    assert_item_limit(|items| commit(&[20_000, 127, 0, items - 20_131]));
}

#[test]
fn the_limit_is_the_same_for_items_with_any_kinds_of_fields() {
    let name = StrBytes::from("n".repeat(200));
    assert_item_limit(|items| {
        let acl = create_acls_request::AclCreation::default()
            .with_resource_name(name.clone())
            .with_principal(name.clone());
        CreateAclsRequest::default().with_creations(vec![acl; items])
    });
    assert_item_limit(|items| {
        let topic = consumer_group_heartbeat_request::TopicPartitions::default()
            .with_partitions(vec![7; items - 1]);
        ConsumerGroupHeartbeatRequest::default().with_topic_partitions(Some(vec![topic]))
    });
    assert_item_limit(|items| {
        let change = alter_client_quotas_request::OpData::default().with_remove(true);
        let entry =
            alter_client_quotas_request::EntryData::default().with_ops(vec![change; items - 1]);
        AlterClientQuotasRequest::default().with_entries(vec![entry])
    });
}

#[test]
fn the_bytes_of_an_assignment_are_not_items() {
    let assignment = sync_group_request::SyncGroupRequestAssignment::default()
        .with_assignment(vec![0xff; 1 << 20].into());
    let request = SyncGroupRequest::default().with_assignments(vec![assignment; 3]);
    for version in [0, 5] {
        let decoded = decode(ApiKey::SyncGroup, version, encode(&request, version));
        assert!(decoded.as_ref() == Ok(&request), "version {version}");
    }
}

#[test]
fn the_number_of_tagged_fields_is_limited() {
    let with_tags = |count: usize| {
        let tags = (0..count as i32).map(|tag| (tag, Bytes::new())).collect();
        encode(&HeartbeatRequest::default().with_unknown_tagged_fields(tags), 4)
    };
    assert!(decode::<HeartbeatRequest>(ApiKey::Heartbeat, 4, with_tags(ITEMS_MAX)).is_ok());
    let reason = rejection::<HeartbeatRequest>(4, with_tags(SLICES_MAX));
    assert!(reason.contains("tagged fields"), "{reason}");
}

#[test]
fn a_nested_array_that_claims_too_many_items_is_rejected() {
    let replica_id = [0xff; 4];
    let one_topic = [0, 0, 0, 1, 0, 1, b'x'];
    let request = |partition_count: i32, padding: usize| {
        [&replica_id[..], &one_topic, &partition_count.to_be_bytes(), &vec![0; padding]].concat()
    };
    assert_eq!(
        rejection::<ListOffsetsRequest>(1, request(i32::MAX, 0)),
        "cannot decode ListOffsets: a request ends before its last field"
    );
    let reason = rejection::<ListOffsetsRequest>(1, request(1 << 20, 1 << 20));
    assert!(reason.contains("fewer at once"), "{reason}");
}

#[test]
fn a_truncated_request_is_rejected() {
    for version in [2, 9] {
        let whole = encode(&commit(&[2, 2]), version);
        for length in 0..whole.len() {
            rejection::<OffsetCommitRequest>(version, whole.slice(..length));
        }
    }
}

proptest! {
    /// The crate also accepts a varint whose fifth byte announces a sixth, and any byte as a boolean.
    #[test]
    fn a_varint_is_never_underestimated(before: Vec<u8>, digits: [u8; 5]) {
        let mut varint = PartialVarint::default();
        for byte in before {
            varint.push(byte);
        }
        let mut value = 0_u32;
        for (index, byte) in digits.into_iter().enumerate() {
            value |= u32::from(byte & 0x7f) << (7 * index);
            prop_assert!(varint.push(byte) >= value as usize);
            if byte < 0x80 {
                break;
            }
        }
    }
}
