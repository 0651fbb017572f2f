//! Consumer groups: the client of `duramen.v1.Groups` at one node. [`ClusterClient`](super::ClusterClient) finds
//! the node that coordinates a group.

use super::bearer::Bearing;
use super::{Client, ClientError};
use crate::wire::pb::duramen::v1 as pb;
use pb::groups_client::GroupsClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

/// The client of `duramen.v1.Groups`. It shares the connection of the client that it was made from.
#[derive(Debug, Clone)]
pub struct Groups {
    address: String,
    grpc: GroupsClient<Bearing>,
}

impl Client {
    /// A client for the groups that the node coordinates, on the same connection.
    pub fn groups(&self) -> Groups {
        let grpc = GroupsClient::new(self.channel.clone())
            .max_decoding_message_size(self.message_bytes_max);
        Groups { address: self.address.clone(), grpc }
    }
}

impl Groups {
    /// The groups that the node coordinates.
    ///
    /// # Errors
    /// The node cannot be reached.
    pub async fn list(&mut self) -> Result<Vec<pb::GroupSummary>, ClientError> {
        let answered = self.grpc.list_groups(pb::ListGroupsRequest {}).await;
        let mut lists = self.read(answered)?;
        let mut groups = Vec::new();
        loop {
            let list = lists.message().await;
            match list.map_err(|status| ClientError::of(status, &self.address))? {
                Some(list) => groups.extend(list.groups),
                None => return Ok(groups),
            }
        }
    }

    /// Describes a group with its members and positions.
    ///
    /// # Errors
    /// There is no such group, another node coordinates it, or the node cannot be reached.
    pub async fn describe(&mut self, group: &str) -> Result<pb::GroupDescription, ClientError> {
        let request = pb::DescribeGroupRequest { group: group.into() };
        let answered = self.grpc.describe_group(request).await;
        self.read(answered)
    }

    /// Sets positions of a group without members.
    ///
    /// # Errors
    /// The group has members, another node coordinates it, or the node cannot be reached.
    pub async fn commit(
        &mut self,
        group: &str,
        positions: Vec<pb::PartitionPosition>,
    ) -> Result<(), ClientError> {
        let request = pb::CommitPositionsRequest { group: group.into(), positions };
        let answered = self.grpc.commit_positions(request).await;
        self.read(answered).map(drop)
    }

    /// Deletes a group without members, with its positions.
    ///
    /// # Errors
    /// As [`Groups::commit`], or there is no such group.
    pub async fn delete(&mut self, group: &str) -> Result<(), ClientError> {
        let answered = self.grpc.delete_group(pb::DeleteGroupRequest { group: group.into() }).await;
        self.read(answered).map(drop)
    }

    /// Takes part in a group. The first of `requests` names it.
    pub(super) async fn join(
        &mut self,
        requests: mpsc::Receiver<pb::MemberRequest>,
    ) -> Result<Streaming<pb::MemberEvent>, ClientError> {
        let answered = self.grpc.join(ReceiverStream::new(requests)).await;
        self.read(answered)
    }

    fn read<T>(&self, answered: Result<Response<T>, Status>) -> Result<T, ClientError> {
        answered.map(Response::into_inner).map_err(|status| ClientError::of(status, &self.address))
    }
}
