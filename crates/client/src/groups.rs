//! The client of `duramen.v1.Groups`, which manages the consumer groups that one node coordinates. Use
//! [`ClusterClient`](super::ClusterClient) to find a group's coordinator.

use super::bearer::AuthChannel;
use super::{Client, ClientError};
use crate::wire::pb::duramen::v1 as pb;
use pb::groups_client::GroupsClient;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// A client for the gRPC service `duramen.v1.Groups`. It shares the connection of the `Client` that created it.
#[derive(Debug, Clone)]
pub struct Groups {
    client: Client,
    grpc: GroupsClient<AuthChannel>,
}

impl Client {
    /// Returns a client for the consumer groups that the node coordinates. The new client shares this connection.
    pub fn groups(&self) -> Groups {
        let grpc = GroupsClient::new(self.channel.clone())
            .max_decoding_message_size(self.message_bytes_max);
        Groups { client: self.clone(), grpc }
    }
}

impl Groups {
    /// Lists the groups that the node coordinates.
    ///
    /// # Errors
    /// Fails if the node cannot be reached.
    pub async fn list(&mut self) -> Result<Vec<pb::GroupSummary>, ClientError> {
        let mut groups = Vec::new();
        self.list_into(&mut groups, Duration::MAX).await?;
        Ok(groups)
    }

    /// Adds the node's groups to `groups`. A node that cannot list all its groups sends the others before its error.
    /// `silence_max` limits the wait for each part of the list, not for the whole.
    pub(super) async fn list_into(
        &mut self,
        groups: &mut Vec<pb::GroupSummary>,
        silence_max: Duration,
    ) -> Result<(), ClientError> {
        let address = self.client.address().to_owned();
        let silent = |_| ClientError::silent(&address);
        let opening = self.grpc.list_groups(self.client.request(pb::ListGroupsRequest {}));
        let result = timeout(silence_max, opening).await.map_err(silent)?;
        let mut lists = self.client.unwrap_response(result)?;
        loop {
            let list = timeout(silence_max, lists.message()).await.map_err(silent)?;
            match list.map_err(|status| ClientError::of(status, &address))? {
                Some(list) => groups.extend(list.groups),
                None => return Ok(()),
            }
        }
    }

    /// Describes a group with its members and committed offsets.
    ///
    /// # Errors
    /// Fails if there is no such group, another node coordinates it, or the node cannot be reached.
    pub async fn describe(&mut self, group: &str) -> Result<pb::GroupDescription, ClientError> {
        let request = pb::DescribeGroupRequest { group: group.into() };
        let result = self.grpc.describe_group(self.client.request(request)).await;
        self.client.unwrap_response(result)
    }

    /// Sets the committed offsets of a group that has no members.
    ///
    /// # Errors
    /// Fails if the group has members, another node coordinates it, or the node cannot be reached.
    pub async fn commit(
        &mut self,
        group: &str,
        offsets: Vec<pb::PartitionPosition>,
    ) -> Result<(), ClientError> {
        let request = pb::CommitPositionsRequest {
            group: group.into(),
            positions: offsets,
            ..Default::default()
        };
        self.commit_positions(request).await.map(drop)
    }

    /// Like [`Groups::commit`], but with all fields of the request and the response.
    pub async fn commit_positions(
        &mut self,
        request: pb::CommitPositionsRequest,
    ) -> Result<pb::CommitPositionsResponse, ClientError> {
        let result = self.grpc.commit_positions(self.client.request(request)).await;
        self.client.unwrap_response(result)
    }

    /// Deletes a group that has no members, including its committed offsets.
    ///
    /// # Errors
    /// Fails like [`Groups::commit`], or if the group does not exist.
    pub async fn delete(&mut self, group: &str) -> Result<(), ClientError> {
        let result = self
            .grpc
            .delete_group(self.client.request(pb::DeleteGroupRequest { group: group.into() }))
            .await;
        self.client.unwrap_response(result).map(drop)
    }

    /// Joins a group. The first message of `requests` names the group.
    pub(super) async fn join(
        &mut self,
        requests: mpsc::Receiver<pb::MemberRequest>,
    ) -> Result<Streaming<pb::MemberEvent>, ClientError> {
        let result = self.grpc.join(self.client.request(ReceiverStream::new(requests))).await;
        self.client.unwrap_response(result)
    }
}
