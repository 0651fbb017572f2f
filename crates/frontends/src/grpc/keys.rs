//! The `duramen.v1.Keys` service, for clients and for nodes that forward their requests.

use super::{GrpcResult, deadline};
use crate::keys::{KeyValueCallerAndOptions, KeyValueRequestHandler};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::peers::connection_pool::{FORWARDED, forwarded_topic_id};
use duramen_net::authenticator::CallerAuthorizer;
use std::time::Duration;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response};

pub struct KeysService {
    pub keys: KeyValueRequestHandler,
    pub wait_max: Duration,
}

impl KeysService {
    fn request_context<'a>(
        &self,
        auth: &'a CallerAuthorizer,
        metadata: &MetadataMap,
    ) -> KeyValueCallerAndOptions<'a> {
        let time = deadline::at_most(self.wait_max, metadata);
        let is_forwarded = metadata.contains_key(FORWARDED);
        KeyValueCallerAndOptions {
            auth,
            timeout: time,
            is_forwarded,
            topic_id: forwarded_topic_id(metadata),
        }
    }
}

#[tonic::async_trait]
impl pb::keys_server::Keys for KeysService {
    async fn get_keys(
        &self,
        request: Request<pb::GetKeysRequest>,
    ) -> GrpcResult<pb::GetKeysResponse> {
        let auth = CallerAuthorizer::of(request.extensions());
        let by = self.request_context(&auth, request.metadata());
        Ok(Response::new(pb::GetKeysResponse {
            keys: self.keys.get(&by, request.into_inner()).await?,
        }))
    }

    async fn put_key(&self, request: Request<pb::PutKeyRequest>) -> GrpcResult<pb::PutKeyResponse> {
        let auth = CallerAuthorizer::of(request.extensions());
        let by = self.request_context(&auth, request.metadata());
        Ok(Response::new(self.keys.put(&by, request.into_inner()).await?))
    }
}
