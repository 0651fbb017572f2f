//! Plans and exports manifests: the client of `duramen.v1.Manifests`.

use super::bearer::AuthChannel;
use super::calls::calls;
use super::{Admin, Client, ClientError};
use crate::wire::pb::duramen::v1 as pb;
use pb::manifests_client::ManifestsClient;
use std::fmt;

/// A client for the gRPC service `duramen.v1.Manifests`, whose calls every node accepts.
#[derive(Debug, Clone)]
pub struct ManifestsServiceClient {
    client: Client,
    grpc: ManifestsClient<AuthChannel>,
}

impl Admin {
    /// Returns a client for manifests that shares this connection.
    pub fn manifests(&self) -> ManifestsServiceClient {
        let grpc = ManifestsClient::new(self.client.channel.clone())
            .max_decoding_message_size(self.client.message_bytes_max);
        ManifestsServiceClient { client: self.client.clone(), grpc }
    }
}

calls! { ManifestsServiceClient:
    /// Returns the steps that make the cluster match a manifest, and changes nothing.
    plan(PlanRequest) -> PlanResponse;
    /// Describes the cluster as a manifest.
    export(ExportRequest) -> ExportResponse;
}

/// Formats the user without its password.
impl fmt::Debug for pb::DeclaredUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeclaredUser").field("name", &self.name).finish_non_exhaustive()
    }
}
