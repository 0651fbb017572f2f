//! The methods of the gRPC port, with their metric labels and required permissions. A test checks that the permission
//! table lists every method, because any authenticated client could call a method that the table omits.

use crate::net::authenticator::RequiredAccess;
use duramen_metadata::access::Action;
use duramen_observe::metrics::Protocol;

use Action::{Admin, Alter, Consume, Create, Delete, Describe, Observe, Produce};
use RequiredAccess::{Authenticated, Backup, Cluster, Node, Nothing, Topic};

/// The metric labels and span names of the gRPC methods. A method's spans are named after its path.
pub static PROTOCOL: Protocol = Protocol {
    name: "grpc",
    methods: &[
        ("produce", "duramen.v1.Log/Produce"),
        ("produce_once", "duramen.v1.Log/ProduceOnce"),
        ("fetch", "duramen.v1.Log/Fetch"),
        ("fetch_once", "duramen.v1.Log/FetchOnce"),
        ("describe", "duramen.v1.Log/Describe"),
        ("metadata", "duramen.v1.Log/Metadata"),
        ("create_topic", "duramen.v1.Admin/CreateTopic"),
        ("alter_topic", "duramen.v1.Admin/AlterTopic"),
        ("delete_topic", "duramen.v1.Admin/DeleteTopic"),
        ("describe_topic", "duramen.v1.Admin/DescribeTopic"),
        ("list_topics", "duramen.v1.Admin/ListTopics"),
        ("compact_topic", "duramen.v1.Admin/CompactTopic"),
        ("describe_compaction", "duramen.v1.Admin/DescribeCompaction"),
        ("cluster_status", "duramen.v1.Admin/ClusterStatus"),
        ("leave_node", "duramen.v1.Admin/LeaveNode"),
        ("replace_node", "duramen.v1.Admin/ReplaceNode"),
        ("remove_node", "duramen.v1.Admin/RemoveNode"),
        ("transfer_leader", "duramen.v1.Admin/TransferLeader"),
        ("check_replicas", "duramen.v1.Admin/CheckReplicas"),
        ("repair_replica", "duramen.v1.Admin/RepairReplica"),
        ("finish_upgrade", "duramen.v1.Admin/FinishUpgrade"),
        ("check_upgrade", "duramen.v1.Admin/CheckUpgrade"),
        ("list_access_uses", "duramen.v1.Admin/ListAccessUses"),
        ("list_replica_extents", "duramen.v1.Admin/ListReplicaExtents"),
        ("get_access", "duramen.v1.Admin/GetAccess"),
        ("change_access", "duramen.v1.Admin/ChangeAccess"),
        ("test_access", "duramen.v1.Admin/TestAccess"),
        ("set_user", "duramen.v1.Admin/SetUser"),
        ("delete_user", "duramen.v1.Admin/DeleteUser"),
        ("list_users", "duramen.v1.Admin/ListUsers"),
        ("set_quota", "duramen.v1.Admin/SetQuota"),
        ("delete_quota", "duramen.v1.Admin/DeleteQuota"),
        ("list_quotas", "duramen.v1.Admin/ListQuotas"),
        ("register_service", "duramen.v1.Admin/RegisterService"),
        ("deregister_service", "duramen.v1.Admin/DeregisterService"),
        ("list_services", "duramen.v1.Admin/ListServices"),
        ("hold", "duramen.v1.Admin/Hold"),
        ("read_cut", "duramen.v1.Admin/ReadCut"),
        ("list_groups", "duramen.v1.Groups/ListGroups"),
        ("describe_group", "duramen.v1.Groups/DescribeGroup"),
        ("commit_positions", "duramen.v1.Groups/CommitPositions"),
        ("delete_group", "duramen.v1.Groups/DeleteGroup"),
        ("join_group", "duramen.v1.Groups/Join"),
        ("create_namespace", "duramen.v1.Queue/CreateNamespace"),
        ("delete_namespace", "duramen.v1.Queue/DeleteNamespace"),
        ("list_namespaces", "duramen.v1.Queue/ListNamespaces"),
        ("enqueue", "duramen.v1.Queue/Enqueue"),
        ("dequeue", "duramen.v1.Queue/Dequeue"),
        ("settle", "duramen.v1.Queue/Settle"),
        ("describe_queues", "duramen.v1.Queue/DescribeQueues"),
        ("peek_queue", "duramen.v1.Queue/PeekQueue"),
        ("purge_queue", "duramen.v1.Queue/PurgeQueue"),
        ("redrive_queue", "duramen.v1.Queue/RedriveQueue"),
        ("resize_namespace", "duramen.v1.Queue/ResizeNamespace"),
        ("dequeue_stream", "duramen.v1.Queue/DequeueStream"),
        ("get_offer", "duramen.v1.Queue/GetOffer"),
        ("get_message", "duramen.v1.Queue/GetMessage"),
        ("redrive_message", "duramen.v1.Queue/RedriveMessage"),
        ("delete_message", "duramen.v1.Queue/DeleteMessage"),
        ("list_messages", "duramen.v1.Queue/ListMessages"),
        ("list_transactions", "duramen.v1.Transactions/ListTransactions"),
        ("abort_transaction", "duramen.v1.Transactions/AbortTransaction"),
        ("schemas", "duramen.v1.Schemas/Send"),
        ("get_keys", "duramen.v1.Keys/GetKeys"),
        ("put_key", "duramen.v1.Keys/PutKey"),
        ("move_partition", "duramen.v1.Placement/MovePartition"),
        ("cancel_move", "duramen.v1.Placement/CancelMove"),
        ("release_partition", "duramen.v1.Placement/ReleasePartition"),
        ("list_moves", "duramen.v1.Placement/ListMoves"),
        ("cancel_leave", "duramen.v1.Placement/CancelLeave"),
        ("set_maintenance", "duramen.v1.Placement/SetMaintenance"),
        ("describe_maintenance", "duramen.v1.Placement/DescribeMaintenance"),
        ("describe_restore", "duramen.v1.Restores/DescribeRestore"),
        ("begin_restore", "duramen.v1.Restores/BeginRestore"),
        ("fill_partition", "duramen.v1.Restores/FillPartition"),
        ("upload_part", "duramen.v1.Restores/UploadPart"),
        ("restore_positions", "duramen.v1.Restores/RestorePositions"),
        ("finish_restore", "duramen.v1.Restores/FinishRestore"),
        ("recover", "duramen.v1.Recoveries/Recover"),
        ("describe_recovery", "duramen.v1.Recoveries/DescribeRecovery"),
        ("release_retained", "duramen.v1.Recoveries/ReleaseRetained"),
        // The `book_` prefix stands for proglog's API, `log.v1`. These metric labels are released, so they cannot be
        // renamed.
        ("book_produce", "log.v1.Log/Produce"),
        ("book_produce_stream", "log.v1.Log/ProduceStream"),
        ("book_consume", "log.v1.Log/Consume"),
        ("book_consume_stream", "log.v1.Log/ConsumeStream"),
        ("book_get_servers", "log.v1.Log/GetServers"),
        ("other", "other"),
    ],
};

/// The permission that each method requires.
const TABLE: &[(&str, RequiredAccess)] = &[
    ("/log.v1.Log/Produce", Topic(Produce)),
    ("/log.v1.Log/Consume", Topic(Consume)),
    ("/log.v1.Log/ConsumeStream", Topic(Consume)),
    ("/log.v1.Log/ProduceStream", Topic(Produce)),
    // In `log.v1`, any authenticated client may list the servers.
    ("/log.v1.Log/GetServers", Authenticated),
    ("/duramen.v1.Log/Produce", Topic(Produce)),
    ("/duramen.v1.Log/ProduceOnce", Topic(Produce)),
    ("/duramen.v1.Log/Fetch", Topic(Consume)),
    ("/duramen.v1.Log/FetchOnce", Topic(Consume)),
    ("/duramen.v1.Log/Describe", Topic(Describe)),
    // The handler leaves out topics that the client may not use.
    ("/duramen.v1.Log/Metadata", Authenticated),
    ("/duramen.v1.Admin/CreateTopic", Topic(Create)),
    ("/duramen.v1.Admin/AlterTopic", Topic(Alter)),
    ("/duramen.v1.Admin/DeleteTopic", Topic(Delete)),
    ("/duramen.v1.Admin/DescribeTopic", Topic(Describe)),
    ("/duramen.v1.Admin/ListTopics", Authenticated),
    ("/duramen.v1.Admin/CompactTopic", Topic(Alter)),
    ("/duramen.v1.Admin/DescribeCompaction", Topic(Describe)),
    ("/duramen.v1.Admin/ClusterStatus", Cluster(Describe)),
    ("/duramen.v1.Admin/LeaveNode", Cluster(Admin)),
    ("/duramen.v1.Admin/ReplaceNode", Cluster(Admin)),
    ("/duramen.v1.Admin/RemoveNode", Cluster(Admin)),
    ("/duramen.v1.Admin/TransferLeader", Cluster(Admin)),
    ("/duramen.v1.Admin/CheckReplicas", Cluster(Admin)),
    ("/duramen.v1.Admin/RepairReplica", Cluster(Admin)),
    ("/duramen.v1.Admin/FinishUpgrade", Cluster(Admin)),
    ("/duramen.v1.Admin/CheckUpgrade", Cluster(Admin)),
    ("/duramen.v1.Admin/ListAccessUses", Node),
    ("/duramen.v1.Admin/ListReplicaExtents", Node),
    ("/duramen.v1.Admin/GetAccess", Cluster(Admin)),
    ("/duramen.v1.Admin/ChangeAccess", Cluster(Admin)),
    ("/duramen.v1.Admin/TestAccess", Cluster(Admin)),
    ("/duramen.v1.Admin/SetUser", Cluster(Admin)),
    ("/duramen.v1.Admin/DeleteUser", Cluster(Admin)),
    ("/duramen.v1.Admin/ListUsers", Cluster(Admin)),
    ("/duramen.v1.Admin/SetQuota", Cluster(Admin)),
    ("/duramen.v1.Admin/DeleteQuota", Cluster(Admin)),
    ("/duramen.v1.Admin/ListQuotas", Cluster(Describe)),
    ("/duramen.v1.Admin/RegisterService", Topic(Produce)),
    ("/duramen.v1.Admin/DeregisterService", Topic(Produce)),
    ("/duramen.v1.Admin/ListServices", Topic(Describe)),
    // These handlers also check `consume`: `Hold` on every topic, and `ReadCut` on the topic that it reads.
    ("/duramen.v1.Admin/Hold", Backup),
    ("/duramen.v1.Admin/ReadCut", Backup),
    // As on the Kafka port, access to a topic's committed offsets requires the `consume` permission on that topic. The
    // handlers check this.
    ("/duramen.v1.Groups/ListGroups", Authenticated),
    ("/duramen.v1.Groups/DescribeGroup", Authenticated),
    ("/duramen.v1.Groups/CommitPositions", Topic(Consume)),
    ("/duramen.v1.Groups/DeleteGroup", Topic(Consume)),
    ("/duramen.v1.Groups/Join", Topic(Consume)),
    ("/duramen.v1.Queue/CreateNamespace", Topic(Create)),
    ("/duramen.v1.Queue/DeleteNamespace", Topic(Delete)),
    ("/duramen.v1.Queue/ListNamespaces", Authenticated),
    ("/duramen.v1.Queue/Enqueue", Topic(Produce)),
    ("/duramen.v1.Queue/Dequeue", Topic(Consume)),
    // The namespaces are encoded in the message ids, so the handler checks the permission for each of them.
    ("/duramen.v1.Queue/Settle", Authenticated),
    ("/duramen.v1.Queue/DescribeQueues", Topic(Consume)),
    ("/duramen.v1.Queue/PeekQueue", Topic(Consume)),
    ("/duramen.v1.Queue/PurgeQueue", Topic(Consume)),
    ("/duramen.v1.Queue/RedriveQueue", Topic(Consume)),
    ("/duramen.v1.Queue/ResizeNamespace", Topic(Alter)),
    ("/duramen.v1.Queue/DequeueStream", Topic(Consume)),
    ("/duramen.v1.Queue/GetOffer", Topic(Consume)),
    ("/duramen.v1.Queue/GetMessage", Topic(Consume)),
    ("/duramen.v1.Queue/RedriveMessage", Topic(Consume)),
    ("/duramen.v1.Queue/DeleteMessage", Topic(Consume)),
    ("/duramen.v1.Queue/ListMessages", Topic(Consume)),
    // Other nodes call these methods too, so the permission check is left to the handlers. A client needs `describe` on
    // the cluster to list transactions, and `admin` to abort one.
    ("/duramen.v1.Transactions/ListTransactions", Authenticated),
    ("/duramen.v1.Transactions/AbortTransaction", Authenticated),
    // The required permissions depend on the schema subject that the request names.
    ("/duramen.v1.Schemas/Send", Authenticated),
    ("/duramen.v1.Keys/GetKeys", Topic(Consume)),
    // A conditional put also requires `consume`.
    ("/duramen.v1.Keys/PutKey", Topic(Produce)),
    ("/duramen.v1.Placement/MovePartition", Cluster(Admin)),
    ("/duramen.v1.Placement/CancelMove", Cluster(Admin)),
    ("/duramen.v1.Placement/ReleasePartition", Cluster(Admin)),
    ("/duramen.v1.Placement/ListMoves", Cluster(Describe)),
    ("/duramen.v1.Placement/CancelLeave", Cluster(Admin)),
    ("/duramen.v1.Placement/SetMaintenance", Cluster(Admin)),
    ("/duramen.v1.Placement/DescribeMaintenance", Cluster(Admin)),
    ("/duramen.v1.Restores/DescribeRestore", Cluster(Admin)),
    ("/duramen.v1.Restores/BeginRestore", Cluster(Admin)),
    ("/duramen.v1.Restores/FillPartition", Cluster(Admin)),
    ("/duramen.v1.Restores/UploadPart", Cluster(Admin)),
    ("/duramen.v1.Restores/RestorePositions", Cluster(Admin)),
    ("/duramen.v1.Restores/FinishRestore", Cluster(Admin)),
    ("/duramen.v1.Recoveries/Recover", Cluster(Admin)),
    ("/duramen.v1.Recoveries/DescribeRecovery", Cluster(Admin)),
    ("/duramen.v1.Recoveries/ReleaseRetained", Cluster(Admin)),
    ("/duramen.v1.Observe/Tree", Cluster(Observe)),
    ("/duramen.v1.Observe/Tap", Cluster(Observe)),
    ("/duramen.v1.Observe/Explain", Cluster(Observe)),
    ("/duramen.v1.Observe/Command", Cluster(Admin)),
    ("/duramen.v1.Observe/GetLogLevels", Cluster(Observe)),
    ("/duramen.v1.Observe/SetLogLevels", Cluster(Admin)),
    ("/duramen.v1.Observe/ListDnsFaults", Cluster(Observe)),
    ("/duramen.v1.Observe/AddDnsFault", Cluster(Admin)),
    ("/duramen.v1.Observe/ClearDnsFaults", Cluster(Admin)),
    ("/duramen.v1.Observe/ListKafkaFaults", Cluster(Admin)),
    ("/duramen.v1.Observe/AddKafkaFault", Cluster(Admin)),
    ("/duramen.v1.Observe/ClearKafkaFaults", Cluster(Admin)),
    ("/duramen.v1.Observe/Alerts", Cluster(Observe)),
    ("/duramen.v1.Observe/Usage", Cluster(Observe)),
    ("/duramen.v1.Observe/ListPlugins", Cluster(Observe)),
    ("/duramen.v1.Observe/CallPlugin", Cluster(Admin)),
    ("/duramen.v1.Observe/PluginDocs", Cluster(Observe)),
    ("/duramen.v1.Peer/Exchange", Node),
    ("/duramen.v1.Peer/Join", Node),
    ("/duramen.v1.Peer/Change", Node),
    ("/duramen.v1.Peer/Ends", Node),
    ("/duramen.v1.Peer/Enlist", Node),
    ("/duramen.v1.Peer/Share", Node),
    ("/duramen.v1.Peer/Mark", Node),
    ("/duramen.v1.Peer/ReadCold", Node),
    ("/duramen.v1.Peer/Compact", Node),
    ("/duramen.v1.Peer/Check", Node),
    ("/grpc.health.v1.Health/Check", Nothing),
    ("/grpc.health.v1.Health/Watch", Nothing),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Authenticated),
    ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Authenticated),
];

/// The client-streaming methods.
const STREAMS: [&str; 8] = [
    "/duramen.v1.Admin/Hold",
    "/log.v1.Log/ProduceStream",
    "/duramen.v1.Log/Produce",
    "/duramen.v1.Groups/Join",
    "/duramen.v1.Queue/DequeueStream",
    "/duramen.v1.Peer/Exchange",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];

/// Whether clients of the method at this path may send more than one message, and pause in between.
pub fn is_stream(path: &str) -> bool {
    STREAMS.contains(&path)
}

/// Returns the index in [`PROTOCOL`] of the method at this path.
pub fn index(path: &str) -> usize {
    PROTOCOL.index(|(_, span)| path.strip_prefix('/') == Some(span))
}

/// Returns whether the metrics count each request in this method's stream, rather than the call as a whole.
pub fn counts_requests(path: &str) -> bool {
    matches!(path, "/duramen.v1.Log/Produce" | "/log.v1.Log/ProduceStream")
}

/// Returns the permission that the method at this path requires. An unknown method requires authentication, so only
/// authenticated clients learn that it does not exist.
pub fn required_access(path: &str) -> RequiredAccess {
    TABLE.iter().find(|(known, _)| *known == path).map_or(Authenticated, |(_, needed)| *needed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_client::wire::pb::DESCRIPTORS;
    use prost::Message;
    use std::collections::BTreeSet;

    #[test]
    fn every_method_for_clients_and_operators_is_counted_by_its_name() {
        let name = |path| PROTOCOL.methods[index(path)].0;
        assert_eq!(name("/duramen.v1.Log/Produce"), "produce");
        assert_eq!(name("/log.v1.Log/Produce"), "book_produce");
        for path in ["", "/", "/duramen.v1.Log/", "/duramen.v1.Log/Producer", "POST /v1", "/other"]
        {
            assert_eq!(name(path), "other", "{path}");
        }
        for (path, _) in TABLE {
            let has_name = [
                "Log/",
                "Admin/",
                "Groups/",
                "Queue/",
                "Transactions/",
                "Schemas/",
                "Keys/",
                "Placement/",
                "Restores/",
                "Recoveries/",
            ]
            .iter()
            .any(|service| path.contains(service));
            assert_eq!(name(path) != "other", has_name, "{path}");
        }
    }

    #[test]
    fn streams_are_those_that_the_protos_say() {
        let set = prost_types::FileDescriptorSet::decode(DESCRIPTORS).unwrap();
        let mut streams = BTreeSet::new();
        for file in &set.file {
            for service in &file.service {
                for method in service.method.iter().filter(|method| method.client_streaming()) {
                    let package = file.package();
                    let service = service.name();
                    streams.insert(format!("/{package}.{service}/{}", method.name()));
                }
            }
        }
        let listed = STREAMS.iter().filter(|path| !path.contains("reflection"));
        assert_eq!(streams, listed.map(|path| (*path).to_owned()).collect());
    }

    #[test]
    fn the_table_of_permissions_lists_exactly_the_methods_of_the_port() {
        let set = prost_types::FileDescriptorSet::decode(DESCRIPTORS).unwrap();
        let health = tonic_health::pb::FILE_DESCRIPTOR_SET;
        let health = prost_types::FileDescriptorSet::decode(health).unwrap();
        let methods: BTreeSet<String> = set
            .file
            .iter()
            .chain(&health.file)
            .flat_map(|file| {
                file.service.iter().flat_map(move |service| {
                    let package = file.package();
                    let service_name = service.name();
                    let of = move |method: &prost_types::MethodDescriptorProto| {
                        format!("/{package}.{service_name}/{}", method.name())
                    };
                    service.method.iter().map(of).collect::<Vec<_>>()
                })
            })
            .collect();
        assert!(methods.len() > 30);
        let listed: BTreeSet<String> = TABLE.iter().map(|(path, _)| (*path).to_owned()).collect();
        assert_eq!(listed.len(), TABLE.len(), "no path twice");
        let missing: Vec<_> = methods.difference(&listed).collect();
        assert!(missing.is_empty(), "without a line: {missing:?}");
        let extra: Vec<_> =
            listed.difference(&methods).filter(|path| !path.contains("reflection")).collect();
        assert!(extra.is_empty(), "of no method: {extra:?}");
        for path in methods.iter().filter(|path| !path.contains("Health")) {
            assert_ne!(required_access(path), Nothing, "{path}");
        }
    }
}
