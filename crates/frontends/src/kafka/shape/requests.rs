//! The fields of each request that `kafka-protocol` decodes, in the order in which they are sent.
//!
//! Names, types and versions follow Kafka's message definitions (`NAMERequest.json`). Only the versions that the
//! request table accepts are described, and a nested field exists only in the versions of its parent.

use super::WireFieldType::{
    Array, Blob, Bool, Float64, Int8, Int16, Int32, Int64, NullableStruct, Structs, Text, Uuid,
};
use super::{FieldSpec, RequestWireLayout, field};
use kafka_protocol::messages;

impl RequestWireLayout for messages::ListOffsetsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("replica_id", Int32),
        field("isolation_level", Int8).since(2),
        field("topics", Structs(&[
            field("name", Text),
            field("partitions", Structs(&[
                field("partition_index", Int32),
                field("current_leader_epoch", Int32).since(4),
                field("timestamp", Int64),
            ])),
        ])),
        field("timeout_ms", Int32).since(10),
    ];
}

impl RequestWireLayout for messages::OffsetForLeaderEpochRequest {
    const FIELDS: &[FieldSpec] = &[
        field("replica_id", Int32).since(3),
        field("topics", Structs(&[
            field("topic", Text),
            field("partitions", Structs(&[
                field("partition", Int32),
                field("current_leader_epoch", Int32),
                field("leader_epoch", Int32),
            ])),
        ])),
    ];
}

impl RequestWireLayout for messages::MetadataRequest {
    const FIELDS: &[FieldSpec] = &[
        field("topics", Structs(&[
            field("topic_id", Uuid).since(10),
            field("name", Text),
        ])),
        field("allow_auto_topic_creation", Bool).since(4),
        field("include_cluster_authorized_operations", Bool).since(8).until(10),
        field("include_topic_authorized_operations", Bool).since(8),
    ];
}

impl RequestWireLayout for messages::SaslHandshakeRequest {
    const FIELDS: &[FieldSpec] = &[
        field("mechanism", Text),
    ];
}

impl RequestWireLayout for messages::SaslAuthenticateRequest {
    const FIELDS: &[FieldSpec] = &[
        field("auth_bytes", Blob),
    ];
}

impl RequestWireLayout for messages::DescribeUserScramCredentialsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("users", Structs(&[
            field("name", Text),
        ])),
    ];
}

impl RequestWireLayout for messages::AlterUserScramCredentialsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("deletions", Structs(&[
            field("name", Text),
            field("mechanism", Int8),
        ])),
        field("upsertions", Structs(&[
            field("name", Text),
            field("mechanism", Int8),
            field("iterations", Int32),
            field("salt", Blob),
            field("salted_password", Blob),
        ])),
    ];
}

impl RequestWireLayout for messages::InitProducerIdRequest {
    const FIELDS: &[FieldSpec] = &[
        field("transactional_id", Text),
        field("transaction_timeout_ms", Int32),
        field("producer_id", Int64).since(3),
        field("producer_epoch", Int16).since(3),
    ];
}

impl RequestWireLayout for messages::FindCoordinatorRequest {
    const FIELDS: &[FieldSpec] = &[
        field("key", Text).until(3),
        field("key_type", Int8).since(1),
        field("coordinator_keys", Array(&Text)).since(4),
    ];
}

impl RequestWireLayout for messages::AddPartitionsToTxnRequest {
    const FIELDS: &[FieldSpec] = &[
        field("v3_and_below_transactional_id", Text),
        field("v3_and_below_producer_id", Int64),
        field("v3_and_below_producer_epoch", Int16),
        field("v3_and_below_topics", Structs(&[
            field("name", Text),
            field("partitions", Array(&Int32)),
        ])),
    ];
}

impl RequestWireLayout for messages::AddOffsetsToTxnRequest {
    const FIELDS: &[FieldSpec] = &[
        field("transactional_id", Text),
        field("producer_id", Int64),
        field("producer_epoch", Int16),
        field("group_id", Text),
    ];
}

impl RequestWireLayout for messages::TxnOffsetCommitRequest {
    const FIELDS: &[FieldSpec] = &[
        field("transactional_id", Text),
        field("group_id", Text),
        field("producer_id", Int64),
        field("producer_epoch", Int16),
        field("generation_id", Int32).since(3),
        field("member_id", Text).since(3),
        field("group_instance_id", Text).since(3),
        field("topics", Structs(&[
            field("name", Text),
            field("partitions", Structs(&[
                field("partition_index", Int32),
                field("committed_offset", Int64),
                field("committed_leader_epoch", Int32).since(2),
                field("committed_metadata", Text),
            ])),
        ])),
    ];
}

impl RequestWireLayout for messages::EndTxnRequest {
    const FIELDS: &[FieldSpec] = &[
        field("transactional_id", Text),
        field("producer_id", Int64),
        field("producer_epoch", Int16),
        field("committed", Bool),
    ];
}

impl RequestWireLayout for messages::ListTransactionsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("state_filters", Array(&Text)),
        field("producer_id_filters", Array(&Int64)),
        field("duration_filter", Int64).since(1),
    ];
}

impl RequestWireLayout for messages::DescribeTransactionsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("transactional_ids", Array(&Text)),
    ];
}

impl RequestWireLayout for messages::WriteTxnMarkersRequest {
    const FIELDS: &[FieldSpec] = &[
        field("markers", Structs(&[
            field("producer_id", Int64),
            field("producer_epoch", Int16),
            field("transaction_result", Bool),
            field("topics", Structs(&[
                field("name", Text),
                field("partition_indexes", Array(&Int32)),
            ])),
            field("coordinator_epoch", Int32),
        ])),
    ];
}

impl RequestWireLayout for messages::JoinGroupRequest {
    const FIELDS: &[FieldSpec] = &[
        field("group_id", Text),
        field("session_timeout_ms", Int32),
        field("rebalance_timeout_ms", Int32).since(1),
        field("member_id", Text),
        field("group_instance_id", Text).since(5),
        field("protocol_type", Text),
        field("protocols", Structs(&[
            field("name", Text),
            field("metadata", Blob),
        ])),
        field("reason", Text).since(8),
    ];
}

impl RequestWireLayout for messages::SyncGroupRequest {
    const FIELDS: &[FieldSpec] = &[
        field("group_id", Text),
        field("generation_id", Int32),
        field("member_id", Text),
        field("group_instance_id", Text).since(3),
        field("protocol_type", Text).since(5),
        field("protocol_name", Text).since(5),
        field("assignments", Structs(&[
            field("member_id", Text),
            field("assignment", Blob),
        ])),
    ];
}

impl RequestWireLayout for messages::HeartbeatRequest {
    const FIELDS: &[FieldSpec] = &[
        field("group_id", Text),
        field("generation_id", Int32),
        field("member_id", Text),
        field("group_instance_id", Text).since(3),
    ];
}

impl RequestWireLayout for messages::LeaveGroupRequest {
    const FIELDS: &[FieldSpec] = &[
        field("group_id", Text),
        field("member_id", Text).until(2),
        field("members", Structs(&[
            field("member_id", Text),
            field("group_instance_id", Text),
            field("reason", Text).since(5),
        ])).since(3),
    ];
}

impl RequestWireLayout for messages::ConsumerGroupHeartbeatRequest {
    const FIELDS: &[FieldSpec] = &[
        field("group_id", Text),
        field("member_id", Text),
        field("member_epoch", Int32),
        field("instance_id", Text),
        field("rack_id", Text),
        field("rebalance_timeout_ms", Int32),
        field("subscribed_topic_names", Array(&Text)),
        field("subscribed_topic_regex", Text).since(1),
        field("server_assignor", Text),
        field("topic_partitions", Structs(&[
            field("topic_id", Uuid),
            field("partitions", Array(&Int32)),
        ])),
    ];
}

impl RequestWireLayout for messages::ConsumerGroupDescribeRequest {
    const FIELDS: &[FieldSpec] = &[
        field("group_ids", Array(&Text)),
        field("include_authorized_operations", Bool),
    ];
}

impl RequestWireLayout for messages::OffsetCommitRequest {
    const FIELDS: &[FieldSpec] = &[
        field("group_id", Text),
        field("generation_id_or_member_epoch", Int32),
        field("member_id", Text),
        field("group_instance_id", Text).since(7),
        field("retention_time_ms", Int64).until(4),
        field("topics", Structs(&[
            field("name", Text),
            field("partitions", Structs(&[
                field("partition_index", Int32),
                field("committed_offset", Int64),
                field("committed_leader_epoch", Int32).since(6),
                field("committed_metadata", Text),
            ])),
        ])),
    ];
}

impl RequestWireLayout for messages::OffsetFetchRequest {
    const FIELDS: &[FieldSpec] = &[
        field("group_id", Text).until(7),
        field("topics", Structs(&[
            field("name", Text),
            field("partition_indexes", Array(&Int32)),
        ])).until(7),
        field("groups", Structs(&[
            field("group_id", Text),
            field("member_id", Text).since(9),
            field("member_epoch", Int32).since(9),
            field("topics", Structs(&[
                field("name", Text),
                field("partition_indexes", Array(&Int32)),
            ])),
        ])).since(8),
        field("require_stable", Bool).since(7),
    ];
}

impl RequestWireLayout for messages::ListGroupsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("states_filter", Array(&Text)).since(4),
        field("types_filter", Array(&Text)).since(5),
    ];
}

impl RequestWireLayout for messages::DescribeGroupsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("groups", Array(&Text)),
        field("include_authorized_operations", Bool).since(3),
    ];
}

impl RequestWireLayout for messages::DeleteGroupsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("groups_names", Array(&Text)),
    ];
}

impl RequestWireLayout for messages::OffsetDeleteRequest {
    const FIELDS: &[FieldSpec] = &[
        field("group_id", Text),
        field("topics", Structs(&[
            field("name", Text),
            field("partitions", Structs(&[
                field("partition_index", Int32),
            ])),
        ])),
    ];
}

impl RequestWireLayout for messages::CreateTopicsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("topics", Structs(&[
            field("name", Text),
            field("num_partitions", Int32),
            field("replication_factor", Int16),
            field("assignments", Structs(&[
                field("partition_index", Int32),
                field("broker_ids", Array(&Int32)),
            ])),
            field("configs", Structs(&[
                field("name", Text),
                field("value", Text),
            ])),
        ])),
        field("timeout_ms", Int32),
        field("validate_only", Bool),
    ];
}

impl RequestWireLayout for messages::DeleteTopicsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("topics", Structs(&[
            field("name", Text),
            field("topic_id", Uuid),
        ])).since(6),
        field("topic_names", Array(&Text)).until(5),
        field("timeout_ms", Int32),
    ];
}

impl RequestWireLayout for messages::DeleteRecordsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("topics", Structs(&[
            field("name", Text),
            field("partitions", Structs(&[
                field("partition_index", Int32),
                field("offset", Int64),
            ])),
        ])),
        field("timeout_ms", Int32),
    ];
}

impl RequestWireLayout for messages::CreatePartitionsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("topics", Structs(&[
            field("name", Text),
            field("count", Int32),
            field("assignments", Structs(&[
                field("broker_ids", Array(&Int32)),
            ])),
        ])),
        field("timeout_ms", Int32),
        field("validate_only", Bool),
    ];
}

impl RequestWireLayout for messages::DescribeConfigsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("resources", Structs(&[
            field("resource_type", Int8),
            field("resource_name", Text),
            field("configuration_keys", Array(&Text)),
        ])),
        field("include_synonyms", Bool),
        field("include_documentation", Bool).since(3),
    ];
}

impl RequestWireLayout for messages::AlterConfigsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("resources", Structs(&[
            field("resource_type", Int8),
            field("resource_name", Text),
            field("configs", Structs(&[
                field("name", Text),
                field("value", Text),
            ])),
        ])),
        field("validate_only", Bool),
    ];
}

impl RequestWireLayout for messages::IncrementalAlterConfigsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("resources", Structs(&[
            field("resource_type", Int8),
            field("resource_name", Text),
            field("configs", Structs(&[
                field("name", Text),
                field("config_operation", Int8),
                field("value", Text),
            ])),
        ])),
        field("validate_only", Bool),
    ];
}

impl RequestWireLayout for messages::DescribeProducersRequest {
    const FIELDS: &[FieldSpec] = &[
        field("topics", Structs(&[
            field("name", Text),
            field("partition_indexes", Array(&Int32)),
        ])),
    ];
}

impl RequestWireLayout for messages::DescribeClusterRequest {
    const FIELDS: &[FieldSpec] = &[
        field("include_cluster_authorized_operations", Bool),
        field("endpoint_type", Int8).since(1),
        field("include_fenced_brokers", Bool).since(2),
    ];
}

impl RequestWireLayout for messages::DescribeTopicPartitionsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("topics", Structs(&[
            field("name", Text),
        ])),
        field("response_partition_limit", Int32),
        field("cursor", NullableStruct(&[
            field("topic_name", Text),
            field("partition_index", Int32),
        ])),
    ];
}

impl RequestWireLayout for messages::DescribeAclsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("resource_type_filter", Int8),
        field("resource_name_filter", Text),
        field("pattern_type_filter", Int8),
        field("principal_filter", Text),
        field("host_filter", Text),
        field("operation", Int8),
        field("permission_type", Int8),
    ];
}

impl RequestWireLayout for messages::CreateAclsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("creations", Structs(&[
            field("resource_type", Int8),
            field("resource_name", Text),
            field("resource_pattern_type", Int8),
            field("principal", Text),
            field("host", Text),
            field("operation", Int8),
            field("permission_type", Int8),
        ])),
    ];
}

impl RequestWireLayout for messages::DeleteAclsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("filters", Structs(&[
            field("resource_type_filter", Int8),
            field("resource_name_filter", Text),
            field("pattern_type_filter", Int8),
            field("principal_filter", Text),
            field("host_filter", Text),
            field("operation", Int8),
            field("permission_type", Int8),
        ])),
    ];
}

impl RequestWireLayout for messages::DescribeLogDirsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("topics", Structs(&[
            field("topic", Text),
            field("partitions", Array(&Int32)),
        ])),
    ];
}

impl RequestWireLayout for messages::ElectLeadersRequest {
    const FIELDS: &[FieldSpec] = &[
        field("election_type", Int8).since(1),
        field("topic_partitions", Structs(&[
            field("topic", Text),
            field("partitions", Array(&Int32)),
        ])),
        field("timeout_ms", Int32),
    ];
}

impl RequestWireLayout for messages::ListPartitionReassignmentsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("timeout_ms", Int32),
        field("topics", Structs(&[
            field("name", Text),
            field("partition_indexes", Array(&Int32)),
        ])),
    ];
}

impl RequestWireLayout for messages::AlterPartitionReassignmentsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("timeout_ms", Int32),
        field("allow_replication_factor_change", Bool).since(1),
        field("topics", Structs(&[
            field("name", Text),
            field("partitions", Structs(&[
                field("partition_index", Int32),
                field("replicas", Array(&Int32)),
            ])),
        ])),
    ];
}

impl RequestWireLayout for messages::DescribeQuorumRequest {
    const FIELDS: &[FieldSpec] = &[
        field("topics", Structs(&[
            field("topic_name", Text),
            field("partitions", Structs(&[
                field("partition_index", Int32),
            ])),
        ])),
    ];
}

impl RequestWireLayout for messages::UpdateFeaturesRequest {
    const FIELDS: &[FieldSpec] = &[
        field("timeout_ms", Int32),
        field("feature_updates", Structs(&[
            field("feature", Text),
            field("max_version_level", Int16),
            field("allow_downgrade", Bool).until(0),
            field("upgrade_type", Int8).since(1),
        ])),
        field("validate_only", Bool).since(1),
    ];
}

impl RequestWireLayout for messages::DescribeClientQuotasRequest {
    const FIELDS: &[FieldSpec] = &[
        field("components", Structs(&[
            field("entity_type", Text),
            field("match_type", Int8),
            field("match", Text),
        ])),
        field("strict", Bool),
    ];
}

impl RequestWireLayout for messages::AlterClientQuotasRequest {
    const FIELDS: &[FieldSpec] = &[
        field("entries", Structs(&[
            field("entity", Structs(&[
                field("entity_type", Text),
                field("entity_name", Text),
            ])),
            field("ops", Structs(&[
                field("key", Text),
                field("value", Float64),
                field("remove", Bool),
            ])),
        ])),
        field("validate_only", Bool),
    ];
}

impl RequestWireLayout for messages::ListConfigResourcesRequest {
    const FIELDS: &[FieldSpec] = &[
        field("resource_types", Array(&Int8)).since(1),
    ];
}

impl RequestWireLayout for messages::ShareGroupHeartbeatRequest {
    const FIELDS: &[FieldSpec] = &[
        field("group_id", Text),
        field("member_id", Text),
        field("member_epoch", Int32),
        field("rack_id", Text),
        field("subscribed_topic_names", Array(&Text)),
    ];
}

impl RequestWireLayout for messages::ShareGroupDescribeRequest {
    const FIELDS: &[FieldSpec] = &[
        field("group_ids", Array(&Text)),
        field("include_authorized_operations", Bool),
    ];
}

impl RequestWireLayout for messages::AlterShareGroupOffsetsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("group_id", Text),
        field("topics", Structs(&[
            field("topic_name", Text),
            field("partitions", Structs(&[
                field("partition_index", Int32),
                field("start_offset", Int64),
            ])),
        ])),
    ];
}

impl RequestWireLayout for messages::DeleteShareGroupOffsetsRequest {
    const FIELDS: &[FieldSpec] = &[
        field("group_id", Text),
        field("topics", Structs(&[
            field("topic_name", Text),
        ])),
    ];
}
