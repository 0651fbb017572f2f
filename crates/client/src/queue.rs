//! The client of `duramen.v1.Queue`. Every node accepts these calls.

use super::bearer::AuthChannel;
use super::calls::calls;
use super::{Client, ClientError};
use crate::wire::pb::duramen::v1 as pb;
use pb::queue_client::QueueClient;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// The maximum number of credit grants that may wait to be sent on a dequeue stream. Each grant allows the node to
/// deliver more messages.
const GRANTS_MAX: usize = 64;

/// A client for the work queue on one node. It shares the connection of the `Client` that created it.
#[derive(Debug, Clone)]
pub struct Queue {
    client: Client,
    grpc: QueueClient<AuthChannel>,
}

impl Client {
    /// Returns a client for the work queue. The new client shares this connection.
    pub fn queue(&self) -> Queue {
        let grpc = QueueClient::new(self.channel.clone())
            .max_decoding_message_size(self.message_bytes_max)
            .max_encoding_message_size(self.message_bytes_max);
        Queue { client: self.clone(), grpc }
    }
}

// `proto/duramen/v1/queue.proto` describes the requests.
calls! {
    Queue:
    /// Creates a namespace, or returns the existing one with this name.
    create_namespace(CreateNamespaceRequest) -> Namespace;
    /// Changes a namespace's number of shards. To shrink the namespace, the shards with the highest indexes are
    /// drained.
    resize_namespace(ResizeNamespaceRequest) -> Namespace;
    /// Deletes a namespace with all its messages.
    delete_namespace(DeleteNamespaceRequest) -> DeleteNamespaceResponse;
    /// Lists the namespaces.
    list_namespaces(ListNamespacesRequest) -> ListNamespacesResponse;
    /// Stores messages.
    enqueue(EnqueueRequest) -> EnqueueResponse;
    /// Leases messages.
    dequeue(DequeueRequest) -> DequeueResponse;
    /// Completes leased messages, puts them back into their queue, or extends their leases.
    settle(SettleRequest) -> SettleResponse;
    /// Describes the queues of a namespace.
    describe_queues(DescribeQueuesRequest) -> DescribeQueuesResponse;
    /// Returns the next messages of a queue without leasing them.
    peek_queue(PeekQueueRequest) -> DequeueResponse;
    /// Removes the waiting messages of a queue.
    purge_queue(SweepQueueRequest) -> SweepQueueResponse;
    /// Moves the messages of a dead-letter queue back to their original queue.
    redrive_queue(SweepQueueRequest) -> SweepQueueResponse;
    /// Returns one message without leasing it.
    get_message(MessageRequest) -> DeliveredMessage;
    /// Moves one dead letter back to its original queue.
    redrive_message(MessageRequest) -> SweepQueueResponse;
    /// Removes one message.
    delete_message(MessageRequest) -> SweepQueueResponse;
    /// Lists the delayed or the leased messages of a queue.
    list_messages(ListMessagesRequest) -> ListMessagesResponse;
}

impl Queue {
    /// Opens a stream of leased messages. The request's `credit` is the number of messages that the node may deliver
    /// before the client grants more.
    ///
    /// # Errors
    /// Fails if the call was refused, or the node cannot be reached.
    pub async fn dequeue_stream(
        &mut self,
        request: pb::DequeueStreamRequest,
    ) -> Result<DequeueStream, ClientError> {
        let (grants, later) = mpsc::channel(GRANTS_MAX);
        let requests = tokio_stream::once(request).chain(ReceiverStream::new(later));
        let result = self.grpc.dequeue_stream(self.client.request(requests)).await;
        Ok(DequeueStream {
            grants,
            responses: self.client.unwrap_response(result)?,
            client: self.client.clone(),
        })
    }
}

/// A stream of messages that are leased as they become ready; see [`Queue::dequeue_stream`]. Dropping this value closes
/// the stream, but the messages that were already delivered stay leased.
#[derive(Debug)]
pub struct DequeueStream {
    grants: mpsc::Sender<pb::DequeueStreamRequest>,
    responses: Streaming<pb::DequeueResponse>,
    client: Client,
}

impl DequeueStream {
    /// Allows the node to deliver `credit` more messages.
    pub async fn grant(&mut self, credit: u32) {
        // Ignore a failed send. It means that the stream has ended, and `next` will report why.
        let _ = self.grants.send(pb::DequeueStreamRequest { credit, ..Default::default() }).await;
    }

    /// Returns the next messages. Waits while no message is ready or no credit is left.
    ///
    /// # Errors
    /// Fails if the stream has ended.
    pub async fn next(&mut self) -> Result<Vec<pb::DeliveredMessage>, ClientError> {
        let response = self.responses.next().await;
        let response = response.unwrap_or_else(|| Err(Status::unavailable("the stream has ended")));
        Ok(response.map_err(|status| ClientError::of(status, &self.client.address))?.messages)
    }
}
