//! Moves partitions and starts maintenance: the client of `duramen.v1.Placement`.

use super::bearer::AuthChannel;
use super::calls::calls;
use super::{Admin, Client, ClientError};
use crate::wire::pb::duramen::v1 as pb;
use pb::placement_client::PlacementClient;

/// A client for the gRPC service `duramen.v1.Placement`, whose calls every node accepts.
#[derive(Debug, Clone)]
pub struct PlacementServiceClient {
    client: Client,
    grpc: PlacementClient<AuthChannel>,
}

impl Admin {
    /// Returns a client for moves and maintenance that shares this connection.
    pub fn placement(&self) -> PlacementServiceClient {
        let grpc = PlacementClient::new(self.client.channel.clone())
            .max_decoding_message_size(self.client.message_bytes_max);
        PlacementServiceClient { client: self.client.clone(), grpc }
    }
}

calls! { PlacementServiceClient:
    /// Starts moving a partition, and pins it to its new nodes.
    move_partition(MovePartitionRequest) -> PartitionMove;
    /// Returns a moving partition to its original nodes.
    cancel_move(PartitionRequest) -> PartitionMove;
    /// Removes a partition's pin.
    release_partition(PartitionRequest) -> PartitionMove;
    /// Lists the partitions that are moving or pinned.
    list_moves(ListMovesRequest) -> ListMovesResponse;
    /// Keeps a leaving node in the cluster.
    cancel_leave(CancelLeaveRequest) -> NodeActionResponse;
    /// Starts or ends a node's maintenance.
    set_maintenance(SetMaintenanceRequest) -> NodeMaintenance;
    /// Returns whether a node is in maintenance, and may be stopped.
    describe_maintenance(DescribeMaintenanceRequest) -> NodeMaintenance;
}
