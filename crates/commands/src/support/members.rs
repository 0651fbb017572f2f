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

/// The result of a request to one member. It fails if the member returns an error, or can be reached neither directly
/// nor through a relaying node. The error message does not name the member.
pub type ClusterMemberQueryResult<T> = Result<T, String>;

/// The members of a cluster, together with a connection to the *entry node*, the member that was contacted first.
#[derive(Debug)]
pub struct ClusterMembersClient {
    entry: Client,
    entry_node: u32,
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
        let pb::MetadataResponse { cluster_id, nodes, node, .. } = entry.nodes().await?;
        let members: Vec<ClusterMemberEndpoint> = nodes
            .into_iter()
            .map(|node| ClusterMemberEndpoint {
                id: node.id,
                name: node.name,
                rpc_addr: node.rpc_addr,
            })
            .collect();
        Ok(Self { entry, entry_node: node, options, cluster_id, members })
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
            entry_node: status.node,
            options,
            cluster_id: status.cluster_id.clone(),
            members,
        }
    }

    /// Returns the id of the node to which the command first connected.
    pub fn entry_node(&self) -> u32 {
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
        if member.id == self.entry_node {
            let response = async { request(self.entry.clone()).await.map_err(describe) };
            return within(RELAYED_TIMEOUT, response).await;
        }
        let direct = async {
            let client = Client::connect(&member.rpc_addr, self.options.clone()).await;
            self.verify_and_request(client.map_err(describe)?, member, request).await
        };
        if let Ok(response) = within(DIRECT_TIMEOUT, direct).await {
            return Ok(response);
        }
        // The direct request failed, so relay it through the entry node. Do so even after an error response, because
        // from this machine the member's address may lead to a node of another cluster.
        let relay = self.entry.clone().through(member.id);
        within(RELAYED_TIMEOUT, self.verify_and_request(relay, member, request)).await
    }

    /// Verifies that `client` reaches the expected member, and then sends the request.
    async fn verify_and_request<T>(
        &self,
        mut client: Client,
        member: &ClusterMemberEndpoint,
        request: &impl AsyncFn(Client) -> Result<T, ClientError>,
    ) -> ClusterMemberQueryResult<T> {
        let there = client.nodes().await.map_err(describe)?;
        if there.cluster_id != self.cluster_id || there.node != member.id {
            return Err(format!("another node responds at {}", member.rpc_addr));
        }
        request(client).await.map_err(describe)
    }
}

fn describe(error: ClientError) -> String {
    match error {
        ClientError::Refused(refusal) => refusal.message,
        error => with_causes(&error),
    }
}

async fn within<T>(
    time: Duration,
    response: impl Future<Output = ClusterMemberQueryResult<T>>,
) -> ClusterMemberQueryResult<T> {
    let response = timeout(time, response).await;
    response.unwrap_or_else(|_| Err(format!("no response within {} s", time.as_secs())))
}
