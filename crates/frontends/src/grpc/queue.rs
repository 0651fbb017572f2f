//! The `duramen.v1.Queue` service.

use super::{Answer, deadline};
use crate::net::authenticator::AuthContext;
use crate::peers::links::{forwarded_topic_id, is_forwarded, on_behalf_of};
use crate::queue::{QueueClient, QueueRoute, shard_asked};
use crate::refusal::Refusal;
use duramen_api::queue::QueueSweepKind;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_observe::Call;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

#[derive(Debug, Clone)]
pub struct QueueService(pub QueueRoute);

impl QueueService {
    /// Handles a request within the client's deadline.
    async fn answer<Q, A>(
        &self,
        request: Request<Q>,
        answer: impl AsyncFnOnce(Q, &mut QueueClient) -> Result<A, Refusal>,
    ) -> Answer<A> {
        let time = deadline::at_most(2 * self.0.wait_max, request.metadata());
        let mut client = client(&request);
        let answering = answer(request.into_inner(), &mut client);
        let answer = deadline::within(time, answering, Refusal::action_deadline).await?;
        Ok(Response::new(answer))
    }
}

fn client<Q>(request: &Request<Q>) -> QueueClient {
    let metadata = request.metadata();
    let is_forwarded = is_forwarded(metadata.as_ref());
    QueueClient {
        pass: AuthContext::of(request.extensions()).pass(is_forwarded),
        forwarded_to: is_forwarded.then(|| shard_asked(metadata)),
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
    ) -> Answer<pb::Namespace> {
        self.answer(request, async |asked, client| self.0.create_namespace(asked, client).await)
            .await
    }

    async fn resize_namespace(
        &self,
        request: Request<pb::ResizeNamespaceRequest>,
    ) -> Answer<pb::Namespace> {
        self.answer(request, async |asked, client| self.0.resize_namespace(asked, client).await)
            .await
    }

    async fn delete_namespace(
        &self,
        request: Request<pb::DeleteNamespaceRequest>,
    ) -> Answer<pb::DeleteNamespaceResponse> {
        self.answer(request, async |asked, client| self.0.delete_namespace(asked, client).await)
            .await
    }

    async fn list_namespaces(
        &self,
        request: Request<pb::ListNamespacesRequest>,
    ) -> Answer<pb::ListNamespacesResponse> {
        let list = async |_, client: &mut QueueClient| {
            Ok(pb::ListNamespacesResponse { namespaces: self.0.namespaces(client)? })
        };
        self.answer(request, list).await
    }

    async fn enqueue(&self, request: Request<pb::EnqueueRequest>) -> Answer<pb::EnqueueResponse> {
        self.answer(request, async |asked, client| self.0.enqueue(asked, client).await).await
    }

    async fn dequeue(&self, request: Request<pb::DequeueRequest>) -> Answer<pb::DequeueResponse> {
        self.answer(request, async |asked, client| self.0.dequeue(asked, client).await).await
    }

    type DequeueStreamStream = ReceiverStream<Result<pb::DequeueResponse, Status>>;

    #[allow(clippy::disallowed_methods, reason = "ends with its call")]
    async fn dequeue_stream(
        &self,
        request: Request<Streaming<pb::DequeueStreamRequest>>,
    ) -> Answer<Self::DequeueStreamStream> {
        let (client, (answers, to_client)) = (client(&request), mpsc::channel(1));
        tokio::spawn(self.0.clone().dequeue_stream(request.into_inner(), client, answers));
        Ok(Response::new(ReceiverStream::new(to_client)))
    }

    async fn get_offer(&self, request: Request<pb::GetOfferRequest>) -> Answer<pb::ShardOffer> {
        self.answer(request, async |asked, client| self.0.offer(asked, client).await).await
    }

    async fn settle(&self, request: Request<pb::SettleRequest>) -> Answer<pb::SettleResponse> {
        self.answer(request, async |asked, client| self.0.settle(asked, client).await).await
    }

    async fn describe_queues(
        &self,
        request: Request<pb::DescribeQueuesRequest>,
    ) -> Answer<pb::DescribeQueuesResponse> {
        self.answer(request, async |asked, client| self.0.describe(asked, client).await).await
    }

    async fn peek_queue(
        &self,
        request: Request<pb::PeekQueueRequest>,
    ) -> Answer<pb::DequeueResponse> {
        self.answer(request, async |asked, client| self.0.peek(asked, client).await).await
    }

    async fn purge_queue(
        &self,
        request: Request<pb::SweepQueueRequest>,
    ) -> Answer<pb::SweepQueueResponse> {
        let purge =
            async |asked, client: &mut QueueClient| self.0.sweep(asked, QueueSweepKind::Purge, client).await;
        self.answer(request, purge).await
    }

    async fn redrive_queue(
        &self,
        request: Request<pb::SweepQueueRequest>,
    ) -> Answer<pb::SweepQueueResponse> {
        let redrive = async |asked, client: &mut QueueClient| {
            self.0.sweep(asked, QueueSweepKind::Redrive, client).await
        };
        self.answer(request, redrive).await
    }

    async fn get_message(
        &self,
        request: Request<pb::MessageRequest>,
    ) -> Answer<pb::DeliveredMessage> {
        self.answer(request, async |asked, client| self.0.message(asked, client).await).await
    }

    async fn redrive_message(
        &self,
        request: Request<pb::MessageRequest>,
    ) -> Answer<pb::SweepQueueResponse> {
        let redrive = async |asked, client: &mut QueueClient| {
            self.0.sweep_message(asked, QueueSweepKind::Redrive, client).await
        };
        self.answer(request, redrive).await
    }

    async fn delete_message(
        &self,
        request: Request<pb::MessageRequest>,
    ) -> Answer<pb::SweepQueueResponse> {
        let delete = async |asked, client: &mut QueueClient| {
            self.0.sweep_message(asked, QueueSweepKind::Purge, client).await
        };
        self.answer(request, delete).await
    }

    async fn list_messages(
        &self,
        request: Request<pb::ListMessagesRequest>,
    ) -> Answer<pb::ListMessagesResponse> {
        self.answer(request, async |asked, client| self.0.list(asked, client).await).await
    }
}
