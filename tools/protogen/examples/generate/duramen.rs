//! duramen's own protocols, from `proto/`.

use crate::{Files, Result, compile, unary};
use prost::Message;
use prost_types::{FileDescriptorProto, FileDescriptorSet};

const FILES: [&str; 13] = [
    "proto/log/v1/log.proto",
    "proto/duramen/v1/log.proto",
    "proto/duramen/v1/observe.proto",
    "proto/duramen/v1/admin.proto",
    "proto/duramen/v1/groups.proto",
    "proto/duramen/v1/queue.proto",
    "proto/duramen/v1/transactions.proto",
    "proto/duramen/v1/schemas.proto",
    "proto/duramen/v1/keys.proto",
    "proto/duramen/v1/restores.proto",
    "proto/duramen/v1/manifests.proto",
    "proto/duramen/v1/peer.proto",
    "proto/duramen/plugin/v1/plugin.proto",
];

/// Messages that are also shown as JSON, by their field names.
const SHOWN_AS_JSON: &[&str] = &[
    "TreeResponse",
    "Place",
    "ShardThread",
    "SlowestMessage",
    "MessageInHand",
    "Envelope",
    "Explanation",
    "CommandResponse",
    "AffectedPlace",
    "LogLevels",
    "AlertsResponse",
    "Alert",
    "ClientTraffic",
    "TopicTraffic",
    "ListPluginsResponse",
    "PluginStatus",
    "DnsFaults",
    "RegisterServiceResponse",
    "ServiceRegistrations",
    "ServiceRegistration",
    "DnsFault",
    "KafkaFault",
    "KafkaFaults",
    "ClusterStatus",
    "NodeProblem",
    "TroubleCode",
    "NodeStatus",
    "TopicDescription",
    "TopicSettings",
    "PartitionPlacement",
    "ReplicaPlacement",
    "ListTopicsResponse",
    "ListDeletedTopicsResponse",
    "DeletedTopic",
    "DeletionGrace",
    "TopicCompaction",
    "ReplicaCompaction",
    "ReplicaChecks",
    "ReplicaCheck",
    "DamagedFile",
    "Compaction",
    "Tiering",
    "NodeActionResponse",
    "AccessState",
    "TestAccessResponse",
    "ListUsersResponse",
    "UserDescription",
    "ListQuotasResponse",
    "UserQuota",
    "PrefixLimits",
    "LimitedPrefix",
    "ListLimitsResponse",
    "ManifestObject",
    "FinishUpgradeResponse",
    "UpgradeCheck",
    "UpgradeObstacle",
    "ListGroupsResponse",
    "GroupSummary",
    "GroupDescription",
    "GroupMember",
    "GroupPartition",
    "ShareDeliveries",
    "ShareRecords",
    "GroupTrouble",
    "GroupFinding",
    "Namespace",
    "ListNamespacesResponse",
    "EnqueueResponse",
    "EnqueuedMessage",
    "MessageFailure",
    "DescribeQueuesResponse",
    "QueueStatus",
    "ShardStatus",
    "TransactionList",
    "Transaction",
    "TransactionPartition",
];

/// Optional fields that are left out of the JSON when they are not set.
const OMITTED_IF_UNSET: &[&str] = &[
    "KafkaFault.error",
    "KafkaFault.delay_ms",
    "KafkaFault.lose_answer",
    "KafkaFault.disconnect",
    "KafkaFault.topic",
    "KafkaFault.client_id",
    "GroupDescription.deliveries_max",
    "GroupPartition.deliveries",
];

pub fn generate() -> Result<Files> {
    let descriptors = protox::compile(FILES, ["proto"])?;
    let mut files = Files::new();

    let served = select(&descriptors, |file| !file.name().ends_with("/plugin.proto"));
    files.insert("descriptors.bin".into(), served.encode_to_vec());

    // Nodes check messages from other nodes before they decode them, so these have their own codec.
    let is_peer = |file: &FileDescriptorProto| file.name().ends_with("/peer.proto");
    let builder =
        tonic_prost_build::configure().bytes(".").codec_path("crate::wire::peer::PeerCodec");
    for (name, source) in compile(builder, select(&descriptors, is_peer))? {
        files.insert(name.replace(".rs", ".peer.rs"), source.into_bytes());
    }

    for (name, source) in compile(public_builder(), select(&descriptors, |file| !is_peer(file)))? {
        files.insert(name, unary::use_shared_code(&source)?.into_bytes());
    }
    Ok(files)
}

fn select(
    descriptors: &FileDescriptorSet,
    is_wanted: impl Fn(&FileDescriptorProto) -> bool,
) -> FileDescriptorSet {
    let file = descriptors.file.iter().filter(|file| is_wanted(file)).cloned().collect();
    FileDescriptorSet { file }
}

/// Configures the generator for everything but the protocol between nodes.
fn public_builder() -> tonic_prost_build::Builder {
    let mut builder = tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::wire::codec::SmallBufferCodec");
    for message in SHOWN_AS_JSON {
        let path = format!(".duramen.v1.{message}");
        builder = builder.message_attribute(path, "#[derive(serde::Serialize)]");
    }
    for field in OMITTED_IF_UNSET {
        let path = format!(".duramen.v1.{field}");
        builder =
            builder.field_attribute(path, r#"#[serde(skip_serializing_if = "Option::is_none")]"#);
    }
    // These messages have a password. The client has a `Debug` for each that hides it.
    builder.skip_debug([".duramen.v1.SetUserRequest", ".duramen.v1.DeclaredUser"])
}
