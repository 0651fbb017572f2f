//! The calls that `duramen restore --into-cluster` makes.

use super::bearer::AuthChannel;
use super::calls::calls;
use super::{Client, ClientError};
use crate::wire::pb::duramen::v1 as pb;
use pb::restores_client::RestoresClient;

/// A client for the gRPC service `duramen.v1.Restores`. It shares the connection of the `Client` that created it.
#[derive(Debug, Clone)]
pub struct RestoreServiceClient {
    client: Client,
    grpc: RestoresClient<AuthChannel>,
}

impl Client {
    /// Returns a client for restoring topics from a backup. The new client shares this connection.
    pub fn restores(&self) -> RestoreServiceClient {
        RestoreServiceClient {
            client: self.clone(),
            grpc: RestoresClient::new(self.channel.clone()),
        }
    }
}

calls! { RestoreServiceClient:
    /// Returns the cluster's nodes, and the progress of the topics that are being restored.
    describe_restore(DescribeRestoreRequest) -> RestoreState;
    /// Creates the topic to restore into, which stays hidden from clients until the restore is finished.
    begin_restore(BeginRestoreRequest) -> RestoreStepDone;
    /// Starts a restored partition on the node from its uploaded files, or reports which files are still missing.
    fill_partition(FillPartitionRequest) -> FillPartitionResponse;
    /// Uploads one chunk of a restored partition's file.
    upload_part(UploadPartRequest) -> RestoreStepDone;
    /// Stores a group's committed offsets for a topic that is being restored.
    restore_positions(RestorePositionsRequest) -> RestoreStepDone;
    /// Makes the restored topics visible to clients.
    finish_restore(FinishRestoreRequest) -> RestoreStepDone;
}
