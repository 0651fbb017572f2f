//! What a shard is asked, and what it answers.

use super::stored::{Head, StoredMessage};
use super::{Outgoing, Progress, SweepCursor, Target};
use bytes::Bytes;
use duramen_api::queue::{
    Delivery, Dequeue, Enqueued, ListCursor, ListRequest, MessageId, MessageRef, MessageStatus,
    NewMessage, Offer, OfferRequest, QueueError, QueueStatus, Settle, Sweep, Xid,
};
use duramen_model::{Payload, Timestamp};
use prost::Message;

/// A request to a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// With a generation of the namespace's shards in which this one accepts messages. Answered with
    /// [`Answer::Enqueued`].
    Enqueue(Vec<NewMessage>, u64),
    /// If the shard is empty, it refuses messages of earlier generations from now on. So a node whose catalogue is
    /// behind cannot store a message where no worker looks any more. Answered with [`Answer::Sealed`].
    Seal(u64),
    /// Answered with [`Answer::Offered`], at the latest when the time to wait is over.
    Look(OfferRequest),
    /// Answered with [`Answer::Leased`], at the latest when the time to wait is over.
    Dequeue(Dequeue),
    /// Answered with [`Answer::Settled`].
    Settle(Vec<Settle>),
    /// These messages were leased, and could not be delivered. Answered with [`Answer::Noted`].
    Undelivered(Vec<Xid>),
    /// Answered with [`Answer::Queues`].
    Queues,
    /// For the partitions that results wait for. Answered with [`Answer::Targets`].
    Targets,
    /// What became of results for a partition. Answered with [`Answer::Outgoing`].
    Appended(Progress),
    /// For the next messages of a queue. Answered with [`Answer::Peeked`].
    Peek(String, usize),
    /// One step of a sweep. Answered with [`Answer::Swept`].
    Sweep(String, Sweep, SweepCursor),
    /// Answered with [`Answer::Shown`].
    Show(MessageRef),
    /// One step of a list. Answered with [`Answer::Listed`].
    List(ListRequest),
    /// Answered with [`Answer::MessageSwept`].
    SweepMessage(MessageRef, Sweep),
}

/// The answer to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// One entry for each message.
    Enqueued(Result<Vec<Enqueued>, QueueError>),
    /// The messages; none if there was none in time.
    Leased(Vec<Leased>),
    /// Whether each verdict had any effect.
    Settled(Result<Vec<bool>, QueueError>),
    /// The queues that are not empty.
    Queues(Vec<QueueStatus>),
    /// The shard's number, as in [`MessageId::shard`], and the partitions.
    Targets(u32, Vec<Target>),
    /// The next results to append to the partition, in order.
    Outgoing(Vec<Outgoing>),
    /// Whether the shard was empty.
    Sealed(bool),
    /// What would be delivered next.
    Offered(Offer),
    /// It is stored.
    Noted,
    /// The messages, which are not leased.
    Peeked(Vec<Leased>),
    /// How many messages were removed or moved, and where to go on if more may be left.
    Swept(usize, Option<SweepCursor>),
    /// The message, and the queue that it is in.
    Shown(Result<(Leased, String), QueueError>),
    /// The messages, and where to go on if there may be more.
    Listed(Vec<Leased>, Option<ListCursor>),
    /// The message was removed or moved.
    MessageSwept(Result<(), QueueError>),
}

/// A leased message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leased {
    pub id: MessageId,
    /// How often it has been delivered.
    pub attempt: u16,
    /// The message as it is stored; `None`: it must be read from the log.
    pub stored: Option<Bytes>,
    pub status: MessageStatus,
}

impl Leased {
    /// The delivery, from the message as it is stored. `None`: a newer program has stored it.
    pub fn delivery(&self, stored: Bytes) -> Option<Delivery> {
        let StoredMessage { head, payload, metadata, trace, result: _ } =
            StoredMessage::decode(stored).ok()?;
        let Head { queue, priority, enqueued, unique_key, fairness_key, .. } = head?;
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
        Some(Delivery { id: self.id, attempt: self.attempt, enqueued, message, status })
    }
}

impl Request {
    /// See [`Service::describe`](crate::fold::Service::describe).
    pub(super) fn describe(&self) -> Option<(&'static str, &str)> {
        Some(match self {
            Self::Enqueue(..) => ("Enqueue", ""),
            Self::Seal(_) => ("Seal", ""),
            Self::Look(_) => ("Offer", ""),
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
