//! Administers a cluster: the client of `duramen.v1.Admin`.

use super::bearer::AuthChannel;
use super::calls::calls;
use super::{Client, ClientError};
use crate::wire::pb::duramen::v1 as pb;
use crate::wire::pb::log::v1 as book;
use book::log_client::LogClient;
use pb::admin_client::AdminClient;
use std::time::Duration;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

/// The interval between checks of whether all partitions of a new topic have a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A client for the gRPC service `duramen.v1.Admin`, whose calls every node accepts. It shares the connection of the
/// `Client` that created it.
#[derive(Debug, Clone)]
pub struct Admin {
    pub(crate) client: Client,
    pub(crate) grpc: AdminClient<AuthChannel>,
}

impl Client {
    /// Returns an admin client that shares this connection.
    pub fn admin(&self) -> Admin {
        let grpc = AdminClient::new(self.channel.clone())
            .max_decoding_message_size(self.message_bytes_max);
        Admin { client: self.clone(), grpc }
    }

    /// Returns whether the node is ready, according to the standard gRPC health service.
    ///
    /// # Errors
    /// Fails if the node cannot be reached.
    pub async fn is_ready(&self) -> Result<bool, ClientError> {
        self.is_serving("").await
    }

    /// Like [`Client::is_ready`], for a named service.
    pub async fn is_serving(&self, service: &str) -> Result<bool, ClientError> {
        let mut grpc = HealthClient::new(self.channel.clone());
        let checked =
            grpc.check(self.request(HealthCheckRequest { service: service.into() })).await;
        Ok(self.unwrap_response(checked)?.status() == ServingStatus::Serving)
    }

    /// Lists the cluster's servers with the `GetServers` RPC. That RPC belongs to the API of proglog, the log service
    /// from the book *Distributed Services with Go*.
    ///
    /// # Errors
    /// Fails if the node cannot be reached.
    pub async fn servers(&self) -> Result<Vec<book::Server>, ClientError> {
        let mut grpc = LogClient::new(self.channel.clone());
        let result = grpc.get_servers(self.request(book::GetServersRequest {})).await;
        Ok(self.unwrap_response(result)?.servers)
    }
}

calls! {
    Admin:
    /// Creates a topic.
    create_topic(CreateTopicRequest) -> TopicDescription;
    /// Changes a topic.
    alter_topic(AlterTopicRequest) -> TopicDescription;
    /// Deletes a topic with its records.
    delete_topic(DeleteTopicRequest) -> DeleteTopicResponse;
    /// Erases a topic without a grace period, or one that is deleted already.
    purge_topic(PurgeTopicRequest) -> PurgeTopicResponse;
    /// Brings a deleted topic back.
    undelete_topic(UndeleteTopicRequest) -> TopicDescription;
    /// Lists the topics that can be undeleted.
    list_deleted_topics(ListDeletedTopicsRequest) -> ListDeletedTopicsResponse;
    /// Sets the time for which deleted topics are kept.
    set_deletion_grace(DeletionGrace) -> DeletionGrace;
    /// Describes a topic, including which nodes host its replicas.
    describe_topic(DescribeTopicRequest) -> TopicDescription;
    /// Closes the open segments of a topic and requests a compaction run on each replica. Does not wait for the runs.
    compact_topic(CompactTopicRequest) -> TopicCompaction;
    /// Returns the compaction status of each replica of a topic.
    describe_compaction(DescribeCompactionRequest) -> TopicCompaction;
    /// Lists all topics.
    list_topics(ListTopicsRequest) -> ListTopicsResponse;
    /// Returns the status of the whole cluster, as seen by the responding node.
    cluster_status(ClusterStatusRequest) -> ClusterStatus;
    /// Starts decommissioning a node.
    leave_node(LeaveNodeRequest) -> NodeActionResponse;
    /// Reassigns the replicas of a dead node to another node.
    replace_node(ReplaceNodeRequest) -> NodeActionResponse;
    /// Removes a dead node from the cluster immediately, without waiting for its replicas to be copied elsewhere.
    remove_node(RemoveNodeRequest) -> NodeActionResponse;
    /// Transfers the leadership of a partition.
    transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse;
    /// Returns the damage found so far in the replicas' files. The request can also start a new integrity check, but
    /// the response does not wait for that check.
    check_replicas(CheckReplicasRequest) -> ReplicaChecks;
    /// Starts repairing a replica by replacing it with a new one, which copies its data from the other replicas.
    repair_replica(RepairReplicaRequest) -> RepairReplicaResponse;
    /// Raises the cluster's protocol version to the newest one that all nodes support.
    finish_upgrade(FinishUpgradeRequest) -> FinishUpgradeResponse;
    /// Returns what finishing the upgrade would break.
    check_upgrade(CheckUpgradeRequest) -> UpgradeCheck;
    /// Returns the state of access control.
    get_access(GetAccessRequest) -> AccessState;
    /// Changes access control.
    change_access(ChangeAccessRequest) -> AccessState;
    /// Returns the access decision that the responding node would make for a request.
    test_access(TestAccessRequest) -> TestAccessResponse;
    /// Creates a user, or changes an existing user's password.
    set_user(SetUserRequest) -> SetUserResponse;
    /// Deletes a user.
    delete_user(DeleteUserRequest) -> DeleteUserResponse;
    /// Lists the users.
    list_users(ListUsersRequest) -> ListUsersResponse;
    /// Sets a quota, which limits the bytes per second that a user may write and read.
    set_quota(SetQuotaRequest) -> UserQuota;
    /// Deletes a quota.
    delete_quota(DeleteQuotaRequest) -> DeleteQuotaResponse;
    /// Lists the quotas.
    list_quotas(ListQuotasRequest) -> ListQuotasResponse;
    /// Replaces the limits on the topics whose names have a prefix.
    set_limits(PrefixLimits) -> PrefixLimits;
    /// Deletes the limits of a prefix.
    delete_limits(DeleteLimitsRequest) -> DeleteLimitsResponse;
    /// Lists the limits of prefixes, with their usage.
    list_limits(ListLimitsRequest) -> ListLimitsResponse;
    /// Registers an address of a service for a limited time.
    register_service(RegisterServiceRequest) -> RegisterServiceResponse;
    /// Deregisters one address of a service, or all its addresses.
    deregister_service(DeregisterServiceRequest) -> ServiceRegistrations;
    /// Lists the registered addresses of a service, or of all services.
    list_services(ListServicesRequest) -> ServiceRegistrations;
}

impl Admin {
    /// Creates a topic, then waits up to `leaders_within` for all its partitions to have leaders. The returned
    /// description shows the leaders known by then.
    ///
    /// # Errors
    /// Returns the errors of [`Admin::create_topic`]. After an error, either the topic was not created or the outcome
    /// is unknown.
    pub async fn create_led_topic(
        &mut self,
        request: pb::CreateTopicRequest,
        leaders_within: Duration,
    ) -> Result<pb::TopicDescription, ClientError> {
        let name = request.name.clone();
        let mut created = self.create_topic(request).await?;
        let led = async {
            while created.partitions.iter().any(|partition| partition.leader == 0) {
                tokio::time::sleep(POLL_INTERVAL).await;
                let describe_request = pb::DescribeTopicRequest { name: name.clone() };
                // The topic has been created, so a failure to describe it is not an error.
                let Ok(topic) = self.describe_topic(describe_request).await else { return };
                created = topic;
            }
        };
        let _ = tokio::time::timeout(leaders_within, led).await;
        Ok(created)
    }

    /// The node's address.
    pub fn address(&self) -> &str {
        self.client.address()
    }
}
