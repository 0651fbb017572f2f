//! Sends a read-only request to every member of a cluster.
//!
//! Each member is contacted directly at its own address. If that address is unreachable, for example because the user
//! connects through a forwarded port, the request is relayed by the node that the command is connected to.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Client, ClientError, ClientOptions};
use duramen_model::{NodeId, with_causes};
use futures_util::future::join_all;
use std::fmt;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Code;

/// The timeout of a request sent directly to a member.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a relayed request. It exceeds the relaying node's own timeout, so that the relaying node's error
/// arrives first.
const RELAYED_TIMEOUT: Duration = Duration::from_secs(5);

/// A member of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterMemberEndpoint {
    pub id: u32,
    pub name: String,
    pub rpc_addr: String,
}

impl fmt::Display for ClusterMemberEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&NodeId(self.id).named_at(&self.name, &self.rpc_addr))
    }
}

impl From<&pb::NodeStatus> for ClusterMemberEndpoint {
    fn from(node: &pb::NodeStatus) -> Self {
        Self { id: node.id, name: node.name.clone(), rpc_addr: node.rpc_addr.clone() }
    }
}

/// The result of a request to one member. The error messages do not name the member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterMemberQueryResult<T> {
    Response(T),
    /// The member returned an error, or could be reached neither directly nor through a relaying node.
    Failed(String),
    /// This machine cannot reach the member directly, and the request cannot be relayed because the member or the entry
    /// node runs an earlier release.
    NotQueried(String),
}

/// The reason why a direct or relayed request to a member failed.
enum MemberRequestError {
    /// No node responded, or the node that responded is not the member.
    NotReached(String),
    /// A node returned an error.
    Rejected(String),
    /// A node denied the request, possibly only because it runs an earlier release that rejects relayed requests.
    DeniedByOldNode(String),
}

impl MemberRequestError {
    fn new(error: &ClientError, may_be_old: bool) -> Self {
        let ClientError::Refused(refusal) = error else {
            return Self::NotReached(with_causes(error));
        };
        let reason = refusal.message.clone();
        if may_be_old && matches!(refusal.code, Code::PermissionDenied | Code::Unauthenticated) {
            Self::DeniedByOldNode(reason)
        } else {
            Self::Rejected(reason)
        }
    }

    fn into_reason(self) -> String {
        let (Self::NotReached(reason) | Self::Rejected(reason) | Self::DeniedByOldNode(reason)) =
            self;
        reason
    }
}

/// The members of a cluster, together with a connection to the *entry node*, the member that was contacted first.
#[derive(Debug)]
pub struct ClusterMembersClient {
    entry: Client,
    entry_node: Option<u32>,
    /// Whether the entry node, to which the command first connected, can relay requests to other members. Nodes of
    /// earlier releases ignore a request to relay, and respond themselves.
    entry_relays: bool,
    options: ClientOptions,
    cluster_id: String,
    members: Vec<ClusterMemberEndpoint>,
}

impl ClusterMembersClient {
    /// Lists the members known to the node that `entry` is connected to.
    ///
    /// # Errors
    /// Fails if the node does not know its cluster yet, or cannot be reached.
    pub async fn list(mut entry: Client, options: ClientOptions) -> Result<Self, ClientError> {
        let pb::MetadataResponse { cluster_id, nodes, node, .. } =
            entry.metadata(Vec::new()).await?;
        let members: Vec<ClusterMemberEndpoint> = nodes
            .into_iter()
            .map(|node| ClusterMemberEndpoint {
                id: node.id,
                name: node.name,
                rpc_addr: node.rpc_addr,
            })
            .collect();
        let entry_node = match &members[..] {
            _ if node != 0 => Some(node),
            [only] => Some(only.id),
            all => all.iter().find(|it| it.rpc_addr == entry.address()).map(|member| member.id),
        };
        Ok(Self { entry, entry_node, entry_relays: node != 0, options, cluster_id, members })
    }

    /// Creates a `ClusterMembersClient` from an existing member list. `status` is the cluster status that the entry node returned.
    pub fn of_status(
        entry: Client,
        options: ClientOptions,
        status: &pb::ClusterStatus,
        members: Vec<ClusterMemberEndpoint>,
    ) -> Self {
        Self {
            entry,
            entry_node: Some(status.node),
            entry_relays: status.reports_node_problems,
            options,
            cluster_id: status.cluster_id.clone(),
            members,
        }
    }

    /// Returns the id of the node to which the command first connected. Nodes of earlier releases may not report it.
    pub fn entry_node(&self) -> Option<u32> {
        self.entry_node
    }

    /// Sends `request` to all members concurrently. A member may receive it twice, once directly and once relayed, so
    /// it must be safe to repeat. It must also be one of the gRPC methods that nodes can relay.
    pub async fn request_all<T>(
        &self,
        request: impl AsyncFn(Client) -> Result<T, ClientError>,
    ) -> Vec<(ClusterMemberEndpoint, ClusterMemberQueryResult<T>)> {
        let replies =
            join_all(self.members.iter().map(|member| self.request_member(member, &request)));
        self.members.iter().cloned().zip(replies.await).collect()
    }

    async fn request_member<T>(
        &self,
        member: &ClusterMemberEndpoint,
        request: &impl AsyncFn(Client) -> Result<T, ClientError>,
    ) -> ClusterMemberQueryResult<T> {
        let failed =
            |error: MemberRequestError| ClusterMemberQueryResult::Failed(error.into_reason());
        if Some(member.id) == self.entry_node {
            let pending_response = async {
                request(self.entry.clone())
                    .await
                    .map_err(|error| MemberRequestError::new(&error, false))
            };
            return within(RELAYED_TIMEOUT, pending_response)
                .await
                .map_or_else(failed, ClusterMemberQueryResult::Response);
        }
        let direct = async {
            let client = Client::connect(&member.rpc_addr, self.options.clone()).await;
            let client = client.map_err(|error| MemberRequestError::new(&error, false))?;
            self.verify_and_request(client, member, request).await
        };
        let direct_error = match within(DIRECT_TIMEOUT, direct).await {
            Ok(response) => return ClusterMemberQueryResult::Response(response),
            Err(error) => error,
        };
        // The direct request failed, so relay it through the entry node. Do so even after an error response, because
        // from this machine the member's address may lead to a node of another cluster.
        if self.entry_relays {
            let relayed =
                self.verify_and_request(self.entry.clone().through(member.id), member, request);
            match within(RELAYED_TIMEOUT, relayed).await {
                Ok(response) => return ClusterMemberQueryResult::Response(response),
                Err(MemberRequestError::DeniedByOldNode(_)) => {}
                Err(error) => return failed(error),
            }
        }
        match direct_error {
            MemberRequestError::NotReached(reason) => {
                ClusterMemberQueryResult::NotQueried(format!(
                    "{reason}; a node of an earlier release prevents querying it through another node"
                ))
            }
            error => failed(error),
        }
    }

    /// Verifies that `client` reaches the expected member, and then sends the request.
    async fn verify_and_request<T>(
        &self,
        mut client: Client,
        member: &ClusterMemberEndpoint,
        request: &impl AsyncFn(Client) -> Result<T, ClientError>,
    ) -> Result<T, MemberRequestError> {
        let there = client
            .metadata(Vec::new())
            .await
            .map_err(|error| MemberRequestError::new(&error, true))?;
        let is_old = there.node == 0;
        if there.cluster_id != self.cluster_id || !(is_old || there.node == member.id) {
            let reason = format!("another node responds at {}", member.rpc_addr);
            return Err(MemberRequestError::NotReached(reason));
        }
        request(client).await.map_err(|error| MemberRequestError::new(&error, is_old))
    }
}

async fn within<T>(
    time: Duration,
    pending_response: impl Future<Output = Result<T, MemberRequestError>>,
) -> Result<T, MemberRequestError> {
    timeout(time, pending_response).await.unwrap_or_else(|_| {
        Err(MemberRequestError::NotReached(format!("no response within {} s", time.as_secs())))
    })
}
