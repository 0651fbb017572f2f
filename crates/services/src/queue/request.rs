//! The requests and responses of a queue shard.

use super::stored::{MessageSchedulingFields, StoredMessage};
use super::{JobResultDeliveryReport, OutgoingJobResult, PurgeOrRedriveCursor, ResultPartition};
use bytes::Bytes;
use duramen_api::queue::{
    BulkQueueAction, EnqueueOutcome, LeaseMessagesRequest, LeasedQueueMessage,
    ListDelayedOrLeasedRequest, MessageId, MessageListingCursor, MessageStatus, NewMessage,
    PeekReadyMessagesRequest, PeekReadyMessagesResponse, QueueError, QueueMessageRef, QueueStatus,
    SettleMessageRequest,
};
use duramen_model::{Payload, Timestamp};
use prost::Message;

/// A request to a queue shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueueShardRequest {
    /// Adds messages. The number is the generation of the namespace's shard layout that the sender used to choose this
    /// queue shard. The response is [`QueueShardResponse::Enqueued`].
    Enqueue(Vec<NewMessage>, u64),
    /// Seals the queue shard if it is empty. A sealed shard rejects enqueue requests whose layout generation is older
    /// than the given one. This keeps a node with a stale catalogue from storing a message in a shard that no worker
    /// polls any more. The response is [`QueueShardResponse::Sealed`].
    Seal(u64),
    /// Reports what a queue would deliver next. The response is [`QueueShardResponse::Previewed`], sent at the latest
    /// when the wait times out.
    Preview(PeekReadyMessagesRequest),
    /// Leases messages. The response is [`QueueShardResponse::Leased`], sent at the latest when the wait times out.
    Dequeue(LeaseMessagesRequest),
    /// Finishes, returns, releases or extends leased messages for workers. The response is
    /// [`QueueShardResponse::Settled`].
    Settle(Vec<SettleMessageRequest>),
    /// Releases messages that were leased but could not be delivered. The response is [`QueueShardResponse::Noted`].
    Undelivered(Vec<MessageLeasedFromShard>),
    /// Lists the shard's queues. The response is [`QueueShardResponse::Queues`].
    Queues,
    /// Lists the partitions to which job results still have to be appended. The response is
    /// [`QueueShardResponse::Targets`].
    Targets,
    /// Reports which job results a partition has appended or rejected. The response is
    /// [`QueueShardResponse::Outgoing`].
    Appended(JobResultDeliveryReport),
    /// Returns the next messages of a queue without leasing them. The response is [`QueueShardResponse::Peeked`].
    Peek(String, usize),
    /// Performs one step of a purge, which deletes messages, or of a redrive, which returns dead letters to their
    /// queue. The response is [`QueueShardResponse::Swept`].
    Sweep(String, BulkQueueAction, PurgeOrRedriveCursor),
    /// Looks up one message. The response is [`QueueShardResponse::Shown`].
    Show(QueueMessageRef),
    /// Returns one page of a queue's delayed or leased messages. The response is [`QueueShardResponse::Listed`].
    List(ListDelayedOrLeasedRequest),
    /// Removes or redrives one message. The response is [`QueueShardResponse::MessageSwept`].
    SweepMessage(QueueMessageRef, BulkQueueAction),
}

/// The response to a [`QueueShardRequest`].
#[derive(Debug, Clone, PartialEq, Eq, derive_more::TryInto)]
pub enum QueueShardResponse {
    /// The outcome for each enqueued message.
    Enqueued(Result<Vec<EnqueueOutcome>, QueueError>),
    /// The leased messages. Empty if none became ready in time.
    Leased(Vec<MessageLeasedFromShard>),
    /// For each settle request, whether it had any effect.
    Settled(Result<Vec<bool>, QueueError>),
    /// The queues that are not empty.
    Queues(Vec<QueueStatus>),
    /// The queue shard's number, as in [`MessageId::shard`], and the partitions to which job results still have to be
    /// appended.
    Targets(u32, Vec<ResultPartition>),
    /// The next job results to append to their target partition, in order.
    Outgoing(Vec<OutgoingJobResult>),
    /// Whether the queue shard is now sealed against enqueue requests. Only an empty shard can be sealed.
    Sealed(bool),
    /// The ranks of the messages that would be delivered next.
    Previewed(PeekReadyMessagesResponse),
    /// The change is stored.
    Noted,
    /// The next messages, which have not been leased.
    Peeked(Vec<MessageLeasedFromShard>),
    /// The number of removed or moved messages, and the cursor to continue from if more may be left.
    Swept(usize, Option<PurgeOrRedriveCursor>),
    /// The message, and the queue that it is in.
    Shown(Result<(MessageLeasedFromShard, String), QueueError>),
    /// The messages, and the cursor to continue from if there may be more.
    Listed(Vec<MessageLeasedFromShard>, Option<MessageListingCursor>),
    /// The outcome of removing or redriving a single message.
    MessageSwept(Result<(), QueueError>),
}

/// A leased message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageLeasedFromShard {
    pub id: MessageId,
    /// The number of times that the message has been delivered.
    pub attempt: u16,
    /// The message in its stored form, or `None` if it must be read from the log.
    pub stored: Option<Bytes>,
    pub status: MessageStatus,
}

impl MessageLeasedFromShard {
    /// Decodes the stored message into the `LeasedQueueMessage` that a worker receives. Returns `None` if the message was stored
    /// by a newer release, in a format that this one cannot read.
    pub fn delivery(&self, stored: Bytes) -> Option<LeasedQueueMessage> {
        let StoredMessage { head, payload, metadata, trace, result: _ } =
            StoredMessage::decode(stored).ok()?;
        let MessageSchedulingFields { queue, priority, enqueued, unique_key, fairness_key, .. } =
            head?;
        let message = NewMessage {
            queue,
            priority,
            payload: Payload(payload),
            metadata: Payload(metadata),
            unique_key,
            fairness_key,
            trace,
            ..NewMessage::default()
        };
        let enqueued = Timestamp(enqueued / 1_000);
        let status = self.status.clone();
        Some(LeasedQueueMessage { id: self.id, attempt: self.attempt, enqueued, message, status })
    }
}

impl QueueShardRequest {
    /// Returns the request's name and queue for `duramen tap`. See
    /// [`Service::describe`](crate::state_machine::Service::describe).
    pub(super) fn describe(&self) -> Option<(&'static str, &str)> {
        Some(match self {
            Self::Enqueue(..) => ("Enqueue", ""),
            Self::Seal(_) => ("Seal", ""),
            Self::Preview(_) => ("Offer", ""),
            Self::Dequeue(_) => ("Dequeue", ""),
            Self::Settle(_) => ("Settle", ""),
            Self::Undelivered(_) => ("Undelivered", ""),
            Self::Appended(_) => ("ResultsAppended", ""),
            Self::Peek(queue, _) => ("Peek", queue),
            Self::Sweep(queue, ..) => ("Sweep", queue),
            Self::SweepMessage(..) => ("Sweep", ""),
            Self::Show(_) | Self::List(_) => ("ShowMessages", ""),
            Self::Queues | Self::Targets => return None,
        })
    }
}
