//! Checks that the field layouts that we declare for Kafka requests match those of the `kafka-protocol` crate.

use super::{FieldSpec, RequestWireLayout, WireFieldType, check, field};
use crate::kafka::fields::{FatalRequestError, KafkaFieldReader, KafkaFieldWriter};
use crate::kafka::table::KafkaApiSpec;
use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::{self, ApiKey};
use kafka_protocol::protocol::{Decodable, Encodable};

/// The requests that need no declared field layout, because `kafka-protocol` does not decode them. Their bodies are
/// either read with [`KafkaFieldReader`] or ignored.
const READ_BY_HAND: [ApiKey; 6] = [
    ApiKey::Produce,
    ApiKey::Fetch,
    ApiKey::ApiVersions,
    ApiKey::ShareFetch,
    ApiKey::ShareAcknowledge,
    ApiKey::DescribeShareGroupOffsets,
];

/// Encodes a sample struct with the layout `fields`. Every array in it has two items, and no value is null or zero.
fn write_sample(fields: &[FieldSpec], version: i16, writer: &mut KafkaFieldWriter) {
    for field in fields.iter().filter(|field| field.exists_in(version)) {
        write_value(field.value_type, version, writer);
    }
    writer.end_struct();
}

fn write_value(value_type: WireFieldType, version: i16, writer: &mut KafkaFieldWriter) {
    // The filler is large so that a layout mismatch fails the test: a decoder that mistakes the filler for a length
    // runs past the end of the request.
    const FILLER: u8 = 0x7e;
    match value_type {
        WireFieldType::Bool => writer.bytes(&[1]),
        WireFieldType::Int8 => writer.bytes(&[FILLER]),
        WireFieldType::Int16 => writer.bytes(&[FILLER; 2]),
        WireFieldType::Int32 => writer.bytes(&[FILLER; 4]),
        WireFieldType::Int64 | WireFieldType::Float64 => writer.bytes(&[FILLER; 8]),
        WireFieldType::Uuid => writer.bytes(&[FILLER; 16]),
        WireFieldType::Text => writer.text(Some("text")),
        WireFieldType::Blob => writer.blob(&[Bytes::from_static(&[0xff; 3])]),
        WireFieldType::Array(item) => {
            writer.array_len(Some(2));
            write_value(*item, version, writer);
            write_value(*item, version, writer);
        }
        WireFieldType::Structs(fields) => {
            writer.array_len(Some(2));
            write_sample(fields, version, writer);
            write_sample(fields, version, writer);
        }
        WireFieldType::NullableStruct(fields) => {
            writer.bytes(&[1]);
            write_sample(fields, version, writer);
        }
    }
}

/// Lets `kafka-protocol` decode a request and encode it again.
fn reencode<Q: Decodable + Encodable>(mut request: Bytes, version: i16) -> Result<Bytes, String> {
    let decoded = Q::decode(&mut request, version).map_err(|error| error.to_string())?;
    let mut encoded = BytesMut::new();
    decoded.encode(&mut encoded, version).map_err(|error| error.to_string())?;
    Ok(encoded.freeze())
}

fn compare(
    api: &KafkaApiSpec,
    fields: &[FieldSpec],
    reencode: fn(Bytes, i16) -> Result<Bytes, String>,
) {
    for version in api.versions.0..=api.versions.1 {
        let case = format!("{:?}, version {version}", api.key);
        let is_flexible = api.is_flexible(version);
        let mut writer = KafkaFieldWriter::new(is_flexible);
        write_sample(fields, version, &mut writer);
        let sample = Bytes::from(writer.finish().concat());
        assert_eq!(reencode(sample.clone(), version), Ok(sample.clone()), "{case}");

        let mut whole = KafkaFieldReader::new(sample.clone(), is_flexible);
        assert_eq!(check(fields, version, &mut whole), Ok(()), "{case}");
        assert!(whole.rest().is_empty(), "{case}");
        for length in 0..sample.len() {
            let mut truncated = KafkaFieldReader::new(sample.slice(..length), is_flexible);
            assert!(check(fields, version, &mut truncated).is_err(), "{case}, {length} bytes");
        }
    }
}

#[test]
fn every_supported_version_has_the_fields_that_kafka_protocol_encodes() {
    macro_rules! compare_all {
        ($($key:ident => $request:ident,)+) => {
            for api in KafkaApiSpec::ALL {
                match api.key {
                    $(ApiKey::$key => {
                        compare(api, messages::$request::FIELDS, reencode::<messages::$request>);
                    })+
                    key => assert!(READ_BY_HAND.contains(&key), "add {key:?} to this test"),
                }
            }
        };
    }
    compare_all! {
        ListOffsets => ListOffsetsRequest,
        OffsetForLeaderEpoch => OffsetForLeaderEpochRequest,
        Metadata => MetadataRequest,
        SaslHandshake => SaslHandshakeRequest,
        SaslAuthenticate => SaslAuthenticateRequest,
        DescribeUserScramCredentials => DescribeUserScramCredentialsRequest,
        AlterUserScramCredentials => AlterUserScramCredentialsRequest,
        InitProducerId => InitProducerIdRequest,
        FindCoordinator => FindCoordinatorRequest,
        AddPartitionsToTxn => AddPartitionsToTxnRequest,
        AddOffsetsToTxn => AddOffsetsToTxnRequest,
        TxnOffsetCommit => TxnOffsetCommitRequest,
        EndTxn => EndTxnRequest,
        ListTransactions => ListTransactionsRequest,
        DescribeTransactions => DescribeTransactionsRequest,
        WriteTxnMarkers => WriteTxnMarkersRequest,
        JoinGroup => JoinGroupRequest,
        SyncGroup => SyncGroupRequest,
        Heartbeat => HeartbeatRequest,
        LeaveGroup => LeaveGroupRequest,
        ConsumerGroupHeartbeat => ConsumerGroupHeartbeatRequest,
        ConsumerGroupDescribe => ConsumerGroupDescribeRequest,
        OffsetCommit => OffsetCommitRequest,
        OffsetFetch => OffsetFetchRequest,
        ListGroups => ListGroupsRequest,
        DescribeGroups => DescribeGroupsRequest,
        DeleteGroups => DeleteGroupsRequest,
        OffsetDelete => OffsetDeleteRequest,
        CreateTopics => CreateTopicsRequest,
        DeleteTopics => DeleteTopicsRequest,
        DeleteRecords => DeleteRecordsRequest,
        CreatePartitions => CreatePartitionsRequest,
        DescribeConfigs => DescribeConfigsRequest,
        AlterConfigs => AlterConfigsRequest,
        IncrementalAlterConfigs => IncrementalAlterConfigsRequest,
        DescribeProducers => DescribeProducersRequest,
        DescribeCluster => DescribeClusterRequest,
        DescribeTopicPartitions => DescribeTopicPartitionsRequest,
        DescribeAcls => DescribeAclsRequest,
        CreateAcls => CreateAclsRequest,
        DeleteAcls => DeleteAclsRequest,
        DescribeLogDirs => DescribeLogDirsRequest,
        ElectLeaders => ElectLeadersRequest,
        ListPartitionReassignments => ListPartitionReassignmentsRequest,
        AlterPartitionReassignments => AlterPartitionReassignmentsRequest,
        DescribeQuorum => DescribeQuorumRequest,
        UpdateFeatures => UpdateFeaturesRequest,
        DescribeClientQuotas => DescribeClientQuotasRequest,
        AlterClientQuotas => AlterClientQuotasRequest,
        ListConfigResources => ListConfigResourcesRequest,
        ShareGroupHeartbeat => ShareGroupHeartbeatRequest,
        ShareGroupDescribe => ShareGroupDescribeRequest,
        AlterShareGroupOffsets => AlterShareGroupOffsetsRequest,
        DeleteShareGroupOffsets => DeleteShareGroupOffsetsRequest,
    }
}

#[test]
fn a_field_exists_only_in_its_versions() {
    let versions =
        |field: FieldSpec| (0..6).filter(|version| field.exists_in(*version)).collect::<Vec<i16>>();
    assert_eq!(versions(field("id", WireFieldType::Int32)), [0, 1, 2, 3, 4, 5]);
    assert_eq!(versions(field("id", WireFieldType::Int32).since(3)), [3, 4, 5]);
    assert_eq!(versions(field("id", WireFieldType::Int32).until(2)), [0, 1, 2]);
    assert_eq!(versions(field("id", WireFieldType::Int32).since(2).until(3)), [2, 3]);
}

#[test]
fn a_nested_array_that_claims_too_many_items_is_rejected_by_name() {
    let one_topic = [0, 0, 0, 1, 0, 1, b'x'];
    let partition_count = i32::MAX.to_be_bytes();
    let replica_id = [0xff; 4];
    let request = [&replica_id[..], &one_topic, &partition_count].concat();
    let mut reader = KafkaFieldReader::new(request.into(), false);
    let expected = "a request ends before its last field, in `partitions`, in `topics`";
    assert_eq!(
        check(messages::ListOffsetsRequest::FIELDS, 1, &mut reader),
        Err(FatalRequestError::Invalid(expected.into()))
    );
}
