//! The one table of the gRPC port's methods: who may call each, how nodes pass it on, and which limits apply. A test
//! checks that it lists every method, because any authenticated client could call a method that it omits.

use duramen_metadata::access::Action;
use duramen_net::authenticator::RequiredAccess;
use duramen_observe::metrics::Protocol;
use std::collections::HashMap;
use std::sync::LazyLock;

use Action::{Admin, Alter, Consume, Create, Delete, Describe, Observe, Produce};
use Forwarding::{AsClient, AsNode, OnRequest};
use Input::{Requests, Stream};
use RequiredAccess::{Authenticated, Backup, Cluster, Node, Nothing, Topic};

/// A row of [`METHODS`].
#[derive(Debug, Clone, Copy)]
pub struct Method {
    /// The path without its first slash. It also names the method's spans.
    pub name: &'static str,
    pub access: RequiredAccess,
    pub forwarding: Forwarding,
    pub input: Input,
    /// Whether the method returns records or jobs, but cannot return fewer when memory is short.
    pub is_fixed_size_read: bool,
    /// Whether a queue worker's call may stay open while it waits for messages.
    pub is_for_workers: bool,
    /// The label in the metrics, if the method has one of its own.
    label: Option<&'static str>,
    /// The index in [`PROTOCOL`].
    pub metric: usize,
}

/// Whether nodes pass a client's call on to each other, and whose call it then is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forwarding {
    /// A node may make the call only if it requires [`RequiredAccess::Node`].
    Never,
    /// The call is the node's. Its handler checks the clients that it names.
    AsNode,
    /// The port treats the call as that of the client that it names.
    AsClient,
    /// Like `AsClient`, if the client names the node that is to respond. Such a method never waits for new data, and is
    /// safe to repeat.
    OnRequest,
}

/// What a client sends in a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    Message,
    /// Any number of messages, with pauses in between.
    Stream,
    /// A stream in which the metrics count each message as a request.
    Requests,
}

/// The methods. The `book_` labels stand for proglog's API, `log.v1`.
#[rustfmt::skip]
pub const METHODS: &[Method] = &[
    row("log.v1.Log/Produce", Topic(Produce)).label("book_produce"),
    row("log.v1.Log/Consume", Topic(Consume)).label("book_consume").fixed_size_read(),
    row("log.v1.Log/ConsumeStream", Topic(Consume)).label("book_consume_stream"),
    row("log.v1.Log/ProduceStream", Topic(Produce)).label("book_produce_stream").input(Requests),
    // In `log.v1`, any authenticated client may list the servers.
    row("log.v1.Log/GetServers", Authenticated).label("book_get_servers"),
    row("duramen.v1.Log/Produce", Topic(Produce)).label("produce").forwarded(AsNode).input(Requests),
    row("duramen.v1.Log/ProduceOnce", Topic(Produce)).label("produce_once"),
    row("duramen.v1.Log/Fetch", Topic(Consume)).label("fetch"),
    row("duramen.v1.Log/FetchOnce", Topic(Consume)).label("fetch_once").forwarded(OnRequest),
    row("duramen.v1.Log/Describe", Topic(Describe)).label("describe").forwarded(OnRequest),
    // The handler leaves out topics that the client may not use.
    row("duramen.v1.Log/Metadata", Authenticated).label("metadata").forwarded(OnRequest),
    row("duramen.v1.Admin/CreateTopic", Topic(Create)).label("create_topic"),
    row("duramen.v1.Admin/AlterTopic", Topic(Alter)).label("alter_topic"),
    row("duramen.v1.Admin/DeleteTopic", Topic(Delete)).label("delete_topic"),
    row("duramen.v1.Admin/PurgeTopic", Topic(Delete)).label("purge_topic"),
    // The handler accepts `admin`, or `consume` on the old name with `create` on the new one.
    row("duramen.v1.Admin/UndeleteTopic", Topic(Create)).label("undelete_topic"),
    row("duramen.v1.Admin/ListDeletedTopics", Authenticated).label("list_deleted_topics"),
    row("duramen.v1.Admin/SetDeletionGrace", Cluster(Admin)).label("set_deletion_grace"),
    row("duramen.v1.Admin/DescribeTopic", Topic(Describe)).label("describe_topic"),
    row("duramen.v1.Admin/ListTopics", Authenticated).label("list_topics"),
    row("duramen.v1.Admin/CompactTopic", Topic(Alter)).label("compact_topic"),
    row("duramen.v1.Admin/DescribeCompaction", Topic(Describe)).label("describe_compaction"),
    row("duramen.v1.Admin/ClusterStatus", Cluster(Describe)).label("cluster_status").forwarded(OnRequest),
    row("duramen.v1.Admin/LeaveNode", Cluster(Admin)).label("leave_node"),
    row("duramen.v1.Admin/ReplaceNode", Cluster(Admin)).label("replace_node"),
    row("duramen.v1.Admin/RemoveNode", Cluster(Admin)).label("remove_node"),
    row("duramen.v1.Admin/TransferLeader", Cluster(Admin)).label("transfer_leader"),
    row("duramen.v1.Admin/CheckReplicas", Cluster(Admin)).label("check_replicas"),
    row("duramen.v1.Admin/RepairReplica", Cluster(Admin)).label("repair_replica"),
    row("duramen.v1.Admin/FinishUpgrade", Cluster(Admin)).label("finish_upgrade"),
    row("duramen.v1.Admin/CheckUpgrade", Cluster(Admin)).label("check_upgrade"),
    row("duramen.v1.Admin/ListAccessUses", Node).label("list_access_uses"),
    row("duramen.v1.Admin/ListReplicaExtents", Node).label("list_replica_extents"),
    row("duramen.v1.Admin/GetAccess", Cluster(Admin)).label("get_access"),
    row("duramen.v1.Admin/ChangeAccess", Cluster(Admin)).label("change_access"),
    row("duramen.v1.Admin/TestAccess", Cluster(Admin)).label("test_access"),
    row("duramen.v1.Admin/SetUser", Cluster(Admin)).label("set_user"),
    row("duramen.v1.Admin/DeleteUser", Cluster(Admin)).label("delete_user"),
    row("duramen.v1.Admin/ListUsers", Cluster(Admin)).label("list_users"),
    row("duramen.v1.Admin/SetQuota", Cluster(Admin)).label("set_quota"),
    row("duramen.v1.Admin/DeleteQuota", Cluster(Admin)).label("delete_quota"),
    row("duramen.v1.Admin/ListQuotas", Cluster(Describe)).label("list_quotas"),
    row("duramen.v1.Admin/SetLimits", Cluster(Admin)).label("set_limits"),
    row("duramen.v1.Admin/DeleteLimits", Cluster(Admin)).label("delete_limits"),
    row("duramen.v1.Admin/ListLimits", Authenticated).label("list_limits"),
    row("duramen.v1.Admin/RegisterService", Topic(Produce)).label("register_service").forwarded(AsNode),
    row("duramen.v1.Admin/DeregisterService", Topic(Produce)).label("deregister_service").forwarded(AsNode),
    row("duramen.v1.Admin/ListServices", Topic(Describe)).label("list_services").forwarded(AsNode),
    // These handlers also check `consume`: `Hold` on every topic, and `ReadCut` on the topic that it reads.
    row("duramen.v1.Admin/Hold", Backup).label("hold").input(Stream),
    row("duramen.v1.Admin/ReadCut", Backup).label("read_cut"),
    // As on the Kafka port, access to a topic's committed offsets requires the `consume` permission on that topic. The
    // handlers check this.
    row("duramen.v1.Groups/ListGroups", Authenticated).label("list_groups").forwarded(OnRequest),
    row("duramen.v1.Groups/DescribeGroup", Authenticated).label("describe_group").forwarded(OnRequest),
    row("duramen.v1.Groups/CommitPositions", Topic(Consume)).label("commit_positions").forwarded(OnRequest),
    row("duramen.v1.Groups/DeleteGroup", Topic(Consume)).label("delete_group"),
    row("duramen.v1.Groups/Join", Topic(Consume)).label("join_group").input(Stream),
    row("duramen.v1.Queue/CreateNamespace", Topic(Create)).label("create_namespace").forwarded(AsNode),
    row("duramen.v1.Queue/DeleteNamespace", Topic(Delete)).label("delete_namespace").forwarded(AsNode),
    row("duramen.v1.Queue/ListNamespaces", Authenticated).label("list_namespaces").forwarded(AsNode),
    row("duramen.v1.Queue/Enqueue", Topic(Produce)).label("enqueue").forwarded(AsNode),
    row("duramen.v1.Queue/Dequeue", Topic(Consume)).label("dequeue").forwarded(AsNode).fixed_size_read().for_workers(),
    // The namespaces are encoded in the message ids, so the handler checks the permission for each of them.
    row("duramen.v1.Queue/Settle", Authenticated).label("settle").forwarded(AsNode),
    row("duramen.v1.Queue/DescribeQueues", Topic(Consume)).label("describe_queues").forwarded(AsNode),
    row("duramen.v1.Queue/PeekQueue", Topic(Consume)).label("peek_queue").forwarded(AsNode).fixed_size_read(),
    row("duramen.v1.Queue/PurgeQueue", Topic(Consume)).label("purge_queue").forwarded(AsNode),
    row("duramen.v1.Queue/RedriveQueue", Topic(Consume)).label("redrive_queue").forwarded(AsNode),
    row("duramen.v1.Queue/ResizeNamespace", Topic(Alter)).label("resize_namespace").forwarded(AsNode),
    row("duramen.v1.Queue/DequeueStream", Topic(Consume)).label("dequeue_stream").forwarded(AsNode).input(Stream).for_workers(),
    row("duramen.v1.Queue/GetOffer", Topic(Consume)).label("get_offer").forwarded(AsNode).for_workers(),
    row("duramen.v1.Queue/GetMessage", Topic(Consume)).label("get_message").forwarded(AsNode).fixed_size_read(),
    row("duramen.v1.Queue/RedriveMessage", Topic(Consume)).label("redrive_message").forwarded(AsNode),
    row("duramen.v1.Queue/DeleteMessage", Topic(Consume)).label("delete_message").forwarded(AsNode),
    row("duramen.v1.Queue/ListMessages", Topic(Consume)).label("list_messages").forwarded(AsNode),
    // Other nodes call these methods too, so the permission check is left to the handlers. A client needs `describe` on
    // the cluster to list transactions, and `admin` to abort one.
    row("duramen.v1.Transactions/ListTransactions", Authenticated).label("list_transactions").forwarded(AsNode),
    row("duramen.v1.Transactions/AbortTransaction", Authenticated).label("abort_transaction").forwarded(AsNode),
    // The required permissions depend on the schema subject that the request names.
    row("duramen.v1.Schemas/Send", Authenticated).label("schemas").forwarded(AsClient),
    row("duramen.v1.Keys/GetKeys", Topic(Consume)).label("get_keys").forwarded(AsClient).fixed_size_read(),
    // A conditional put also requires `consume`.
    row("duramen.v1.Keys/PutKey", Topic(Produce)).label("put_key").forwarded(AsClient),
    // The handlers check the permission for each object.
    row("duramen.v1.Manifests/Plan", Authenticated).label("plan_manifest"),
    row("duramen.v1.Manifests/Export", Authenticated).label("export_manifest"),
    row("duramen.v1.Placement/MovePartition", Cluster(Admin)).label("move_partition"),
    row("duramen.v1.Placement/CancelMove", Cluster(Admin)).label("cancel_move"),
    row("duramen.v1.Placement/ReleasePartition", Cluster(Admin)).label("release_partition"),
    row("duramen.v1.Placement/ListMoves", Cluster(Describe)).label("list_moves"),
    row("duramen.v1.Placement/CancelLeave", Cluster(Admin)).label("cancel_leave"),
    row("duramen.v1.Placement/SetMaintenance", Cluster(Admin)).label("set_maintenance"),
    row("duramen.v1.Placement/DescribeMaintenance", Cluster(Admin)).label("describe_maintenance"),
    row("duramen.v1.Restores/DescribeRestore", Cluster(Admin)).label("describe_restore"),
    row("duramen.v1.Restores/BeginRestore", Cluster(Admin)).label("begin_restore"),
    row("duramen.v1.Restores/FillPartition", Cluster(Admin)).label("fill_partition"),
    row("duramen.v1.Restores/UploadPart", Cluster(Admin)).label("upload_part"),
    row("duramen.v1.Restores/RestorePositions", Cluster(Admin)).label("restore_positions"),
    row("duramen.v1.Restores/FinishRestore", Cluster(Admin)).label("finish_restore"),
    row("duramen.v1.Recoveries/Recover", Cluster(Admin)).label("recover"),
    row("duramen.v1.Recoveries/DescribeRecovery", Cluster(Admin)).label("describe_recovery"),
    row("duramen.v1.Recoveries/ReleaseRetained", Cluster(Admin)).label("release_retained"),
    row("duramen.v1.Observe/Tree", Cluster(Observe)),
    row("duramen.v1.Observe/Tap", Cluster(Observe)),
    row("duramen.v1.Observe/Explain", Cluster(Observe)),
    row("duramen.v1.Observe/Command", Cluster(Admin)),
    row("duramen.v1.Observe/GetLogLevels", Cluster(Observe)),
    row("duramen.v1.Observe/SetLogLevels", Cluster(Admin)),
    row("duramen.v1.Observe/ListDnsFaults", Cluster(Observe)),
    row("duramen.v1.Observe/AddDnsFault", Cluster(Admin)),
    row("duramen.v1.Observe/ClearDnsFaults", Cluster(Admin)),
    row("duramen.v1.Observe/ListKafkaFaults", Cluster(Admin)),
    row("duramen.v1.Observe/AddKafkaFault", Cluster(Admin)),
    row("duramen.v1.Observe/ClearKafkaFaults", Cluster(Admin)),
    row("duramen.v1.Observe/Alerts", Cluster(Observe)).forwarded(OnRequest),
    row("duramen.v1.Observe/Usage", Cluster(Observe)).forwarded(OnRequest),
    row("duramen.v1.Observe/ListClients", Cluster(Observe)).forwarded(OnRequest),
    row("duramen.v1.Observe/ListPlugins", Cluster(Observe)),
    row("duramen.v1.Observe/CallPlugin", Cluster(Admin)),
    row("duramen.v1.Observe/PluginDocs", Cluster(Observe)),
    row("duramen.v1.Peer/Exchange", Node).input(Stream),
    row("duramen.v1.Peer/Join", Node),
    row("duramen.v1.Peer/Change", Node),
    row("duramen.v1.Peer/Ends", Node),
    row("duramen.v1.Peer/Enlist", Node),
    row("duramen.v1.Peer/Share", Node),
    row("duramen.v1.Peer/Mark", Node),
    row("duramen.v1.Peer/ReadCold", Node),
    row("duramen.v1.Peer/Compact", Node),
    row("duramen.v1.Peer/Check", Node),
    row("grpc.health.v1.Health/Check", Nothing),
    row("grpc.health.v1.Health/Watch", Nothing),
    row("grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Authenticated).input(Stream),
    row("grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Authenticated).input(Stream),
];

/// Stands for every unknown method. Only authenticated clients learn that it does not exist.
const UNKNOWN: Method = row("other", Authenticated);
const LABEL_COUNT: usize = {
    let mut count = 0;
    let mut at = 0;
    while at < METHODS.len() {
        count += METHODS[at].label.is_some() as usize;
        at += 1;
    }
    count
};

/// The metric labels and span names of the gRPC methods. The last entry counts those without a label.
pub static PROTOCOL: Protocol = Protocol {
    name: "grpc",
    methods: &{
        let mut labels = [(UNKNOWN.name, UNKNOWN.name); LABEL_COUNT + 1];
        let mut count = 0;
        let mut at = 0;
        while at < METHODS.len() {
            if let Some(label) = METHODS[at].label {
                labels[count] = (label, METHODS[at].name);
                count += 1;
            }
            at += 1;
        }
        labels
    },
};

/// Returns the method at this path.
pub fn find(path: &str) -> &'static Method {
    static BY_PATH: LazyLock<(HashMap<String, Method>, Method)> = LazyLock::new(|| {
        let indexed = |method: &Method| Method {
            metric: PROTOCOL.index(|(_, span)| *span == method.name),
            ..*method
        };
        let known = METHODS.iter().map(|method| (format!("/{}", method.name), indexed(method)));
        (known.collect(), indexed(&UNKNOWN))
    });
    let (known, unknown) = &*BY_PATH;
    known.get(path).unwrap_or(unknown)
}

const fn row(name: &'static str, access: RequiredAccess) -> Method {
    Method {
        name,
        access,
        forwarding: Forwarding::Never,
        input: Input::Message,
        is_fixed_size_read: false,
        is_for_workers: false,
        label: None,
        metric: 0,
    }
}

impl Method {
    /// Returns whether the method's messages may be as large as a record batch.
    pub fn carries_records(&self) -> bool {
        let services = ["duramen.v1.Log/", "duramen.v1.Keys/", "duramen.v1.Queue/"];
        services.iter().any(|service| self.name.starts_with(service))
    }

    const fn label(self, label: &'static str) -> Self {
        Self { label: Some(label), ..self }
    }

    const fn forwarded(self, forwarding: Forwarding) -> Self {
        Self { forwarding, ..self }
    }

    const fn input(self, input: Input) -> Self {
        Self { input, ..self }
    }

    const fn fixed_size_read(self) -> Self {
        Self { is_fixed_size_read: true, ..self }
    }

    const fn for_workers(self) -> Self {
        Self { is_for_workers: true, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_client::wire::pb::DESCRIPTORS;
    use prost::Message;
    use std::collections::BTreeSet;

    fn paths() -> impl Iterator<Item = String> {
        METHODS.iter().map(|method| format!("/{}", method.name))
    }

    #[test]
    fn every_method_for_clients_and_operators_is_counted_by_its_name() {
        let name = |path: &str| PROTOCOL.methods[find(path).metric].0;
        assert_eq!(name("/duramen.v1.Log/Produce"), "produce");
        assert_eq!(name("/log.v1.Log/Produce"), "book_produce");
        for path in ["", "/", "/duramen.v1.Log/", "/duramen.v1.Log/Producer", "POST /v1", "/other"]
        {
            assert_eq!(name(path), "other", "{path}");
        }
        for path in paths() {
            let has_name = [
                "Log/",
                "Admin/",
                "Groups/",
                "Queue/",
                "Transactions/",
                "Schemas/",
                "Keys/",
                "Manifests/",
                "Placement/",
                "Restores/",
                "Recoveries/",
            ]
            .iter()
            .any(|service| path.contains(service));
            assert_eq!(name(&path) != "other", has_name, "{path}");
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
        let listed = paths().filter(|path| find(path).input != Input::Message);
        assert_eq!(streams, listed.filter(|path| !path.contains("reflection")).collect());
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
        let listed: BTreeSet<String> = paths().collect();
        assert_eq!(listed.len(), METHODS.len(), "no path twice");
        let missing: Vec<_> = methods.difference(&listed).collect();
        assert!(missing.is_empty(), "without a line: {missing:?}");
        let extra: Vec<_> =
            listed.difference(&methods).filter(|path| !path.contains("reflection")).collect();
        assert!(extra.is_empty(), "of no method: {extra:?}");
        for path in methods.iter().filter(|path| !path.contains("Health")) {
            assert_ne!(find(path).access, Nothing, "{path}");
        }
    }
}
