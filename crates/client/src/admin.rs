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

/// How often to check whether a new topic has its leaders.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The client of `duramen.v1.Admin`. It shares the connection of
/// the client that it was made from. Any node accepts these calls.
#[derive(Debug, Clone)]
pub struct Admin {
    pub(crate) client: Client,
    pub(crate) grpc: AdminClient<AuthChannel>,
}

impl Client {
    /// A client for administration, on the same connection.
    pub fn admin(&self) -> Admin {
        let grpc = AdminClient::new(self.channel.clone())
            .max_decoding_message_size(self.message_bytes_max);
        Admin { client: self.clone(), grpc }
    }

    /// Whether the node is ready, as the standard health service says.
    ///
    /// # Errors
    /// The node cannot be reached.
    pub async fn is_ready(&self) -> Result<bool, ClientError> {
        let mut grpc = HealthClient::new(self.channel.clone());
        let checked = grpc.check(self.request(HealthCheckRequest::default())).await;
        Ok(self.read(checked)?.status() == ServingStatus::Serving)
    }

    /// Lists the cluster's servers with the call that the book's clients use.
    ///
    /// # Errors
    /// The node cannot be reached.
    pub async fn servers(&self) -> Result<Vec<book::Server>, ClientError> {
        let mut grpc = LogClient::new(self.channel.clone());
        let answered = grpc.get_servers(self.request(book::GetServersRequest {})).await;
        Ok(self.read(answered)?.servers)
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
    /// Describes a topic, with the nodes of its replicas.
    describe_topic(DescribeTopicRequest) -> TopicDescription;
    /// Closes the open segments of a topic and requests a pass of compaction on each replica; does not wait for it.
    compact_topic(CompactTopicRequest) -> TopicCompaction;
    /// The state of compaction on each replica of a topic.
    describe_compaction(DescribeCompactionRequest) -> TopicCompaction;
    /// Lists all topics.
    list_topics(ListTopicsRequest) -> ListTopicsResponse;
    /// The status of the whole cluster, as the answering node knows it.
    cluster_status(ClusterStatusRequest) -> ClusterStatus;
    /// Starts to take a node out of the cluster.
    leave_node(LeaveNodeRequest) -> NodeActionResponse;
    /// Gives the replicas of a dead node to another node.
    replace_node(ReplaceNodeRequest) -> NodeActionResponse;
    /// Removes a dead node at once.
    remove_node(RemoveNodeRequest) -> NodeActionResponse;
    /// Transfers the leadership of a partition.
    transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse;
    /// The damage that is known in the files of replicas; can start a check, and does not wait for it.
    check_replicas(CheckReplicasRequest) -> ReplicaChecks;
    /// Starts to replace a replica by a copy of the others.
    repair_replica(RepairReplicaRequest) -> RepairReplicaResponse;
    /// Raises the cluster's protocol to the newest that all its nodes speak.
    finish_upgrade(FinishUpgradeRequest) -> FinishUpgradeResponse;
    /// The state of access control.
    get_access(GetAccessRequest) -> AccessState;
    /// Changes access control.
    change_access(ChangeAccessRequest) -> AccessState;
    /// Asks what the answering node would decide about a request.
    test_access(TestAccessRequest) -> TestAccessResponse;
    /// Creates a user, or gives it another password.
    set_user(SetUserRequest) -> SetUserResponse;
    /// Deletes a user.
    delete_user(DeleteUserRequest) -> DeleteUserResponse;
    /// Lists the users.
    list_users(ListUsersRequest) -> ListUsersResponse;
    /// Limits the bytes that a user writes and reads.
    set_quota(SetQuotaRequest) -> UserQuota;
    /// Deletes a quota.
    delete_quota(DeleteQuotaRequest) -> DeleteQuotaResponse;
    /// Lists the quotas.
    list_quotas(ListQuotasRequest) -> ListQuotasResponse;
    /// Registers an address of a service for a limited time.
    register_service(RegisterServiceRequest) -> RegisterServiceResponse;
    /// Ends the registration of an address of a service, or of all its addresses.
    deregister_service(DeregisterServiceRequest) -> ServiceRegistrations;
    /// Lists the registered addresses of a service, or of all services.
    list_services(ListServicesRequest) -> ServiceRegistrations;
}

impl Admin {
    /// Creates a topic, then waits up to `leaders_within` for all its
    /// partitions to have leaders. The answer shows the leaders known by then.
    ///
    /// # Errors
    /// As [`Admin::create_topic`]: the topic was not created, or that is unknown.
    pub async fn create_led_topic(
        &mut self,
        request: pb::CreateTopicRequest,
        leaders_within: Duration,
    ) -> Result<pb::TopicDescription, ClientError> {
        let name = request.name.clone();
        let mut made = self.create_topic(request).await?;
        let led = async {
            while made.partitions.iter().any(|partition| partition.leader == 0) {
                tokio::time::sleep(POLL_INTERVAL).await;
                let asked = pb::DescribeTopicRequest { name: name.clone() };
                // The topic exists. That it cannot be described now is not an error.
                let Ok(topic) = self.describe_topic(asked).await else { return };
                made = topic;
            }
        };
        let _ = tokio::time::timeout(leaders_within, led).await;
        Ok(made)
    }

    /// The node's address.
    pub fn address(&self) -> &str {
        self.client.address()
    }
}
