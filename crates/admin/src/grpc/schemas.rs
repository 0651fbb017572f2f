//! `duramen.v1.Schemas`: serves the schema registry over gRPC. It is used by other nodes, and by clients that know only
//! the address of the gRPC port.

use super::AdminService;
use crate::schemas::{self, SchemaRegistry};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::peers::connection_pool::FORWARDED;
use duramen_frontends::grpc::{GrpcResult, deadline};
use duramen_net::authenticator::CallerAuthorizer;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response};

#[derive(Clone)]
pub struct SchemasService {
    registry: Option<Arc<SchemaRegistry>>,
    wait_max: Duration,
}

impl SchemasService {
    pub fn of(admin: &AdminService) -> Self {
        Self { registry: admin.schemas.clone(), wait_max: admin.wait_max }
    }
}

#[tonic::async_trait]
impl pb::schemas_server::Schemas for SchemasService {
    async fn send(&self, request: Request<pb::SchemaRequest>) -> GrpcResult<pb::SchemaResponse> {
        let auth = CallerAuthorizer::of(request.extensions());
        let metadata = request.metadata();
        let time = deadline::at_most(self.wait_max, metadata);
        let is_forwarded = metadata.contains_key(FORWARDED);
        let client = schemas::RegistryCaller { auth, timeout: time, is_forwarded };
        Ok(Response::new(
            schemas::serve(self.registry.as_deref(), &client, request.into_inner()).await?,
        ))
    }
}
