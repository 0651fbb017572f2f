//! The client of `duramen.v1.Schemas`.

use super::{Client, ClientError};
use crate::wire::pb::duramen::v1 as pb;
use pb::schemas_client::SchemasClient;

impl Client {
    /// Sends a request to the schema registry's HTTP API, tunnelled over gRPC. An error from the registry itself is
    /// returned as an `Ok` response that carries the HTTP error.
    ///
    /// # Errors
    /// Fails if the client lacks the permission, the registry has no leader, or the node cannot be reached.
    pub async fn schemas(
        &self,
        request: pb::SchemaRequest,
    ) -> Result<pb::SchemaResponse, ClientError> {
        let mut grpc = SchemasClient::new(self.channel.clone())
            .max_decoding_message_size(self.message_bytes_max);
        self.unwrap_response(grpc.send(self.request(request)).await)
    }
}
