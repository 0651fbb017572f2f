//! The `duramen.v1.Queue` service.

use super::{ConnectedClient, GrpcResult, deadline};
use crate::queue::{QueueRouter, WorkQueueCallerIdentity, requested_shard};
use duramen_api::queue::BulkQueueAction;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::peers::connection_pool::{forwarded_topic_id, is_forwarded, on_behalf_of};
use duramen_cluster::refusal::Refusal;
use duramen_net::authenticator::CallerAuthorizer;
use duramen_observe::Call;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

#[derive(Debug, Clone)]
pub struct QueueService(pub QueueRouter);

impl QueueService {
    /// Handles a request within the client's deadline.
    async fn handle_request<Q, A>(
        &self,
        request: Request<Q>,
        handler: impl AsyncFnOnce(Q, &mut WorkQueueCallerIdentity) -> Result<A, Refusal>,
    ) -> GrpcResult<A> {
        let time = deadline::at_most(2 * self.0.wait_max, request.metadata());
        let mut client = client(&request);
        let response_future = handler(request.into_inner(), &mut client);
        let handler = deadline::within(time, response_future, Refusal::action_deadline).await?;
        Ok(Response::new(handler))
    }
}

fn client<Q>(request: &Request<Q>) -> WorkQueueCallerIdentity {
    let metadata = request.metadata();
    let is_forwarded = is_forwarded(metadata.as_ref());
    WorkQueueCallerIdentity {
        permissions: CallerAuthorizer::of(request.extensions()).cached_permissions(is_forwarded),
        forwarded_to: is_forwarded.then(|| requested_shard(metadata)),
        namespace_id: forwarded_topic_id(metadata),
        on_behalf_of: on_behalf_of(metadata),
        trace: request.extensions().get::<Call>().and_then(|call| call.trace),
    }
}

#[tonic::async_trait]
impl pb::queue_server::Queue for QueueService {
    async fn create_namespace(
        &self,
        request: Request<pb::CreateNamespaceRequest>,
    ) -> GrpcResult<pb::Namespace> {
        self.handle_request(request, async |args, client| {
            self.0.create_namespace(args, client).await
        })
        .await
    }

    async fn resize_namespace(
        &self,
        request: Request<pb::ResizeNamespaceRequest>,
    ) -> GrpcResult<pb::Namespace> {
        self.handle_request(request, async |args, client| {
            self.0.resize_namespace(args, client).await
        })
        .await
    }

    async fn delete_namespace(
        &self,
        request: Request<pb::DeleteNamespaceRequest>,
    ) -> GrpcResult<pb::DeleteNamespaceResponse> {
        self.handle_request(request, async |args, client| {
            self.0.delete_namespace(args, client).await
        })
        .await
    }

    async fn list_namespaces(
        &self,
        request: Request<pb::ListNamespacesRequest>,
    ) -> GrpcResult<pb::ListNamespacesResponse> {
        let list = async |_, client: &mut WorkQueueCallerIdentity| {
            Ok(pb::ListNamespacesResponse { namespaces: self.0.namespaces(client)? })
        };
        self.handle_request(request, list).await
    }

    async fn enqueue(
        &self,
        request: Request<pb::EnqueueRequest>,
    ) -> GrpcResult<pb::EnqueueResponse> {
        self.handle_request(request, async |args, client| self.0.enqueue(args, client).await).await
    }

    async fn dequeue(
        &self,
        request: Request<pb::DequeueRequest>,
    ) -> GrpcResult<pb::DequeueResponse> {
        self.handle_request(request, async |args, client| self.0.dequeue(args, client).await).await
    }

    type DequeueStreamStream = ReceiverStream<Result<pb::DequeueResponse, Status>>;

    #[allow(clippy::disallowed_methods, reason = "ends with its call")]
    async fn dequeue_stream(
        &self,
        request: Request<Streaming<pb::DequeueStreamRequest>>,
    ) -> GrpcResult<Self::DequeueStreamStream> {
        let client = client(&request);
        let connection = request.extensions().get::<ConnectedClient>();
        let account = connection.map(|connection| connection.responses.clone()).unwrap_or_default();
        let (responses, to_client) = mpsc::channel(1);
        tokio::spawn(self.0.clone().dequeue_stream(
            request.into_inner(),
            client,
            account,
            responses,
        ));
        Ok(Response::new(ReceiverStream::new(to_client)))
    }

    async fn get_offer(&self, request: Request<pb::GetOfferRequest>) -> GrpcResult<pb::ShardOffer> {
        self.handle_request(request, async |args, client| self.0.offer(args, client).await).await
    }

    async fn settle(&self, request: Request<pb::SettleRequest>) -> GrpcResult<pb::SettleResponse> {
        self.handle_request(request, async |args, client| self.0.settle(args, client).await).await
    }

    async fn describe_queues(
        &self,
        request: Request<pb::DescribeQueuesRequest>,
    ) -> GrpcResult<pb::DescribeQueuesResponse> {
        self.handle_request(request, async |args, client| self.0.describe(args, client).await).await
    }

    async fn peek_queue(
        &self,
        request: Request<pb::PeekQueueRequest>,
    ) -> GrpcResult<pb::DequeueResponse> {
        self.handle_request(request, async |args, client| self.0.peek(args, client).await).await
    }

    async fn purge_queue(
        &self,
        request: Request<pb::SweepQueueRequest>,
    ) -> GrpcResult<pb::SweepQueueResponse> {
        let purge = async |args, client: &mut WorkQueueCallerIdentity| {
            self.0.sweep(args, BulkQueueAction::Purge, client).await
        };
        self.handle_request(request, purge).await
    }

    async fn redrive_queue(
        &self,
        request: Request<pb::SweepQueueRequest>,
    ) -> GrpcResult<pb::SweepQueueResponse> {
        let redrive = async |args, client: &mut WorkQueueCallerIdentity| {
            self.0.sweep(args, BulkQueueAction::Redrive, client).await
        };
        self.handle_request(request, redrive).await
    }

    async fn get_message(
        &self,
        request: Request<pb::MessageRequest>,
    ) -> GrpcResult<pb::DeliveredMessage> {
        self.handle_request(request, async |args, client| self.0.message(args, client).await).await
    }

    async fn redrive_message(
        &self,
        request: Request<pb::MessageRequest>,
    ) -> GrpcResult<pb::SweepQueueResponse> {
        let redrive = async |args, client: &mut WorkQueueCallerIdentity| {
            self.0.sweep_message(args, BulkQueueAction::Redrive, client).await
        };
        self.handle_request(request, redrive).await
    }

    async fn delete_message(
        &self,
        request: Request<pb::MessageRequest>,
    ) -> GrpcResult<pb::SweepQueueResponse> {
        let delete = async |args, client: &mut WorkQueueCallerIdentity| {
            self.0.sweep_message(args, BulkQueueAction::Purge, client).await
        };
        self.handle_request(request, delete).await
    }

    async fn list_messages(
        &self,
        request: Request<pb::ListMessagesRequest>,
    ) -> GrpcResult<pb::ListMessagesResponse> {
        self.handle_request(request, async |args, client| self.0.list(args, client).await).await
    }
}
