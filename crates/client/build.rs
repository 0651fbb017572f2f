//! Compiles the protobuf files with `protox`, so that a build needs no `protoc`. `proto` is a link to the
//! folder at the top of the repository; `cargo package` copies the files.

use std::error::Error;
use std::path::PathBuf;

const FILES: [&str; 12] = [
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
    "NodeStatus",
    "TopicDescription",
    "TopicSettings",
    "PartitionPlacement",
    "ReplicaPlacement",
    "ListTopicsResponse",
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
    "FinishUpgradeResponse",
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

#[allow(clippy::disallowed_methods, reason = "a build script writes where Cargo tells it")]
fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let descriptors = protox::compile(FILES, ["proto"])?;
    let mut served = descriptors.clone();
    served.file.retain(|file| !file.name().ends_with("/plugin.proto"));
    std::fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&served))?;
    // Nodes check messages from other nodes before they decode them, so these have their own codec.
    let is_peer = |name: &str| name.ends_with("/peer.proto");
    let mut rest = descriptors;
    let mut peer = rest.clone();
    peer.file.retain(|file| is_peer(file.name()));
    rest.file.retain(|file| !is_peer(file.name()));
    let apart = out.join("peer");
    std::fs::create_dir_all(&apart)?;
    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::wire::peer::PeerCodec")
        .out_dir(apart)
        .compile_fds(peer)?;
    let mut builder =
        tonic_prost_build::configure().bytes(".").codec_path("crate::wire::codec::LeanCodec");
    for message in SHOWN_AS_JSON {
        let path = format!(".duramen.v1.{message}");
        builder = builder.message_attribute(path, "#[derive(serde::Serialize)]");
    }
    let of_faults = ["error", "delay_ms", "lose_answer", "disconnect", "topic", "client_id"];
    let of_shares = ["GroupDescription.deliveries_max", "GroupPartition.deliveries"];
    for field in of_faults
        .map(|it| format!("KafkaFault.{it}"))
        .into_iter()
        .chain(of_shares.map(String::from))
    {
        let path = format!(".duramen.v1.{field}");
        builder =
            builder.field_attribute(path, r#"#[serde(skip_serializing_if = "Option::is_none")]"#);
    }
    // It has a password; `bearer.rs` has its `Debug`.
    builder.skip_debug([".duramen.v1.SetUserRequest"]).compile_fds(rest)?;
    Ok(())
}
